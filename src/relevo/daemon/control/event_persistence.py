"""Writes events to the state directory, and recovers the previous daemon's events at startup."""

from __future__ import annotations

import asyncio

import msgspec

from relevo.daemon.component import Component, Daemon
from relevo.daemon.control.event_files import EventFiles
from relevo.model.reason import Reason
from relevo.observe.event_history import Event, EventKind, EventState


class Recovered(msgspec.Struct, frozen=True):
    """The instance transitions of previous daemons, and how the last daemon ended if it did not stop normally."""

    transitions: tuple[Event, ...]
    crash_reason: Reason | None


class EventPersistence(Component):
    """Writes events in batches soon after they happen, so that a failing rack causes one write."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._files = EventFiles(daemon.state, daemon.history_store.started_at)
        self._unwritten: list[Event] = []

    def start(self) -> None:
        """Start writing only once the daemon runs, so that a failed start is not recorded as a crash."""
        store = self.daemon.history_store
        if store.files is not None:  # a reload
            return
        # If the last events are missing, the stored ones show neither the last states nor how the previous daemon ended.
        is_complete = self._files.check()
        crash_reason = self._files.crash_reason() if is_complete else None
        self.daemon.broadcast(Recovered(tuple(self._files.transitions()) if is_complete else (), crash_reason))
        store.files, store.persist = self._files, self._enqueue
        for event in store.history.latest(store.history.last):
            self._enqueue(event)
        if crash_reason is not None:
            self.daemon.log(f"the previous run on this node ended abnormally: {crash_reason}")
            store.add(EventKind.DAEMON, "relevo", EventState.HAD_CRASHED, crash_reason)

    async def shutdown(self) -> None:
        self._write()

    def _enqueue(self, event: Event) -> None:
        if not self._unwritten:
            asyncio.get_running_loop().call_soon(self._write)
        self._unwritten.append(event)

    def _write(self) -> None:
        events, self._unwritten = self._unwritten, []
        self._files.append(events)
