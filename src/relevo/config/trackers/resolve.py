"""Resolves the lines of the ``track_…`` lists to interfaces, declared trackers and virtual servers.

A line with an unknown or duplicate name is reported and skipped. A line without a weight gets the weight of the declaration.
``instance_trackers`` decides whether that weight applies to an instance.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

import msgspec

from relevo.config.language.argument_types import Located
from relevo.config.language.block_values import Fields
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.trackers.bfd import FOR_VRRP, is_available
from relevo.config.trackers.build_model import DeclaredTrackers
from relevo.config.trackers.keywords import Weight
from relevo.config.trackers.track_list_keywords import TRACKS, Reference
from relevo.model import Tracked, TrackerKind, VirtualServer
from relevo.model.trackers import DECLARED_BY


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
        if kind is TrackerKind.SERVICE:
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
        return [Tracked(kind, reference.name, weight, reverse)]

    def _declared_weight(self, kind: TrackerKind, entry: Located[Reference], fields: Fields) -> Weight | None:
        """Return the weight in the declaration of a tracker; ``None`` if it is not declared or cannot be tracked."""
        name, keyword, position = entry.value.name, TRACKS[kind].name, entry.at.position(1)
        weight = self._declared.weights[kind].get(name)
        if weight is None:
            message = f"{keyword} '{name}' is not declared: ignored, as in keepalived"
            fields.diagnostics.add(Severity.ERROR, position, message, f"declare it: {DECLARED_BY[kind]} {name} {{ … }}", keyword)
        elif kind is TrackerKind.BFD and not is_available(self._declared.blocks[kind][name], FOR_VRRP):
            message = f"bfd_instance '{name}' has 'checker' without 'vrrp': it is not tracked, as in keepalived"
            with fields.diagnostics.advisory():
                fields.diagnostics.add(Severity.WARNING, position, message, "add 'vrrp' to the bfd_instance", keyword)
            return None
        elif self._declared.is_declared_after(kind, name, fields.cursor.statement):
            message = f"{keyword} '{name}' is declared after this line: ignored, as in keepalived"
            with fields.diagnostics.advisory():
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
