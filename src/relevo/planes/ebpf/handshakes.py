"""Reads the counters and notifications of passive health detection, which ``bpf/handshake.h`` and ``bpf/outcome.h`` write."""

from __future__ import annotations

import contextlib
from struct import Struct
from typing import Final

from relevo.model import Protocol
from relevo.model.plane_state import ClientOutcomes, Handshakes, Traffic
from relevo.model.service_table import TRANSLATING, ServerKey
from relevo.planes.ebpf.layout import HandshakesValue, OutcomesValue, RefusalsValue
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import Server, Service
from relevo.planes.ebpf.ring_buffer import NotificationRing
from relevo.planes.ebpf.shared_arrays import MmapArray, clear_value
from relevo.planes.interface import RejectReason

_VALUE: Final = Struct("<5Q8x2I")
"""``HandshakesValue`` without its times. For ten thousand servers, this is much faster than reading each field."""


class HandshakeCounters:
    """The handshakes of an instance's servers, and the outcomes and refused connections of its services."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._handshakes = MmapArray(instance.maps["handshakes"], HandshakesValue)
        self._refusals = MmapArray(instance.maps["refusals"], RefusalsValue)
        self._outcomes = MmapArray(instance.maps["outcomes"], OutcomesValue)
        self._servers: dict[int, ServerKey] = {}  # the latest server in each slot

    def add_service(self, service: Service) -> None:
        clear_value(self._refusals[service.number])
        clear_value(self._outcomes[service.number])

    def add_server(self, service: Service, server: Server) -> None:
        """Start the counters of a new or returning server at 0."""
        clear_value(self._handshakes[server.number])
        self.adopt_server(service, server)

    def adopt_server(self, service: Service, server: Server) -> None:
        self._servers[server.number] = (service.entry.key, server.entry.endpoint)

    def read(self, service: Service, server: Server) -> tuple[Handshakes | None, int, int | None]:
        """Return a server's handshakes, the half-open connections that the last sweep found, and those ended without data."""
        if service.entry.key.protocol is not Protocol.TCP:
            return None, 0, None
        *results, without_data, half_open, sweep = _VALUE.unpack(self._handshakes[server.number])
        if sweep != self._instance.sweep_progress.done:  # the sweep writes nothing for a server that has none
            half_open = 0
        for slot in server.inherited:
            half_open += self.read(service, slot)[1]
        return Handshakes(*results), half_open, without_data if server.entry.forwarding in TRANSLATING else None

    def outcomes(self, service: Service, traffic: Traffic) -> ClientOutcomes:
        """Return the outcomes of a service's clients. The programs count a client only when they forward it."""
        value = self._outcomes[service.number]
        if service.entry.key.protocol is Protocol.TCP:
            return ClientOutcomes(value.arrived, value.arrived, value.completed, value.known_failed)
        return ClientOutcomes(traffic.connections, traffic.connections, value.answered, replies=traffic.packets_out)

    def refused(self, service: Service) -> dict[str, int]:
        """Return the counters of refused connections that are not 0, by reason."""
        value = self._refusals[service.number]
        counts = (service.value.refused, value.table_full, value.no_port)
        if not any(counts):
            return {}
        reasons = (RejectReason.NO_DESTINATION, RejectReason.TABLE_FULL, RejectReason.NO_PORT)
        return {reason.value: count for reason, count in zip(reasons, counts, strict=True) if count}

    async def failing_servers(self) -> list[ServerKey]:
        """Wait for notifications from the programs, and return their servers."""
        with contextlib.closing(NotificationRing(self._instance.maps["failure_ring"])) as ring:
            await ring.wait()
            slots = ring.take_numbers()
        return [self._servers[slot] for slot in slots if slot in self._servers]
