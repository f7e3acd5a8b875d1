"""Writes events to the state directory, and recovers the previous daemon's events at startup."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from relevo.daemon.component import Component, Daemon
from relevo.daemon.control.event_files import EventFiles
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason
from relevo.observe.event_history import MAX_OTHER_EVENTS, Event, EventKind, EventState

WRITE_RETRY_S: Final = 5.0


class Recovered(msgspec.Struct, frozen=True):
    """The instance transitions of previous daemons, and how the last daemon ended if it did not stop normally."""

    transitions: tuple[Event, ...]
    crash_reason: Reason | None


class EventPersistence(Component):
    """Writes events in batches soon after they happen, so that a failing rack causes one write."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._files = EventFiles(daemon.options.state, daemon.history_store.started_at)
        self._unwritten: list[Event] = []
        self._write_failed = False

    def start(self) -> None:
        """Start writing only once the daemon runs, so that a failed start is not recorded as a crash."""
        store = self.daemon.history_store
        if store.files is not None:  # a reload
            return
        crash_reason = self._files.crash_reason()
        self.daemon.broadcast(Recovered(tuple(self._files.transitions()), crash_reason))
        store.files, store.persist = self._files, self._enqueue
        for event in store.history.latest(store.history.last):
            self._enqueue(event)
        if crash_reason is not None:
            self.daemon.log(f"the previous run on this node ended abnormally: {crash_reason}")
            store.add(EventKind.DAEMON, "relevo", EventState.CRASHED, crash_reason)

    async def shutdown(self) -> None:
        self._write()

    def _enqueue(self, event: Event) -> None:
        if not self._unwritten:
            asyncio.get_running_loop().call_soon(self._write)
        self._unwritten.append(event)

    def _write(self) -> None:
        events, self._unwritten = self._unwritten, []
        if not events:
            return
        try:
            self._files.append(events)
        except OSError as error:
            self._write_failed, self._unwritten = True, events[-MAX_OTHER_EVENTS:]
            asyncio.get_running_loop().call_later(WRITE_RETRY_S, self._write)
            self.report(RaiseProblem(Kind.STATE_NOT_SAVED, "state folder", f"{self._files.directory}: {error.strerror}"))
        else:
            if self._write_failed:
                self._write_failed = False
                self.report(ClearProblem(Kind.STATE_NOT_SAVED))
