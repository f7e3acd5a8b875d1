"""Builds the model of the tracker declarations: scripts, files, processes and BFD sessions.

``declared`` runs before the instances are built, so that a ``track_…`` list may refer to a tracker declared after it, which
keepalived does not allow. ``used`` runs afterwards, and drops the scripts that no instance tracks. An invalid block is reported
and skipped; nothing here raises.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.evaluate import name_of
from relevo.config.language.registry import Keyword
from relevo.config.services.checks import CHECKS
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.trackers.bfd import BFD_INSTANCES, NEIGHBOUR, sessions
from relevo.config.trackers.keywords import (
    COMMAND,
    DELAY,
    FILE,
    FORK_DELAY,
    FULL_COMMAND,
    INIT_FILE,
    MATCH,
    QUORUM,
    QUORUM_MAX,
    TERMINATE_DELAY,
    TRACKED_FILES,
    TRACKED_PROCESSES,
    InitFile,
    Weight,
)
from relevo.config.trackers.scripts import SCRIPT, SCRIPTS, vrrp_script, with_ip_version
from relevo.model import ParameterMatch, TrackerKind, Trackers, TrackFile, TrackProcess, VrrpInstance
from relevo.model.bfd import BfdSession
from relevo.model.trackers import MAX_QUORUM


class DeclaredTrackers(msgspec.Struct, frozen=True):
    """The usable trackers of a file, each with its block and its declared weight.

    ``order`` has the position in the file of each top-level statement, by identity.
    """

    trackers: Trackers
    sessions: tuple[BfdSession, ...]
    blocks: dict[TrackerKind, dict[str, Fields]]
    weights: dict[TrackerKind, dict[str, Weight]]
    order: dict[int, int]

    def is_declared_after(self, kind: TrackerKind, name: str, user: Statement) -> bool:
        """Whether a tracker is declared below the top-level statement ``user``."""
        return self.order[id(self.blocks[kind][name].cursor.statement)] > self.order[id(user)]


def declared(root: Fields, defaults: Fields) -> DeclaredTrackers:
    """Return the trackers of a file. Of duplicates with the same kind and name, the first is used."""
    bfd_blocks = _usable(root, BFD_INSTANCES, NEIGHBOUR)
    bfd_sessions = sessions(bfd_blocks)
    script_blocks = _usable(root, SCRIPTS, SCRIPT)
    scripts = tuple(filter(None, (vrrp_script(name, fields, defaults) for name, fields in script_blocks.items())))
    blocks = {
        TrackerKind.SCRIPT: {script.name: script_blocks[script.name] for script in scripts},
        TrackerKind.FILE: _usable(root, TRACKED_FILES, FILE),
        TrackerKind.PROCESS: _usable(root, TRACKED_PROCESSES, COMMAND),
        TrackerKind.BFD: {session.name: bfd_blocks[session.name] for session in bfd_sessions},
    }
    statements = root.cursor.statement.block or []
    return DeclaredTrackers(
        trackers=Trackers(
            scripts=scripts,
            files=tuple(_file(name, fields) for name, fields in blocks[TrackerKind.FILE].items()),
            processes=tuple(_process(name, fields) for name, fields in blocks[TrackerKind.PROCESS].items()),
        ),
        sessions=bfd_sessions,
        blocks=blocks,
        weights={
            kind: {name: fields.effective(fields.block.table["weight"]) for name, fields in named.items()}
            for kind, named in blocks.items()
        },
        # Only trackers need the order, and a file may have ten thousand statements.
        order={id(statement): index for index, statement in enumerate(statements)} if any(blocks.values()) else {},
    )


def _usable(root: Fields, keyword_def: Keyword[Any], required: Keyword[Any]) -> dict[str, Fields]:
    """Return the blocks of one kind, by name, that have the keyword ``required`` or a health check; report the others."""
    usable: dict[str, Fields] = {}
    for fields in root.given(keyword_def, ()):
        name = name_of(fields)
        if name in usable:
            fields.report(Severity.ERROR, "name", f"duplicate {keyword_def.key} '{name}': ignored", "rename one of the two")
        elif fields.given(required) is None and CHECKS not in fields:
            message = f"{keyword_def.key} '{name}' has no {required.name}: ignored"
            fields.report(Severity.ERROR, "name", message, f"write {required.name} …")
        else:
            usable[name] = fields
    return usable


def _file(name: str, fields: Fields) -> TrackFile:
    init: InitFile | None = fields.given(INIT_FILE)
    if init is None:
        return fields.into(TrackFile, name=name)
    return fields.into(TrackFile, name=name, init_value=init.value, init_overwrite=init.overwrite)


def _process(name: str, fields: Fields) -> TrackProcess:
    command = fields.given(COMMAND)
    assert command is not None
    match = fields.given(MATCH, ParameterMatch.EXACT if command.parameters else ParameterMatch.ANY)
    maximum = fields.effective(QUORUM_MAX)
    # "quorum_max 0" alone means that no process may run
    minimum = fields.given(QUORUM, min(default_of(fields.block, QUORUM), maximum))
    if minimum > maximum:
        message = f"quorum {minimum} exceeds quorum_max {maximum}: quorum_max is ignored"
        fields.report(Severity.ERROR, QUORUM_MAX.key, message, "lower quorum or raise quorum_max")
        maximum = MAX_QUORUM
    if DELAY.key in fields:  # ``delay`` is the default of both delays
        fields.setdefault(FORK_DELAY.key, fields[DELAY.key])
        fields.setdefault(TERMINATE_DELAY.key, fields[DELAY.key])
    return fields.into(
        TrackProcess,
        name=name,
        process=command.name,
        parameters=command.parameters,
        match=match,
        # The short name of a process has no parameters to compare.
        full_command=fields.effective(FULL_COMMAND) or match is not ParameterMatch.ANY,
        quorum=minimum,
        quorum_max=maximum,
    )


def used(declared: DeclaredTrackers, instances: Sequence[VrrpInstance]) -> Trackers:
    """Return the declared trackers without the untracked scripts, which keepalived does not run either."""
    tracked: dict[str, list[VrrpInstance]] = {}  # the instances that track each script
    for instance in instances:
        for source in instance.tracked:
            if source.kind is TrackerKind.SCRIPT:
                tracked.setdefault(source.name, []).append(instance)
    ignored = {source.name for instance in instances for source in instance.ignored_trackers if source.kind is TrackerKind.SCRIPT}
    for name, fields in declared.blocks[TrackerKind.SCRIPT].items():
        if name not in tracked:
            message = f"vrrp_script '{name}' is not used: it does not run"
            remedy = (
                "correct its ignored track_script line" if name in ignored else f"add track_script {{ {name} }} to an instance"
            )
            fields.report(Severity.WARNING, "name", message, f"{remedy}, or remove the block")
    scripts = tuple(with_ip_version(each, tracked[each.name]) for each in declared.trackers.scripts if each.name in tracked)
    return msgspec.structs.replace(declared.trackers, scripts=scripts)
