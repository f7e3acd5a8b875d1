"""The drill: an acceptance test of a cluster, with a measurement for each step.

    for outcome in Drill(cluster, report).run():
        print(outcome.name, outcome.measured)    # "web: stop one real server", "web-4 removed after 3.1 s; …"

This module defines the order of the steps, which are implemented in ``relevo.lab.steps``. They derive every expectation from
the configuration files, so the drill works on any cluster that the lab can build.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import msgspec

from relevo.errors import ControlError
from relevo.lab.cluster import Cluster
from relevo.lab.steps.context import Context, DetailedResult, Step, StepFailed
from relevo.lab.steps.ecmp import EcmpSteps
from relevo.lab.steps.failover import FailoverSteps
from relevo.lab.steps.scheduling import BalanceSteps
from relevo.lab.steps.server_failures import ServerFailureSteps
from relevo.lab.steps.start import StartSteps
from relevo.lab.steps.verify_mail_and_logs import MailAndLogSteps


class StepResult(msgspec.Struct, frozen=True):
    """The result of a step. ``measured`` is one line; ``detail`` may have several."""

    name: str
    passed: bool
    measured: str
    seconds: float
    detail: str = ""


class Drill:
    """Runs the steps on a cluster that has not been started yet. ``report`` is called with progress messages."""

    def __init__(self, cluster: Cluster, report: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.context = Context(cluster, report)
        self.start = StartSteps(self.context)
        self.balance = BalanceSteps(self.context)
        self.server_failures = ServerFailureSteps(self.context)
        self.failover = FailoverSteps(self.context)
        self.ecmp = EcmpSteps(self.context)
        self.mail_and_logs = MailAndLogSteps(self.context)

    def steps(self) -> list[Step]:
        """Return the steps for this cluster. A step that stops something is followed by one that starts it again."""
        return [
            *self.start.steps(),
            *self.ecmp.first_steps(),
            *self.balance.steps(),
            *self.server_failures.steps(),
            *self.balance.expiry_steps(),  # most of the persistence timeout passes during the server failures
            *self.failover.steps(),
            *self.ecmp.steps(),
            *self.mail_and_logs.steps(),
        ]

    def run(self) -> Iterator[StepResult]:
        """Run every step and yield its result. The drill continues after a failed step."""
        for step in self.steps():
            self.context.report(step.name)
            started = time.monotonic()
            try:
                result, passed = step.run(), True
            except StepFailed as failure:
                result, passed = str(failure), False
            except (OSError, ControlError) as error:
                result, passed = f"{type(error).__name__}: {error}", False
            measured, detail = result if isinstance(result, DetailedResult) else (result, "")
            yield StepResult(step.name, passed, measured, time.monotonic() - started, detail)
