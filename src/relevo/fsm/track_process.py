"""One ``vrrp_track_process``: whether enough processes are running, and not too many.

::

    quorum 1, terminate_delay 5      processes   2   0 ... 1   0 .......... 0
                                     seconds     0   10    12  20           25
                                     status      UP  UP    UP  UP           DOWN

A change takes effect after ``fork_delay_s`` if a process started, or after ``terminate_delay_s`` if one exited, unless it is
reversed earlier (keepalived.conf(5), "vrrp_track_process"). So a quick restart is not a fault. The first count applies at once.
"""

from __future__ import annotations

from relevo.model.trackers import TrackProcess


class ProcessMachine:
    """Evaluates the number of processes. ``up`` is ``None`` before the first count."""

    def __init__(self, process: TrackProcess) -> None:
        self.process = process
        self.count = 0
        self.up: bool | None = None
        self._due: float | None = None

    def reconfigure(self, process: TrackProcess) -> None:
        """Apply new settings. If they match different processes, the next count applies immediately."""
        previous, self.process = self.process, process
        if (previous.process, previous.parameters, previous.match) != (process.process, process.parameters, process.match):
            self.up = None
        self._due = None

    def deadline(self) -> float | None:
        return self._due

    def receive(self, count: int, now: float) -> bool:
        """Process a count; return whether the status changed."""
        rising, self.count = count > self.count, count
        enough = self.process.quorum <= count <= self.process.quorum_max
        if enough is self.up:
            self._due = None  # reversed before it took effect
            return False
        delay_s = self.process.fork_delay_s if rising else self.process.terminate_delay_s
        if self.up is None or not delay_s:
            self.up, self._due = enough, None
            return True
        if self._due is None:  # a further exit does not extend the delay
            self._due = now + delay_s
        return False

    def expire(self, now: float) -> bool:
        """Apply a pending change once its delay has elapsed; return whether the status changed."""
        if self._due is None or self._due > now:
            return False
        self._due = None
        self.up = not self.up
        return True
