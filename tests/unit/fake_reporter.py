"""A fake for the supervisor's reporting function."""

import time

from relevo.fsm.events import Log
from relevo.node.problem_registry import ProblemRegistry


class FakeReporter(list):
    """A ``say`` callback that collects log lines. ``problems`` lists the active problems as sentences."""

    def __init__(self):
        super().__init__()
        self._registry = ProblemRegistry()

    def __call__(self, report):
        self.extend(
            line.text for line in ([report] if isinstance(report, Log) else self._registry.receive("", report, time.monotonic()))
        )

    @property
    def problems(self):
        return [str(problem) for problem in self._registry.active()]
