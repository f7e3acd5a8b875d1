"""Builds a balancer from a recorded snapshot, and repeats the recorded calls on it.

A snapshot of a running balancer has the states of its checks, but not their history. The new balancer is therefore configured at
a time far in the past, and is fed synthetic results until each check is in its recorded state.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from relevo.fsm.check import Failure, Result
from relevo.fsm.check import State as CheckState
from relevo.fsm.pool import State as PoolState
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    ServerState,
    ServiceState,
)
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.inputs import (
    DrainRoutes,
    Input,
    MasterInstances,
    PeerDigests,
    ProbeFinished,
    UseConfiguration,
    UseOverrides,
)
from relevo.node.recorder.record_balancer import BalancerStart, CheckSnapshot, TableRead, as_observed
from relevo.node.vrrp.effects import LocalAddresses
from relevo.node.vrrp.inputs import HelloReceived
from relevo.node.vrrp.peer_table import PeerTable

CATCH_UP_S: Final = 75.0
"""Seconds after which a resumed balancer has caught up with the recorded one: running probes and their retries have ended."""
BACKDATE_S: Final = 100_000.0
"""How long before the snapshot a resumed balancer is configured, so that every slow start is over."""


class ReplayedBalancer:
    """Its decisions are compared from ``settled_at`` on. ``next_value`` returns the recorded random numbers, in order."""

    def __init__(self, start: BalancerStart, next_value: Callable[[], float]) -> None:
        self.settled_at = -math.inf
        self._start = start
        self._balancer = Balancer(next_value)
        if start.removed is not None:
            self._balancer.table.adopt(start.removed)
        self._peers = PeerTable()  # for recordings of releases whose balancer received the hellos

    def begin(self, now: float) -> Sequence[Any]:
        """Bring a resumed balancer to the state of the recorded one."""
        if self._start.resumed:
            self.settled_at = max(now, self._start.slow_starts_end_at) + CATCH_UP_S
            self._resume(now - BACKDATE_S)
            self._balancer.expire(now)
        return ()

    def _resume(self, now: float) -> None:
        start, balancer = self._start, self._balancer
        inputs: list[Input] = [
            MasterInstances(start.masters),
            *start.observed,
            UseOverrides(start.orders),
        ]
        if start.local is not None:
            inputs.append(LocalAddresses(start.local, frozenset()))
        if start.drained:
            inputs.append(DrainRoutes(gone=True))
        for observed in (*inputs, UseConfiguration(start.configuration)):
            balancer.receive(observed, now)
        balancer.routes.states.update(start.routes)
        known = {check_state.key: check_state for check_state in start.checks}
        for key in balancer.services.checks.runners:
            self._restore_check(known.get(key) or CheckSnapshot(key, CheckState.UP), now)
        for name, pool in balancer.pools.items():  # between its two thresholds, the quorum state depends only on history
            pool.state = PoolState.DOWN if name in start.without_quorum else PoolState.UP

    def _restore_check(self, check_state: CheckSnapshot, now: float) -> None:
        """Feed results to a check until it is in its recorded state."""
        last = check_state.last or Result()
        passed, failed = (last, Result(Failure.LOCAL)) if last.passed else (Result(), last)
        failures = 0
        if check_state.state in (CheckState.UP, CheckState.RETRYING):
            self._finish(ProbeFinished(check_state.key, passed), now)
            failures = check_state.failures
        elif check_state.state is CheckState.DOWN:
            failures = self._balancer.services.checks.runners[check_state.key].machine.timing.retry + 1
        for _ in range(failures):
            self._finish(ProbeFinished(check_state.key, failed), now)

    def call(self, inputs: Sequence[Any], now: float) -> Sequence[Any]:
        """Pass an input to the balancer, or run its timers if there is none; return effects or table operations."""
        if not inputs:
            return self._balancer.expire(now)
        (observed,) = inputs
        match observed:
            case TableRead(deviation=deviation, shared=shared):
                table = self._balancer.table
                return table.operations(_apply_operations(as_observed(table.desired()), deviation), shared=shared)
            case ProbeFinished():
                return self._finish(observed, now)
            case HelloReceived():
                self._peers.receive(observed, now)
        if self._peers.rows:
            self._balancer.receive(PeerDigests.of(self._peers.hellos(now).values()), now)
        return self._balancer.receive(observed, now)

    def _finish(self, finished: ProbeFinished, now: float) -> Sequence[Any]:
        """Pass a result to the leader of the identical checks, which may be a different check in the replay.

        The probe is marked as running first: without the results that changed nothing, the replay may not have started it.
        """
        runner = self._balancer.services.checks.runners.get(finished.key)
        if runner is None:
            return ()
        leader = runner.leader or runner
        leader.running = True
        return self._balancer.receive(replace(finished, key=leader.key), now)


def _apply_operations(table: Sequence[ServiceState], operations: Iterable[Operation]) -> list[ServiceState]:
    services = {state.service.key: state.service for state in table}
    servers = {state.service.key: {server.server.endpoint: server for server in state.servers} for state in table}
    for operation in operations:
        match operation:
            case AddService(service=service) | EditService(service=service):
                services[service.key] = service
                servers.setdefault(service.key, {})
            case DeleteService(key=key):
                del services[key], servers[key]
            case AddServer(key=key, server=server) | EditServer(key=key, server=server):
                servers[key][server.endpoint] = ServerState(server=server)
            case DeleteServer(key=key, endpoint=endpoint):
                del servers[key][endpoint]
    return [ServiceState(service=service, servers=tuple(servers[key].values())) for key, service in services.items()]
