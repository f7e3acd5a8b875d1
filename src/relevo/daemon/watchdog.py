"""Kills a worker that no longer responds, so that its owner replaces it as after a crash.

A worker's event loop echoes each probe. A worker that does not is either blocked or slow:

    it is stopped, or sleeps without using CPU time    blocked: killed after ``BLOCKED_S``
    it computes, or waits for a CPU or a disk          slow: killed after ``SLOW_CPU_S`` of CPU time, or after ``SLOW_S``

The watchdog adds up its own intervals instead of reading a clock, so a pause of the whole host counts as one interval.
"""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import Final

from relevo.daemon.child_process import Process
from relevo.daemon.clock import is_set_within

INTERVAL_S: Final = 4.0
"""Interval at which a worker's CPU time is read. A probe wakes two processes, so a worker that runs normally gets few."""
MAX_UNPROBED: Final = 8
"""Intervals after which a worker is probed even if it runs: one thread may run while its event loop is blocked."""
RECHECK_S: Final = 1.0
"""Interval while a probe is unanswered."""
BLOCKED_S: Final = 7.0
"""With ``INTERVAL_S``, a blocked worker is replaced within 11 s."""
REPORT_S: Final = 15.0
"""A slow worker is reported as a problem after this time."""
SLOW_CPU_S: Final = 20.0
SLOW_S: Final = 120.0
"""The limits for a slow worker. A reload of ten thousand servers takes about a second of CPU time."""
_STOPPED: Final = frozenset("Tt")
_SLEEPING: Final = "S"
"""Process states of proc_pid_stat(5)."""


class Watchdog:
    """Watches the successive processes of one worker."""

    def __init__(self) -> None:
        self.is_unresponsive = False
        """Whether a probe has been unanswered for ``REPORT_S``."""
        self.kill_reason = ""
        """Why the current process was killed, as a predicate; empty if it was not."""
        self.hung_s = 0.0
        """The longest time for which the killed process may have hung; 0 if it was not killed."""
        self._limit_factor = 1  # doubles for each slow worker that is killed, so that a replacement can finish the same work

    async def watch(self, process: Process) -> None:
        """Run until the process is killed. The caller cancels this when the process exits or begins to stop."""
        self.is_unresponsive, self.kill_reason = False, ""
        self.hung_s = 0.0
        cpu_s, unprobed, has_responded = _cpu_time_s(process.pid), MAX_UNPROBED, False
        while True:
            await asyncio.sleep(INTERVAL_S - time.monotonic() % INTERVAL_S)  # all watchdogs share one wake-up
            previous_s, cpu_s = cpu_s, _cpu_time_s(process.pid)
            unprobed += 1
            if previous_s < cpu_s < previous_s + INTERVAL_S / 2 and unprobed < MAX_UNPROBED:
                continue
            idle_s = INTERVAL_S if cpu_s == previous_s else 0.0
            if silent_s := await self._probe(process, idle_s, is_starting=not has_responded):
                self.kill_reason = f"did not respond for {silent_s:g} s and was killed"
                self.hung_s = silent_s + 2 * INTERVAL_S  # the hang began in one of the two intervals before the probe
                process.kill()
                return
            unprobed, has_responded, self.is_unresponsive = 0, True, False

    async def _probe(self, process: Process, idle_s: float, *, is_starting: bool) -> float:
        """Return 0 if the process responds, otherwise the seconds for which it has not. It has not run for ``idle_s``."""
        first_s = cpu_s = _cpu_time_s(process.pid)
        response, waited_s = process.channel.probe(), 0.0
        while not await is_set_within(response, RECHECK_S):
            previous_s, cpu_s, state = cpu_s, _cpu_time_s(process.pid), _state(process.pid)
            # Before its event loop runs, a process may sleep for a good reason, such as a slow name server.
            is_blocked = cpu_s == previous_s and (state in _STOPPED or (state == _SLEEPING and not is_starting))
            idle_s = idle_s + RECHECK_S if is_blocked else 0.0
            waited_s += RECHECK_S
            self.is_unresponsive = waited_s >= REPORT_S
            if idle_s >= BLOCKED_S:
                return idle_s
            if cpu_s - first_s >= SLOW_CPU_S * self._limit_factor or waited_s >= SLOW_S * self._limit_factor:
                self._limit_factor *= 2
                return waited_s
        return 0.0


def _cpu_time_s(pid: int) -> float:
    """Return the CPU time of all threads of a process, or 0 if it is unknown."""
    try:
        return time.clock_gettime(~pid << 3 | 2)  # the ID that clock_getcpuclockid(3) returns, for which Python has no function
    except OSError:
        return 0.0


def _state(pid: int) -> str:
    """Return the state of a process's main thread, or an empty string if /proc hides it."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2][:1].decode()
    except OSError:
        return ""
