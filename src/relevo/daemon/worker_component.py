"""``WorkerPart``: the base class of the parts that keep a worker process running while the configuration needs it.

    the worker                               its part
    dies                                     forks a successor at once, which gets the part's state by ``body``
    fails to start three times in a row      gives up until the next reload, or for ``SLOW_RESTART_S``
    has other ``depends_on`` after a reload  renews it: sends ``Stop``, and forks a successor when it has ended
    is no longer needed                      sends ``Stop``, and releases its conditions when it has ended

Every end of a worker arrives in ``_await_end``, which chooses among these. A subclass sets the class attributes and overrides
``body``; the other hooks are optional.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, Generic, TypeVar, get_args

import msgspec

from relevo.daemon.child import Process, end_of
from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Daemon, Entry, Part
from relevo.daemon.messages import Ready, Stop, TakeSnapshot
from relevo.fsm.events import Log
from relevo.fsm.reporting import Hold, Incident, Release, own_fault
from relevo.host.processes import systemd
from relevo.host.processes.fork import how_it_ended
from relevo.model.problems import Kind, Level, Mishap
from relevo.model.process import PlaneAtStop
from relevo.model.reason import Reason, Why
from relevo.observe.event_history import EventKind
from relevo.observe.snapshot import WorkerSnapshot
from relevo.severity import Severity
from relevo.wire.framing import decoder

QUICK_DEATH_S: Final = 0.2
"""A worker that ends sooner than this, in seconds, or before it is ready, has failed to start."""
MAX_DEATHS: Final = 3
"""So many failed starts in a row give a worker up. So many deaths within ``FLAPPING_S`` seconds are reported as flapping."""
FLAPPING_S: Final = 20.0
SLOW_RESTART_S: Final = 5.0
"""Seconds until a worker that was given up is started again."""
SNAPSHOT_S: Final = 4.0
"""Seconds that a snapshot of a worker may take: one for 10 000 servers on a busy machine. Less than a client's time limit."""
LAST_MESSAGES_S: Final = 1.0
"""Seconds to wait for the messages that an ended worker has left in its channel."""

To = TypeVar("To")
"""The messages that a worker receives."""


class Started(msgspec.Struct, frozen=True):
    """A process of the daemon has started: ``main`` or the worker of this name."""

    name: str
    pid: int


class GivenUp(msgspec.Struct, frozen=True):
    """The worker of this name is not started again for a while, or had to be killed."""

    name: str


class WorkerPart(Part, Generic[To]):
    """A part with a worker. ``process`` is the running worker, or the dead one while its successor is awaited."""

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
            decoder(kind)  # cached before the fork, so that all processes share its memory
        self.process: Process | None = None

        # Of the present worker; ``_spawn`` sets them anew.
        self._listening: asyncio.Task[None] | None = None
        self._depends_on: object = None
        self._ready = False
        self._renewing = False  # it was told to end, to make room for a successor with other settings
        self._given_up = False  # it is dead, and ``_try_again`` is scheduled

        # Of its predecessors.
        self._restarts = 0
        self._failed_starts = 0  # in a row
        self._deaths: deque[float] = deque(maxlen=MAX_DEATHS)  # the times of the latest

        self._report: asyncio.Future[Any] | None = None  # the answer to the last ``TakeSnapshot``

    # -- hooks that subclasses override ------------------------------------------------------------------------

    def body(self) -> Callable[[socket.socket], None]:
        """Return the function that a new worker runs with its end of the channel, bound to the state that it starts from."""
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
        """Send the message that ``question`` makes of a new number; return the answer to come, ``None`` without a worker."""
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
            self._renewing = True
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
        if listening is not None:  # its last messages may be for a part that ends after this one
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
            self._restarts = self._failed_starts = 0
        else:
            self._restarts += 1
        self.process = process
        self._depends_on = self.depends_on()
        self._ready = Ready not in get_args(self.says)  # a worker without that message is ready at once
        if self._ready:
            self._note_ready()
        self._renewing = self._given_up = False
        self.daemon.tell(Started(self.name, process.pid))
        self._listening = self.daemon.begin(process.listen(self._handle, self._complain), f"{self.name} messages")
        self.daemon.begin(self._await_end(process, self._listening), f"{self.name} process")

    async def _await_end(self, process: Process, listening: asyncio.Task[None]) -> None:
        """Wait for the end of a worker, process its last messages, then its end."""
        status = await end_of(process.pid)
        process.ended.set()
        await asyncio.wait({listening}, timeout=LAST_MESSAGES_S)  # they update the state that the successor starts from
        if self.daemon.stopping:
            return
        if self._renewing and self.needed:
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
        failed_to_start = not self._ready or time.monotonic() - process.started < QUICK_DEATH_S
        self._failed_starts = self._failed_starts + 1 if failed_to_start else 0
        if self._failed_starts >= MAX_DEATHS:
            self._give_up(f"{self.name} worker {how}, {self._failed_starts} times in a row")
            return
        self.say(Incident(f"{self.name} worker {how}: restarting it", severity=Severity.ERROR, kind=Mishap.WORKER_DIED))
        self._note_death()
        self._spawn()
        if not self._given_up:  # else the fork has failed
            self.daemon.record.add(EventKind.WORKER, self.name, "restarted")

    def _note_death(self) -> None:
        """Report a worker that dies again and again, though each successor starts."""
        self._deaths.append(time.monotonic())
        if len(self._deaths) == MAX_DEATHS and self._deaths[-1] - self._deaths[0] < FLAPPING_S:
            why = Reason(Why.DIES_OFTEN, (str(MAX_DEATHS), f"{FLAPPING_S:g} s"))
            self.say(Hold(Kind.FLAPPING, f"process {self.name}", why, ask="relevo events --kind problem", lasts_s=FLAPPING_S))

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

    def _note_ready(self) -> None:
        """Let the conditions of the predecessor expire, unless the new worker holds them too."""
        self.daemon.ledger.orphan(self.name, self.process.started if self.process else 0.0, time.monotonic())
        self.say(Release(Kind.PROCESS_SILENT))

    def _handle(self, message: Any) -> None:
        """Process a message; an exception is reported, so that the next messages are still heard."""
        try:
            match message:
                case Log() | Hold() | Release():
                    self.daemon.say(message, self.name, process=self.name)
                case Ready():
                    self._ready = True
                    self._note_ready()
                    systemd.notify("READY=1")
                case _:
                    self.take(message)
        except Exception as error:
            self._complain(f"its {type(message).__name__} was not processed: {type(error).__name__}: {error}")

    # -- status ------------------------------------------------------------------------------------------------

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the state of the process, and the worker's own ``section`` of the snapshot if it has one."""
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
        """Return the worker's ``Report``, ``None`` if it is dead or late. A late worker is not asked again until it answers."""
        if self._report is None or self._report.done():
            self._report = self.ask(TakeSnapshot)
        if self._report is None:
            return None
        try:
            async with asyncio.timeout(SNAPSHOT_S):
                return await asyncio.shield(self._report)  # the time limit must not cancel the open question
        except TimeoutError:
            return None
