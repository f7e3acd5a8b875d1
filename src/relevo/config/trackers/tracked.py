"""What each instance tracks: by itself, and with its sync group.

::

    vrrp_sync_group VG_1 {
        group {
            VI_1
            VI_2
        }
        sync_group_tracking_weight       # else most weights of VI_1 and VI_2 do not count
        track_interface {
            eth1 weight -20
        }
    }

Lines are resolved first: to sources that exist, with the weight that counts. Then keepalived's rules about owners and about
members of sync groups leave some weights and lines out, each with a finding.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final

import msgspec

from relevo.config.language.arguments import Located
from relevo.config.language.inheritance import Fields, default_of
from relevo.config.language.reading import name_of
from relevo.config.routes.keywords import VIRTUAL_ROUTES, VIRTUAL_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.text.place import Places, Position
from relevo.config.text.tree import Statement
from relevo.config.trackers.assembly import Declared
from relevo.config.trackers.keywords import FILE_WEIGHT, TRACK_FILE, Weight
from relevo.config.trackers.lists import TRACKS, Reference
from relevo.config.vrrp.sync_groups import TRACKING_WEIGHT
from relevo.model import SyncGroup, Tracked, TrackerKind, VirtualServer, VrrpInstance
from relevo.model.vrrp import PRIORITY_OWNER

_DECLARED_BY: Final = {
    TrackerKind.SCRIPT: "vrrp_script",
    TrackerKind.FILE: "track_file",
    TrackerKind.PROCESS: "vrrp_track_process",
    TrackerKind.BFD: "bfd_instance",
}


class Line(msgspec.Struct, frozen=True):
    """A line of the list ``keyword`` whose source exists."""

    tracked: Tracked
    at: Statement
    keyword: str

    def with_weight(self, weight: int) -> Line:
        """Return the same line with another weight."""
        return msgspec.structs.replace(self, tracked=msgspec.structs.replace(self.tracked, weight=weight))

    def warn(self, fields: Fields, message: str, hint: str) -> None:
        """Record a warning at the name of the source."""
        fields.findings.add(Severity.WARNING, self.at.place(1), message, hint, self.keyword)


def track(
    instances: Sequence[VrrpInstance],
    blocks: dict[str, Fields],
    groups: Sequence[tuple[SyncGroup, Fields]],
    known: Declared,
    services: Sequence[VirtualServer],
    places: Places,
) -> tuple[VrrpInstance, ...]:
    """Return the instances with what they track; ``blocks`` are theirs by name, ``groups`` the sync groups with their blocks."""
    lists = _Lists(known, services)
    by_name = {instance.name: instance for instance in instances}
    lines_of_group: dict[str, list[Line]] = {}  # by member
    without_weights: set[str] = set()  # members whose own weights do not count
    for group, fields in groups:
        lines = _of_group([by_name[name] for name in group.members], lists.lines(fields), fields)
        places.record(_positions(lines, "vrrp_sync_group", group.name))
        lines_of_group.update(dict.fromkeys(group.members, lines))
        if not fields.effective(TRACKING_WEIGHT):
            without_weights.update(group.members)

    virtual_links = {link.name for instance in instances for link in instance.virtual_links}
    tracking = []
    for instance in instances:
        name, fields = instance.name, blocks[instance.name]
        lines = _without_own_interface(instance, lists.lines(fields), fields)
        if instance.priority == PRIORITY_OWNER or name in without_weights:
            lines = _without_weights(instance, lines, fields, in_group=name in without_weights)
        # A virtual link is down on a backup: whoever tracked it would stay in FAULT.
        routed = [line for line in _of_routes(fields) if line.tracked.name not in (instance.interface, *virtual_links)]
        places.record(_positions([*lines, *routed], "vrrp_instance", name))
        own = _needed_anyway(instance, lines, routed, fields)
        of_group = _needed_anyway(instance, lines_of_group.get(name, []), routed, fields)
        tracking.append(msgspec.structs.replace(instance, tracked=_joined([*own, *routed], of_group, fields)))
    return tuple(tracking)


class _Lists:
    """Resolves the lines of ``track_…`` lists to the trackers and virtual servers that they name."""

    def __init__(self, known: Declared, services: Sequence[VirtualServer]) -> None:
        self._known, self._services = known, services

    def lines(self, fields: Fields) -> list[Line]:
        """Return the lines of a block whose source exists, each source once."""
        lines: dict[tuple[TrackerKind, str], Line] = {}
        for kind, row in TRACKS.items():
            for entry in fields.given(row, ()):
                for tracked in self._sources(kind, row.name, entry, fields):
                    line = Line(tracked, entry.at, row.name)
                    if lines.setdefault((kind, tracked.name), line) is not line:
                        message = f"{tracked.name} is tracked already: the first line counts, in keepalived too"
                        line.warn(fields, message, "remove one of the two")
        return list(lines.values())

    def _sources(self, kind: TrackerKind, keyword: str, entry: Located[Reference], fields: Fields) -> list[Tracked]:
        """Return what a line names: one source, or each virtual server that has the address."""
        line, at = entry.value, entry.at.place(1)
        if kind is TrackerKind.SERVICE:
            services = self._service_names.get(line.name, [])
            if not services:
                message = f"virtual server '{line.name}' does not exist: ignored"
                fields.findings.add(Severity.ERROR, at, message, "write what follows virtual_server in its own line", keyword)
            return [Tracked(kind, name, line.weight or 0, bool(line.reverse)) for name in services]
        # An interface needs no declaration. Any other source has a weight there, which the line may override.
        declared = Weight(0) if kind is TrackerKind.INTERFACE else self._known.weights[kind].get(line.name)
        if declared is None:
            message = f"{keyword} '{line.name}' is not declared: ignored, as in keepalived"
            hint = f"declare it: {_DECLARED_BY[kind]} {line.name} {{ … }}"
            fields.findings.add(Severity.ERROR, at, message, hint, keyword)
            return []
        if kind is not TrackerKind.INTERFACE and self._known.follows(kind, line.name, fields.cursor.statement):
            message = f"{keyword} '{line.name}' is declared further below: it counts here, keepalived ignores this line"
            fields.findings.add(Severity.WARNING, at, message, "move the declaration above", keyword)
        weight = declared.value if line.weight is None else line.weight
        return [Tracked(kind, line.name, weight, declared.reverse if line.reverse is None else line.reverse)]

    @cached_property
    def _service_names(self) -> dict[str, list[str]]:
        """The names of the virtual servers by the words that mean them: an address may stand without port and protocol."""
        names: dict[str, list[str]] = {}
        for service in self._services:
            address, port = service.endpoint.address, service.endpoint.port
            if service.group:
                spellings = [f"group {service.group}"]
            elif service.mark:
                spellings = [f"fwmark {service.mark}"]
            else:
                spellings = [f"{address} {port} {service.protocol.value}", f"{address} {port}", address]
            for words in spellings:
                names.setdefault(words, []).append(service.name)
        return names


# -- the rules of owners and of sync groups --------------------------------------------------------------------------


def _without_own_interface(instance: VrrpInstance, lines: list[Line], fields: Fields) -> list[Line]:
    """Leave the instance's own interface out: unless ``dont_track_primary`` is given, its loss means FAULT anyway."""
    kept = []
    for line in lines:
        if line.tracked.kind is TrackerKind.INTERFACE and line.tracked.name == instance.interface:
            message = f"{instance.interface} is the instance's own interface: ignored, as in keepalived"
            line.warn(fields, message, "remove the line")
        else:
            kept.append(line)
    return kept


def _of_routes(fields: Fields) -> Iterator[Line]:
    """Yield the interfaces that routes and rules name: keepalived tracks them (vrrp_complete_instance), except those of hops."""
    named = [(hop.device, line.at) for line in fields.given(VIRTUAL_ROUTES, ()) for hop in line.value.route.next_hops]
    for rule in fields.given(VIRTUAL_RULES, ()):
        named += [(rule.value.values.get(end, ""), rule.at) for end in ("incoming", "outgoing")]
    for device, at in named:
        if device and {"no_track", "nexthop"}.isdisjoint(at.args):
            yield Line(Tracked(TrackerKind.INTERFACE, device), at, TRACKS[TrackerKind.INTERFACE].name)


def _needed_anyway(instance: VrrpInstance, lines: list[Line], routed: list[Line], fields: Fields) -> list[Line]:
    """Take the weight from interfaces whose loss means FAULT for another reason: a positive one would decide elections."""
    needed = {address.device for address in (*instance.addresses, *instance.excluded_addresses) if address.tracked}
    needed |= {line.tracked.name for line in routed}
    if instance.track_primary:
        needed.add(instance.interface)
    else:  # `dont_track_primary`, even if it has the addresses
        needed.discard(instance.interface)
    kept = []
    for line in lines:
        kind, name = line.tracked.kind, line.tracked.name
        if kind is TrackerKind.INTERFACE and name in needed and (line.tracked.weight or line.tracked.reverse):
            message = f"the weight is 0, as in keepalived: '{instance.name}' has its adverts, an address or a route on {name}"
            line.warn(fields, message, "write no_track behind the address or route, or the weight 0")
            kept.append(msgspec.structs.replace(line, tracked=Tracked(kind, name)))
        else:
            kept.append(line)
    return kept


def _without_weights(instance: VrrpInstance, lines: list[Line], fields: Fields, *, in_group: bool) -> list[Line]:
    """Return what an owner tracks, or a member of a group without tracking weight (``in_group``): sources without a weight."""
    owner = instance.priority == PRIORITY_OWNER
    why = "the sync group has no sync_group_tracking_weight" if in_group else "the instance owns its address"
    hint = "write the weight 0, or sync_group_tracking_weight" if in_group else "write the weight 0"
    kept = []
    for line in lines:
        kind, weight = line.tracked.kind, line.tracked.weight
        # keepalived looks at the weights of processes for owners alone.
        if weight == 0 or (kind is TrackerKind.PROCESS and not owner):
            kept.append(line)
        elif kind is TrackerKind.INTERFACE and in_group:
            message = f"the weight counts although {why}: keepalived applies it too, and says the contrary"
            line.warn(fields, message, "write sync_group_tracking_weight to make it plain, or the weight 0")
            kept.append(line)
        elif kind is TrackerKind.FILE and weight == default_of(TRACK_FILE, FILE_WEIGHT).value:
            # To keepalived the default is no weight that somebody chose, and it goes on with the file alone.
            line.warn(fields, f"the weight is ignored, as in keepalived: {why}", hint)
            kept.append(line.with_weight(0))
        else:
            line.warn(fields, f"the line is ignored, as in keepalived: {why}", hint)
    return kept


def _of_group(members: Sequence[VrrpInstance], lines: list[Line], fields: Fields) -> list[Line]:
    """Return what a sync group tracks for all members; weights do not count if one of them owns its address."""
    if all(member.priority != PRIORITY_OWNER for member in members):
        return lines
    for line in lines:
        if line.tracked.weight:
            message = "the weight is 0, as in keepalived: a member of the sync group owns its address"
            line.warn(fields, message, "write the weight 0")
    return [line.with_weight(0) for line in lines]


def _joined(own: Iterable[Line], of_group: Iterable[Line], fields: Fields) -> tuple[Tracked, ...]:
    """Return what an instance tracks in all. Where both name a source, the group's weight counts unless the own one is 0."""
    sources = {(line.tracked.kind, line.tracked.name): line.tracked for line in own}
    for line in of_group:
        key = (line.tracked.kind, line.tracked.name)
        if key in sources and sources[key].reverse != line.tracked.reverse:
            name = name_of(fields)
            message = f"'{name}' tracks {line.tracked.name} too, and one line has 'reverse': keepalived may mix the two"
            fields.findings.add(Severity.NOTE, line.at.place(1), message, "remove one of the lines", line.keyword)
        if key not in sources or sources[key].weight:
            sources[key] = line.tracked
    return tuple(sources.values())


def _positions(lines: Iterable[Line], *block: str) -> list[Position]:
    return [((*block, line.keyword, line.tracked.name), line.at, 1) for line in lines]
