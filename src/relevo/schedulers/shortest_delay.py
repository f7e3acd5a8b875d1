"""sed (shortest expected delay) and nq (never queue): the server with the shortest expected delay for a new connection."""

from __future__ import annotations

from collections.abc import Sequence

from relevo.schedulers.base import Candidate, Scheduler, eligible
from relevo.schedulers.least_connection import least_loaded


def delay(server: Candidate) -> int:
    """Return the active connections, the new one included. UDP flows are never active (``keepalived-differences.md``)."""
    return server.active + 1


class ShortestExpectedDelay(Scheduler):
    """Picks the server with the fewest active connections per weight, including the new connection."""

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        return least_loaded(servers, delay)


class NeverQueue(ShortestExpectedDelay):
    """Picks the first server without active connections, however slow it is. If there is none, it behaves like sed."""

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        idle = next((server for server in servers if eligible(server) and server.active == 0), None)
        return idle or super().pick(servers, client, port)
