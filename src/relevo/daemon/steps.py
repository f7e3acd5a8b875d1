"""What a reload did, or would do, in steps: the workers describe their part (``node.plan``), the supervisor its own."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from relevo.daemon.messages import StepsTaken
from relevo.model import Configuration
from relevo.model.plan import Do, Step
from relevo.node.plan.trackers import tracker_steps
from relevo.observe.plan import line_of

_LOGGED: Final = frozenset(
    (
        Do.ADD_SERVICE,
        Do.DELETE_SERVICE,
        Do.ADD_SERVER,
        Do.EDIT_SERVER,
        Do.DELETE_SERVER,
        Do.CHANGE_STATE,
        Do.CHANGE_GROUP,
        Do.CHANGE_PRIORITY,
        Do.CHANGE_QUORUM,
    )
)
"""What a worker writes into the log when it does it, after a reload or at any other time."""

STEPS_S: Final = 20.0
"""Seconds that a worker may take to say what a reload does: ten thousand servers take less than one."""


async def collected(answers: Mapping[str, asyncio.Future[StepsTaken | None]]) -> tuple[list[Step], list[str]]:
    """Wait for the answers of these workers; return the steps, and what went wrong."""
    steps: list[Step] = []
    problems: list[str] = []
    if answers:
        await asyncio.wait(answers.values(), timeout=STEPS_S)
    for name, answer in answers.items():
        if not answer.done():
            answer.cancel()
            problems.append(f"the {name} did not say within {STEPS_S:g} s what it does")
        elif (taken := answer.result()) is None:
            problems.append(f"the {name} died")
        else:
            steps += taken.steps
            problems += [taken.error] if taken.error else []
    return steps, problems


def unlogged(steps: Sequence[Step]) -> list[str]:
    """Return the lines of the steps for which the workers have none: servers, weights, states and priorities have theirs."""
    return [line_of(step) for step in steps if step.do not in _LOGGED]


def own_steps(former: Configuration, new: Configuration, workers: Sequence[str], new_workers: Sequence[str]) -> list[Step]:
    """Return the steps of the supervisor: processes that start or end, and trackers."""
    steps = [Step(Do.START_PROCESS, name) for name in new_workers if name not in workers]
    steps += [Step(Do.END_PROCESS, name) for name in workers if name not in new_workers]
    return steps + tracker_steps(former.trackers, new.trackers)
