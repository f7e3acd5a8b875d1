"""Runs notify scripts. Each *subject* (an instance, group, server or route) has a queue, so its scripts start in order.

    notifier.begin_state("VI_1")          # VI_1 has entered a new state
    notifier.run("VI_1", script)          # a script for that state

A script waits for the previous one only briefly, because it may have to stop a service that the peer has already started. Slow
scripts therefore run concurrently, as in keepalived.

A failed script is reported as a problem until its subject changes state again, because the script may have been needed to bring
clients to this node. The exit status of a general script is only an incident: many exit with 1 for the states that they ignore.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Final

from relevo.errors import HostError
from relevo.fsm.reporting import ClearProblem, Incident, ProblemLog, RaiseProblem, Reporter
from relevo.host.processes.run_command import Outcome, not_started, run_and_log_error
from relevo.host.processes.script_security import prepare
from relevo.model import GlobalDefs, Script
from relevo.model.configuration import TimeoutAction
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.subject import Owners

MAX_DELAY_S: Final = 1.0
"""Maximum time for which a script waits for the earlier scripts of its subject. Most scripts finish within it."""
MAX_COPIES: Final = 50
"""Maximum number of running copies of one script for one subject. The oldest copy is terminated, so that the newest can run."""
MAX_QUEUED: Final = 25_000
"""Maximum entries in all queues: ten thousand servers may go down and up. Further scripts are dropped and counted as failed."""
MAX_STARTING: Final = 100
"""Maximum number of scripts that are in their first ``MAX_DELAY_S``. It limits the load when many servers fail together."""
MAX_RUNNING: Final = 1000
"""Maximum number of running scripts. Further scripts wait."""


@dataclass(eq=False, slots=True)
class _Job:
    """One execution of a script."""

    subject: str
    script: Script
    arguments: tuple[str, ...]
    urgent: bool
    is_general: bool
    queued_at: float = field(default_factory=time.monotonic)
    started_at: float = math.inf
    outdated: bool = False  # the subject has entered another state
    termination_reason: str = ""


class Notifier:
    """Queues of scripts by subject. ``failed`` counts those that were dropped, could not start, timed out or failed."""

    def __init__(self, report: Reporter, owners_of: Callable[[str], Owners | None] = lambda subject: ()) -> None:
        self.failed = 0
        self._report = report
        self._owners_of = owners_of  # returns ``None`` for a subject that is no longer configured
        self._globals = GlobalDefs()
        self._queues: dict[str, deque[_Job]] = {}  # by subject
        self._queue_tasks: set[asyncio.Task[None]] = set()  # one for each queue; it removes the queue when that is empty
        self._is_stopping = False
        self._waiting = 0  # entries in all queues
        self._running: dict[str, dict[_Job, asyncio.Task[None]]] = {}  # by subject, oldest first
        self._starting_slots = asyncio.Semaphore(MAX_STARTING)
        self._running_slots = asyncio.Semaphore(MAX_RUNNING)
        self._failures: dict[str, _Job] = {}  # subject → the first script that failed in its current state
        self._released = asyncio.Event()  # cleared while the urgent scripts are held
        self._released.set()

    def configure(self, global_defs: GlobalDefs) -> None:
        """Apply the script user, the timeout and ``enable_script_security`` from ``global_defs``."""
        self._globals = global_defs

    def hold(self, limit_s: float) -> None:
        """Start no urgent script until ``release`` is called or ``limit_s`` has passed."""
        self._released.clear()
        asyncio.get_running_loop().call_later(limit_s, self.release)

    def release(self) -> None:
        self._released.set()

    @property
    def has_failures(self) -> bool:
        return bool(self._failures)

    @property
    def has_urgent_scripts(self) -> bool:
        """Whether a script of a failover, for the current state of its subject, is queued or running."""
        jobs = chain(*self._queues.values(), *self._running.values())
        return any(job.urgent and not job.outdated for job in jobs)

    def prune_failures(self, scripts: Collection[Script]) -> None:
        """After a reload, clear the failures of scripts that are not in ``scripts``, and of subjects that were removed.

        A script that is still running is no longer a failure if the reload has disabled the timeout.
        """
        unlimited = self._globals.script_timeout_action is TimeoutAction.NONE
        for subject, job in list(self._failures.items()):
            is_allowed = unlimited and job in self._running.get(subject, ())
            if is_allowed or job.script not in scripts or self._owners_of(subject) is None:
                self._clear_failure(subject)

    def begin_state(self, subject: str) -> None:
        """Mark a new state of a subject, and clear the failure of its previous state."""
        for job in reversed(self._queues.get(subject, ())):
            if job.outdated:  # so are all earlier ones
                break
            job.outdated = True
        for job in self._running.get(subject, ()):
            job.outdated = True
        self._clear_failure(subject)

    def run(self, subject: str, script: Script | None, *arguments: str, urgent: bool = False, is_general: bool = False) -> None:
        """Queue a script, if there is one. ``arguments`` are appended to its command line.

        An ``urgent`` script is part of a failover. ``MAX_QUEUED``, ``MAX_STARTING`` and ``MAX_RUNNING`` do not apply to it, so
        the scripts of real servers cannot delay it. A script that ``is_general`` runs for every state.
        """
        if script is None:
            return
        job = _Job(subject, script, arguments, urgent, is_general)
        if self._waiting >= MAX_QUEUED and not urgent:
            self._fail(job, f"not run: the queue is full ({MAX_QUEUED} scripts)")
            return
        if self._repeats_backlog(job):
            self._fail(job, f"not run: {MAX_COPIES} identical calls are already queued")
            return
        self._waiting += 1
        if subject not in self._queues:
            self._queues[subject] = deque()
            task = asyncio.create_task(self._run_queue(subject), name=f"notify scripts of {subject}")
            self._queue_tasks.add(task)
            task.add_done_callback(self._queue_tasks.discard)
        self._queues[subject].append(job)

    async def flush(self, limit_s: float) -> None:
        """When the daemon stops, wait up to ``limit_s`` for the scripts. Then send SIGTERM to the rest, as keepalived does.

        A script of an outdated state, or one that has already run for ``limit_s``, may never end and does not delay the stop.
        """
        self.release()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while self._queue_tasks:
                    await asyncio.wait(self._queue_tasks)
                for job, task in self._running_jobs().items():
                    await _wait_until(task, job.started_at + (MAX_DELAY_S if job.outdated else limit_s))
        self._is_stopping = True
        for task in self._queue_tasks:
            task.cancel()
        running = self._running_jobs()
        for job in running:
            self._terminate(job, "still running when the daemon stopped")
        if tasks := {*self._queue_tasks, *running.values()}:
            await asyncio.wait(tasks)

    def _repeats_backlog(self, job: _Job) -> bool:
        """Whether the queue ends with ``MAX_COPIES`` calls like this one, as in a flood of lower-priority adverts."""
        latest = islice(reversed(self._queues.get(job.subject, ())), MAX_COPIES)
        return sum((other.script, other.arguments) == (job.script, job.arguments) for other in latest) == MAX_COPIES

    def _running_jobs(self) -> dict[_Job, asyncio.Task[None]]:
        return {job: task for jobs in self._running.values() for job, task in jobs.items()}

    # -- starting scripts --------------------------------------------------------------------------------------

    async def _run_queue(self, subject: str) -> None:
        queue = self._queues[subject]
        slot_wait_s = 0.0  # does not count towards MAX_DELAY_S, or scripts that have waited for a slot would lose their order
        try:
            while queue:  # there is no `await` between this test and the `del` below, so no script can be left behind
                job = queue[0]
                if job.urgent:
                    await self._released.wait()
                if earlier := self._running.get(subject):
                    previous, task = next(reversed(earlier.items()))
                    await _wait_until(task, min(previous.started_at, job.queued_at + slot_wait_s) + MAX_DELAY_S)
                await self._limit_copies(job)
                if not job.urgent:
                    requested_at = time.monotonic()
                    await self._acquire_slots(job)
                    slot_wait_s += time.monotonic() - requested_at
                self._waiting -= 1
                self._start(queue.popleft())
                await asyncio.sleep(0)  # the new task starts its process before the next script is considered
        except asyncio.CancelledError:
            self._waiting -= len(queue)
            for job in queue:
                self._fail(job, "not run: the daemon is stopping")
            raise
        finally:
            del self._queues[subject]

    async def _limit_copies(self, job: _Job) -> None:
        running = self._running.get(job.subject, {})
        copies = [other for other in running if other.script == job.script and not other.termination_reason]
        if len(copies) >= MAX_COPIES:
            oldest, task = copies[0], running[copies[0]]
            await _wait_until(task, oldest.started_at + MAX_DELAY_S)  # a burst of events must not terminate a fast script
            if not task.done():
                self._terminate(oldest, f"it is the oldest of {MAX_COPIES} copies that are still running for {job.subject}")

    async def _acquire_slots(self, job: _Job) -> None:
        await self._starting_slots.acquire()
        if self._running_slots.locked():
            self._report_failure(job, f"delayed: {MAX_RUNNING} notify scripts are still running")
        await self._running_slots.acquire()
        self._retract_failure(job)

    def _start(self, job: _Job) -> None:
        job.started_at = time.monotonic()
        task = asyncio.create_task(self._run(job), name=f"notify script of {job.subject}")
        self._running.setdefault(job.subject, {})[job] = task
        task.add_done_callback(lambda _: self._forget(job))
        if not job.urgent:
            first_second = asyncio.get_running_loop().create_future()
            first_second.add_done_callback(lambda _: self._starting_slots.release())
            asyncio.get_running_loop().call_later(MAX_DELAY_S, first_second.cancel)
            task.add_done_callback(lambda _: first_second.cancel())

    def _forget(self, job: _Job) -> None:
        del self._running[job.subject][job]
        if not self._running[job.subject]:
            del self._running[job.subject]
        if not job.urgent:
            self._running_slots.release()

    # -- running scripts ---------------------------------------------------------------------------------------

    async def _run(self, job: _Job) -> None:
        try:
            command = prepare(job.script, self._globals).with_arguments(*job.arguments)
        except HostError as error:
            self._fail(job, not_started(str(error)).reason)
            return
        timeout_s = self._globals.script_timeout_s
        if self._globals.script_timeout_action is TimeoutAction.TERMINATE:
            timer = None
        else:
            timer, timeout_s = asyncio.get_running_loop().call_later(timeout_s, self._report_timeout, job, timeout_s), math.inf
        try:
            result = await run_and_log_error(
                command, timeout_s, self._report, lambda: self._is_stopping and timeout_s == math.inf
            )
        finally:
            if timer is not None:
                timer.cancel()
        self._retract_failure(job)
        if job.is_general and result.outcome is Outcome.EXITED and not result.succeeded:
            self.failed += 1
            self._report(Incident(f"script {job.script.argv[0]}: {result.reason}", kind=IncidentKind.CONTINUED))
        elif not result.succeeded:
            self._fail(job, result.reason)

    def _report_timeout(self, job: _Job, timeout_s: float) -> None:
        if self._globals.script_timeout_action is not TimeoutAction.NONE:
            hint = "set script_timeout to terminate such scripts, or to 0 if they are meant to keep running"
            self._fail(job, f"still running after {timeout_s:g} s; {hint}")

    def _terminate(self, job: _Job, reason: str) -> None:
        if not job.termination_reason and self._running[job.subject][job].cancel():
            job.termination_reason = reason
            self._fail(job, f"terminated: {reason}")

    # -- failures ----------------------------------------------------------------------------------------------

    def _fail(self, job: _Job, reason: str) -> None:
        self.failed += 1
        self._report_failure(job, reason)

    def _report_failure(self, job: _Job, reason: str) -> None:
        text = f"script {job.script.argv[0]}: {reason}"
        if job.outdated or (owners := self._owners_of(job.subject)) is None:  # the failure does not concern a current state
            self._report(Incident(text, kind=IncidentKind.CONTINUED))
        elif job.subject in self._failures:  # the problem keeps the first failure: the state's own script runs before `notify`
            self._report(ProblemLog(text, kind=Kind.NOTIFY_FAILED))
        else:
            self._failures[job.subject] = job
            self._report(RaiseProblem(Kind.NOTIFY_FAILED, job.subject, text, owners=owners))

    def _retract_failure(self, job: _Job) -> None:
        """Clear the problem of a script that was only late."""
        if self._failures.get(job.subject) is job:
            self._clear_failure(job.subject)

    def _clear_failure(self, subject: str) -> None:
        if self._failures.pop(subject, None) is not None:
            self._report(ClearProblem(Kind.NOTIFY_FAILED, subject))


async def _wait_until(task: asyncio.Task[None], deadline: float) -> None:
    """Wait until the task has ended or the monotonic clock reaches ``deadline``. The task is not cancelled."""
    await asyncio.wait((task,), timeout=max(0.0, deadline - time.monotonic()))
