"""Parts with a worker: a process that is forked, watched, started again after a crash, and ended.

    needed ─▶ forked ─▶ Ready ─▶ works ─▶ Stop, as nobody needs it any more
                ▲                  │
                ├──────────────────┴─ dies: the next one begins with what the part knows (``body``)
                └─ after 5 s, or with a reload ◀─ given up: three in a row died at their start

Workers are forked without exec: they share the imported modules, and are ready within milliseconds.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, Final, Generic, TypeVar, get_args

import msgspec

from relevo.daemon.channel import AsyncChannel, Questions
from relevo.daemon.clock import is_set_within
from relevo.daemon.messages import Answer, Ready, Stop, TakeSnapshot
from relevo.daemon.part import Daemon, Entry, Part
from relevo.host.processes import systemd
from relevo.host.processes.fork import fork_connected, how_it_ended, kill
from relevo.machines.events import Log
from relevo.machines.said import Hold, Incident, Release, own_fault
from relevo.model.problems import Kind, Level, Mishap
from relevo.model.process import PlaneAtStop
from relevo.model.reason import Reason, Why
from relevo.observe.history import EventKind
from relevo.observe.snapshot import WorkerSnapshot
from relevo.severity import Severity
from relevo.wire.framing import Unreadable, decoder

QUICK_DEATH_S: Final = 0.2
"""A worker that ends sooner than this, in seconds, or before it is ready, has failed to start."""
MAX_QUICK_DEATHS: Final = 3
SLOW_RESTART_S: Final = 5.0
"""After so many failed starts in a row, the next one waits for so many seconds."""
OFTEN_S: Final = 20.0
"""``MAX_QUICK_DEATHS`` deaths within so many seconds are reported as flapping, though each successor has started."""
SNAPSHOT_S: Final = 4.0
"""Seconds that a snapshot of a worker may take: one for 10 000 servers on a busy machine. Less than a client's time limit."""
LAST_MESSAGES_S: Final = 1.0
"""Seconds for what a worker that has ended wrote before."""

To = TypeVar("To")
"""What a worker understands."""


class Started(msgspec.Struct, frozen=True):
    """A process of the daemon has started: ``main`` or the worker of this name."""

    name: str
    pid: int


class GivenUp(msgspec.Struct, frozen=True):
    """The worker of this name is not started again for a while, or had to be killed."""

    name: str


class WorkerPart(Part, Generic[To]):
    """A part with a worker. ``process`` is the present one, or the last one that ended, if there is to be another."""

    entry: ClassVar[Entry]
    says: ClassVar[Any] = None
    """The union of the message types that the worker sends; ``None`` if it sends none."""
    hears: ClassVar[Any] = None
    """The union of the message types that the worker receives."""
    section: ClassVar[str] = ""
    """The field of ``Snapshot`` for which the worker is asked."""
    missed: ClassVar[Level] = Level.CRITICAL
    """The level of the condition when the worker cannot be started."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.name = self.entry.name
        for kind in (self.says, self.hears):
            decoder(kind)  # before the fork: it is in memory once
        self.process: Process | None = None
        self._listening: asyncio.Task[None] | None = None
        self._report: asyncio.Future[Any] | None = None
        self._depends_on: object = None
        self._restarts = self._quick_deaths = 0
        self._deaths: deque[float] = deque(maxlen=MAX_QUICK_DEATHS)
        self._ready = False
        self._renewed = False  # whether it was told to end so that one with the present configuration takes its place
        self._given_up = False  # whether the next one starts later

    # -- hooks that subclasses override ------------------------------------------------------------------------

    def body(self) -> Callable[[socket.socket], None]:
        """Return the function that the worker runs with its end of the channel. It has the present state."""
        raise NotImplementedError

    def title(self) -> str:
        """Return the name of the process."""
        if self.daemon.options.in_place_of_keepalived and self.name in ("director", "balancer"):
            return "keepalived"  # as its two children are called: monitoring systems count the processes of that name
        return f"relevo-{self.name}"

    def inherits(self) -> list[int]:
        """Return descriptors that the worker needs besides its channel."""
        return []

    def depends_on(self) -> object:
        """Return the settings that a running worker cannot change. If a reload changes them, the worker is replaced."""
        return None

    def take(self, message: Any) -> None:
        """Process a message that is specific to this worker. By default all parts are told it."""
        self.daemon.tell(message)

    def lost(self) -> None:
        """The worker has died: stop waiting for its answers."""

    def given_up(self) -> None:
        """The worker stays away for a while, or had to be killed: clean up after it."""
        self.daemon.tell(GivenUp(self.name))

    # -- common to all workers ---------------------------------------------------------------------------------

    @property
    def needed(self) -> bool:
        """Whether the configuration needs the worker."""
        assert self.entry.needed is not None
        return self.entry.needed(self.daemon.configuration, self.daemon.plane.name)

    @property
    def has_ended(self) -> bool:
        """Whether there was a worker, and no successor has taken its place."""
        return self.process is not None and self.process.channel.closed

    def send(self, message: To) -> None:
        """Send a message to the worker, if there is one."""
        if self.process is not None:
            self.process.channel.send(message)

    def ask(self, question: Callable[[int], To | TakeSnapshot]) -> asyncio.Future[Any] | None:
        """Send a question, which gets its number; return the answer to come, ``None`` if there is nobody to give it."""
        if self.process is None or self.has_ended:
            return None
        number, answer = self.process.questions.ask()
        self.process.channel.send(question(number))
        return answer

    def start(self) -> None:
        """Start the worker if it is missing, end it if nobody needs it."""
        if not self.needed:
            if self.process is not None:
                self.daemon.begin(self.stop(Stop(PlaneAtStop.REMOVE)), f"end {self.name}")
        elif self.process is None or self._given_up:  # a reload may have mended what kept it from starting
            self._spawn()

    def reloaded(self) -> None:
        """Replace a worker that cannot be told what has changed."""
        if self.process is not None and self.needed and self._depends_on != self.depends_on():
            self._renewed = True
            self.daemon.begin(self.stop(Stop()), f"renew {self.name}")

    def hurry(self) -> None:
        """Kill the worker."""
        if self.process is not None:
            self.process.kill()

    async def end(self) -> None:
        """Stop the worker."""
        await self.stop(Stop(self.daemon.at_stop))

    async def stop(self, message: Stop) -> None:
        """Stop the worker gracefully; kill it after ``child_wait_time``."""
        process, listening = self.process, self._listening
        if process is None:
            return
        process.channel.send(message)
        if not await is_set_within(process.ended, self.daemon.configuration.global_defs.processes.child_wait_time_s):
            self.say(Incident(f"{self.name} worker does not end: killed", kind=Mishap.GONE_ON))
            process.kill()
            self.given_up()
        if listening is not None:  # what it says at its end may be for a part that ends after this one
            await asyncio.wait({listening}, timeout=LAST_MESSAGES_S)

    # -- start and death ---------------------------------------------------------------------------------------

    def _spawn(self) -> None:
        if self.daemon.stopping:
            return
        try:
            process = Process(self.body(), self.title(), self.says, self.inherits())
        except OSError as error:
            self._give_up(f"{self.name} worker cannot be started: {error.strerror}")
            return
        if self.process is None:
            self._restarts = self._quick_deaths = 0
        else:
            self._restarts += 1
        self.process = process
        self._depends_on = self.depends_on()
        self._ready = Ready not in get_args(self.says)  # one that cannot say it counts as ready
        if self._ready:
            self._succeeded()
        self._renewed = self._given_up = False
        self.daemon.tell(Started(self.name, process.pid))
        self._listening = self.daemon.begin(process.listen(self._handle, self._complain), f"{self.name} messages")
        self.daemon.begin(self._await_end(process, self._listening), f"{self.name} process")

    async def _await_end(self, process: Process, listening: asyncio.Task[None]) -> None:
        """Wait for the end of a worker, process its last messages, then its end."""
        status = await end_of(process.pid)
        process.ended.set()
        await asyncio.wait({listening}, timeout=LAST_MESSAGES_S)  # the next one begins with what this one has said
        if self.daemon.stopping:
            return
        if self._renewed and self.needed:
            self.process = None
            self._spawn()
            return
        self.daemon.record.add(EventKind.WORKER, self.name, "ended")
        self.lost()
        if self.needed:
            self._replace(process, how_it_ended(status))
        else:
            self._dismiss()

    def _dismiss(self) -> None:
        """Forget a worker that is no longer needed, and release its conditions."""
        self.process = None
        for kind in Kind:
            self.say(Release(kind))
            self.daemon.say(Release(kind), self.name)

    def _replace(self, process: Process, how: str) -> None:
        """Start another worker in place of one that died."""
        if not self.daemon.options.respawn:
            text = f"{self.name} worker {how}: stopping, because dead workers are not started again"
            self.say(Incident(text, severity=Severity.ERROR, kind=Mishap.AT_STOP))
            self.process = None
            self.daemon.stop()
            return
        quick = time.monotonic() - process.started < QUICK_DEATH_S or not self._ready
        self._quick_deaths = self._quick_deaths + 1 if quick else 0
        if self._quick_deaths >= MAX_QUICK_DEATHS:
            self._give_up(f"{self.name} worker {how}, {self._quick_deaths} times in a row")
            return
        self.say(Incident(f"{self.name} worker {how}: restarting it", severity=Severity.ERROR, kind=Mishap.WORKER_DIED))
        self._deaths.append(time.monotonic())
        if len(self._deaths) == MAX_QUICK_DEATHS and self._deaths[-1] - self._deaths[0] < OFTEN_S:
            why = Reason(Why.DIES_OFTEN, (str(MAX_QUICK_DEATHS), f"{OFTEN_S:g} s"))
            self.say(Hold(Kind.FLAPPING, f"process {self.name}", why, ask="relevo events --kind problem", lasts_s=OFTEN_S))
        self._spawn()
        if not self._given_up:  # there may be no process for it
            self.daemon.record.add(EventKind.WORKER, self.name, "restarted")

    def _give_up(self, why: str) -> None:
        """Do without a worker for ``SLOW_RESTART_S``, or until a reload."""
        self.say(Hold(Kind.PROCESS_SILENT, f"process {self.name}", f"{why}: next try in {SLOW_RESTART_S:g} s", self.missed))
        self._given_up = True
        self.given_up()
        asyncio.get_running_loop().call_later(SLOW_RESTART_S, self._try_again, self.process)

    def _try_again(self, former: Process | None) -> None:
        if self.process is not former:
            return  # a reload has started another one
        if self.needed:
            self._spawn()
        else:
            self._dismiss()

    # -- messages ----------------------------------------------------------------------------------------------

    def _complain(self, text: str) -> None:
        self.say(own_fault(f"{self.name} worker", text))

    def _succeeded(self) -> None:
        """The worker is running. The conditions of its predecessor end soon, unless it holds them too."""
        self.daemon.ledger.orphan(self.name, self.process.started if self.process else 0.0, time.monotonic())
        self.say(Release(Kind.PROCESS_SILENT))

    def _handle(self, message: Any) -> None:
        """Process a message; a fault in that must not make the daemon deaf to the next ones."""
        try:
            match message:
                case Log() | Hold() | Release():
                    self.daemon.say(message, self.name, process=self.name)
                case Ready():
                    self._ready = True
                    self._succeeded()
                    systemd.notify("READY=1")
                case _:
                    self.take(message)
        except Exception as error:
            self._complain(f"its {type(message).__name__} was not processed: {type(error).__name__}: {error}")

    # -- status ------------------------------------------------------------------------------------------------

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the state of the process, and what the worker says of itself if it has a part of the snapshot."""
        process = self.process
        if process is None:
            return {}
        report = await self._ask_for_report() if self.section else None
        worker = WorkerSnapshot(
            role=self.name,
            pid=process.pid,
            restarts=self._restarts,
            since_at=process.started + self.daemon.clock.offset,
            answered=not self.section or report is not None,
        )
        return {"workers": (worker,)} if report is None else {"workers": (worker,), self.section: report.snapshot}

    async def _ask_for_report(self) -> Any:
        """Return the ``Report`` of the worker. One that is slow is not asked again before it has answered."""
        if self._report is None or self._report.done():
            self._report = self.ask(TakeSnapshot)
        if self._report is None:
            return None
        try:
            async with asyncio.timeout(SNAPSHOT_S):
                return await asyncio.shield(self._report)  # the question is the worker's still: no time limit ends it
        except TimeoutError:
            return None


class Process:
    """A child that runs ``body`` with its end of a channel, and ``says`` messages of a type; ``OSError`` if there can be none."""

    def __init__(self, body: Callable[[socket.socket], None], title: str, says: Any, inherits: Iterable[int] = ()) -> None:
        self.pid, ours = fork_connected(body, title, inherits)
        self.channel: AsyncChannel[Any] = AsyncChannel(ours, says)
        self.questions: Questions[Any] = Questions()
        self.started = time.monotonic()
        self.ended = asyncio.Event()

    async def listen(self, take: Callable[[Any], None], complain: Callable[[str], None]) -> None:
        """Pass on the messages of the process until it ends. It is killed if it sends one that cannot be decoded."""
        await self.channel.open()
        try:
            async for message in self.channel.messages():
                if isinstance(message, Answer):
                    self.questions.answer(message.number, message)
                else:
                    take(message)
        except Unreadable as error:
            complain(f"a message that is none ({error}): killed")
            self.kill()
        self.channel.close()
        self.questions.answer_all(None)

    def kill(self) -> None:
        kill(self.pid)


async def end_of(pid: int) -> int:
    """Wait for the end of a child; return its exit status, negative for a signal.

    A process can be long dead to those who talk to it while a thread of it still waits for a name server or a disk. SIGCHLD would
    come for every script too: Python passes signals through a socket, which a burst fills, so that SIGTERM is lost.
    """
    descriptor = os.pidfd_open(pid)
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    loop.add_reader(descriptor, ended.set)
    try:
        await ended.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)
    _, status = os.waitpid(pid, 0)
    return os.waitstatus_to_exitcode(status)
