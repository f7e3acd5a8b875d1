"""Raises ``clients_not_served`` for a service whose clients arrive, but none of which completes a TCP handshake.

Counters give only a suspicion, because SYNs can be forged. A suspected service is diagnosed (``model.path_check``), and the
result is evaluated with the next reading of the counters (``outage_evidence``). One successful client ends the problem.

    CountersRead    connections without a success, or no connections while the host drops packets   ─▶  StartDiagnosis
    Diagnosed       the results of the path check and the client sample                             ─▶  ReconcileTable
    CountersRead    still no success                                                                ─▶  RaiseProblem
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import ClassVar, Final

from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model import Protocol, ServiceKey
from relevo.model.path_check import PathTarget, is_active
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason
from relevo.model.service_table import ServiceState
from relevo.model.subject import SubjectKind, owners
from relevo.node.balancer.effects import Effect, ReconcileTable, StartDiagnosis
from relevo.node.balancer.inputs import CountersRead, Diagnosed, Input
from relevo.node.balancer.outage_evidence import REPEAT_S, ServiceEvidence, Verdict
from relevo.node.balancer.problem_subjects import explain_command, subject_of
from relevo.node.balancer.service_pools import Services
from relevo.node.balancer.traffic_problems import MIN_INTERVAL_S, all_overloaded

MAX_SERVICES: Final = 32
MAX_SERVERS: Final = 3
"""Services in one diagnosis, and servers of each. A node starts at most one diagnosis in ``MIN_INTERVAL_S``."""
RESPONSE_TIMEOUT_S: Final = 15.0
MAX_IDLE_PAUSE_S: Final = 60.0
"""While the host keeps dropping packets, idle services are sampled at doubling intervals up to this one."""


class OutageMonitor:
    """The balancer component that detects services without successful clients."""

    INPUTS: ClassVar[tuple[type, ...]] = (CountersRead, Diagnosed)

    def __init__(self, services: Services) -> None:
        self._services = services
        self._evidence: dict[ServiceKey, ServiceEvidence] = {}
        self._raised: dict[ServiceKey, Verdict] = {}
        self._read_at = self._started_at = self._sampled_idle_at = -math.inf
        self._idle_pause_s = 0.0
        self._discarded: int | None = None
        self._running: set[ServiceKey] = set()  # the services of the diagnosis that has no result yet
        self._result: Diagnosed | None = None

    def receive(self, observed: Input, now: float) -> list[Effect]:
        if isinstance(observed, Diagnosed):
            self._result = observed
            return [ReconcileTable()]
        assert isinstance(observed, CountersRead)
        is_due = now - self._read_at >= MIN_INTERVAL_S
        if not is_due and self._result is None:
            return []
        previous, self._evidence = self._evidence, {}
        for state in observed.observed:
            key = state.service.key
            if key.protocol is not Protocol.TCP:
                continue
            if self._discarded is None:  # the first reading: the data plane may have counted for a previous daemon
                previous[key] = ServiceEvidence.starting_at(state)
            evidence = self._evidence[key] = previous.get(key) or ServiceEvidence()
            if self._result is not None and key in self._running:
                evidence.update(state, now)
                evidence.conclude(state, self._result, observed, now)
            elif is_due:
                evidence.update(state, now)
        if self._result is not None or now - self._started_at > RESPONSE_TIMEOUT_S:
            self._running, self._result = set(), None
        effects: list[Effect] = []
        if is_due:
            self._read_at = now
            effects += self._diagnose(observed, now)
        return effects + self._report(observed)

    def deadline(self) -> float | None:
        return None

    def expire(self, now: float) -> list[Effect]:
        return []

    def _diagnose(self, read: CountersRead, now: float) -> list[Effect]:
        """Start a diagnosis of the services that need one, the longest waiting first."""
        if self._running:
            return []
        includes_idle = self._is_idle_sample_due(read.discarded, now)
        due = {key: evidence for key, evidence in self._evidence.items() if evidence.is_due(now, even_if_idle=includes_idle)}
        states = self._expecting_clients(read, due)
        targets: list[PathTarget] = []
        sampled = []
        for key in sorted(states, key=lambda key: (not due[key].needs_diagnosis, due[key].diagnosed_at))[:MAX_SERVICES]:
            if due[key].needs_path_check:
                # The servers with the most unfinished connections are those to which the failing clients were sent.
                servers = sorted(states[key].servers, key=lambda server: -(server.half_open or server.inactive))
                targets += [PathTarget(key, server.server) for server in servers if server.server.weight][:MAX_SERVERS]
            if key.endpoint.port and not key.last_port:
                sampled.append(key)
            if not due[key].needs_diagnosis and self._sampled_idle_at < now:
                self._sampled_idle_at, self._idle_pause_s = now, min(2 * self._idle_pause_s or REPEAT_S, MAX_IDLE_PAUSE_S)
            due[key].begin_diagnosis(now)
            self._running.add(key)
        self._started_at = now
        return [StartDiagnosis(tuple(targets), tuple(sampled))] if self._running else []

    def _is_idle_sample_due(self, discarded: int, now: float) -> bool:
        """Whether to look for clients that the data plane never receives, because this host has discarded packets."""
        previous, self._discarded = self._discarded, discarded
        if previous in (None, discarded):
            self._idle_pause_s = 0.0
            return False
        return now - self._sampled_idle_at >= self._idle_pause_s

    def _expecting_clients(
        self, read: CountersRead, candidates: Mapping[ServiceKey, ServiceEvidence]
    ) -> dict[ServiceKey, ServiceState]:
        """Return the candidates that are on this node, and have no other problem that explains the lack of successes."""
        if not candidates:
            return {}
        local, floating = self._services.local_vips, self._services.configuration.virtual_addresses()
        expecting = {}
        for state in read.observed:
            key = state.service.key
            if key not in candidates:
                continue
            pool = self._services.pool_of(key)
            has_servers = (
                any(server.server.weight for server in state.servers) and not all_overloaded(state) and not state.listen_error
            )
            if pool is None or not ((pool.is_serving or pool.uses_sorry) and has_servers and is_active(key, local, floating)):
                candidates[key].reset()
            elif candidates[key].has_served or (key.endpoint.port and not pool.service.port_ranges):
                expecting[key] = state  # otherwise a scan may have reached ports that no server uses
        return expecting

    def _report(self, read: CountersRead) -> list[Effect]:
        """Raise the problems that are new or have a new cause, and clear those that have ended."""
        failing = {key: evidence for key, evidence in self._evidence.items() if evidence.verdict is not None}
        previous = self._raised
        self._raised = {key: verdict for key in self._expecting_clients(read, failing) if (verdict := failing[key].verdict)}
        effects: list[Effect] = [
            ClearProblem(Kind.CLIENTS_NOT_SERVED, subject_of(key)) for key in previous if key not in self._raised
        ]
        return effects + [
            RaiseProblem(
                Kind.CLIENTS_NOT_SERVED,
                subject_of(key),
                Reason(verdict.cause),
                verdict.level,
                explain_command(key),
                owners=owners(SubjectKind.SERVICE, subject_of(key)),
            )
            for key, verdict in self._raised.items()
            if previous.get(key) != verdict
        ]
