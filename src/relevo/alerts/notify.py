"""Notify scripts: those of a subject one after the other, in the order of its events. ``host.run_command`` runs each of them.

One that fails is a condition of its subject until that changes its state again: the script may have been the one that brings
clients here.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from relevo.errors import HostError
from relevo.host.processes.run_command import failure_of, not_started
from relevo.host.processes.scripts import prepare
from relevo.machines.said import Hold, Incident, Release, Say, Symptom
from relevo.model import GlobalDefs, Script
from relevo.model.problems import Kind, Mishap

MAX_WAITING: Final = 25_000
"""Scripts that may wait for slow ones, as many as mails: ten thousand servers may leave and return. Further ones are dropped,
logged and counted.
"""
MAX_RUNNING: Final = 100
"""Scripts that run at the same time."""


class Notifier:
    """Queues of scripts by subject. ``failed`` counts those that were dropped, could not start, or did not exit with status 0."""

    def __init__(self, say: Say, exists: Callable[[str], bool] = lambda subject: True) -> None:
        self.failed = 0
        self._say = say
        self._exists = exists  # whether the configuration still has a subject
        self._globals = GlobalDefs()
        self._queues: dict[str, deque[tuple[Script | None, tuple[str, ...]]]] = {}  # ``None``: a new state begins
        self._failed: dict[str, Script] = {}  # by subject
        self._waiting = 0  # entries of all queues
        self._slots = asyncio.Semaphore(MAX_RUNNING)
        self._tasks: set[asyncio.Task[None]] = set()  # one for each queue; both end when that is empty

    def configure(self, global_defs: GlobalDefs) -> None:
        """Use the script user, the time limit and ``enable_script_security`` of ``global_defs`` from now on."""
        self._globals = global_defs

    @property
    def holds_failures(self) -> bool:
        """Whether a script of some present state has failed."""
        return bool(self._failed)

    def keep_failures_of(self, scripts: Collection[Script]) -> None:
        """Forget the failures of all other scripts, and of subjects that are gone."""
        for subject, script in list(self._failed.items()):
            if script not in scripts or not self._exists(subject):
                self._forget_failure(subject)

    def begin(self, subject: str) -> None:
        """Note that a subject has a new state: after the scripts of the former one, their failure is of no concern any more."""
        if subject in self._queues:
            self._waiting += 1
            self._queues[subject].append((None, ()))
        else:
            self._forget_failure(subject)

    def run(self, subject: str, script: Script | None, *arguments: str) -> None:
        """Have a script run after those of the same subject; ``arguments`` follow its own."""
        if script is None:
            return
        if self._waiting >= MAX_WAITING:
            self._fail(subject, script, f"not run: {MAX_WAITING} others are waiting")
            return
        self._waiting += 1
        if subject in self._queues:
            self._queues[subject].append((script, arguments))
            return
        self._queues[subject] = deque([(script, arguments)])
        task = asyncio.create_task(self._work(subject), name=f"notify scripts of {subject}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def flush(self, limit_s: float) -> None:
        """Wait until every queued script has run, at most ``limit_s``; then end those that run, and name them."""
        if not self._tasks:
            return
        _, running = await asyncio.wait(self._tasks, timeout=limit_s)
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running)

    async def _work(self, subject: str) -> None:
        queue = self._queues[subject]
        try:
            while queue:  # nothing awaits between this look and `del`: no script can come in between and stay behind
                async with self._slots:
                    self._waiting -= 1
                    script, arguments = queue.popleft()
                    if script is None:
                        self._forget_failure(subject)
                    else:
                        await self._run(subject, script, arguments)
        except asyncio.CancelledError:
            self._waiting -= len(queue)
            for script, _ in queue:
                if script is not None:
                    self._fail(subject, script, "not run: the daemon stops")
            raise
        finally:
            del self._queues[subject]

    def _fail(self, subject: str, script: Script, reason: str) -> None:
        self.failed += 1
        text = f"script {script.argv[0]}: {reason}"
        if not self._exists(subject):  # no other state will come
            self._say(Incident(text, kind=Mishap.GONE_ON))
        elif subject in self._failed:  # the first failure of a state stays its reason: the script for that very state runs first
            self._say(Symptom(text, kind=Kind.NOTIFY_FAILED))
        else:
            self._failed[subject] = script
            self._say(Hold(Kind.NOTIFY_FAILED, subject, text))

    def _forget_failure(self, subject: str) -> None:
        if self._failed.pop(subject, None) is not None:
            self._say(Release(Kind.NOTIFY_FAILED, subject))

    async def _run(self, subject: str, script: Script, arguments: tuple[str, ...]) -> None:
        try:
            failure = await self._failure(script, arguments)
        except asyncio.CancelledError:
            self._fail(subject, script, "ended: it still ran when the daemon stopped")
            raise
        if failure:
            self._fail(subject, script, failure)

    async def _failure(self, script: Script, arguments: tuple[str, ...]) -> str:
        try:
            command = prepare(script, self._globals)
        except HostError as error:
            return not_started(str(error)).reason
        return await failure_of(replace(command, argv=(*command.argv, *arguments)), self._globals.script_timeout_s)
