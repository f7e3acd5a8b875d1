"""The health lines of ``relevo status``, and the summary that replaces the details if they do not fit in the terminal."""

from __future__ import annotations

from collections import Counter
from typing import Final

from relevo.cli.output import state_text
from relevo.cli.traffic_text import node_lines
from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Level
from relevo.model.snapshot import InstanceSnapshot, Snapshot
from relevo.observe.health import NodeHealth
from relevo.observe.problem_grouping import truncate_fairly
from relevo.observe.wording import format_duration

EXIT_STATUS: Final = {Level.OK: 0, Level.WARNING: 3, Level.CRITICAL: 4}
"""Exit statuses; 1 means that the daemon does not respond, and 2 is a usage error."""
MAX_PROBLEMS: Final = 10
MAX_INSTANCES: Final = 10
"""Maximum number of instances listed in a summary; beyond that, they are also counted by state."""


def health_lines(health: NodeHealth, now: float, limit: int | None = None) -> list[str]:
    """Format the overall health, then each problem with its duration and the command that shows its details."""
    problems = health.problems  # the worst come first
    if not problems:
        return [all_is_well(health)]
    counts = Counter(problem.level for problem in problems)
    head = ", ".join(f"{counts[level]} {level}" for level in (Level.CRITICAL, Level.WARNING) if counts[level])
    out = [f"{len(problems)} problem{'s' if len(problems) > 1 else ''}: {head}"]
    for problem in truncate_fairly(problems, limit or len(problems)):
        out.append(f"{state_text(problem.level.upper())} {problem}{age(problem, now)}")
        # The advice is a shell comment, so that the whole line can be pasted.
        next_steps = "    ".join(filter(None, (problem.suggested_command, problem.advice and f"# {problem.advice}")))
        if next_steps:
            out.append(f"  {next_steps}")
    if limit is not None and len(problems) > limit:
        out.append(f"and {len(problems) - limit} more; see relevo status --problems")
    return out


def all_is_well(health: NodeHealth) -> str:
    """Return the health line of a node without problems, with the number of servers that have not been checked yet."""
    return f"all is well as far as is known; servers not checked yet: {health.unchecked}" if health.unchecked else "all is well"


def age(problem: Problem, now: float) -> str:
    """Return the duration of a problem as a suffix for its text; empty if the start is unknown."""
    return f", for {format_duration(now - problem.since_at)}" if problem.since_at is not None else ""


def instance_heading(instance: InstanceSnapshot, now: float) -> str:
    duration = format_duration(now - instance.since_at)
    return f"{instance.name}: {state_text(instance.display_state)} for {duration} (last transition: {instance.reason})"


def summary_lines(snapshot: Snapshot) -> list[str]:
    now = snapshot.taken_at
    instances, balancer = snapshot.vrrp.instances, snapshot.balancer
    out = [instance_heading(instance, now) for instance in instances[:MAX_INSTANCES]]
    if len(instances) > MAX_INSTANCES:
        states = Counter(instance.state for instance in instances)
        out.append(f"{len(instances)} instances: {', '.join(f'{count} {state}' for state, count in states.items())}")
    if balancer.services:
        out.append(f"{balancer.services_up} of {len(balancer.services)} services are up")
        standby = f", {count} on standby" if (count := balancer.total("servers_standby")) else ""
        out.append(f"{balancer.total('servers_up')} of {balancer.total('server_count')} servers are up{standby}")
        out += node_lines(balancer)
    return [*out, "for details, run relevo status --all or relevo status NAME"]
