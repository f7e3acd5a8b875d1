"""Passive health checks: runs the checks of a server early when the data plane reports that its handshakes fail.

Removing the server at once would let a client empty a pool with forged SYNs. Only the result of a check therefore changes the
status of a server, with the check's own retries, and the early probes are limited per check and per node. The data plane repeats
a report for as long as the handshakes fail, so a report that exceeds a limit is simply ignored.

An early probe replaces the next scheduled one. While the reports continue and the check stays up, the hold-off between early
probes doubles. From the second one on, a hold-off of ``delay_loop`` or more leaves only the schedule. Invariant: two probes are
never more than ``delay_loop`` apart, so no failure is detected later than with keepalived.

Early probes also detect short outages that the schedule would have missed. Two rules keep those from lasting a ``delay_loop``:

- A server that an early probe has removed is probed again after 1, 2, 4 … seconds.
- If this node's own link may be the cause, the failure of an early probe is discarded, and the check keeps its schedule.
"""

from __future__ import annotations

import math
from typing import ClassVar, Final

from relevo.backoff import next_delay
from relevo.fsm import check as checking
from relevo.model import Protocol
from relevo.model.checks import TrackerCheck
from relevo.node.balancer.checks.schedule_checks import CheckRunner, Trigger
from relevo.node.balancer.connections.reset_policy import LINK_FAILURES
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.inputs import HandshakesFailing, Input, ProbeFinished
from relevo.node.balancer.service_pools import Services
from relevo.node.component import Component

MIN_INTERVAL_S: Final = 5.0
"""The first hold-off between two early probes of a check that stays up, which limits the load on a server."""
MIN_QUIET_S: Final = 60.0
"""The hold-off is forgotten after this time without a report, or after ``delay_loop`` if that is longer."""
MAX_PER_S: Final = 100
"""Early probes per second of all checks, and the size of a burst. This limits the load on this node."""
FIRST_RECHECK_S: Final = 1.0
"""The first delay after which a removed server is probed again. It restarts only after a scheduled probe has passed, so that an
unstable server does not change its status every second.
"""
COMMON_CAUSE_S: Final = 15.0
"""Servers whose handshakes fail within this time of each other may have a common cause."""


class PassiveChecks(Component[Effect]):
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
        for key, endpoint in observed.servers:
            if self._tokens < 1:
                break
            pool = self._services.pool_of(key)
            is_udp = key.protocol is Protocol.UDP and not key.mark  # ``closed_ports`` handles those reports
            if pool is not None and pool.service.passive_check and not is_udp:
                for runner in self._services.checks_of((key, endpoint)):
                    self._trigger(runner.leader or runner, now)
        return []

    def _trigger(self, runner: CheckRunner, now: float) -> None:
        # A check that is retrying keeps its ``delay_before_retry``, and one that is down has nothing more to detect.
        if runner.machine.state not in (checking.UP, checking.UNPROVEN_UP) or isinstance(runner.check, TrackerCheck):
            return
        previous = runner.trigger
        if previous is not None:
            if _is_quiet(runner, previous, now):
                previous.next_at, previous.hold_off_s = now, 0.0
            previous.reported_at = now
            if now < previous.next_at:
                return
        due = runner.machine.deadline()
        if due is None or runner.suspended or self._tokens < 1:
            return
        hold_off_s = max(MIN_INTERVAL_S, 2 * previous.hold_off_s) if previous else MIN_INTERVAL_S
        has_converged = hold_off_s > MIN_INTERVAL_S and hold_off_s >= runner.check.timing.delay_loop_s
        runner.trigger = Trigger(
            reported_at=now,
            next_at=math.inf if has_converged else now + hold_off_s,
            hold_off_s=hold_off_s,
            scheduled_at=due,
            recheck_s=previous.recheck_s if previous else FIRST_RECHECK_S,
        )
        self._tokens -= 1
        self.triggered += 1
        self._services.checks.probe_early(runner, now)

    # -- results -----------------------------------------------------------------------------------------------

    def finish(self, finished: ProbeFinished, now: float) -> list[Effect]:
        """Pass the result of a triggered check to the services, unless it is discarded, and schedule its next early probe."""
        checks = self._services.checks
        runner = checks.runners[finished.key]
        trigger = runner.trigger
        assert trigger is not None
        if self.discards(finished, now):
            runner.running = False
            # This was no false alarm, and the scheduled probe ends such repetitions.
            trigger.next_at, trigger.hold_off_s = runner.started_at + MIN_INTERVAL_S, 0.0
            checks.probe_early(runner, trigger.scheduled_at)
            return []
        effects = self._services.finish_probe(finished, now)
        if runner.machine.state is checking.UP:
            if not trigger.is_suspect:  # a scheduled probe has passed
                trigger.recheck_s = FIRST_RECHECK_S
                if _is_quiet(runner, trigger, now):
                    runner.trigger = None
            trigger.is_suspect = False
        elif runner.machine.state is checking.DOWN:
            trigger.next_at, trigger.hold_off_s = now, 0.0  # the reports were correct, so the next one need not wait
            if trigger.is_suspect and not runner.machine.passes:
                checks.probe_early(runner, now + trigger.recheck_s)
                trigger.recheck_s = next_delay(trigger.recheck_s, runner.check.timing.delay_loop_s)
        return effects

    def discards(self, finished: ProbeFinished, now: float) -> bool:
        """Whether a result is that of an early probe, and may be due to this node's link instead of the server."""
        if finished.result.failure not in LINK_FAILURES:
            return False
        runner = self._services.checks.runners.get(finished.key)
        if runner is None or runner.trigger is None or runner.machine.state not in (checking.UP, checking.UNPROVEN_UP):
            return False
        is_early = runner.trigger.is_suspect and now < runner.trigger.scheduled_at
        return is_early and (finished.result.local or self._all_others_fail(runner, now))

    def _all_others_fail(self, runner: CheckRunner, now: float) -> bool:
        """Whether the handshakes of another server have recently failed too, and those of all others in service."""
        pool, found = self._services.pools[runner.key.service], False
        for endpoint, health in pool.servers.items():
            if endpoint == runner.key.server:
                continue
            triggers = ((other.leader or other).trigger for other in self._services.checks_of((pool.service.keys[0], endpoint)))
            if any(trigger and trigger.is_suspect and now - trigger.reported_at < COMMON_CAUSE_S for trigger in triggers):
                found = True
            elif health.live_weight and health.is_listed(as_backup=pool.uses_backups):
                return False
        return found


def _is_quiet(runner: CheckRunner, trigger: Trigger, now: float) -> bool:
    return now - trigger.reported_at >= max(MIN_QUIET_S, runner.check.timing.delay_loop_s)
