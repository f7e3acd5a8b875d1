"""Applies rule 4 of the deployments to each service, and finds whether a problem names the injected cause."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, Final, NamedTuple

from tests.deployments.node_faults.faults import NO_FAULTS, NODE, PARTIES, RETURN_PATH, SERVERS
from tests.deployments.node_faults.scenario import INSIDE, Scenario
from tests.deployments.rules import STATUS_LIMIT_S, Attempt, is_false_alarm, total_outages, unreported_outages

SETTLE_S: Final = 3.0
SLOW_LIMIT_S: Final = 20.0
BLAME: Final = {
    NODE: "this node has no|on this node|firewall of this node|rp_filter|VIP is not assigned|^firewall_conflict|^plane_",
    SERVERS: "servers? (responds?|refuses|does not respond|down)|^handshakes_failing",
    RETURN_PATH: "replies do not reach|next hop",
}
"""The phrases with which a problem blames each party."""


class Problem(NamedTuple):
    level: str
    kind: str
    subjects: str
    text: str

    @classmethod
    def of(cls, fields: dict[str, Any]) -> Problem:
        subjects = " ".join((fields["subject"], *fields["others"]))
        return cls(fields["level"], fields["kind"], subjects, f"{fields['reason']}; {fields['advice']}")

    @property
    def blamed(self) -> set[str]:
        text = f"{self.kind} {self.text}"
        if "do not leave this node" in text:
            return {NODE}
        return {party for party, phrases in BLAME.items() if re.search(phrases, text)}

    def mentions(self, addresses: list[str]) -> bool:
        return any(re.search(rf"{re.escape(address)}\b", self.subjects) for address in addresses)


class Verdict(NamedTuple):
    """A response of the health route."""

    at: float
    problems: tuple[Problem, ...]

    @property
    def has_started(self) -> bool:
        return all(problem.kind != "starting" for problem in self.problems)


@dataclass
class Record:
    """The observations of one run."""

    attempts: list[Attempt] = field(default_factory=list)
    """The clients are named after the VIP that they use."""
    verdicts: list[Verdict] = field(default_factory=list)
    fault_at: float = 0.0
    reverted_at: float = 0.0
    worker: str = ""
    log: str = ""

    def is_healthy(self, now: float) -> bool:
        """Whether the clients of the last seconds were all served, and the node has reported no problem."""
        recent = [attempt for attempt in self.attempts if attempt.at > now - SETTLE_S - 4]
        served = {attempt.client for attempt in recent if attempt.at > now - 1}
        is_quiet = not any(verdict.problems for verdict in self.verdicts if verdict.at > now - SETTLE_S)
        has_settled = any(attempt.at < now - SETTLE_S for attempt in self.attempts)
        return has_settled and len(served) == 2 and all(attempt.succeeded for attempt in recent) and is_quiet

    def timeline(self) -> str:
        lines = [(self.fault_at, f"the fault begins {self.worker}"), (self.reverted_at, "the fault ends")]
        for vip in {attempt.client for attempt in self.attempts}:
            seconds = groupby(
                sorted(attempt for attempt in self.attempts if attempt.client == vip), lambda each: int(each.at / 2)
            )
            periods = [(2 * period, frozenset(attempt.succeeded for attempt in attempts)) for period, attempts in seconds]
            for results, same in groupby(periods, lambda period: period[1]):
                served = "some" if len(results) == 2 else "all" if True in results else "no"
                lines.append((next(same)[0], f"{vip} serves {served} clients"))
        for _, same in groupby(self.verdicts, lambda verdict: [(*each[:3], each.blamed) for each in verdict.problems]):
            verdict = next(same)
            lines += [(verdict.at, " ".join(problem)) for problem in verdict.problems] or [(verdict.at, "no problem")]
        return "\n".join(f"{at:6.1f} {text}" for at, text in sorted(lines))


@dataclass
class Judgement:
    errors: list[str] = field(default_factory=list)
    delay_s: float | None = None
    """The time from the start of a total outage to its first critical problem; ``None`` without such an outage."""
    names_cause: bool | None = None
    """Whether a critical problem of a total outage names the injected cause, or a command that shows it."""
    names_party: bool | None = None
    """Whether a problem of a total outage blames the right party. To blame a wrong one is an error."""


def judge(scenario: Scenario, record: Record) -> Judgement:
    if scenario.fault in NO_FAULTS:
        return Judgement(sorted({str(each) for verdict in record.verdicts if verdict.has_started for each in verdict.problems}))
    if scenario.is_slow:
        return _judge_slow_outage(scenario, record)
    judgement = Judgement()
    addresses = {vip: [vip, *(scenario.address(INSIDE, number) for number in pool)] for vip, pool in scenario.services.items()}
    for vip, own in addresses.items():
        others = [address for other in addresses.values() if other is not own for address in other]
        attempts = sorted(attempt for attempt in record.attempts if attempt.client == vip)
        # A problem of the whole node, which mentions neither service, also accounts for an outage.
        problems = [
            (verdict.at, problem)
            for verdict in record.verdicts
            for problem in verdict.problems
            if problem.mentions(own) or not problem.mentions(others)
        ]
        critical = [(at, problem) for at, problem in problems if problem.level == "critical"]
        # One address may be blocked on purpose, so a warning suffices.
        sufficient = critical if scenario.client_addresses > 1 else problems
        for error in unreported_outages(attempts, [at for at, _ in problems], [at for at, _ in sufficient]):
            judgement.errors.append(f"{vip}: {error}")
        for start, end in total_outages(attempts):
            if end - start > STATUS_LIMIT_S and scenario.fault.name in PARTIES:
                _judge_blame(judgement, PARTIES[scenario.fault.name], {problem for _, problem in problems})
            during = [(at, problem) for at, problem in sufficient if start <= at <= end]
            if during and end - start > STATUS_LIMIT_S and judgement.delay_s is None:
                judgement.delay_s = during[0][0] - start
                texts = (f"{problem.kind} {problem.text}" for _, problem in during)
                judgement.names_cause = any(re.search(scenario.fault.cause or "$^", text, re.IGNORECASE) for text in texts)
        for at, problem in critical:
            is_observed = attempts[0].at + SETTLE_S <= at <= attempts[-1].at
            if problem.mentions(own) and is_observed and is_false_alarm(at, attempts):
                judgement.errors.append(f"{vip} serves all clients at {at:.1f} s, but has the critical problem {problem.kind}")
                break
    return judgement


def _judge_slow_outage(scenario: Scenario, record: Record) -> Judgement:
    """A slow client has at most one result during the fault, so the time counts from the fault."""
    judgement = Judgement()
    during = [verdict for verdict in record.verdicts if record.fault_at <= verdict.at <= record.reverted_at]
    if silent := [verdict.at for verdict in during if not verdict.problems and verdict.at > record.fault_at + SLOW_LIMIT_S]:
        judgement.errors.append(f"all is well at {silent[0]:.1f} s")
    _judge_blame(judgement, PARTIES[scenario.fault.name], {problem for verdict in during for problem in verdict.problems})
    return judgement


def _judge_blame(judgement: Judgement, right: set[str], problems: set[Problem]) -> None:
    """Every problem of the run counts, also one that is shown only while the outage begins or ends."""
    judgement.names_party = any(problem.blamed & right for problem in problems)
    for problem in sorted(problems):
        judgement.errors += (f"it blames {party}: {problem.text}" for party in problem.blamed - right)
