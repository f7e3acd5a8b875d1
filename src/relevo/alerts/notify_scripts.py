"""Runs notify scripts. Each *subject* (an instance, group, server or route) has a queue, so its scripts run in order.

    notifier.begin_state("VI_1")          # VI_1 has entered a new state
    notifier.run("VI_1", script)          # a script for that state

A failed script is reported as a problem until its subject changes state again, because the script may have been needed to bring
clients to this node.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.errors import HostError
from relevo.fsm.reporting import ClearProblem, Incident, ProblemLog, RaiseProblem, Reporter
from relevo.host.processes.resolve_script import prepare
from relevo.host.processes.run_command import not_started, run_for_error
from relevo.model import GlobalDefs, Script
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.subject import Owners

MAX_QUEUED: Final = 25_000
"""Maximum entries in all queues: ten thousand servers may go down and up. Further scripts are dropped and counted as failed."""
MAX_RUNNING: Final = 100
"""Maximum number of scripts that run at the same time."""


class _Job(NamedTuple):
    """A queue entry. An entry without a script marks the start of a new state."""

    script: Script | None
    arguments: tuple[str, ...] = ()


class Notifier:
    """Queues of scripts by subject. ``failed`` counts those that were dropped, could not start, or did not exit with status 0."""

    def __init__(self, report: Reporter, owners_of: Callable[[str], Owners | None] = lambda subject: ()) -> None:
        self.failed = 0
        self._report = report
        self._owners_of = owners_of  # returns ``None`` for a subject that is no longer configured
        self._globals = GlobalDefs()
        self._queues: dict[str, deque[_Job]] = {}  # by subject
        self._failures: dict[str, Script] = {}  # subject → the first script that failed in its current state
        self._waiting = 0  # entries in all queues
        self._slots = asyncio.Semaphore(MAX_RUNNING)
        self._tasks: set[asyncio.Task[None]] = set()  # one for each queue; it removes the queue when that is empty

    def configure(self, global_defs: GlobalDefs) -> None:
        """Apply the script user, the timeout and ``enable_script_security`` from ``global_defs``."""
        self._globals = global_defs

    @property
    def has_failures(self) -> bool:
        return bool(self._failures)

    def prune_failures(self, scripts: Collection[Script]) -> None:
        """After a reload, clear the failures of scripts that are not in ``scripts``, and of subjects that were removed."""
        for subject, script in list(self._failures.items()):
            if script not in scripts or self._owners_of(subject) is None:
                self._clear_failure(subject)

    def begin_state(self, subject: str) -> None:
        """Mark a new state of a subject. Its failure is cleared as soon as the scripts queued earlier have run."""
        if subject in self._queues:
            self._waiting += 1
            self._queues[subject].append(_Job(script=None))
        else:
            self._clear_failure(subject)

    def run(self, subject: str, script: Script | None, *arguments: str) -> None:
        """Queue a script, if there is one. ``arguments`` are appended to its command line."""
        if script is None:
            return
        if self._waiting >= MAX_QUEUED:
            self._fail(subject, script, f"not run: the queue is full ({MAX_QUEUED} scripts)")
            return
        self._waiting += 1
        if subject not in self._queues:
            self._queues[subject] = deque()
            task = asyncio.create_task(self._run_queue(subject), name=f"notify scripts of {subject}")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._queues[subject].append(_Job(script, arguments))

    async def flush(self, limit_s: float) -> None:
        """Wait up to ``limit_s`` for all queued scripts. Unfinished ones are then terminated and counted as failed."""
        if not self._tasks:
            return
        _, running = await asyncio.wait(self._tasks, timeout=limit_s)
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running)

    async def _run_queue(self, subject: str) -> None:
        queue = self._queues[subject]
        try:
            while queue:  # there is no `await` between this test and the `del` below, so no script can be left behind
                async with self._slots:
                    self._waiting -= 1
                    script, arguments = queue.popleft()
                    if script is None:
                        self._clear_failure(subject)
                    else:
                        await self._run(subject, script, arguments)
        except asyncio.CancelledError:
            self._waiting -= len(queue)
            for script, _ in queue:
                if script is not None:
                    self._fail(subject, script, "not run: the daemon is stopping")
            raise
        finally:
            del self._queues[subject]

    async def _run(self, subject: str, script: Script, arguments: tuple[str, ...]) -> None:
        try:
            command = prepare(script, self._globals)
        except HostError as error:
            self._fail(subject, script, not_started(str(error)).reason)
            return
        try:
            failure = await run_for_error(replace(command, argv=(*command.argv, *arguments)), self._globals.script_timeout_s)
        except asyncio.CancelledError:
            self._fail(subject, script, "terminated: still running when the daemon stopped")
            raise
        if failure:
            self._fail(subject, script, failure)

    def _fail(self, subject: str, script: Script, reason: str) -> None:
        self.failed += 1
        text = f"script {script.argv[0]}: {reason}"
        if (owners := self._owners_of(subject)) is None:  # no later state change would clear the problem
            self._report(Incident(text, kind=IncidentKind.CONTINUED))
        elif subject in self._failures:  # the problem keeps the first failure: the state's own script runs before `notify`
            self._report(ProblemLog(text, kind=Kind.NOTIFY_FAILED))
        else:
            self._failures[subject] = script
            self._report(RaiseProblem(Kind.NOTIFY_FAILED, subject, text, owners=owners))

    def _clear_failure(self, subject: str) -> None:
        if self._failures.pop(subject, None) is not None:
            self._report(ClearProblem(Kind.NOTIFY_FAILED, subject))
