"""The ``track_…`` lists of instances and sync groups, with one tracker per line, and the resolution of their names.

::

    track_interface {
        eth1 weight -20
        eth2                             # without a weight its failure causes FAULT
    }
    track_script {
        haproxy weight 20 reverse
    }
    track_virtual_server {
        192.0.2.80 80 weight -50
    }

A line with an unknown or duplicate name is reported and skipped. A line without a weight gets the weight of the declaration.
``instance_trackers`` decides whether that weight applies to an instance.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, Rejected, canonical_address
from relevo.config.language.argument_types import Argument, Located, listing, valid_entries
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword, Repeat, Role
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.trackers.bfd import FOR_VRRP, is_available
from relevo.config.trackers.build_model import DeclaredTrackers
from relevo.config.trackers.keywords import MAX_FILE_OR_PROCESS_WEIGHT, MAX_WEIGHT, Weight
from relevo.config.trackers.scripts import PASSES_ON
from relevo.model import Tracked, TrackerKind, VirtualServer
from relevo.model.tracker_kinds import DECLARED_BY

# -- keywords ----------------------------------------------------------------------------------------------------------

_OPTIONS: Final = ("weight", "reverse", "noreverse")


class Reference(msgspec.Struct, frozen=True):
    """One line of a list; omitted options are ``None``. ``name`` identifies the tracker or virtual server."""

    name: str
    weight: int | None = None
    reverse: bool | None = None


def _service(line: Cursor, expected: str) -> str:
    """Read a virtual server's identifier: ``ADDRESS [PORT [PROTOCOL]]``, ``fwmark N`` or ``group NAME``."""
    words: list[str] = []
    while line.has_more() and line.peek() not in _OPTIONS:
        words.append(line.word())
    if not words:
        raise line.reject("the line does not specify a virtual server", "write ADDRESS PORT, fwmark N or group NAME", word=1)
    with suppress(ValueError):  # "fwmark" and "group" are not addresses
        words[0] = canonical_address(words[0])
    return " ".join((*words[:2], *(protocol.upper() for protocol in words[2:])))


def _reference(line: Cursor, expected: str, max_weight: int, read_name: Callable[[Cursor, str], str]) -> Reference:
    name, weight, reverse = read_name(line, expected), None, None
    while line.has_more():
        option = line.choice(_OPTIONS, "a tracking option (the line is ignored)")
        if option == "weight":
            weight = _weight(line, max_weight)
            continue
        reverse = option == "reverse"
        if "weight" not in line.statement.args[: line.position] and read_name is not _service:  # keepalived lacks that list
            message = f"'{option}' has no weight before it: the line is ignored, as in keepalived"
            raise line.reject(message, f"write {name} weight N {option}")
    return Reference(name, weight, reverse)


def _weight(line: Cursor, max_weight: int) -> int | None:
    line.require_value("weight", "a number")
    try:
        weight = line.integer(-MAX_FILE_OR_PROCESS_WEIGHT, MAX_FILE_OR_PROCESS_WEIGHT, "a weight", non_numeric_as_zero=True)
    except Rejected:
        line.warn("the weight is ignored, as in keepalived", f"use a weight in -{max_weight}..{max_weight}")
        return None
    if abs(weight) > max_weight:
        weight = max(-max_weight, min(max_weight, weight))
        line.warn(f"the weight is outside -{max_weight}..{max_weight}: {weight} is used", f"write weight {weight}")
    return weight


def _references(
    expected: str, max_weight: int = MAX_WEIGHT, syntax: str = "", read_name: Callable[[Cursor, str], str] = Cursor.word
) -> Argument[tuple[Located[Reference], ...]]:
    def read(cursor: Cursor) -> tuple[Located[Reference], ...]:
        return valid_entries(cursor, lambda line: _reference(line, expected, max_weight, read_name))

    name = syntax or expected.removeprefix("an ").removeprefix("a ").upper()
    return listing(read, f"{{ {name} [weight N [reverse]] … }}")


TRACKS: Final[dict[TrackerKind, Keyword[Any]]] = {
    TrackerKind.INTERFACE: Keyword(
        "track_interface",
        _references("an interface"),
        "interfaces to track: a link that is down causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
        role=Role.INTERFACE,
    ),
    TrackerKind.SCRIPT: Keyword(
        "track_script",
        _references("a vrrp_script"),
        "vrrp_script names to track: a failed script causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.FILE: Keyword(
        "track_file",
        _references("a track_file", MAX_FILE_OR_PROCESS_WEIGHT),
        "track_file names to track: the number in the file times the weight is added to the priority; with weight 0, "
        "any non-zero number causes FAULT",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.PROCESS: Keyword(
        "track_process",
        _references("a vrrp_track_process", MAX_FILE_OR_PROCESS_WEIGHT),
        "vrrp_track_process names to track: missing processes cause FAULT or, with a weight, change the priority",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.BFD: Keyword(
        "track_bfd",
        _references("a bfd_instance"),
        "bfd_instance names to track: a session that is down causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.VIRTUAL_SERVER: Keyword(
        "track_virtual_server",
        _references("a virtual server", syntax="ADDRESS PORT|fwmark N|group NAME", read_name=_service),
        "virtual servers to track: loss of quorum causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
    ),
}


# -- resolution to interfaces, declared trackers and virtual servers ---------------------------------------------------


class TrackLine(msgspec.Struct, frozen=True):
    """A resolved tracker, with the statement (``at``) and the list (``keyword``) that refer to it."""

    tracked: Tracked
    at: Statement
    keyword: str

    def with_weight(self, weight: int) -> TrackLine:
        return msgspec.structs.replace(self, tracked=msgspec.structs.replace(self.tracked, weight=weight))

    def warn(self, fields: Fields, message: str, hint: str) -> None:
        """Record a warning at the tracker's name."""
        fields.diagnostics.add(Severity.WARNING, self.at.position(1), message, hint, self.keyword)


class TrackerResolver:
    """Resolves references to the trackers and virtual servers of one file."""

    def __init__(self, declared: DeclaredTrackers, services: Sequence[VirtualServer]) -> None:
        self._declared = declared
        self._services = services

    def lines(self, fields: Fields) -> list[TrackLine]:
        """Return the usable lines of all lists of an instance or a sync group."""
        lines: dict[tuple[TrackerKind, str], TrackLine] = {}
        for kind, keyword_def in TRACKS.items():
            for entry in fields.given(keyword_def, ()):
                for tracked in self._resolve(kind, entry, fields):
                    line = TrackLine(tracked, entry.at, keyword_def.name)
                    if lines.setdefault((kind, tracked.name), line) is not line:
                        message = f"{tracked.name} is already tracked: this line is ignored, as in keepalived"
                        line.warn(fields, message, "remove one of the two")
        return list(lines.values())

    def _resolve(self, kind: TrackerKind, entry: Located[Reference], fields: Fields) -> list[Tracked]:
        """Resolve a line to one tracker, or to each virtual server that has the address."""
        reference = entry.value
        if kind is TrackerKind.VIRTUAL_SERVER:
            names = self._service_names.get(reference.name, [])
            if not names:
                message = f"virtual server '{reference.name}' does not exist: ignored"
                hint = "use the address and port, fwmark or group of a virtual_server line"
                fields.diagnostics.add(Severity.ERROR, entry.at.position(1), message, hint, TRACKS[kind].name)
            return [Tracked(kind, name, reference.weight or 0, bool(reference.reverse)) for name in names]
        declared = Weight(0) if kind is TrackerKind.INTERFACE else self._declared_weight(kind, entry, fields)
        if declared is None:
            return []
        weight = declared.value if reference.weight is None else reference.weight
        reverse = declared.reverse if reference.reverse is None else reference.reverse
        passes_on = self._declared.blocks[kind][reference.name].given(PASSES_ON) if kind is TrackerKind.SCRIPT else None
        if passes_on is None:
            return [Tracked(kind, reference.name, weight, reverse)]
        if weight or reverse:
            message = f"the weight of '{reference.name}' is ignored, because it has passes_on"
            fields.diagnostics.add(Severity.WARNING, entry.at.position(1), message, "remove the weight", TRACKS[kind].name)
        return [Tracked(kind, reference.name, passes_on=passes_on)]

    def _declared_weight(self, kind: TrackerKind, entry: Located[Reference], fields: Fields) -> Weight | None:
        """Return the weight in the declaration of a tracker; ``None`` if it is not declared or cannot be tracked."""
        name, keyword, position = entry.value.name, TRACKS[kind].name, entry.at.position(1)
        weight = self._declared.weights[kind].get(name)
        if weight is None:
            message = f"{keyword} '{name}' is not declared: ignored, as in keepalived"
            fields.diagnostics.add(Severity.ERROR, position, message, f"declare it: {DECLARED_BY[kind]} {name} {{ … }}", keyword)
        elif kind is TrackerKind.BFD and not is_available(self._declared.blocks[kind][name], FOR_VRRP):
            message = f"bfd_instance '{name}' has 'checker' without 'vrrp': it is not tracked, as in keepalived"
            fields.diagnostics.add(Severity.WARNING, position, message, "add 'vrrp' to the bfd_instance", keyword)
            return None
        elif self._declared.is_declared_after(kind, name, fields.cursor.statement):
            message = f"{keyword} '{name}' is declared after this line: ignored, as in keepalived"
            fields.diagnostics.add(Severity.ERROR, position, message, "move the declaration before this block", keyword)
            return None
        return weight

    @cached_property
    def _service_names(self) -> dict[str, list[str]]:
        """The names of the virtual servers, keyed by every form of reference. The port and protocol are optional."""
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
