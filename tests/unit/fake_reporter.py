"""A fake for the supervisor's reporting function."""

import time

from relevo.fsm.events import Log
from relevo.node.problem_registry import Ledger


class Heard(list):
    """A ``say`` callback that collects log lines. ``held`` lists the active problems as sentences."""

    def __init__(self):
        super().__init__()
        self._ledger = Ledger()

    def __call__(self, said):
        self.extend(line.text for line in ([said] if isinstance(said, Log) else self._ledger.receive("", said, time.monotonic())))

    @property
    def held(self):
        return [str(condition) for condition in self._ledger.present()]
