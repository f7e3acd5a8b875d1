"""The five rules for all deployments. These functions only evaluate records; they know nothing about Relevo's implementation.

1. New clients are served whenever a server and a node are able to, after the configured detection time.
2. An established connection ends only if its server or an operator's command requires that, or the guide states it.
3. When Relevo ends a connection, neither end is left waiting.
4. The status agrees with what the clients experience.
5. Whatever is not Relevo's fares as it does with keepalived.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import groupby
from typing import Final, NamedTuple

MARGIN_S: Final = 3.0
"""Added to each detection time, for the scheduling delays of a busy host."""
STATUS_LIMIT_S: Final = 15.0
"""The longest total outage without a critical problem, and the longest time for which that problem may remain afterwards."""
PARTIAL_LIMIT_S: Final = 30.0
"""The longest time without any problem for a service that keeps failing for some clients."""
PARTIAL_PERIOD_S: Final = 2.0
"""Clients keep failing if at least one fails in every such period."""


class Symptom(Enum):
    NOT_SERVED = "rule 1: new clients are not served"
    ENDED = "rule 2: a connection ended without need"
    CLIENT_WAITS = "rule 3: the client is left waiting"
    SERVER_WAITS = "rule 3: the server is left waiting"
    NOT_REPORTED = "rule 4: the status omits an outage"
    FALSE_ALARM = "rule 4: the status is critical although clients are served"
    HARMED = "rule 5: a bystander fares worse than with keepalived"


class Disturbance(Enum):
    """The only reasons for which a bystander may be harmed: keepalived has the same effect, or the operator has requested it."""

    GATEWAY_OUTAGE = auto()
    """No node forwards the packets that are sent to the MAC address of the VIP."""
    WIDE_RESET_FILTER = auto()
    """With ``directors``, a takeover pauses the direct connections to a served port."""
    IPVS_SYSCTLS = auto()
    """``relevo server`` sets sysctls that apply to all IPVS services."""


class Violation(NamedTuple):
    step: str
    symptom: Symptom
    client: str
    detail: str

    def __str__(self) -> str:
        return f"{self.step}: {self.symptom.value}: {self.client}: {self.detail}"


@dataclass(frozen=True)
class Step:
    """A change of the site, and its necessary effects on clients. By default, there are none."""

    name: str
    detection_s: float | None = None
    """New clients may fail during the change, and for this time afterwards."""
    can_serve: bool = True
    """Whether any server and node are able to serve new clients after the change."""
    may_end: Collection[str] = ()
    """The servers whose connections can be lost."""
    relevo_ends: Collection[str] = ()
    """The servers whose connections Relevo ends on purpose."""
    observe_s: float = 0.0
    """The time that Relevo may take to react to the change. The step lasts at least this long."""
    needs_critical: bool = True
    """Whether an outage must be critical. Otherwise the guide allows a warning, which has the same time limit."""
    disturbances: Collection[Disturbance] = ()


class Attempt(NamedTuple):
    """A new connection, at the time of its first packet."""

    at: float
    client: str
    succeeded: bool
    error: str = ""
    server: str = ""


class SessionResult(NamedTuple):
    """The state of an established connection after a step."""

    kind: str
    server: str
    works: bool
    client_waits: bool
    server_waits: bool


class Harm(NamedTuple):
    """Something that has happened to a bystander during a step, and does not happen on an undisturbed site."""

    detail: str
    explained_by: Collection[Disturbance] = ()
    """Each of these can cause it."""


def judge_new_clients(step: Step, changed_at: float, attempts: Sequence[Attempt]) -> Iterator[Violation]:
    """Apply rule 1 to the attempts since the beginning of a step whose change was complete at ``changed_at``."""
    if not step.can_serve:
        return
    if step.detection_s is not None:
        attempts = [attempt for attempt in attempts if attempt.at > changed_at + step.detection_s + MARGIN_S]
    for client in sorted({attempt.client for attempt in attempts}):
        own = [attempt for attempt in attempts if attempt.client == client]
        if failed := [attempt for attempt in own if not attempt.succeeded]:
            detail = f"{len(failed)} of {len(own)} failed from {failed[0].at:.1f} s to {failed[-1].at:.1f} s: {failed[-1].error}"
            yield Violation(step.name, Symptom.NOT_SERVED, client, detail)


def judge_session(step: Step, result: SessionResult) -> Iterator[Violation]:
    """Apply rules 2 and 3."""
    if result.works or result.server in step.may_end:
        return
    detail = f"connection to {result.server}"
    if result.server not in step.relevo_ends:
        yield Violation(step.name, Symptom.ENDED, result.kind, detail)
    if result.client_waits:
        yield Violation(step.name, Symptom.CLIENT_WAITS, result.kind, detail)
    if result.server_waits:
        yield Violation(step.name, Symptom.SERVER_WAITS, result.kind, detail)


def judge_bystander(step: Step, name: str, harms: Sequence[Harm]) -> Iterator[Violation]:
    """Apply rule 5."""
    unexplained = [harm.detail for harm in harms if set(harm.explained_by).isdisjoint(step.disturbances)]
    for detail in dict.fromkeys(unexplained):
        yield Violation(step.name, Symptom.HARMED, name, detail)


def unreported_outages(attempts: Sequence[Attempt], any_problem: Sequence[float], critical: Sequence[float]) -> Iterator[str]:
    """Apply rule 4 to the ordered attempts at one service, given the times at which the status had problems."""
    for start, end in total_outages(attempts):
        if gap := _first_gap(start, end, critical, STATUS_LIMIT_S):
            yield f"the service serves no client {gap}, without a critical problem"
    for start, end in _partial_outages(attempts):
        if gap := _first_gap(start, end, any_problem, PARTIAL_LIMIT_S):
            yield f"clients keep failing {gap}, without a problem"


def is_false_alarm(critical_at: float, attempts: Sequence[Attempt]) -> bool:
    """Apply rule 4 to a critical problem. It is correct if a recent client has failed, or if the next one does."""
    recent = [attempt for attempt in attempts if critical_at - STATUS_LIMIT_S <= attempt.at <= critical_at]
    later = sorted(attempt for attempt in attempts if attempt.at > critical_at)
    return all(attempt.succeeded for attempt in (*recent, *later[:1]))


def total_outages(attempts: Sequence[Attempt]) -> Iterator[tuple[float, float]]:
    for succeeded, same in groupby(attempts, lambda attempt: attempt.succeeded):
        if not succeeded:
            times = [attempt.at for attempt in same]
            yield times[0], times[-1]


def _partial_outages(attempts: Sequence[Attempt]) -> Iterator[tuple[float, float]]:
    failures = [attempt.at for attempt in attempts if not attempt.succeeded]
    start = 0
    for index, at in enumerate(failures, 1):
        if index == len(failures) or failures[index] - at > PARTIAL_PERIOD_S:
            yield failures[start], at
            start = index


def _first_gap(start: float, end: float, reports: Sequence[float], limit_s: float) -> str:
    """Describe the first period between ``start`` and ``end`` that is longer than the limit and has no report."""
    during = [at for at in reports if start <= at <= end]
    gaps = zip([start, *during], [*during, end], strict=True)
    return next((f"from {first:.1f} s to {last:.1f} s" for first, last in gaps if last - first > limit_s), "")
