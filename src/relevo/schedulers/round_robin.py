"""rr (round robin): the next eligible server after the last pick."""

from __future__ import annotations

from collections.abc import Sequence

from relevo.schedulers.base import Candidate, Scheduler, eligible


class RoundRobin(Scheduler):
    """Keeps the last pick. When that server is removed, its predecessor takes its place, as in IPVS."""

    counts_connections = False

    def __init__(self, flags: Sequence[str] = ()) -> None:
        super().__init__(flags)
        self._last: Candidate | None = None
        self._index = -1  # its list index at that time, which saves a search unless the list has changed

    def changed(self, servers: Sequence[Candidate], removed: Candidate | None = None) -> None:
        """Step back if the last pick is removed, so that its successor is still picked next."""
        if removed is not None and removed is self._last:
            index = _index(servers, removed)
            self._last = servers[index - 1] if index > 0 else None

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        index, count = self._index, len(servers)
        if not 0 <= index < count or servers[index] is not self._last:
            index = _index(servers, self._last)
        for _ in servers:
            index = (index + 1) % count
            server = servers[index]
            if eligible(server):
                self._last, self._index = server, index
                return server
        return None


def _index(servers: Sequence[Candidate], target: Candidate | None) -> int:
    return next((index for index, server in enumerate(servers) if server is target), -1)
