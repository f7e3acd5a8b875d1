"""The first screen of ``relevo status``: what is wrong, and all in a few lines where everything does not fit."""

from __future__ import annotations

from collections import Counter
from typing import Final

from relevo.cli.colours import state_text
from relevo.model.condition import Condition
from relevo.model.problems import Level
from relevo.observe.explain import span
from relevo.observe.health import Verdict
from relevo.observe.problem_grouping import foremost
from relevo.observe.snapshot import Snapshot

STATUS: Final = {Level.OK: 0, Level.WARNING: 3, Level.CRITICAL: 4}
"""Exit statuses; 1 is for a daemon that does not answer, and 2 for a command that is wrong."""
MAX_PROBLEMS: Final = 10
"""Problems that are shown before everything else."""
MAX_INSTANCES: Final = 10
"""Instances that a summary names; with more, it counts them by state too."""


def verdict_lines(verdict: Verdict, now: float, limit: int | None = None) -> list[str]:
    """Say in a line whether all is well, then each problem with its age and the command that says more."""
    problems = verdict.problems  # the worst come first
    if not problems:
        return [all_is_well(verdict)]
    counts = Counter(problem.level for problem in problems)
    head = ", ".join(f"{counts[level]} {level}" for level in (Level.CRITICAL, Level.WARNING) if counts[level])
    out = [f"{len(problems)} problem{'s' if len(problems) > 1 else ''}: {head}"]
    for problem in foremost(problems, limit or len(problems)):
        out.append(f"{state_text(problem.level.upper())} {problem}{age(problem, now)}")
        # Advice is a comment of the shell, so that the whole line can be pasted.
        next_steps = "    ".join(filter(None, (problem.ask, problem.advice and f"# {problem.advice}")))
        if next_steps:
            out.append(f"  {next_steps}")
    if limit is not None and len(problems) > limit:
        out.append(f"and {len(problems) - limit} more: relevo status --problems")
    return out


def all_is_well(verdict: Verdict) -> str:
    """Say that a node has no problem, and what is not known of it yet."""
    return f"all is well as far as is known; servers not checked yet: {verdict.unchecked}" if verdict.unchecked else "all is well"


def age(problem: Condition, now: float) -> str:
    """Say for how long a problem has lasted, as the end of its sentence; nothing if nobody knows."""
    return f", for {span(now - problem.since_at)}" if problem.since_at is not None else ""


def summary_lines(snapshot: Snapshot) -> list[str]:
    """Say in a few lines what runs here."""
    now = snapshot.taken_at
    instances, services = snapshot.director.instances, snapshot.balancer.services
    out = [
        f"{instance.name}: {state_text(instance.state)} for {span(now - instance.since_at)}: {instance.reason}"
        for instance in instances[:MAX_INSTANCES]
    ]
    if len(instances) > MAX_INSTANCES:
        states = Counter(instance.state for instance in instances)
        out.append(f"{len(instances)} instances: {', '.join(f'{count} {state}' for state, count in states.items())}")
    if services:
        servers = [server for service in services for server in service.real_servers]
        out.append(f"{sum(service.up for service in services)} of {len(services)} services are up")
        out.append(f"{sum(server.up for server in servers)} of {len(servers)} servers are up")
    return [*out, "relevo status --all shows everything, relevo status NAME one thing"]
