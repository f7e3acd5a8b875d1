"""The recorder of a balancer, and the state from which a replay goes on.

Of what a balancer hears only that is noted on which a decision can depend. Ten thousand servers that pass their checks every few
seconds are silence here, and so is a data plane whose table is as ordered.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import get_args

import msgspec
from msgspec.structs import replace

from relevo.machines import check
from relevo.machines.check import CheckMachine, Result
from relevo.machines.events import QuorumChanged, ServerChanged
from relevo.machines.pool import State
from relevo.model import Configuration, ServerOrder, ServiceKey
from relevo.model.checks import ObservedCheck
from relevo.model.table import AddService, Desired, EditService, Operation, ServerState, ServiceState, Traffic
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.bgp import RouteChanged
from relevo.node.balancer.checks import CheckKey, CheckRunner
from relevo.node.balancer.cluster import Parting
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.inputs import HelloHeard, Input, Leave, ProbeFinished, TableMatched, UseConfiguration
from relevo.node.balancer.table import reconcile
from relevo.node.director.effects import DirectorChanged
from relevo.node.director.observation import Observation
from relevo.node.recorder.recorder import Recorder
from relevo.node.recorder.tape import Memory

Decision = ServerChanged | QuorumChanged | RouteChanged | DirectorChanged | Operation


class TableRead(msgspec.Struct, frozen=True):
    """The table of the data plane was compared with the desired one. ``deviation`` leads from that to what was there."""

    deviation: tuple[Operation, ...]
    shared: bool


class Checked(msgspec.Struct, frozen=True):
    """A check, its state, after how many failures in a row, and its last result if there was one."""

    key: CheckKey
    state: check.State
    failures: int = 0
    last: Result | None = None


class BalancerStart(msgspec.Struct, frozen=True, kw_only=True):
    """What a balancer begins with: its name, the time of its start, and the services that a former one had.

    One that has run for a while (``resumed``) is described by what leads a fresh one to the same verdicts: the last word of
    everybody who tells it something, the ``checks`` that are not simply up, and the services without a quorum.
    """

    name: str
    started_at: float
    removed: frozenset[ServiceKey] | None = None
    resumed: bool = False
    configuration: Configuration = Configuration()
    masters: frozenset[str] = frozenset()
    local: frozenset[str] | None = None
    orders: tuple[ServerOrder, ...] = ()
    observed: tuple[Observation, ...] = ()
    checks: tuple[Checked, ...] = ()
    without_quorum: frozenset[str] = frozenset()
    silent: tuple[str, ...] = ()


class BalancerRecorder(Recorder):
    """Passes calls on to its ``balancer``, and notes them."""

    DECISIONS = frozenset(get_args(Decision))

    def __init__(self, start: BalancerStart, memory: Memory, *, draw: Callable[[], float], utc: Callable[[], float]) -> None:
        super().__init__(memory, utc)
        self._start = start
        self._runs = False  # whether it has heard anything
        self.balancer = Balancer(self.noting(draw), start.name, start.started_at)
        if start.removed is not None:
            self.balancer.table.recall(start.removed)
        self._now = 0.0
        self._leaves = False  # whether routes are being withdrawn: traffic decides how long that takes
        self._configuration: Configuration | None = None  # at the last look at the table that was noted
        self._operations: list[Operation] = []

    def receive(self, observed: Input, now: float) -> list[Effect]:
        """Process an input."""
        self._now = now
        if isinstance(observed, UseConfiguration):
            self._note_call((observed,), now, configures=True)
        elif (noted := self._essence(observed)) is not None:
            self._note_call((noted,), now)
        else:
            return self.balancer.receive(observed, now)
        self._runs = True
        return self._note_outcome(self.balancer.receive(observed, now))

    def expire(self, now: float) -> list[Effect]:
        """Process every timer that is due."""
        self._now = now
        self._note_call((), now)
        return self._note_outcome(self.balancer.expire(now))

    def operations(self, observed: Sequence[ServiceState], *, shared: bool) -> list[Operation]:
        """Return the operations from the observed to the desired table, and note them if they are others than the last time."""
        table, configuration = self.balancer.table, self.balancer.configuration
        operations = table.operations(observed, shared=shared)
        # After a reload also where there are none: from the first look on, its services count as ours.
        if configuration is not self._configuration or operations != self._operations:
            self._configuration, self._operations = configuration, operations
            deviation = _deviation(table.desired(), operations, observed) if operations else ()
            self._note_call((TableRead(tuple(deviation), shared),), self._now)
            self._note_outcome(operations)
        return operations

    # -- what is noted -----------------------------------------------------------------------------------------

    def _essence(self, observed: Input) -> Input | None:
        """Return as much of an input as decisions depend on; ``None`` if it changes nothing."""
        match observed:
            case ProbeFinished():
                return None if self._is_known(observed) else observed
            case TableMatched():
                return self._seen(observed)
            case HelloHeard(said=msgspec.Struct() as hello):  # its number is another one each second
                return replace(observed, said=replace(hello, number=0, connections=0, departures=()))
            case Parting():  # it is passed on, and decides nothing
                return None
            case Leave(back=back):
                self._leaves = not back
        return observed

    def _is_known(self, finished: ProbeFinished) -> bool:
        """Whether a result says the same as the last one, to every check that it is for."""
        runner = self.balancer.services.checks.runners.get(finished.key)
        if runner is None or not runner.running:
            return True  # nobody waits for it
        return all(_says(asking.machine, finished.result) for asking in (runner, *(runner.followers or ())))

    def _seen(self, matched: TableMatched) -> TableMatched:
        """Return a look at the table without the counters, and without the servers unless directors compare theirs."""
        configuration = self.balancer.configuration
        compares = configuration.bgp is not None and bool(configuration.directors.addresses)
        observed = []
        for state in matched.observed:
            servers = state.servers if compares else state.servers[:1]  # one that cannot listen is known by having any
            observed.append(
                ServiceState(
                    service=state.service,
                    servers=tuple(replace(server, active=0, inactive=0, persistent=0, traffic=Traffic()) for server in servers),
                    traffic=state.traffic if self._leaves else Traffic(),
                    listening=state.listening,
                )
            )
        return replace(matched, observed=tuple(observed), operations=())

    # -- the state ---------------------------------------------------------------------------------------------

    def state(self, now: float) -> BalancerStart:
        """Return what the balancer began with, or what leads a fresh one to where it is."""
        return succession(self.balancer, self._start) if self._runs else self._start


def _says(machine: CheckMachine, result: Result) -> bool:
    """Whether a check knows a result already. While it tries again, each failure counts."""
    last = machine.last
    if last is None or machine.state not in (check.State.UP, check.State.DOWN):
        return False
    return last == result or (last.passed and result.passed and last.weight == result.weight)


def _deviation(desired: Iterable[Desired], operations: Iterable[Operation], observed: Iterable[ServiceState]) -> list[Operation]:
    """Return what leads from the desired table back to the observed one, of the services that ``operations`` concern."""
    services = (AddService, EditService)
    keys = {operation.service.key if isinstance(operation, services) else operation.key for operation in operations}
    states = (state for state in observed if state.service.key in keys)
    present = [Desired(state.service, tuple(server.server for server in state.servers)) for state in states]
    return reconcile(present, as_observed(entry for entry in desired if entry.service.key in keys))


def as_observed(desired: Iterable[Desired]) -> list[ServiceState]:
    """Return a table as a data plane shows it that has done what it was ordered."""
    return [
        ServiceState(service=entry.service, servers=tuple(ServerState(server=server) for server in entry.servers))
        for entry in desired
    ]


def succession(balancer: Balancer, start: BalancerStart) -> BalancerStart:
    """Return the start of a balancer that takes the place of this one."""
    services = balancer.services
    return BalancerStart(
        name=start.name,
        started_at=start.started_at,
        removed=frozenset(key for pool in balancer.pools.values() for key in pool.service.keys),
        resumed=True,
        configuration=balancer.configuration,
        masters=balancer.table.masters,
        local=services.local,
        orders=services.orders,
        observed=tuple(Observation(kind, number, name) for (kind, name), number in services.checks.numbers.items()),
        checks=tuple(_checked(runner) for runner in services.checks.runners.values() if not _is_simply_up(runner)),
        without_quorum=frozenset(name for name, pool in balancer.pools.items() if pool.state is State.DOWN),
        silent=tuple(balancer.cluster.silent),
    )


def _is_simply_up(runner: CheckRunner) -> bool:
    last = runner.machine.last
    return isinstance(runner.check, ObservedCheck) or (
        runner.machine.state is check.State.UP and (last is None or last.weight is None)
    )


def _checked(runner: CheckRunner) -> Checked:
    return Checked(runner.key, runner.machine.state, runner.machine.failures, runner.machine.last)
