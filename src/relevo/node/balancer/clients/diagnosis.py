"""The state machine of the problem ``clients_not_served`` of one service. ``outage_rule`` judges the evidence that it collects.

    no problem    NORMAL ◀─▶ SUSPECTED
    warning          └─▶ NEWLY_DEGRADED ─▶ DEGRADED        INTERMITTENT
    critical                                  └──◀─▶ DOWN ◀─▶──┘

Counters give only a suspicion, because SYNs can be forged. A suspected TCP service is diagnosed (``model.path_check``), and the
result is judged with the next interval of the history, so that a recovery in the meantime overrides it.

Invariants:

1. Diagnoses are at least ``REPEAT_S`` apart, except in SUSPECTED and NEWLY_DEGRADED, which each diagnosis ends.
2. Findings apply only while they show a problem or await ``SILENCE_S``, and for at most ``LIFETIME_S`` after the last
   sign of the failure.
3. While any client is served, the state is DOWN only with a confirmed fault, several failing addresses and fallen successes.
4. A client that succeeds once a minute, such as a monitor, changes the level at most once.
"""

from __future__ import annotations

import enum
import itertools
import math
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.model.path_check import ClientSample, PathResult
from relevo.model.plane_state import Handshakes
from relevo.model.problem_kinds import Level
from relevo.model.reason import ReasonKind
from relevo.node.balancer.clients.history import Interval
from relevo.node.balancer.clients.outage_rule import MIN_FAILURES, Evidence, Failures, Findings, Outage, judge

REPEAT_S: Final = 8.0
"""Minimum time between two diagnoses of the same failures, because clients can cause a suspicion at any time."""
LIFETIME_S: Final = 30.0
"""Evidence expires unless it is renewed within this time, for example because the clients have given up."""
SUSPECT_SHARE: Final = 1 / 3
"""The share of failures, or of lost successes, that starts a diagnosis. An outage usually begins within an interval."""
STEADY_SUCCESSES: Final = 4
"""Successes in each of two consecutive intervals that give a service a usual rate. A pool that opens at once has none."""
RETRANSMITTING: Final = 3
"""The last intervals, whose failed attempts may still be retransmitting often."""
SILENCE_S: Final = 4.5
"""The time without a success after which no client counts as served."""
MONITOR_PERIOD_S: Final = 65.0
"""Replaces ``SILENCE_S`` in the state INTERMITTENT."""
BAN_DELAY_S: Final = 15.0
"""A ban is found within this time. If the last success is older, the service was idle before the ban."""
SAME_BAN_S: Final = 130.0
"""A ban that is found again within this time is the same one. An idle service is sampled about once a minute."""


class State(enum.Enum):
    NORMAL = enum.auto()
    SUSPECTED = enum.auto()
    NEWLY_DEGRADED = enum.auto()
    """If the successes have fallen, a second diagnosis follows at once: the first may be too early for a critical level."""
    DEGRADED = enum.auto()
    DOWN = enum.auto()
    INTERMITTENT = enum.auto()
    """A client has succeeded while the service was DOWN, but most still fail."""


class Symbol(enum.Enum):
    # The verdict after an interval.
    NO_PROBLEM = enum.auto()
    SUSPICION = enum.auto()
    WARNING = enum.auto()
    WARNING_WITH_SUCCESS = enum.auto()
    CRITICAL = enum.auto()
    # Other events.
    DIAGNOSIS_STARTED = enum.auto()
    EVIDENCE_DISCARDED = enum.auto()


TRANSITIONS: Final[Mapping[tuple[State, Symbol], State]] = {
    **{(state, Symbol.NO_PROBLEM): State.NORMAL for state in State if state is not State.SUSPECTED},
    **{(state, Symbol.SUSPICION): State.SUSPECTED for state in State},
    (State.NORMAL, Symbol.WARNING): State.NEWLY_DEGRADED,
    (State.NORMAL, Symbol.WARNING_WITH_SUCCESS): State.NEWLY_DEGRADED,
    (State.SUSPECTED, Symbol.WARNING): State.NEWLY_DEGRADED,
    (State.SUSPECTED, Symbol.WARNING_WITH_SUCCESS): State.NEWLY_DEGRADED,
    (State.DOWN, Symbol.WARNING): State.DEGRADED,
    (State.DOWN, Symbol.WARNING_WITH_SUCCESS): State.INTERMITTENT,
    **{(state, Symbol.CRITICAL): State.DOWN for state in State},
    (State.SUSPECTED, Symbol.DIAGNOSIS_STARTED): State.NORMAL,
    (State.NEWLY_DEGRADED, Symbol.DIAGNOSIS_STARTED): State.DEGRADED,
    **{(state, Symbol.EVIDENCE_DISCARDED): State.NORMAL for state in State},
}
"""Any other pair leaves the state unchanged. A suspicion thus lasts while it waits for the diagnosis of another service."""


class _PathCheck(msgspec.Struct, frozen=True, gc=False):
    """The latest path check. One blocked client can cause failures for hours, so a repeated result is reused for a while."""

    results: tuple[PathResult, ...] = ()
    started_at: float = -math.inf
    addresses: int = 0
    """The failing addresses that were known then. Further ones may have another cause."""
    reusable_s: float = 0.0

    def followed_by(self, results: tuple[PathResult, ...], started_at: float, addresses: int) -> _PathCheck:
        # The selection of servers varies in a large service, so only the outcomes are compared.
        is_repeated = _outcomes(results) == _outcomes(self.results)
        return _PathCheck(results, started_at, addresses, 2 * (started_at - self.started_at) if is_repeated else 0.0)


class DiagnosisMachine(msgspec.Struct, gc=False):
    """``outage`` is set in the states that have a problem. ``started_at`` is the time of the last diagnosis."""

    evidence: Evidence
    state: State = State.NORMAL
    outage: Outage | None = None
    started_at: float = -math.inf
    _renewed_at: float = -math.inf
    _ban_found_at: float = -math.inf
    _path_check: _PathCheck = _PathCheck()
    _reuses_path_check: bool = False

    def receive(self, symbol: Symbol) -> None:
        self.state = TRANSITIONS.get((self.state, symbol), self.state)

    def discard_evidence(self) -> None:
        self.outage = None
        self.evidence.failures = None
        self.evidence.findings = None
        self.evidence.addresses = 0
        self.receive(Symbol.EVIDENCE_DISCARDED)

    # -- the verdict after an interval -------------------------------------------------------------------------

    def update(self, findings: Findings | None, discarded: int, *, may_diagnose: bool) -> None:
        """Judge the latest interval of the history, in which the host has ``discarded`` packets. A diagnosis may have ended."""
        evidence, history = self.evidence, self.evidence.history
        latest = history.latest
        evidence.has_fallen = latest.completed_per_s < (1 - SUSPECT_SHARE) * evidence.usual_per_s
        counted = self._with_waiting_client(latest)
        is_idle = not (counted.attempts or latest.completed or evidence.usual_per_s)
        if is_idle and not (evidence.failures or evidence.findings or findings):  # the usual case on a backup
            return
        self._count_failures(counted)
        if latest.serves_clients:
            evidence.ban_may_stop_all = False
        if findings is not None:
            self._add_findings(findings)
        if (evidence.failures or evidence.findings) and latest.ended_at - self._renewed_at > LIFETIME_S:
            self.discard_evidence()
        evidence.is_silent = history.unserved_s >= (MONITOR_PERIOD_S if self.state is State.INTERMITTENT else SILENCE_S)
        self.outage = judge(evidence, may_diagnose=may_diagnose)
        self.receive(self._classify(discarded))
        awaits_silence = not evidence.is_silent and not latest.serves_clients  # it decides about a lone failing client
        if self.outage is None and not awaits_silence:
            evidence.findings = None
        if self.outage is None or not evidence.has_fallen:  # an outage keeps the rate from before it
            evidence.usual_per_s = _usual_rate(history.intervals)

    def _classify(self, discarded: int) -> Symbol:
        if self.outage is None:
            return Symbol.SUSPICION if self._is_suspicious(discarded) else Symbol.NO_PROBLEM
        if self.outage.level is Level.CRITICAL:
            return Symbol.CRITICAL
        return Symbol.WARNING_WITH_SUCCESS if self.evidence.history.latest.serves_clients else Symbol.WARNING

    def _is_suspicious(self, discarded: int) -> bool:
        """Whether failures have just begun, or the successes have fallen and fewer clients may not be the reason."""
        failures, history = self.evidence.failures, self.evidence.history
        if failures is not None and failures.intervals == 1 and failures.latest.ended_at == history.latest.ended_at:
            return True
        if not self.evidence.has_fallen:
            return False
        has_stopped = not history.latest.completed and history.intervals[-2].completed > 0
        return has_stopped or failures is not None or self._may_lose_clients(discarded)

    def _may_lose_clients(self, discarded: int) -> bool:
        """Whether the packets that the host has discarded could be a suspicious share of the attempts."""
        return discarded > SUSPECT_SHARE * (discarded + self.evidence.history.latest.completed)

    def _with_waiting_client(self, new: Interval) -> Interval:
        """A lone client's last attempt may have failed after many successes. It makes no other while it waits."""
        evidence = self.evidence
        if new.attempts or new.serves_clients or evidence.failures is not None or evidence.is_udp:
            return new
        previous = evidence.history.intervals[-2:][0]  # the first interval has only itself
        # An attempt that is counted in one interval and completes in the next would hide the waiting one.
        unfinished = sum(each.attempts - each.completed for each in evidence.history.intervals[-3:-1])
        if previous.failed != 1 and not (previous.serves_clients and unfinished == 1):
            return new
        answered = Handshakes(succeeded=int(previous.handshakes.succeeded > previous.completed))
        return new._replace(attempts=1, forwarded=min(1, previous.unanswered), handshakes=answered)

    def _count_failures(self, new: Interval) -> None:
        evidence = self.evidence
        if evidence.findings is not None and evidence.findings.uncounted_per_s:
            return  # the counters do not have these clients
        is_failing = new.failed > SUSPECT_SHARE * new.attempts
        if not is_failing:
            # For TCP, a pause does not end the failures. Unanswered UDP keepalives with pauses between them must not add up.
            if evidence.failures is not None and (new.attempts or evidence.is_udp):
                self.discard_evidence()
            elif evidence.failures is not None:  # a timeout is counted seconds after its attempt
                evidence.failures = evidence.failures.including(new)
            return
        # The successes of the first interval are usually from before the fault.
        earlier = evidence.failures or Failures(new, 0, 0, 0, Handshakes(succeeded=-new.handshakes.succeeded))
        evidence.failures = earlier.including(new)._replace(latest=new, intervals=earlier.intervals + 1)
        self._renewed_at = new.ended_at

    def _add_findings(self, findings: Findings) -> None:
        evidence, latest = self.evidence, self.evidence.history.latest
        if self._reuses_path_check:
            findings = findings._replace(paths=self._path_check.results)
        elif findings.paths:
            self._path_check = self._path_check.followed_by(findings.paths, self.started_at, evidence.addresses)
        sample = findings.sample
        counted = sum(each.failed for each in evidence.history.intervals[-RETRANSMITTING:])
        has_only_retransmissions = sample is not None and self._has_only_retransmissions(sample)
        if sample is not None and has_only_retransmissions:
            counted = sample.connections
        # A short capture misses the late retransmissions of a slow client, so only a success ends its problem.
        is_continuing = self.outage is not None and not latest.serves_clients
        if sample is not None and sample.connections and (has_only_retransmissions or is_continuing):
            sample = replace(sample, are_failing=True, failing_addresses=sample.addresses)
            findings = findings._replace(sample=sample)
        if sample is not None and sample.connections - latest.completed > 2 * counted:
            # These clients reach no server. The counted failures are those of others, such as a blocked client.
            findings = findings._replace(paths=(), uncounted_per_s=sample.connections / latest.seconds)
            evidence.failures = None
        elif evidence.failures is not None and not findings.paths:
            return  # the failures have begun during the diagnosis, and the next one has a path check
        evidence.history.has_served |= findings.carries_data
        evidence.path_has_passed |= findings.some_path_passes
        if evidence.findings is not None and sample is None and not latest.attempts:
            self._follow_path_check(evidence.findings, findings)
            return
        if evidence.findings is not None and sample is None and is_continuing:
            findings = findings._replace(sample=evidence.findings.sample)
        evidence.findings = findings
        self._renewed_at = latest.ended_at
        if self.outage is None:
            evidence.addresses = 0
            evidence.client = ""
        if sample is not None:
            evidence.addresses = max(evidence.addresses, sample.failing_addresses if latest.completed else sample.addresses)
            evidence.client = evidence.client or sample.client
        if sample is not None and sample.may_be_ban:
            self._note_ban()
        self._note_harmless_fault(findings)

    def _has_only_retransmissions(self, sample: ClientSample) -> bool:
        """The counters omit a retransmitted SYN. If they have had no attempt during the capture, its SYNs are from before."""
        failures = self.evidence.failures
        return failures is not None and failures.latest.ended_at <= self.started_at and 0 < sample.connections <= failures.total

    def _note_ban(self) -> None:
        """Only another client's success tells a ban from a mistake that stops the one client with which a site is tested."""
        history = self.evidence.history
        now = history.latest.ended_at
        if now - self._ban_found_at > SAME_BAN_S:
            self.evidence.ban_may_stop_all = not history.has_served or history.unserved_s < BAN_DELAY_S
        self._ban_found_at = now

    def _follow_path_check(self, previous: Findings, findings: Findings) -> None:
        """The clients have given up, so only the path check can show whether the fault lasts."""
        if previous.path_fault and not findings.path_fault:
            self.discard_evidence()
        elif findings.path_fault and self.state is State.DOWN:
            self._renewed_at = self.evidence.history.latest.ended_at

    def _note_harmless_fault(self, findings: Findings) -> None:
        evidence, fault = self.evidence, self.evidence.fault
        is_serving = evidence.history.latest.completed > 0 or findings.carries_data
        is_unaffected = is_serving and not evidence.has_fallen and self.state is not State.DOWN
        if fault is None and findings.some_path_passes:
            evidence.harmless_fault = None
        elif is_unaffected and fault not in (None, ReasonKind.FIREWALL_DROPS):  # which rule drops a client is not known
            evidence.harmless_fault = fault

    # -- the next diagnosis ------------------------------------------------------------------------------------

    @property
    def needs_diagnosis(self) -> bool:
        failures = self.evidence.failures
        has_new_failures = failures is not None and failures.latest.ended_at > self.started_at
        return self.state is State.SUSPECTED or has_new_failures or self.evidence.findings is not None

    @property
    def may_have_slow_client(self) -> bool:
        """Whether too few attempts have failed for a problem so far. A long capture delays the other diagnoses."""
        failures = self.evidence.failures
        return failures is not None and failures.total < MIN_FAILURES and self.outage is None

    def is_due(self, now: float, discarded: int) -> bool:
        """Whether to start a diagnosis. Clients that the firewall drops appear only in the ``discarded`` packets."""
        if self.state is State.SUSPECTED or (self.state is State.NEWLY_DEGRADED and self.evidence.has_fallen):
            return True
        return now - self.started_at >= REPEAT_S and (self.needs_diagnosis or self._may_lose_clients(discarded))

    def start_diagnosis(self, delay_loop_s: float, now: float) -> bool:
        """Return whether it needs a path check. That is never postponed if clients that were served are failing."""
        evidence, last = self.evidence, self._path_check
        self.started_at = now
        self.receive(Symbol.DIAGNOSIS_STARTED)
        has_worsened = evidence.has_fallen or self.state is State.DOWN or evidence.addresses > last.addresses
        is_recent = now - last.started_at < min(last.reusable_s, delay_loop_s)
        self._reuses_path_check = evidence.failures is not None and is_recent and not has_worsened
        return evidence.failures is not None and not self._reuses_path_check


def _usual_rate(intervals: Sequence[Interval]) -> float:
    """Return the highest successes per second that two consecutive intervals have reached; 0 without steady traffic."""
    steady = (pair for pair in itertools.pairwise(intervals) if min(each.completed for each in pair) >= STEADY_SUCCESSES)
    return max((min(each.completed_per_s for each in pair) for pair in steady), default=0.0)


def _outcomes(results: tuple[PathResult, ...]) -> set[tuple[str, str]]:
    return {(result.status, result.reason.kind if result.reason else "") for result in results}
