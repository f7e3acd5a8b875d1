"""The problems of ``single_writer`` services: several primaries, and a writer that cannot be checked."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from relevo.fsm.pool import PoolMachine
from relevo.fsm.reporting import raise_or_clear
from relevo.model import ServiceKey
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import SubjectKind, owners
from relevo.model.writer import WriterChoice
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.problem_subjects import explain_command, subject_of

WriterProblems = Mapping[tuple[Kind, ServiceKey], Reason]


def describe_conflict(choice: WriterChoice) -> Reason | None:
    if len(choice.passing) < 2:
        return None
    writer, passing = choice.writer, ", ".join(map(str, choice.passing))
    return Reason(ReasonKind.WRITER_KEPT, (passing, str(writer))) if writer else Reason(ReasonKind.NONE_CHOSEN, (passing,))


def problems_of(pools: Iterable[PoolMachine]) -> WriterProblems:
    problems = {}
    for pool in pools:
        key, choice = pool.service.keys[0], pool.choice
        if conflict := describe_conflict(choice):
            problems[Kind.SEVERAL_WRITERS, key] = conflict
        if choice.check_error is not None:
            problems[Kind.WRITER_NOT_CHECKED, key] = Reason(ReasonKind.SUBJECT, (str(choice.writer), choice.check_error))
    return problems


def report_problems(before: WriterProblems, after: WriterProblems) -> Iterator[Effect]:
    for kind, key in {**before, **after}:
        if (reason := after.get((kind, key))) != before.get((kind, key)):
            name = subject_of(key)
            yield raise_or_clear(
                kind, name, reason, Level.CRITICAL, explain_command(key), owners=owners(SubjectKind.SERVICE, name)
            )
