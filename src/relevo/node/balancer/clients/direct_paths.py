"""The regular path check of a DR or TUN service whose clients cannot be observed, such as UDP, because replies bypass the node.

A server without the VIP passes its health checks, and discards every packet. A SYN to the VIP, at the TCP port of the health
check, finds that. A server's firewall may also drop only this SYN, so a path that has never passed causes only a warning.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import msgspec

from relevo.model.path_check import PathResult, PathStatus
from relevo.model.problem_kinds import Level
from relevo.model.reason import Reason, ReasonKind
from relevo.node.balancer.clients.history import Interval
from relevo.node.balancer.clients.outage_rule import Outage

INTERVAL_S: Final = 9.0
"""This is every second reading of the counters."""
MAX_SERVERS: Final = 32


class DirectPaths(msgspec.Struct, gc=False):
    outage: Outage | None = None
    started_at: float = -math.inf
    _has_passed: bool = False

    def is_due(self, latest: Interval, now: float) -> bool:
        """Nothing is sent for a service without clients, unless a fault must be seen to end."""
        has_clients = latest.traffic is not None and latest.traffic.packets_in > 0
        return (has_clients or self.outage is not None) and now - self.started_at >= INTERVAL_S

    def receive(self, paths: Sequence[PathResult]) -> None:
        passes = any(path.status is PathStatus.VERIFIED for path in paths)
        failed = next((path for path in paths if path.status is PathStatus.FAILED and path.reason is not None), None)
        self._has_passed |= passes
        if failed is None:
            self.outage = None
            return
        level = Level.CRITICAL if self._has_passed and not passes else Level.WARNING
        self.outage = Outage(level, Reason(ReasonKind.OF, (failed.server.address, failed.reason or "")))
