"""Infers the results of TCP handshakes from the traffic counters of IPVS, which does not count them.

IPVS sees a server's replies only with NAT. If such a server was given new connections between two readings, then:

    it has sent nothing                  all of these handshakes have failed
    it has sent only resets              it has refused all of them
    it has sent anything else            they are counted as succeeded

A reset is recognised by its size: it has no TCP options, whereas a SYN-ACK has at least one. Any other packet of the server hides
the failures of that interval, so they are a lower bound. The kernel updates its counters every two seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.model import Forwarding, Protocol
from relevo.model.scheduling import ANY_HASH, Trait, has_trait
from relevo.model.service_table import Handshakes, ServerKey, ServerState, ServiceEntry, ServiceState, Traffic

RESET_BYTES: Final = {False: 40, True: 60}
"""The size of an IP packet with a TCP header without options, by whether it is IPv6."""
MIN_CONNECTIONS: Final = 2
"""New connections that are needed for a result. The counters may be read between a single SYN and its reply."""


class _Reading(NamedTuple):
    traffic: Traffic
    handshakes: Handshakes


class HandshakeEstimator:
    """Compares each reading of the table with the previous one."""

    def __init__(self) -> None:
        self._readings: dict[ServerKey, _Reading] = {}
        self._failing: dict[ServerKey, None] = {}
        self._has_failing = asyncio.Event()

    def update(self, table: Iterable[ServiceState]) -> list[ServiceState]:
        """Return the table with the handshakes of its NAT servers."""
        previous, self._readings = self._readings, {}
        return [
            replace(state, servers=tuple(self._update_server(state.service, server, previous) for server in state.servers))
            if state.service.key.protocol is Protocol.TCP
            else state
            for state in table
        ]

    def _update_server(self, service: ServiceEntry, server: ServerState, previous: dict[ServerKey, _Reading]) -> ServerState:
        if server.server.forwarding is not Forwarding.NAT:
            return server
        key = service.key
        name = (key, server.server.endpoint)
        reading = previous.get(name) or _Reading(server.traffic, Handshakes())
        before, now, counted = reading.traffic, server.traffic, reading.handshakes
        new = now.connections - before.connections
        packets, size = now.packets_out - before.packets_out, now.bytes_out - before.bytes_out
        if new <= 0 or packets < 0:  # ``ipvsadm -Z`` makes the counters decrease
            reading = _Reading(now, counted)
        elif size > packets * RESET_BYTES[key.is_ipv6]:
            reading = _Reading(now, replace(counted, succeeded=counted.succeeded + new))
        elif new >= MIN_CONNECTIONS:
            refused = min(packets, new)
            confirmed = counted.confirmed + _confirmed(service, new - refused, refused)
            counted = Handshakes(counted.succeeded, counted.failed + new - refused, counted.refused + refused, confirmed)
            reading = _Reading(now, counted)
            self._failing[name] = None
            self._has_failing.set()
        self._readings[name] = reading
        return replace(server, handshakes=reading.handshakes)

    async def failing_servers(self) -> list[ServerKey]:
        """Wait until ``update`` has found servers whose handshakes are unsuccessful, and return them."""
        await self._has_failing.wait()
        self._has_failing.clear()
        failing, self._failing = self._failing, {}
        return list(failing)


def _confirmed(service: ServiceEntry, failed: int, refused: int) -> int:
    """Return the failures that neither a port scan nor forged SYNs can concentrate on one server."""
    if not service.key.endpoint.port:
        return 0
    follows_source = has_trait(service.scheduler, ANY_HASH | Trait.DESTINATION_CACHE) or service.persistence_timeout_s
    return refused if follows_source else failed + refused
