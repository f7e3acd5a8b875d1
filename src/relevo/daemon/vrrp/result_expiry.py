"""Expires the results of the scripts with ``passes_on`` in the VRRP process, if the supervisor that runs them hangs.

The supervisor sends only the changes of a result. It therefore renews all results together, every ``RENEW_S``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from relevo.daemon.vrrp.peer_io import PeerIo
from relevo.model.problem_kinds import Level
from relevo.model.readiness import LocalServiceState
from relevo.model.reason import Reason, ReasonKind
from relevo.model.trackers import RESULT_EXPIRES_S
from relevo.node.cluster.hello_exchange import HealthSummary
from relevo.node.vrrp.inputs import Input, TrackersStalled

RENEW_S: Final = 2.0


class ResultExpiry:
    """``deadline`` is ``None`` until the first renewal, and while the results have expired."""

    def __init__(self, feed: Callable[[Input], None], peers: PeerIo) -> None:
        self.deadline: float | None = None
        self._feed = feed
        self._peers = peers
        self._has_expired = False

    def renew(self, now: float) -> None:
        self.suspend()
        self.deadline = now + RESULT_EXPIRES_S

    def suspend(self) -> None:
        """Wait for the next renewal, because the supervisor has sent a configuration that may need none."""
        self.deadline = None
        if self._has_expired:
            self._has_expired = False
            self._feed(TrackersStalled(is_stalled=False))

    def postpone(self, seconds: float) -> None:
        """Do not count a stall of this process, because the whole host may have been paused."""
        if self.deadline is not None:
            self.deadline += seconds

    def expire(self, now: float) -> None:
        if self.deadline is None or now < self.deadline:
            return
        self.deadline, self._has_expired = None, True
        self._peers.update(_without_results(self._peers.sender.health), now)
        self._feed(TrackersStalled(is_stalled=True))


def _without_results(health: HealthSummary) -> HealthSummary:
    """Return the health that the hellos report until the supervisor replaces it."""
    reason, readiness = Reason(ReasonKind.RESULTS_EXPIRED), health.readiness
    if readiness is not None and readiness.service is not None:
        service = replace(readiness.service, state=LocalServiceState.UNKNOWN.value, reason=str(reason))
        readiness = replace(readiness, service=service, obstacle=str(reason))
    return HealthSummary(Level.CRITICAL, health.problems + 1, str(reason), reason, readiness)
