"""The flight recorder of the balancer, and the snapshot from which a replay continues.

It records only the inputs on which a decision can depend. Ten thousand servers that keep passing their checks write nothing, and
neither does a data plane whose table is as desired.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import get_args

import msgspec
from msgspec.structs import asdict, replace

from relevo.fsm.check import CheckMachine, Result
from relevo.fsm.check import State as CheckState
from relevo.fsm.events import FailoverChanged, QuorumChanged, ServerChanged, WriterChanged
from relevo.fsm.pool import State as PoolState
from relevo.model import Configuration, Endpoint, ServiceKey
from relevo.model.checks import TrackerCheck
from relevo.model.plane_state import Traffic
from relevo.model.reason import Reason, ReasonKind, join_reasons
from relevo.model.reload import check_names
from relevo.model.server_states import Failure
from relevo.model.service_table import Desired, Operation, ServerKey, ServerState, ServiceState
from relevo.model.single_writer import WriterClaim
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.checks.schedule_checks import CheckRunner
from relevo.node.balancer.connections.reset_policy import end_reason
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.inputs import (
    BalancerState,
    CheckKey,
    CountersRead,
    Diagnosed,
    DrainRoutes,
    HandshakesFailing,
    Input,
    PeerWriters,
    ProbeFinished,
    RestoredState,
    TableReconciled,
    TakeoverScriptsRun,
    UseConfiguration,
)
from relevo.node.balancer.select_bgp_routes import RouteChanged
from relevo.node.balancer.service_pools import Services
from relevo.node.balancer.table.operations import key_of, reconcile
from relevo.node.balancer.table.reconciler import ObservedTable, Round
from relevo.node.recorder.recorder import Recorder
from relevo.node.recorder.ring_buffer import Memory
from relevo.node.vrrp.inputs import Observation


class CheckSnapshot(msgspec.Struct, frozen=True):
    """The state of a check. Each field after ``key`` is the attribute of the same name of its ``CheckMachine``."""

    key: CheckKey
    state: CheckState
    failures: int = 0
    last: Result | None = None
    passes: int = 0

    @classmethod
    def of(cls, runner: CheckRunner) -> CheckSnapshot:
        values = {name: getattr(runner.machine, name) for name in cls.__struct_fields__[1:]}
        if runner.machine.last is not None:
            values["last"] = replace(runner.machine.last, run_id=runner.run_id)
        return cls(runner.key, **values)

    @property
    def restored_result(self) -> Result:
        """A result that agrees with the state. The last one does not during retries and ``rise``, or after a reload."""
        last = self.last or Result()
        if self.state is CheckState.DOWN:
            return Result(Failure.LOCAL_ERROR, run_id=last.run_id) if last.passed else last
        return last if last.passed else Result(run_id=last.run_id)

    @property
    def opposite_results(self) -> int:
        """The number of consecutive results that have not changed the status yet."""
        return self.failures if self.state is CheckState.RETRYING else self.passes


class BalancerStart(BalancerState, frozen=True, kw_only=True, tag=True):
    """The snapshot at the start of a segment.

    That of a running balancer (``resumed``) has a compact form of ``restored``: the ``checks`` that are not simply up, and the
    services without quorum. ``of`` reads the state from a balancer, and ``inputs`` restores it in a new one.

    The field names are part of the recording format. A new field needs a default, because earlier recordings lack it.
    """

    resumed: bool = False
    configuration: Configuration = Configuration()
    checks: tuple[CheckSnapshot, ...] = ()
    without_quorum: frozenset[str] = frozenset()
    writers: dict[str, Endpoint | None] = {}
    peer_claims: tuple[WriterClaim, ...] = ()
    slow_starts_end_at: float = 0.0
    """When the last running slow start ends. A replay uses the full weights from the beginning."""
    # Part of the format, but set only by releases whose balancer sent the hellos:
    name: str = ""
    started_at: float = 0.0
    unreachable: tuple[str, ...] = ()

    @classmethod
    def of(cls, balancer: Balancer) -> BalancerStart:
        services = balancer.services
        return cls(
            removed=frozenset(key for pool in balancer.pools.values() for key in pool.service.keys),
            resumed=True,
            configuration=balancer.configuration,
            masters=balancer.table.masters,
            local=services.local_vips,
            overrides=services.overrides,
            observed=tuple(Observation(kind, number, name) for (kind, name), number in services.checks.tracker_values.items()),
            checks=tuple(CheckSnapshot.of(runner) for runner in services.checks.runners.values() if not _is_simply_up(runner)),
            without_quorum=frozenset(name for name, pool in balancer.pools.items() if pool.state is PoolState.DOWN),
            writers={name: selection.pool.choice.writer for name, selection in services.writers.items()},
            writer_memory=services.writer_memory,
            peer_claims=services.peer_claims,
            routes=dict(balancer.routes.states),
            slow_starts_end_at=_slow_starts_end_at(balancer),
        )

    def inputs(self) -> Iterator[Input]:
        """Yield the inputs that restore this state. Those of a running balancer end with its configuration."""
        yield from super().inputs()
        if self.resumed:
            yield self._expanded()
            yield PeerWriters(self.peer_claims)
            yield UseConfiguration(self.configuration)

    def _expanded(self) -> RestoredState:
        """Expand the compact state of the checks and pools."""
        services = self.configuration.virtual_servers
        known = {snapshot.key: snapshot for snapshot in self.checks}
        results, may_fail_open = [], []
        for service, server in ((each, server) for each in services for server in each.real_servers):
            for name, check in check_names(server):
                key = CheckKey(service.name, server.endpoint, name)
                snapshot = known.get(key) or CheckSnapshot(key, CheckState.UP)
                if snapshot.state is CheckState.DOWN:
                    results.append((key, snapshot.restored_result))
                    if service.max_unavailable and not check.timing.starts_down:
                        may_fail_open.append(key)
                elif snapshot.state in (CheckState.UP, CheckState.RETRYING) and not isinstance(check, TrackerCheck):
                    results.append((key, snapshot.restored_result))
        retries = tuple((snapshot.key, snapshot.opposite_results) for snapshot in self.checks if snapshot.opposite_results)
        with_quorum = frozenset(service.name for service in services) - self.without_quorum
        return RestoredState(tuple(results), with_quorum, retries, tuple(reversed(may_fail_open)), self.writers)


def _slow_starts_end_at(balancer: Balancer) -> float:
    servers = (health for pool in balancer.pools.values() for health in pool.servers.values())
    return max(
        (health.since + health.server.slow_start_s for health in servers if health.next_step_at() is not None), default=0.0
    )


def _is_simply_up(runner: CheckRunner) -> bool:
    """Whether a fresh check would be in the same state: up without a weight, or following a tracker."""
    if isinstance(runner.check, TrackerCheck):
        return True
    if runner.run_id:
        return False
    last = runner.machine.last
    return runner.machine.state is CheckState.UP and (last is None or last.weight is None)


class ServerEnded(msgspec.Struct, frozen=True, tag=True):
    """The connections of a server are reset."""

    key: ServiceKey
    server: Endpoint
    reason: Reason


Decision = ServerChanged | QuorumChanged | FailoverChanged | WriterChanged | RouteChanged | Operation | ServerEnded


class TableRead(msgspec.Struct, frozen=True, tag=True):
    """A reconciliation has read the data plane's table. Applying ``deviation`` to the desired table gives the observed one."""

    deviation: tuple[Operation, ...]
    shared: bool


class ServersRemoved(msgspec.Struct, frozen=True, tag=True):
    """A round has found these removed servers no longer retained, and ends them.

    A replay cannot find them itself: a retention ends with a repeated probe result, and recording those would fill the memory
    during an outage. It derives from its own pools whether and why each server ends.
    """

    servers: tuple[tuple[ServerKey, str], ...]
    """Each has the kind of a further reason, or an empty string."""

    def decisions(self, services: Services) -> list[ServerEnded]:
        ended = []
        for (key, endpoint), kind in self.servers:
            pool = services.pool_of(key)
            if pool is not None and (reason := end_reason(pool, endpoint, services.health_of((key, endpoint)))):
                ended.append(ServerEnded(key, endpoint, join_reasons((reason, Reason(kind))) if kind else reason))
        return ended


class BalancerRecorder(Recorder):
    """Forwards calls to its ``balancer`` and records them."""

    DECISIONS = frozenset(get_args(Decision))

    def __init__(
        self, state: BalancerState, memory: Memory, now: float, *, draw: Callable[[], float], utc: Callable[[], float]
    ) -> None:
        super().__init__(memory, utc)
        self._start = BalancerStart(**asdict(state))
        self._has_run = False
        self.balancer = Balancer(self.recorded_source(draw))
        self.balancer.resume(state, now)
        self._now = 0.0
        # While BGP routes are drained, decisions depend on the traffic counters, so the counters are recorded.
        self._draining = state.drained
        self._configuration: Configuration | None = None  # at the last recorded ``TableRead``
        self._operations: list[Operation] = []  # likewise
        self._ending: Mapping[ServerKey, str] = {}  # of the last round

    def receive(self, observed: Input, now: float) -> list[Effect]:
        self._now = now
        if isinstance(observed, UseConfiguration):
            self._record_call((observed,), now, configures=True)
        elif (recorded := self._reduced(observed)) is not None:
            self._record_call((recorded,), now)
        else:
            return self.balancer.receive(observed, now)
        self._has_run = True
        return self._record_outcome(self.balancer.receive(observed, now))

    def expire(self, now: float) -> list[Effect]:
        self._now = now
        self._record_call((), now)
        return self._record_outcome(self.balancer.expire(now))

    def begin_round(self, table: ObservedTable) -> Round:
        """Begin a round of the reconciler. Its decisions are recorded only if they differ from those of the last round."""
        reconciler, configuration = self.balancer.reconciler, self.balancer.configuration
        current = reconciler.begin_round(table)
        operations = current.differences
        # After a reload, record even an empty list: this call marks the new services as owned.
        if configuration is not self._configuration or operations != self._operations:
            self._configuration, self._operations = configuration, operations
            deviation = _deviation(reconciler.desired(), operations, table.services) if operations else ()
            self._record_call((TableRead(tuple(deviation), table.shared),), self._now)
            self._record_outcome(operations)
        self._record_endings((server, kind) for server, kind in current.ending.items() if server not in self._ending)
        self._ending = current.ending
        return current

    def end_batches(self, current: Round) -> None:
        self.balancer.reconciler.end_batches(current)
        self._record_endings((server, ReasonKind.ONLY_LOCAL_CLIENTS) for server in current.local_clients)

    def _record_endings(self, servers: Iterable[tuple[ServerKey, str]]) -> None:
        removed = ServersRemoved(tuple(servers))
        if removed.servers:
            self._record_call((removed,), self._now)
            self._record_outcome(removed.decisions(self.balancer.services))

    # -- filtering the inputs ----------------------------------------------------------------------------------

    def _reduced(self, observed: Input) -> Input | None:
        """Return the part of an input on which decisions depend; ``None`` if there is none."""
        match observed:
            case ProbeFinished():
                return None if self._changes_nothing(observed) else observed
            case TableReconciled():
                return self._reduced_reconciliation(observed)
            case CountersRead() if self.balancer.services.writers:
                keys = self.balancer.reconciler.single_writer_keys()
                return CountersRead(tuple(state for state in observed.observed if state.service.key in keys))
            case CountersRead() | Diagnosed() | TakeoverScriptsRun() | HandshakesFailing():
                return None  # the result of an early probe is recorded like any other
            case PeerWriters(claims=claims) if claims == self.balancer.services.peer_claims:
                return None
            case DrainRoutes(back=back):
                self._draining = not back
        return observed

    def _changes_nothing(self, finished: ProbeFinished) -> bool:
        """Whether a probe's result repeats the last one, for its check and all followers."""
        runner = self.balancer.services.checks.runners.get(finished.key)
        if runner is None or not runner.running:
            return True  # the probe was cancelled
        if runner.trigger is not None and self.balancer.passive_checks.discards(finished, self._now):
            return True
        affected = (runner, *(runner.followers or ()))
        return all(_repeats(each.machine, finished.result) and not self._needs_every_result(each.key) for each in affected)

    def _needs_every_result(self, key: CheckKey) -> bool:
        """Whether a repeated result matters: it can select a writer, end retries, or be a new server's first shared result."""
        pool = self.balancer.pools[key.service]
        if self.balancer.services.checks.runners[key].cause_retries:
            return True
        return pool.service.single_writer or pool.servers[key.server].awaits_first_result

    def _reduced_reconciliation(self, reconciled: TableReconciled) -> TableReconciled:
        """Return a reconciliation without counters, and without the servers unless the nodes compare their tables."""
        configuration = self.balancer.configuration
        compares_tables = configuration.bgp is not None and bool(configuration.directors.addresses)
        observed = []
        for state in reconciled.observed:
            servers = state.servers if compares_tables else state.servers[:1]  # ``cannot_listen`` needs to see one
            observed.append(
                ServiceState(
                    service=state.service,
                    servers=tuple(ServerState(server=server.server, overloaded=server.overloaded) for server in servers),
                    traffic=state.traffic if self._draining else Traffic(),
                    listen_error=state.listen_error,
                )
            )
        return replace(reconciled, observed=tuple(observed), operations=())

    # -- the state ---------------------------------------------------------------------------------------------

    def snapshot_state(self, now: float) -> BalancerStart:
        return replace(BalancerStart.of(self.balancer), drained=self._draining) if self._has_run else self._start


def _repeats(machine: CheckMachine, result: Result) -> bool:
    """Whether a result leaves the state of a check unchanged. During retries and ``rise``, every result is significant."""
    if machine.not_run_result is not None:
        return machine.not_run_result == result
    last = machine.last
    if last is None or machine.passes or machine.state not in (CheckState.UP, CheckState.DOWN):
        return False
    if last.run_id != result.run_id:
        return False
    return last == result or (last.passed and result.passed and last.weight == result.weight)


def _deviation(desired: Iterable[Desired], operations: Iterable[Operation], observed: Iterable[ServiceState]) -> list[Operation]:
    """Return the operations from the desired back to the observed table, for the services that ``operations`` touch."""
    keys = {key_of(operation) for operation in operations}
    states = (state for state in observed if state.service.key in keys)
    present = [Desired(state.service, tuple(server.server for server in state.servers)) for state in states]
    return reconcile(present, as_observed(entry for entry in desired if entry.service.key in keys))


def as_observed(desired: Iterable[Desired]) -> list[ServiceState]:
    """Return a desired table as a data plane would report it."""
    return [
        ServiceState(service=entry.service, servers=tuple(ServerState(server=server) for server in entry.servers))
        for entry in desired
    ]
