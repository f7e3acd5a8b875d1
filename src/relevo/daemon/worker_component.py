"""``WorkerComponent``: the base class of components that keep a worker process running while the configuration needs it.

    when the worker                         its component
    dies                                    forks a replacement immediately, which gets its state from ``entry_point``
    does not respond                        kills it (``watchdog``), and continues as after a death
    fails to start three times in a row     gives up until the next reload, or for ``SLOW_RESTART_S``
    has changed ``fixed_settings``          sends ``Stop`` at the reload, and forks a replacement after it has exited
    is no longer needed                     sends ``Stop``, and clears its problems after it has exited
    cannot be supervised                    raises a critical problem, and stops the daemon if traffic depends on the worker

``_await_exit`` handles every exit of a worker and chooses among these. A subclass sets the class attributes and overrides
``entry_point``; the other hooks are optional.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any, ClassVar, Final, Generic, TypeVar, get_args

import msgspec

from relevo.daemon.child_process import Process, wait_for_exit
from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Component, Daemon
from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.control.signal_dumps import DumpSignalPipe
from relevo.daemon.ipc_messages import Ready, SnapshotFailed, Stop, TakeSnapshot
from relevo.daemon.watchdog import Watchdog
from relevo.errors import RelevoError
from relevo.fsm.events import Log
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem, internal_error
from relevo.fsm.tracebacks import describe_exception
from relevo.host.processes import systemd
from relevo.host.processes.fork import describe_exit
from relevo.model.active_problem import process_label
from relevo.model.problem_kinds import IncidentKind, Kind, Level
from relevo.model.process import PlaneAtStop
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import WorkerSnapshot
from relevo.observe.event_history import EventKind, EventState
from relevo.severity import Severity
from relevo.wire.ipc_framing import decoder

QUICK_DEATH_S: Final = 0.2
"""A worker that ends sooner than this, in seconds, or before it is ready, has failed to start."""
MAX_DEATHS: Final = 3
"""Consecutive failed starts after which restarts are suspended. As many deaths within ``FLAPPING_S`` count as flapping."""
FLAPPING_S: Final = 20.0
SLOW_RESTART_S: Final = 5.0
"""Seconds before a worker that repeatedly failed to start is tried again."""
SNAPSHOT_TIMEOUT_S: Final = 4.0
"""Timeout for a worker's snapshot; 10 000 servers take 1 s on a busy host. It is shorter than a client's timeout."""
LAST_MESSAGES_S: Final = 1.0
"""Seconds to wait for the messages that an ended worker has left in its channel."""

To = TypeVar("To")
"""The messages that a worker receives."""


class ProcessStarted(msgspec.Struct, frozen=True):
    """A process of the daemon has started: ``main`` or the worker with this name."""

    name: str
    pid: int


class WorkerGivenUp(msgspec.Struct, frozen=True):
    """The worker with this name will not be restarted for a while, or had to be killed."""

    name: str


class WorkerComponent(Component, Generic[To]):
    """A component with a worker. ``process`` is the running worker, or the dead one until it is replaced."""

    entry: ClassVar[ComponentSpec]
    from_worker: ClassVar[Any] = None
    """The union of the message types that the worker sends; ``None`` if it sends none."""
    to_worker: ClassVar[Any] = None
    """The union of the message types that the worker receives."""
    section: ClassVar[str] = ""
    """The field of ``Snapshot`` that the worker supplies."""
    failure_level: ClassVar[Level] = Level.CRITICAL
    """The level of the problem that is raised when the worker cannot be started."""
    accepts_dump_signals: ClassVar[bool] = False
    """Whether the worker replaces a child of keepalived, so that programs may send the dump signals to it."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.name = self.entry.name
        for kind in (self.from_worker, self.to_worker):
            decoder(kind)  # cached before the fork, so that all processes share its memory
        self.process: Process | None = None
        self.watchdog = Watchdog()

        # State of the current worker, reset by ``_spawn``.
        self._listening: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._kill_reason = ""  # see ``restart``
        self._fixed_settings: object = None
        self._ready = False
        self._replacing = False  # it was stopped so that a replacement with new settings can start
        self._given_up = False  # it is dead, and ``_retry`` is scheduled

        # State of previous workers.
        self._restarts = 0
        self._failed_starts = 0  # in a row
        self._deaths: deque[float] = deque(maxlen=MAX_DEATHS)  # the times of the most recent deaths

        self._pending_snapshot: asyncio.Future[Any] | None = None  # the response to the last ``TakeSnapshot``

    # -- hooks that subclasses override ------------------------------------------------------------------------

    def entry_point(self) -> Callable[[socket.socket], None]:
        """Return the function that a new worker runs with its end of the channel, bound to the state that it starts from."""
        raise NotImplementedError

    def process_name(self) -> str:
        if self.daemon.options.in_place_of_keepalived and self.name in ("vrrp", "balancer"):
            return "keepalived"  # the name of keepalived's two children: monitoring systems count these processes
        return f"relevo-{self.name}"

    def inherited_fds(self) -> list[int]:
        """Return descriptors that the worker needs besides its channel."""
        return []

    def fixed_settings(self) -> object:
        """Return the settings that a running worker cannot change. If a reload changes them, the worker is replaced."""
        return None

    def handle_message(self, message: Any) -> None:
        """Process a message that is specific to this worker. By default it is broadcast to all components."""
        self.daemon.broadcast(message)

    def snapshot_fields(self, response: Any) -> Mapping[str, Any]:
        """Return the fields of ``Snapshot`` in the worker's ``SnapshotResponse``."""
        return {self.section: response.snapshot}

    def on_death(self) -> None:
        """Called when the worker has died, to cancel work that depends on it."""

    def on_give_up(self) -> None:
        """Called when the worker will not be restarted for a while, or had to be killed, to clean up after it."""
        self.daemon.broadcast(WorkerGivenUp(self.name))

    # -- common to all workers ---------------------------------------------------------------------------------

    @property
    def needed(self) -> bool:
        assert self.entry.needed is not None
        return self.entry.needed(self.daemon.configuration, self.daemon.plane.name)

    @property
    def has_ended(self) -> bool:
        """Whether a worker has exited and has not been replaced."""
        return self.process is not None and self.process.channel.closed

    def send(self, message: To) -> None:
        if self.process is not None:
            self.process.channel.send(message)

    def request(self, build: Callable[[int], To | TakeSnapshot]) -> asyncio.Future[Any] | None:
        """Send the request that ``build`` makes from a new number. Return a future response, or ``None`` without a worker."""
        if self.process is None or self.has_ended:
            return None
        number, response = self.process.requests.create()
        self.process.channel.send(build(number))
        return response

    def start(self) -> None:
        """Start the worker if it is missing, or stop it if it is no longer needed."""
        if not self.needed:
            if self.process is not None:
                self.daemon.start_task(self.stop(Stop(PlaneAtStop.REMOVE)), f"end {self.name}")
        elif self.process is None or self._given_up:  # a reload may have fixed the cause of the failed starts
            self._spawn()

    def reloaded(self) -> None:
        """Replace the worker if a setting that it cannot change at run time has changed."""
        if self.process is not None and self.needed and self._fixed_settings != self.fixed_settings():
            self._replacing = True
            self.daemon.start_task(self.stop(Stop()), f"renew {self.name}")

    def force_stop(self) -> None:
        if self.process is not None:
            self.process.kill()

    def restart(self, reason: str) -> None:
        """Kill the worker so that it is replaced, unless that would stop the daemon. ``reason`` follows the worker's name."""
        if self.process is not None and not self.has_ended and self.daemon.options.respawn:
            self._kill_reason = reason
            self.process.kill()

    async def shutdown(self) -> None:
        await self.stop(Stop(self.daemon.at_stop))

    async def stop(self, message: Stop) -> None:
        """Stop the worker gracefully; kill it after ``child_wait_time``."""
        process, listening = self.process, self._listening
        if process is None:
            return
        self._stop_watching()  # a stopping worker reads no probes
        process.channel.send(message)
        if not await is_set_within(process.ended, self.daemon.configuration.global_defs.processes.child_wait_time_s):
            self.report(Incident(f"{process_label(self.name)} did not exit in time and was killed", kind=IncidentKind.CONTINUED))
            process.kill()
            self.on_give_up()
        if listening is not None:  # its last messages may be for a component that stops after this one
            await asyncio.wait({listening}, timeout=LAST_MESSAGES_S)

    # -- start and death ---------------------------------------------------------------------------------------

    @cached_property
    def _dump_signals(self) -> DumpSignalPipe:
        return DumpSignalPipe()

    def _fork(self) -> Process:
        entry_point, descriptors = self.entry_point(), self.inherited_fds()
        if self.accepts_dump_signals:
            entry_point, descriptors = self._dump_signals.forwarding(entry_point), [*descriptors, self._dump_signals.writer]
        return Process(entry_point, self.process_name(), self.from_worker, descriptors)

    def _spawn(self) -> None:
        if self.daemon.stopping:
            return
        try:
            process = self._fork()
        except Exception as error:
            if not isinstance(error, RelevoError | OSError):
                self._report_error("failed to start", error)
            cause = getattr(error, "strerror", None) or describe_exception(error)
            self._give_up(f"{process_label(self.name)} failed to start ({cause})")
            return
        if self.process is None:
            self._restarts = self._failed_starts = 0
        else:
            self._restarts += 1
        self.process = process
        self._fixed_settings = self.fixed_settings()
        self._ready = Ready not in get_args(self.from_worker)  # a worker without that message is ready at once
        if self._ready:
            self._on_ready()
        self._replacing = self._given_up = False
        self._kill_reason = ""
        self._watching = self.daemon.start_task(self.watchdog.watch(process), f"{self.name} watchdog")
        self.daemon.broadcast(ProcessStarted(self.name, process.pid))
        self._listening = self.daemon.start_task(process.listen(self._handle, self._report_error), f"{self.name} messages")
        self.daemon.start_task(self._supervise(process, self._listening), f"{self.name} process")

    def _stop_watching(self) -> None:
        if self._watching is not None:
            self._watching.cancel()

    async def _supervise(self, process: Process, listening: asyncio.Task[None]) -> None:
        """Run ``_await_exit``. If that fails, a dead worker would not be replaced, and its VIPs would stay on two nodes."""
        try:
            await self._await_exit(process, listening)
        except Exception:
            if self.failure_level is Level.CRITICAL and not self.daemon.stopping:
                text = f"cannot supervise the {process_label(self.name)}: stopping the daemon"
                self.report(Incident(text, severity=Severity.ERROR, kind=IncidentKind.AT_STOP))
                self.daemon.has_failed = True  # the service manager then restarts it
                self.daemon.stop()
            raise

    async def _await_exit(self, process: Process, listening: asyncio.Task[None]) -> None:
        """Wait for a worker to exit, process its last messages, and then handle the exit."""
        status = await wait_for_exit(process.pid)
        process.ended.set()
        self._stop_watching()
        # The exit can be noticed before the worker's last messages have been read. A replacement starts from the state that
        # those messages update, so forking it now could resume as master an instance that the worker had just given up.
        await asyncio.wait({listening}, timeout=LAST_MESSAGES_S)
        if self.daemon.stopping:
            return
        if self._replacing and self.needed:
            self.process = None
            self._spawn()
            return
        self.daemon.history_store.add(EventKind.WORKER, self.name, EventState.ENDED)
        self.on_death()
        if self.needed:
            self._replace(process, self.watchdog.kill_reason or self._kill_reason or describe_exit(status))
        else:
            self._forget_worker()

    def _forget_worker(self) -> None:
        """Forget a worker that is no longer needed, and clear its problems."""
        self.process = None
        for kind in Kind:
            self.report(ClearProblem(kind))
            self.daemon.report(ClearProblem(kind), self.name)

    def _replace(self, process: Process, exit_reason: str) -> None:
        """Start another worker in place of one that died."""
        if not self.daemon.options.respawn:
            text = f"{process_label(self.name)} {exit_reason}: stopping the daemon, because respawning is disabled"
            self.report(Incident(text, severity=Severity.ERROR, kind=IncidentKind.AT_STOP))
            self.process = None
            self.daemon.stop()
            return
        failed_to_start = not self._ready or time.monotonic() - process.started < QUICK_DEATH_S
        self._failed_starts = self._failed_starts + 1 if failed_to_start else 0
        if self._failed_starts >= MAX_DEATHS:
            self._give_up(f"{process_label(self.name)} {exit_reason}, {self._failed_starts} times in a row")
            return
        text = f"{process_label(self.name)} {exit_reason}: restarting it"
        self.report(Incident(text, severity=Severity.ERROR, kind=IncidentKind.WORKER_DIED))
        if not self._kill_reason:
            self._record_death()
        self._spawn()
        if not self._given_up:  # otherwise the fork failed
            self.daemon.history_store.add(EventKind.WORKER, self.name, EventState.RESTARTED)

    def _record_death(self) -> None:
        """Report a worker that dies repeatedly even though each replacement starts."""
        self._deaths.append(time.monotonic())
        if len(self._deaths) == MAX_DEATHS and self._deaths[-1] - self._deaths[0] < FLAPPING_S:
            reason = Reason(ReasonKind.DIES_OFTEN, (str(MAX_DEATHS), f"{FLAPPING_S:g} s"))
            subject, command = process_label(self.name), "relevo events --kind problem"
            self.report(RaiseProblem(Kind.FLAPPING, subject, reason, suggested_command=command, expires_after_s=FLAPPING_S))

    def _give_up(self, reason: str) -> None:
        """Suspend restarts for ``SLOW_RESTART_S``, or until a reload."""
        text = f"{reason}: retrying in {SLOW_RESTART_S:g} s"
        self.report(RaiseProblem(Kind.PROCESS_UNRESPONSIVE, process_label(self.name), text, self.failure_level))
        self._given_up = True
        self.on_give_up()
        asyncio.get_running_loop().call_later(SLOW_RESTART_S, self._retry, self.process)

    def _retry(self, previous: Process | None) -> None:
        if self.process is not previous:
            return  # a reload has started another one
        if self.needed:
            self._spawn()
        else:
            self._forget_worker()

    # -- messages ----------------------------------------------------------------------------------------------

    def _report_error(self, operation: str, error: BaseException | str) -> None:
        self.report(internal_error(f"{process_label(self.name)}: {operation}", error))

    def _on_ready(self) -> None:
        """Let the previous worker's problems expire, unless the new worker raises them too."""
        self.daemon.problems.expire_orphans(self.name, self.process.started if self.process else 0.0, time.monotonic())
        self.report(ClearProblem(Kind.PROCESS_UNRESPONSIVE))

    def _handle(self, message: Any) -> None:
        """Process a message. An exception is reported, so that subsequent messages are still processed."""
        try:
            match message:
                case Log() | RaiseProblem() | ClearProblem():
                    self.daemon.report(message, self.name, process=self.name)
                case Ready():
                    self._ready = True
                    self._on_ready()
                    systemd.notify("READY=1")
                case _:
                    self.handle_message(message)
        except Exception as error:
            self._report_error(f"failed to process its {type(message).__name__} message", error)

    # -- status ------------------------------------------------------------------------------------------------

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the state of the process, and the worker's own ``section`` of the snapshot if it has one."""
        process = self.process
        if process is None:
            return {}
        report = await self._request_snapshot() if self.section else None
        if isinstance(report, SnapshotFailed):
            subject, reason = process_label(self.name), f"it cannot report its state: {report.error}"
            self.report(RaiseProblem(Kind.PROCESS_UNRESPONSIVE, subject, reason, Level.CRITICAL, expires_after_s=FLAPPING_S))
            report = None
        worker = WorkerSnapshot(
            role=self.name,
            pid=process.pid,
            restarts=self._restarts,
            since_at=process.started + self.daemon.clock.offset,
            answered=report is not None if self.section else not self.watchdog.is_unresponsive,
        )
        return {"workers": (worker,), **({} if report is None else self.snapshot_fields(report))}

    async def _request_snapshot(self) -> Any:
        """Return the ``SnapshotResponse``, or ``None`` if the worker is dead or late. Only one request is pending at a time."""
        if self._pending_snapshot is None or self._pending_snapshot.done():
            self._pending_snapshot = self.request(TakeSnapshot)
        if self._pending_snapshot is None:
            return None
        try:
            async with asyncio.timeout(SNAPSHOT_TIMEOUT_S):
                return await asyncio.shield(self._pending_snapshot)  # the timeout must not cancel the pending request
        except TimeoutError:
            return None
