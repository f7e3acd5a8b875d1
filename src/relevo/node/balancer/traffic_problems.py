"""Raises the problems that clients experience although the health checks pass, from the data plane's counters.

``TrafficMonitor`` compares the counters with those of a few seconds earlier:

    handshakes_failing   most handshakes with a server fail, while those with another server of its service succeed
    clients_refused      a service that has quorum assigns no server to new clients

A SYN flood, a port scan or a failure of this node's own network also makes handshakes fail, and must not raise a problem. Only
``Handshakes.confirmed`` failures are therefore used, and only those that began after another server was seen to work.
``outages`` handles a service in which no server works.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import ClassVar, Final

import msgspec

from relevo.fsm import check as checking
from relevo.fsm.pool import PoolMachine
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model import Endpoint, Forwarding, ServiceKey
from relevo.model.checks import TrackerCheck
from relevo.model.path_check import TIMEOUT_CAUSES, is_active
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.scheduling import ANY_HASH, has_trait
from relevo.model.service_table import Handshakes, ServerKey, ServerState, ServiceState
from relevo.model.subject import SubjectKind, owners
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.inputs import CountersRead, Input
from relevo.node.balancer.problem_subjects import explain_command, subject_of
from relevo.node.balancer.service_pools import Services

MIN_INTERVAL_S: Final = 4.0
"""Minimum time between two evaluations. The table is read every five seconds, and also after every change."""
FAILURE_DELAY_S: Final = 4.0
"""A failed handshake is counted about this long after it began, whereas a successful one is counted at once."""
MIN_HANDSHAKES: Final = 3
"""Failures of a server, and successes of the other servers, that are needed for a problem."""
FAILURE_LIFETIME_S: Final = 60.0
"""A server's failures are forgotten after this time without another one, for example because this node has become backup."""
REFUSAL_LIFETIME_S: Final = 12.0
"""The same for a service's refused clients, unless all of its servers are still at their thresholds."""
REFUSAL_REASONS: Final = ("no_destination", "connect_failed")
"""The reasons for which a service is responsible. The data plane raises its own problem when it runs out of a resource."""

_NONE: Final = Handshakes()


class _FailingServer(msgspec.Struct):
    """A server with which most handshakes fail."""

    since: float
    failed_at: float
    cause: Reason
    others_work_since: float | None = None
    failures: int = 0
    """Its failures since ``others_work_since``."""
    others_succeeded: int = 0
    """The successes of the other servers in the same time."""
    is_problem: bool = False


class _ServiceRecord(msgspec.Struct):
    """The counters of a service at the last evaluation, and the findings so far."""

    handshakes: dict[Endpoint, Handshakes] = {}
    refused: dict[str, int] = {}
    failing: dict[Endpoint, _FailingServer] = {}
    refused_at: float = -math.inf
    refusal: Reason | None = None
    """Why it refuses clients, while that is a problem."""


class TrafficMonitor:
    """The balancer component that evaluates the counters of handshakes and of refused connections."""

    INPUTS: ClassVar[tuple[type, ...]] = (CountersRead,)

    def __init__(self, services: Services) -> None:
        self._services = services
        self._latest: dict[ServiceKey, dict[Endpoint, Handshakes]] = {}
        self._earlier: dict[ServerKey, Handshakes] = {}  # counted before a server was last removed from the data plane
        self._records: dict[ServiceKey, _ServiceRecord] = {}
        self._evaluated_at = -math.inf
        self._raised: dict[tuple[Kind, str], RaiseProblem] = {}

    def receive(self, observed: Input, now: float) -> list[Effect]:
        assert isinstance(observed, CountersRead)
        self._keep_counters_of_removed(observed.observed)
        if now - self._evaluated_at < MIN_INTERVAL_S:
            return []
        previous, self._records = self._records, {}
        for state in observed.observed:
            key = state.service.key
            if (pool := self._services.pool_of(key)) is None:
                continue
            # The first reading is only a baseline: the data plane may have counted for a previous daemon.
            record = self._records[key] = previous.get(key) or _ServiceRecord()
            if key in previous:
                self._evaluate_handshakes(record, state, observed.terminates, now)
                self._evaluate_refusals(record, pool, state, observed.counts_refusals, now)
            record.handshakes, record.refused = self._latest[key], state.refused
        self._evaluated_at = now
        return self._report()

    def deadline(self) -> float | None:
        return None

    def expire(self, now: float) -> list[Effect]:
        return []

    # -- totals ------------------------------------------------------------------------------------------------

    def handshakes(self, key: ServiceKey, endpoint: Endpoint, current: Handshakes | None) -> Handshakes | None:
        """Return a server's totals, given its ``current`` counters in the data plane, which a removal resets.

        The counters would otherwise disappear with the server, seconds after they have recorded its failure.
        """
        if current is None:
            current = self._latest.get(key, {}).get(endpoint)
        earlier = self._earlier.get((key, endpoint)) if self._earlier else None
        return current if earlier is None else earlier + (current or _NONE)

    def _keep_counters_of_removed(self, observed: tuple[ServiceState, ...]) -> None:
        previous = self._latest
        self._latest = {
            state.service.key: {server.server.endpoint: server.handshakes for server in state.servers if server.handshakes}
            for state in observed
        }
        for key, servers in previous.items():
            for endpoint in servers.keys() - self._latest.get(key, {}).keys():
                self._earlier[key, endpoint] = self._earlier.get((key, endpoint), _NONE) + servers[endpoint]
        self._earlier = {server: counted for server, counted in self._earlier.items() if self._services.health_of(server)}

    # -- servers whose handshakes fail -------------------------------------------------------------------------

    def _evaluate_handshakes(self, record: _ServiceRecord, state: ServiceState, terminates: bool, now: float) -> None:
        key, latest = state.service.key, self._latest[state.service.key]
        if not record.failing and _confirmed(latest) == _confirmed(record.handshakes):  # the usual case
            return
        failing: dict[Endpoint, _FailingServer] = {}
        failures: dict[Endpoint, int] = {}
        succeeded = 0
        for server in state.servers:
            endpoint = server.server.endpoint
            if server.handshakes is None or not server.server.weight:
                continue
            new, known = server.handshakes.since(record.handshakes.get(endpoint, _NONE)), record.failing.get(endpoint)
            if mostly_fail(new):
                cause = _likely_cause(server, new, terminates=terminates)
                known = failing[endpoint] = known or _FailingServer(now, now, cause)
                known.failed_at, known.cause, failures[endpoint] = now, cause, new.confirmed
            elif new.succeeded:
                succeeded += new.succeeded
            elif known is not None and now - known.failed_at < FAILURE_LIFETIME_S:
                failing[endpoint] = known
        record.failing = failing
        # With few clients an interval may have no success. That indicates a common cause only if several servers fail.
        all_fail = not succeeded and len(failures) > 1
        for endpoint, known in failing.items():
            if all_fail:
                known.others_work_since, known.failures, known.others_succeeded = None, 0, 0
            elif known.others_work_since is None:
                known.others_work_since = now if succeeded else None
            elif self._evaluated_at - known.others_work_since >= FAILURE_DELAY_S:
                known.failures += failures.get(endpoint, 0)
                known.others_succeeded += succeeded
            if not known.is_problem and min(known.failures, known.others_succeeded) >= MIN_HANDSHAKES:
                known.is_problem = endpoint in failures and self._passes_checks((key, endpoint), known.since)

    def _passes_checks(self, server: ServerKey, since: float) -> bool:
        """Whether each check of a server has passed after ``since``. A server that fails one has another problem."""
        return all(
            runner.machine.state is checking.UP and (runner.machine.last_at or 0.0) >= since
            for runner in self._services.checks_of(server)
            if not isinstance(runner.check, TrackerCheck)
        )

    # -- services that refuse clients --------------------------------------------------------------------------

    def _evaluate_refusals(
        self, record: _ServiceRecord, pool: PoolMachine, state: ServiceState, counts_refusals: bool, now: float
    ) -> None:
        # A service without quorum has another problem, which also explains the refusals from before its recovery.
        if not pool.is_serving or pool.since >= self._evaluated_at:
            record.refusal, record.refused_at = None, -math.inf
            return
        is_full = all_overloaded(state) and self._receives_clients(state.service.key)
        reason = next((name for name in REFUSAL_REASONS if state.refused.get(name, 0) > record.refused.get(name, 0)), None)
        if reason == "connect_failed" and pool.service.port_ranges and not _has_served(state):
            reason = None  # the proxy has a service for each port of a range, and a scan reaches those that no server uses
        is_repeated = now - record.refused_at < REFUSAL_LIFETIME_S
        if reason is not None or (is_full and not counts_refusals):
            record.refused_at = now
            # A single burst is not a lasting problem: a server's failure causes one until its check has removed it.
            if is_repeated or (is_full and counts_refusals):
                record.refusal = _refusal_cause(state, reason)
        elif (not is_repeated and not is_full) or self._connects_again(record, state.service.key):
            record.refusal = None

    def _connects_again(self, record: _ServiceRecord, key: ServiceKey) -> bool:
        """Whether the proxy's connection attempts were failing, and some have succeeded since the last evaluation."""
        if record.refusal is None or record.refusal.kind != ReasonKind.CONNECTS_FAIL:
            return False
        return any(new.since(record.handshakes.get(server, _NONE)).succeeded for server, new in self._latest[key].items())

    def _receives_clients(self, key: ServiceKey) -> bool:
        """Whether a service is on this node. The synced connections of a backup also count as its load."""
        return is_active(key, self._services.local_vips, self._services.configuration.virtual_addresses())

    # -- reports -----------------------------------------------------------------------------------------------

    def _report(self) -> list[Effect]:
        """Raise the problems that are new or have a new cause, and clear those that have ended."""
        previous, self._raised = self._raised, _problems(self._records)
        effects: list[Effect] = [problem for name, problem in self._raised.items() if previous.get(name) != problem]
        return effects + [ClearProblem(*name) for name in previous if name not in self._raised]


def _problems(records: Mapping[ServiceKey, _ServiceRecord]) -> dict[tuple[Kind, str], RaiseProblem]:
    """Return the problems by kind and subject. A server that fails in several services has one problem."""
    problems = []
    for key, record in records.items():
        if record.refusal is not None:
            name, command = subject_of(key), explain_command(key)
            problems.append(
                RaiseProblem(
                    Kind.CLIENTS_REFUSED, name, record.refusal, Level.CRITICAL, command, owners=owners(SubjectKind.SERVICE, name)
                )
            )
        problems += [
            RaiseProblem(
                Kind.HANDSHAKES_FAILING,
                _name(endpoint),
                server.cause,
                suggested_command=f"relevo explain {_name(endpoint)}",
                owners=owners(SubjectKind.SERVER, str(endpoint)),
            )
            for endpoint, server in record.failing.items()
            if server.is_problem
        ]
    return {(problem.kind, problem.subject): problem for problem in problems}


def _name(server: Endpoint) -> str:
    return str(server) if server.port else server.address


def _confirmed(servers: Mapping[Endpoint, Handshakes]) -> list[int]:
    return [handshakes.confirmed for handshakes in servers.values()]


def mostly_fail(new: Handshakes) -> bool:
    """Whether most handshakes have failed. If few failures are confirmed, those may be a flood's chance matches."""
    return new.confirmed > new.succeeded and 2 * new.confirmed >= new.failed + new.refused


def _likely_cause(server: ServerState, new: Handshakes, *, terminates: bool) -> Reason:
    if new.refused > new.failed:
        return Reason(ReasonKind.SERVICE_PORT_CLOSED)
    return Reason(TIMEOUT_CAUSES[Forwarding.FULLNAT if terminates else server.server.forwarding])


def _has_served(state: ServiceState) -> bool:
    return any(server.handshakes is not None and server.handshakes.succeeded for server in state.servers)


def all_overloaded(state: ServiceState) -> bool:
    """Whether all servers that may receive connections are at their ``uthreshold``."""
    return any(server.overloaded for server in state.servers) and all(
        server.overloaded for server in state.servers if server.server.weight
    )


def _refusal_cause(state: ServiceState, reason: str | None) -> Reason:
    if reason == "connect_failed":
        return Reason(ReasonKind.CONNECTS_FAIL)
    if all_overloaded(state):
        return Reason(ReasonKind.ALL_OVERLOADED)
    scheduler = state.service.scheduler
    return (
        Reason(ReasonKind.HASHED_TO_UNAVAILABLE, (scheduler,))
        if has_trait(scheduler, ANY_HASH)
        else Reason(ReasonKind.NO_CAPACITY)
    )
