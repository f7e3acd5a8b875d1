"""Servers towards which this node has used all its ports, and the clients that wait for one to come back."""

from __future__ import annotations

import math
from typing import Final

from relevo.model import Endpoint
from relevo.planes.proxy.mover import Relay

RETRY_S: Final = 0.25
"""Pause between two attempts. The kernel goes through all ports before it gives up, for milliseconds in which no byte moves."""
COMES_BACK_S: Final = 2.0
"""With net.ipv4.tcp_tw_reuse, the port of a connection is free so long after its end at the latest (tcp_twsk_unique())."""


class PortQueue:
    """``retry_at`` is when ``due`` must be called, which is never while every server has ports."""

    def __init__(self) -> None:
        self.used_up: set[Endpoint] = set()
        self.retry_at = math.inf
        self.waiting: dict[Relay, float] = {}  # since when
        self._retried: dict[Relay, float] = {}

    def keep(self, relay: Relay, now: float) -> bool:
        """Note that a relay has found no port; return whether it waits for one, as it does while one is about to come back."""
        server = relay.assignment.server
        self.used_up.add(server.entry.endpoint)
        self.retry_at = min(self.retry_at, now + RETRY_S)
        since = self._retried.get(relay, now)
        if now - min(since, server.ended_at) >= COMES_BACK_S:
            return False
        self.waiting[relay] = since
        return True

    def due(self) -> list[Relay]:
        """Let all servers be tried again; return the relays that have waited, the earliest first."""
        self.used_up.clear()
        self._retried, self.waiting, self.retry_at = self.waiting, {}, math.inf
        return list(self._retried)
