"""``track_group``: VRRP instances that enter FAULT while the interface of a static address, route or rule is down.

::

    track_group uplink {
        group {
            VI_1
        }
    }
    static_routes {
        10.8.0.0/16 via 192.0.2.254 dev eth1 track_group uplink
    }
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from relevo.config.language.argument_types import word_list
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import name_of, read_name, repeated_block
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.routes.keywords import STATIC_ROUTES, STATIC_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.trackers.track_lists import TrackLine
from relevo.config.vrrp.addresses import STATIC_ADDRESSES
from relevo.model import Tracked, TrackerKind

MEMBERS: Final = Keyword("group", word_list("INSTANCE"), "VRRP instances of the track group", repeat=Repeat.JOIN)
TRACK_GROUPS: Final = repeated_block(
    Block("track_group", (MEMBERS,), header=read_name, syntax="NAME"),
    "VRRP instances that track the interface of each static address, route or rule with the option `track_group NAME`",
)


def static_interfaces(root: Fields, default_interface: str, instances: Collection[str]) -> dict[str, list[TrackLine]]:
    """Return the interfaces that each instance tracks through its track groups, by instance name."""
    groups = _members(root, instances)
    tracked: dict[str, list[TrackLine]] = {}
    for device, at in _static_entries(root, default_interface):
        if TRACK_GROUPS.name not in at.args[:-1]:
            continue
        index = at.args.index(TRACK_GROUPS.name) + 1
        name = at.args[index]
        if name not in groups:
            message, hint = f"track_group '{name}' is not declared: ignored", f"declare it: track_group {name} {{ … }}"
            root.diagnostics.add(Severity.WARNING, at.position(index + 1), message, hint, TRACK_GROUPS.name)
        elif device and "no_track" not in at.args:
            for member in groups[name]:
                tracked.setdefault(member, []).append(TrackLine(Tracked(TrackerKind.INTERFACE, device), at, "track_interface"))
    return tracked


def _members(root: Fields, instances: Collection[str]) -> dict[str, tuple[str, ...]]:
    """Return the members of each group. Of two groups with the same name the first is used, as in keepalived."""
    groups: dict[str, tuple[str, ...]] = {}
    for fields in root.given(TRACK_GROUPS, ()):
        name, members = name_of(fields), fields.given(MEMBERS, ())
        if name in groups:
            fields.report(Severity.WARNING, "name", f"duplicate track_group '{name}': ignored", "rename one of the two")
            continue
        groups[name] = members
        for member in members:
            if member not in instances:
                message = f"vrrp_instance '{member}' of track_group '{name}' does not exist: ignored"
                fields.report(Severity.WARNING, MEMBERS.key, message, "correct or remove the name")
    return groups


def _static_entries(root: Fields, default_interface: str) -> Iterator[tuple[str, Statement]]:
    """Yield each static entry's line with the interface that keepalived tracks for it, which may be empty."""
    for address in root.given(STATIC_ADDRESSES, ()):
        yield address.value.device or default_interface, address.at
    for route in root.given(STATIC_ROUTES, ()):
        hops = () if "nexthop" in route.at.args else route.value.route.next_hops
        yield hops[0].device if hops else "", route.at
    for rule in root.given(STATIC_RULES, ()):
        yield rule.value.values.get("incoming", ""), rule.at
