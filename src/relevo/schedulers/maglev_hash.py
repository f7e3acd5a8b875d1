"""mh (Maglev hashing): a client always reaches the same server. ``maglev`` builds the table."""

from __future__ import annotations

from collections.abc import Sequence

from relevo.schedulers import maglev
from relevo.schedulers.base import Candidate, Scheduler, eligible


class MaglevHash(Scheduler):
    """Looks clients up in a Maglev table; ``mh-fallback`` hashes again when the server cannot take connections."""

    size = maglev.DEFAULT_SIZE
    counts_connections = False
    batches_above = 0

    def __init__(self, flags: Sequence[str] = ()) -> None:
        super().__init__(flags)
        self._servers: list[Candidate] = []
        self._last_weights: dict[int, int] = {}
        self._table: list[int] = []

    def changed(self, servers: Sequence[Candidate], removed: Candidate | None = None) -> None:
        remaining = [server for server in servers if server is not removed]
        weights = {id(server): server.weight or self._last_weights.get(id(server), 0) for server in remaining}
        if remaining == self._servers and weights == self._last_weights:
            return  # building the table takes 0.1 s
        self._servers, self._last_weights = remaining, weights
        self._table = maglev.fill([server.hash_key for server in remaining], list(weights.values()), self.size)

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        if not self._servers or self._table[0] < 0:
            return None
        size = len(self._table)
        value = client + (port if "mh-port" in self.flags else 0)
        first = maglev.kernel_hash(maglev.KEY_1, value) % size
        server = self._servers[self._table[first]]
        if eligible(server):
            return server
        # With no eligible server the search would try every slot in vain, which takes half a second for each connection.
        if "mh-fallback" not in self.flags or not any(map(eligible, self._servers)):
            return None
        for tried in range(size):  # as in the kernel, each attempt adds a different offset
            slot = maglev.kernel_hash(maglev.KEY_1, value + (tried + first) % size) % size
            server = self._servers[self._table[slot]]
            if eligible(server):
                return server
        return None
