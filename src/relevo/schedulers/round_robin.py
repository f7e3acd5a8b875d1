"""rr and wrr (round robin, weighted round robin): the servers take turns, equally or in proportion to their weights."""

from __future__ import annotations

from collections.abc import Sequence
from math import gcd

from relevo.schedulers.base import Candidate, Scheduler, eligible


class RoundRobin(Scheduler):
    """Keeps the last pick. When that server is removed, its predecessor takes its place, as in IPVS."""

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


class WeightedRoundRobin(Scheduler):
    """Walks the list at a falling threshold; a server is picked when its weight reaches it.

    An edit does not restart the cycle unless the threshold is above the new ceiling.

        weights C=3 B=2 A=1     threshold 3: C     2: C B     1: C B A     and 3 again

    The threshold falls by the greatest common divisor of the weights: 300, 200 and 100 take as many rounds as 3, 2 and 1.
    """

    batches_above = 128  # not 0, because the cycle may then restart at another threshold than in IPVS

    def __init__(self, flags: Sequence[str] = ()) -> None:
        super().__init__(flags)
        self._cursor = -1  # index of the last pick; -1 is the list head
        self._threshold = 0
        self._step = 1
        self._ceiling = 0

    def changed(self, servers: Sequence[Candidate], removed: Candidate | None = None) -> None:
        """Recompute the step and the ceiling, and restart the walk at the head of the list."""
        weights = [server.weight for server in servers if server is not removed]
        self._cursor = -1
        self._step = gcd(*weights) or 1
        self._ceiling = max(weights, default=0) - (self._step - 1)  # so that the last threshold is 1
        if self._threshold > self._ceiling or self._threshold == 0:
            self._threshold = self._ceiling
        elif self._step > 1:
            self._threshold = self._threshold // self._step * self._step + 1  # so that the steps end at 1 again

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        """Continue the walk from the last pick, with a lower threshold each round."""
        if self._ceiling <= 0 or not any(map(eligible, servers)):
            return None
        while True:  # ends at threshold 1 at the latest, which every eligible server reaches
            for index in range(self._cursor + 1, len(servers)):
                if servers[index].weight >= self._threshold and eligible(servers[index]):
                    self._cursor = index
                    return servers[index]
            self._cursor = -1
            self._threshold -= self._step
            if self._threshold <= 0:
                self._threshold = self._ceiling
