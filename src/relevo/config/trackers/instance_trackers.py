"""Determines each VRRP instance's trackers from its own ``track_…`` lists, those of its sync group, and its routes.

::

    vrrp_sync_group VG_1 {
        group {
            VI_1
            VI_2
        }
        sync_group_tracking_weight       # otherwise most weights in VI_1 and VI_2 are ignored
        track_interface {
            eth1 weight -20
        }
    }

A tracker with a weight changes the priority; a failed tracker with weight 0 causes FAULT. keepalived allows no weight where a
priority change makes no sense. Relevo follows the same rules, and warns about each line that they change:

- The address owner keeps its priority of 255.
- The members of a sync group must fail over together, so their own weights require ``sync_group_tracking_weight``.
- An interface that carries the instance's adverts, addresses or routes is always required.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.evaluate import name_of
from relevo.config.routes.keywords import VIRTUAL_ROUTES, VIRTUAL_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.text.position import DeclarationSite, PositionIndex
from relevo.config.trackers.build_model import DeclaredTrackers
from relevo.config.trackers.keywords import FILE_WEIGHT, TRACK_FILE
from relevo.config.trackers.track_lists import TRACKS, TrackerResolver, TrackLine
from relevo.config.vrrp.sync_groups import TRACKING_WEIGHT
from relevo.model import SyncGroup, Tracked, TrackerKind, VirtualServer, VrrpInstance
from relevo.model.tracker_kinds import PassesOn
from relevo.model.vrrp import PRIORITY_OWNER


def with_trackers(
    instances: Sequence[VrrpInstance],
    blocks: dict[str, Fields],
    groups: Sequence[tuple[SyncGroup, Fields]],
    declared: DeclaredTrackers,
    services: Sequence[VirtualServer],
    positions: PositionIndex,
    static: Mapping[str, Sequence[TrackLine]],
) -> tuple[VrrpInstance, ...]:
    """Return the instances with their ``tracked`` sources.

    By instance name, ``blocks`` has the block of each instance, and ``static`` the interfaces of its track groups.
    """
    resolver = TrackerResolver(declared, services)
    by_name = {instance.name: instance for instance in instances}
    group_lines: dict[str, list[TrackLine]] = {}  # by member
    without_weights: set[str] = set()  # members whose own weights are ignored
    with_owner = {instance.name for instance in instances if instance.priority == PRIORITY_OWNER}  # or in a group with one
    for group, fields in groups:
        if not with_owner.isdisjoint(group.members):
            with_owner.update(group.members)
        lines = _group_lines([by_name[name] for name in group.members], resolver.lines(fields), fields)
        positions.record(_positions(lines, "vrrp_sync_group", group.name))
        group_lines.update(dict.fromkeys(group.members, lines))
        if not fields.effective(TRACKING_WEIGHT):
            without_weights.update(group.members)

    virtual_links = {link.name for instance in instances for link in instance.virtual_links}
    tracking = []
    for instance in instances:
        name, fields = instance.name, blocks[instance.name]
        lines = written = _without_own_interface(instance, resolver.lines(fields), fields)
        if instance.priority == PRIORITY_OWNER or name in without_weights:
            lines = _drop_weighted(instance, lines, fields, in_group=name in without_weights)
        # A virtual link is down on a backup, so an instance that tracked it would stay in FAULT.
        implied = (*_interfaces_of_routes(fields), *static.get(name, ()))
        routed = [line for line in implied if line.tracked.name not in (instance.interface, *virtual_links)]
        positions.record(_positions([*lines, *routed], "vrrp_instance", name))
        own = _unweight_needed_interfaces(instance, lines, routed, fields)
        from_group = _unweight_needed_interfaces(instance, group_lines.get(name, []), routed, fields)
        # keepalived keeps the ``reverse`` of a process line even if it ignores that line otherwise.
        processes = [line for line in written if line.tracked.kind is TrackerKind.PROCESS]
        _note_mixed_reverse([*processes, *own, *routed], from_group, fields)
        if name in with_owner:
            own, from_group = _without_all_nodes(own, fields), _without_all_nodes(from_group, fields)
        tracked = _merged([*own, *routed], from_group)
        in_effect = {(each.kind, each.name) for each in tracked}
        ignored = tuple(line.tracked for line in written if (line.tracked.kind, line.tracked.name) not in in_effect)
        tracking.append(msgspec.structs.replace(instance, tracked=tracked, ignored_trackers=ignored))
    return tuple(tracking)


def _without_own_interface(instance: VrrpInstance, lines: list[TrackLine], fields: Fields) -> list[TrackLine]:
    """Drop the instance's own interface: its failure already causes FAULT, unless ``dont_track_primary`` is set."""
    kept = []
    for line in lines:
        if line.tracked.kind is TrackerKind.INTERFACE and line.tracked.name == instance.interface:
            message = f"{instance.interface} is the instance's own interface: ignored, as in keepalived"
            line.warn(fields, message, "remove the line")
        else:
            kept.append(line)
    return kept


def _interfaces_of_routes(fields: Fields) -> Iterator[TrackLine]:
    """Yield the interfaces of routes and rules. keepalived tracks them (vrrp_complete_instance), unless in a ``nexthop``."""
    named = [(hop.device, line.at) for line in fields.given(VIRTUAL_ROUTES, ()) for hop in line.value.route.next_hops]
    for rule in fields.given(VIRTUAL_RULES, ()):
        named += [(rule.value.values.get(end, ""), rule.at) for end in ("incoming", "outgoing")]
    for device, at in named:
        if device and {"no_track", "nexthop"}.isdisjoint(at.args):
            yield TrackLine(Tracked(TrackerKind.INTERFACE, device), at, TRACKS[TrackerKind.INTERFACE].name)


def _unweight_needed_interfaces(
    instance: VrrpInstance, lines: list[TrackLine], routed: list[TrackLine], fields: Fields
) -> list[TrackLine]:
    """Set an interface's weight to 0 if its failure causes FAULT anyway; a positive weight would otherwise decide elections."""
    needed = {address.device for address in instance.all_addresses if address.tracked}
    needed |= {line.tracked.name for line in routed}
    if instance.track_primary:
        needed.add(instance.interface)
    else:  # `dont_track_primary`, even if it has the addresses
        needed.discard(instance.interface)
    kept = []
    for line in lines:
        kind, name = line.tracked.kind, line.tracked.name
        if kind is TrackerKind.INTERFACE and name in needed and (line.tracked.weight or line.tracked.reverse):
            message = f"weight 0 is used, as in keepalived: '{instance.name}' has its adverts, an address or a route on {name}"
            line.warn(fields, message, "add no_track after the address or route, or use weight 0")
            kept.append(msgspec.structs.replace(line, tracked=Tracked(kind, name)))
        else:
            kept.append(line)
    return kept


def _drop_weighted(instance: VrrpInstance, lines: list[TrackLine], fields: Fields, *, in_group: bool) -> list[TrackLine]:
    """Drop the weighted lines of an owner, or of a member of a group without ``sync_group_tracking_weight`` (``in_group``)."""
    owner = instance.priority == PRIORITY_OWNER
    reason = (
        "the sync group has no sync_group_tracking_weight" if in_group else "the instance is the address owner (priority 255)"
    )
    hint = "use weight 0, or add sync_group_tracking_weight" if in_group else "use weight 0"
    kept = []
    for line in lines:
        kind, weight = line.tracked.kind, line.tracked.weight
        # keepalived checks the weights of processes only for address owners.
        if weight == 0 or (kind is TrackerKind.PROCESS and not owner):
            kept.append(line)
        elif kind is TrackerKind.INTERFACE and in_group:
            message = f"the weight applies although {reason}: keepalived also applies it, despite logging the opposite"
            line.warn(fields, message, "add sync_group_tracking_weight to make this explicit, or use weight 0")
            kept.append(line)
        elif kind is TrackerKind.FILE and weight == default_of(TRACK_FILE, FILE_WEIGHT).value:
            # keepalived treats the default weight as unset, and keeps tracking the file.
            line.warn(fields, f"the weight is ignored, as in keepalived: {reason}", hint)
            kept.append(line.with_weight(0))
        else:
            line.warn(fields, f"the line is ignored, as in keepalived: {reason}", hint)
    return kept


def _without_all_nodes(lines: list[TrackLine], fields: Fields) -> list[TrackLine]:
    """``passes_on all_nodes`` lowers the priority, which an address owner cannot do."""
    kept = []
    for line in lines:
        if line.tracked.passes_on is PassesOn.ALL_NODES:
            message = f"a failure of '{line.tracked.name}' causes FAULT despite passes_on: an address owner keeps priority 255"
            line.warn(fields, message, "use a priority below 255")
            kept.append(msgspec.structs.replace(line, tracked=Tracked(line.tracked.kind, line.tracked.name)))
        else:
            kept.append(line)
    return kept


def _group_lines(members: Sequence[VrrpInstance], lines: list[TrackLine], fields: Fields) -> list[TrackLine]:
    """Return the trackers that a sync group adds to all members. Weights become 0 if a member is an address owner."""
    if all(member.priority != PRIORITY_OWNER for member in members):
        return lines
    for line in lines:
        if line.tracked.weight:
            message = "weight 0 is used, as in keepalived: a member of the sync group is an address owner (priority 255)"
            line.warn(fields, message, "use weight 0")
    return [line.with_weight(0) for line in lines]


def _merged(own: Iterable[TrackLine], from_group: Iterable[TrackLine]) -> tuple[Tracked, ...]:
    """Merge an instance's trackers with its group's. For one in both, the group's weight wins unless the instance's is 0."""
    sources = {(line.tracked.kind, line.tracked.name): line.tracked for line in own}
    for line in from_group:
        key = (line.tracked.kind, line.tracked.name)
        if key not in sources or sources[key].weight:
            sources[key] = line.tracked
    return tuple(sources.values())


def _note_mixed_reverse(own: Iterable[TrackLine], from_group: Iterable[TrackLine], fields: Fields) -> None:
    """Report each tracker that the instance and its group both list, if only one of the lines has ``reverse``."""
    reverse = {(line.tracked.kind, line.tracked.name): line.tracked.reverse for line in own}
    for line in from_group:
        tracked = line.tracked
        if reverse.get((tracked.kind, tracked.name), tracked.reverse) != tracked.reverse:
            message = (
                f"'{name_of(fields)}' also tracks {tracked.name}, and only one of the lines has 'reverse': keepalived may "
                "combine the two"
            )
            fields.diagnostics.add(Severity.NOTE, line.at.position(1), message, "remove one of the lines", line.keyword)


def _positions(lines: Iterable[TrackLine], *block: str) -> list[DeclarationSite]:
    return [((*block, line.keyword, line.tracked.name), line.at, 1) for line in lines]
