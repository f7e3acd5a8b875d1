"""Identifies ended connections that the data plane has not listed, by the resets that the host sends to their clients.

While IPVS lists a large table, it deletes the entries of busy clients. Their servers must be reset too. If a client never had a
connection to an ended server, that server receives only a probe.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from relevo.model.ended_connections import EndedConnection
from relevo.wire.tcp import RST, Segment

PATTERN_S: Final = 2.0
"""How long a pattern applies. The data plane repeats it for as long as the listing runs."""
MAX_MATCHES: Final = 20_000
"""Forged segments cause resets too, so the number of probed connections is limited."""


class UnlistedConnections:
    def __init__(self) -> None:
        self._applies_until: dict[EndedConnection, float] = {}
        self._matches: set[EndedConnection] = set()

    def add(self, pattern: EndedConnection, now: float) -> None:
        self._applies_until[pattern] = now + PATTERN_S

    def deadline(self) -> float | None:
        return min(self._applies_until.values(), default=None)

    def expire(self, now: float) -> None:
        self._applies_until = {pattern: until for pattern, until in self._applies_until.items() if now < until}

    def match(self, sent: Segment) -> set[EndedConnection]:
        """Return the connections that a segment of this host may have ended. Each is returned once."""
        if sent.flags != RST or len(self._matches) >= MAX_MATCHES:
            return set()
        patterns = (pattern for pattern in self._applies_until if pattern.virtual == sent.source)
        matches = {replace(pattern, client=sent.destination, source=sent.destination) for pattern in patterns} - self._matches
        self._matches |= matches
        return matches
