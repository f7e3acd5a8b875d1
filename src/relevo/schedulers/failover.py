"""fo and ovf: the weight is a rank, not a share. The server with the highest weight gets every connection that it can take.

With servers of the weights A=3 and B=2, connections that stay open go to:

    fo      A A A A A A A A         B gets none until A fails, is overloaded or has the weight 0
    ovf     A A A A B B B -         each server is filled in turn; then clients are refused

If weights are equal, the first server in the list wins, as in IPVS: ``max`` returns the first of equal items.
"""

from __future__ import annotations

from collections.abc import Sequence

from relevo.schedulers.base import Candidate, Scheduler, eligible


class Failover(Scheduler):
    """Picks the eligible server with the highest weight, regardless of its load."""

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        return max(filter(eligible, servers), key=lambda server: server.weight, default=None)


class Overflow(Failover):
    """Like ``Failover``, but skips full servers. The weight is also the limit of active connections."""

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        # IPVS skips a server only when it is above its weight, so each takes one connection more than that.
        with_room = [server for server in servers if server.active <= server.weight]
        return super().pick(with_room, client, port)
