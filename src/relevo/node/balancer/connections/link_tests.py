"""Shortens the retention in a service with ``reset_connections on``, by testing the link as soon as a server does not respond.

    failed server    probe fails ───────────────────────────▶ a later probe fails ─▶ the retention ends once it is down
    other servers                 probed early, one passes ─┘

The regular probes would provide the same evidence only after another ``delay_loop``.

Invariant: a retention ends only if a probe of the server has failed before, and another one has started and failed after, a
moment at which the link worked. A server that has failed a probe itself is no evidence, because it may recover before the others.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Final

import msgspec

from relevo.fsm.check import UP, Result
from relevo.fsm.pool import PoolMachine
from relevo.model import RealServer
from relevo.model.checks import AgentCheck, NetworkCheck, UdpCheck
from relevo.model.reload import CheckName, check_names
from relevo.node.balancer.checks.schedule_checks import CheckRunner, Checks
from relevo.node.balancer.connections.reset_policy import LINK_FAILURES
from relevo.node.balancer.inputs import CheckKey

MAX_REFERENCES: Final = 3
"""The checks that are run early for one failed server. A few suffice even if a second server fails at the same time."""
MAX_CANDIDATES: Final = 100
"""The servers that are searched for those checks. This bounds the work when thousands of servers fail at once."""


class _LinkTest(msgspec.Struct):
    began_at: float
    passed_at: float | None = None


class LinkTests:
    def __init__(self) -> None:
        self._tests: dict[CheckKey, _LinkTest] = {}  # by the failing check
        self._waiting: dict[CheckKey, set[CheckKey]] = {}  # a reference check → the failing checks that wait for its result

    def record_result(self, pool: PoolMachine, runner: CheckRunner, result: Result, checks: Checks, now: float) -> bool:
        """Process a result after the pool has. Return whether it shows that the server itself has failed."""
        if not _applies_to(pool):
            return False
        self._record_reference(runner, result, checks, now)
        if result.passed:
            self._tests.pop(runner.key, None)
            return False
        if runner.machine.failures == 1 and result.failure in LINK_FAILURES:
            self._begin(pool, runner.key, checks, now)
            return False
        test = self._tests.get(runner.key)
        if test is None or test.passed_at is None or runner.machine.up:
            return False
        prober = runner.leader or runner
        if prober.started_at < test.passed_at:
            checks.probe_early(prober, now)
            return False
        del self._tests[runner.key]
        return True

    def _begin(self, pool: PoolMachine, failing: CheckKey, checks: Checks, now: float) -> None:
        others = (health.server for endpoint, health in pool.servers.items() if endpoint != failing.server and health.live_weight)
        candidates = islice(others, MAX_CANDIDATES)
        keys = (CheckKey(failing.service, server.endpoint, name) for server in candidates for name in _checks_of_link(server))
        passing = (checks.runners[key] for key in keys if checks.runners[key].machine.state is UP)
        for reference in islice(passing, MAX_REFERENCES):
            checks.probe_early(reference.leader or reference, now)
            self._waiting.setdefault(reference.key, set()).add(failing)
        self._tests[failing] = _LinkTest(now)

    def _record_reference(self, reference: CheckRunner, result: Result, checks: Checks, now: float) -> None:
        waiting = self._waiting.pop(reference.key, ())
        if not result.passed:
            return
        prober = reference.leader or reference
        for failing in waiting:
            test = self._tests.get(failing)
            if test is None or test.passed_at is not None:
                continue
            if prober.started_at < test.began_at:  # its response may have arrived before the link failed
                checks.probe_early(prober, now)
                self._waiting.setdefault(reference.key, set()).add(failing)
                continue
            test.passed_at = now
            runner = checks.runners[failing]
            if not runner.machine.up:  # otherwise its retry follows at the configured time
                checks.probe_early(runner.leader or runner, now)

    def configure(self, pools: Mapping[str, PoolMachine], checks: Checks) -> None:
        """Forget the tests of the checks that a reload has removed, and of the services that no longer have the keyword."""
        self._tests = {
            key: test for key, test in self._tests.items() if key in checks.runners and _applies_to(pools[key.service])
        }
        self._waiting = {key: failing for key, failing in self._waiting.items() if key in checks.runners}


def _applies_to(pool: PoolMachine) -> bool:
    return pool.service.reset_connections is True and not pool.service.single_writer  # a former writer is never retained


def _checks_of_link(server: RealServer) -> list[CheckName]:
    """Return the checks that pass only with a response. Scripts, trackers, agent checks and UDP checks can pass without one."""
    network_checks = ((name, check) for name, check in check_names(server) if isinstance(check, NetworkCheck))
    return [name for name, check in network_checks if not isinstance(check, AgentCheck | UdpCheck)]
