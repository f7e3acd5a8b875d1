"""``vrrp_sync_group``: instances that change state together, such as both sides of a firewall.

::

    vrrp_sync_group VG_1 {
        group {
            VI_1
            VI_2
        }
        notify_master /usr/local/bin/all-here.sh
    }

An instance belongs to at most one group. Unknown instances are ignored, and the group keeps its other members.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import flag, word_list
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import name_of, read_single_word_name, repeated_block
from relevo.config.language.inheritance import NO_BLOCKS
from relevo.config.language.registry import Block, Keyword, Repeat, old_spelling
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.track_lists import TRACKS
from relevo.config.vrrp.advanced_keywords import PRIORITY_CHANGES
from relevo.config.vrrp.keywords import NOTIFY_KEYWORDS, PREEMPT_FAILING, SMTP_ALERT
from relevo.model import SyncGroup, VrrpInstance, VrrpNotify


def _first_members(first: tuple[str, ...], later: tuple[str, ...], cursor: Cursor) -> tuple[str, ...]:
    """Keep the first ``group`` block that is not empty, as keepalived does."""
    if first:
        message = "duplicate 'group' is ignored: the first occurrence applies, as in keepalived"
        cursor.warn(message, "remove one of the two", word=0)
    return first or later


MEMBERS: Final = Keyword(
    "group", word_list("INSTANCE"), "names of the VRRP instances in the sync group", repeat=Repeat.FIRST, merge=_first_members
)

TRACKING_WEIGHT: Final = Keyword(
    "sync_group_tracking_weight", flag(), "apply the weights of trackers in the member instances of the sync group"
)

VRRP_SYNC_GROUP: Final = Block(
    "vrrp_sync_group",
    (
        MEMBERS,
        *TRACKS.values(),
        TRACKING_WEIGHT,
        old_spelling("global_tracking", flag(), of="sync_group_tracking_weight", renamed_in="2.0.0"),
        SMTP_ALERT,
        PRIORITY_CHANGES,
        *NOTIFY_KEYWORDS,
    ),
    (SyncGroup, VrrpNotify),
    header=read_single_word_name,
    syntax="NAME",
)  # fmt: skip


def sync_groups(root: Fields, defaults: Fields, instances: set[str]) -> tuple[tuple[SyncGroup, Fields], ...]:
    """Return the groups that have members among ``instances``, each with its block."""
    groups: dict[str, tuple[SyncGroup, Fields]] = {}
    taken: dict[str, str] = {}
    blocks: Sequence[Fields] = root.given(SYNC_GROUPS, [])
    for fields in blocks:
        fields.enclosing = NO_BLOCKS.with_block(defaults)
        name = name_of(fields)
        if name in groups:
            message = f"duplicate vrrp_sync_group '{name}': ignored"
            fields.report(Severity.ERROR, "name", message, "rename one of the two")
            continue
        members = _members(fields, instances, taken)
        if not members:
            message = f"vrrp_sync_group '{name}' has no members: ignored"
            fields.report(Severity.ERROR, "name", message, "list its instances in group { … }")
            continue
        if len(members) == 1:
            message = f"vrrp_sync_group '{name}' has only one member: there is nothing to synchronise"
            fields.report(Severity.NOTE, "name", message, "list another instance, or remove the group")
        taken.update(dict.fromkeys(members, name))
        groups[name] = fields.into(SyncGroup, name=name, members=members, notify=fields.into(VrrpNotify)), fields
    return tuple(groups.values())


def with_group_settings(
    instances: Sequence[VrrpInstance], blocks: Mapping[str, Fields], groups: Sequence[tuple[SyncGroup, Fields]]
) -> tuple[VrrpInstance, ...]:
    """Give each instance the ``notify_priority_changes`` of its group, unless it has its own in ``blocks``.

    ``preempt_failing_master`` on one member applies to all, because a group fails over only if every member is preempted.
    """
    settings: dict[str, dict[str, bool]] = {instance.name: {} for instance in instances}
    for group, fields in groups:
        preempts_failing = any(PREEMPT_FAILING.key in blocks[name] for name in group.members)
        for name in group.members:
            settings[name]["preempt_failing_master"] = preempts_failing
            if PRIORITY_CHANGES.key in fields and PRIORITY_CHANGES.key not in blocks[name]:
                settings[name]["notify_priority_changes"] = fields[PRIORITY_CHANGES.key]
    return tuple(msgspec.structs.replace(instance, **settings[instance.name]) for instance in instances)


def _members(fields: Fields, instances: set[str], taken: dict[str, str]) -> tuple[str, ...]:
    members: list[str] = []
    named: tuple[str, ...] = fields.given(MEMBERS, ())
    for member in dict.fromkeys(named):
        if member not in instances:
            message = f"vrrp_instance '{member}' does not exist: it is not added to the group"
            fields.report(Severity.ERROR, MEMBERS.key, message, "use the name of an existing instance")
        elif member in taken:
            message = f"'{member}' is already in group '{taken[member]}': it is not added to this group"
            fields.report(Severity.ERROR, MEMBERS.key, message, "list each instance in only one group")
        else:
            members.append(member)
    return tuple(members)


SYNC_GROUPS: Final = repeated_block(VRRP_SYNC_GROUP, "group of VRRP instances that always fail over together")
