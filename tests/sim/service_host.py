"""The balancer side of a simulated host: a balancer, real servers that go up and down, and a service table.

It has its own clock and needs no LAN. The test supplies a function that gives the result of each probe when it ends.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count
from typing import Final

from relevo.fsm.check import Result
from relevo.model import Check, Configuration
from relevo.model.reload import Step
from relevo.model.server_states import Failure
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
from relevo.node.balancer.effects import CancelProbe, Effect, ReconcileTable, StartProbe
from relevo.node.balancer.inputs import BalancerState, CheckKey, ProbeFinished, UseConfiguration
from relevo.node.balancer.table.reconciler import ObservedTable
from relevo.node.recorder.record_balancer import BalancerRecorder
from relevo.node.recorder.ring_buffer import SIZE
from relevo.reload.steps.balancer import BalancerBefore, balancer_steps, dry_run_balancer

PROBE_S: Final = 0.02
"""Duration of a probe."""

CheckOutcome = Callable[[Check], bool | Result]


class ServiceHost:
    """Drives a balancer on a virtual clock. ``passes`` returns whether the server currently passes a check, or the result.

    ``draw`` staggers the first checks; by default they all start at once. Like the kernel's, the table is shared with other
    programs, so entries that a test adds must be preserved.
    """

    def __init__(self, passes: CheckOutcome, draw: Callable[[], float] = lambda: 0.0, now: float = 0.0) -> None:
        self.now = now
        self.recording = bytearray(SIZE)
        self.recorder = BalancerRecorder(BalancerState(), self.recording, now, draw=draw, utc=lambda: self.now)
        self.balancer = self.recorder.balancer
        self.effects: list[Effect] = []  # the balancer's outgoing messages, oldest first
        self.table: dict[object, ServiceState] = {}  # the data plane, by service key
        self._passes = passes
        self.run_id = ""
        self._probes: list[tuple[float, int, CheckKey, Check]] = []  # a heap: end time, order, key, check
        self._order = count()
        self._operations: list[Operation] = []  # table operations since the last configuration

    def plan(self, configuration: Configuration) -> list[Step]:
        """Return the steps that a reload would take."""
        return list(dry_run_balancer(self.balancer, configuration, list(self.table.values()), self.now, shared=True))

    def configure(self, configuration: Configuration) -> list[Step]:
        """Start with a configuration, or reload one; return the steps taken."""
        before, observed = BalancerBefore(self.balancer.services), list(self.table.values())
        effects = self.recorder.receive(UseConfiguration(configuration), self.now)
        self._operations.clear()
        self._execute(effects)
        return list(balancer_steps(before, effects, self._operations, observed, self.balancer.services))

    def run(self, until: float) -> None:
        """Process all events up to ``until``."""
        while (time := self._next()) <= until:
            self.now = max(self.now, time)
            while self._probes and self._probes[0][0] <= self.now:
                _, _, key, check = heapq.heappop(self._probes)
                result = self._passes(check)
                if not isinstance(result, Result):
                    result = Result(run_id=self.run_id) if result else Result(Failure.CONNECTION_REFUSED)
                self._execute(self.recorder.receive(ProbeFinished(key, result), self.now))
            self._execute(self.recorder.expire(self.now))
        self.now = until

    def _next(self) -> float:
        due = self.balancer.deadline()
        probes = self._probes[0][0] if self._probes else float("inf")
        return min(probes, float("inf") if due is None else due)

    def _execute(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case StartProbe(key=key, check=check):
                    heapq.heappush(self._probes, (self.now + PROBE_S, next(self._order), key, check))
                case CancelProbe(key=key):
                    self._probes = [probe for probe in self._probes if probe[2] != key]
                    heapq.heapify(self._probes)
                case ReconcileTable():
                    self._reconcile()
                case _:
                    self.effects.append(effect)

    def _reconcile(self) -> None:
        reconciler = self.balancer.reconciler
        current = self.recorder.begin_round(ObservedTable(list(self.table.values()), shared=True))
        self.effects += current.reports
        self._operations += current.operations
        while current.batches:
            batch = reconciler.next_batch(current)
            for operation in batch.operations:
                self._apply(operation)
            reconciler.record_batch(current, batch, ())
        self.recorder.end_batches(current)
        self.effects += self.recorder.receive(reconciler.finish_round(current, list(self.table.values())), self.now)

    def _apply(self, operation: Operation) -> None:
        apply_operation(self.table, operation)


def apply_operation(table: dict[object, ServiceState], operation: Operation) -> None:
    match operation:
        case AddService(service=service):
            table[service.key] = ServiceState(service=service)
        case EditService(service=service):
            table[service.key] = ServiceState(service=service, servers=table[service.key].servers)
        case DeleteService(key=key):
            del table[key]
        case AddServer(key=key, server=server) | EditServer(key=key, server=server):
            table[key] = with_server(table[key], server.endpoint, ServerState(server=server))
        case DeleteServer(key=key, endpoint=endpoint):
            table[key] = with_server(table[key], endpoint, None)


def with_server(service: ServiceState, endpoint: object, state: ServerState | None) -> ServiceState:
    others = tuple(server for server in service.servers if server.server.endpoint != endpoint)
    return ServiceState(service=service.service, servers=others if state is None else (*others, state))
