"""Passive health checks: runs the checks of a server early when the data plane reports that its handshakes fail.

Only the result of a check changes the status of a server, with the check's own retries. Clients can cause these reports, for
example with forged SYNs, so the early probes are limited per check and per node. The data plane repeats a report for as long as
the handshakes fail, so a report that exceeds a limit is simply ignored.
"""

from __future__ import annotations

import math
from typing import ClassVar, Final

from relevo.fsm import check as checking
from relevo.model.checks import TrackerCheck
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.inputs import HandshakesFailing, Input
from relevo.node.balancer.schedule_checks import CheckRunner
from relevo.node.balancer.service_pools import Services

MIN_INTERVAL_S: Final = 5.0
"""Minimum time between two early probes of one check, which limits the load on a server."""
MAX_PER_S: Final = 100
"""Early probes per second of all checks, and the size of a burst. This limits the load on this node."""


class PassiveChecks:
    """The balancer component that turns ``HandshakesFailing`` into early probes. ``triggered`` counts them."""

    INPUTS: ClassVar[tuple[type, ...]] = (HandshakesFailing,)

    def __init__(self, services: Services) -> None:
        self.triggered = 0
        self._services = services
        self._tokens, self._refilled_at = float(MAX_PER_S), -math.inf

    def receive(self, observed: Input, now: float) -> list[Effect]:
        """Schedule the probes; ``Services.expire`` starts them."""
        assert isinstance(observed, HandshakesFailing)
        self._tokens = min(MAX_PER_S, self._tokens + max(0.0, now - self._refilled_at) * MAX_PER_S)
        self._refilled_at = now
        for server in observed.servers:
            if self._tokens < 1:
                break
            pool = self._services.pool_of(server[0])
            if pool is not None and pool.service.passive_check:
                for runner in self._services.checks_of(server):
                    self._trigger(runner, now)
        return []

    def _trigger(self, runner: CheckRunner, now: float) -> None:
        # A check that is retrying keeps its ``delay_before_retry``, and one that is down has nothing more to detect.
        if runner.machine.state not in (checking.UP, checking.UNPROVEN_UP) or isinstance(runner.check, TrackerCheck):
            return
        leader = runner.leader or runner
        if leader.machine.state is checking.RETRYING or leader.running or leader.suspended:
            return
        if now - leader.triggered_at >= MIN_INTERVAL_S and self._tokens >= 1:
            leader.triggered_at = now
            self._tokens -= 1
            self.triggered += 1
            self._services.checks.probe_early(leader, now)

    def deadline(self) -> float | None:
        return None

    def expire(self, now: float) -> list[Effect]:
        return []
