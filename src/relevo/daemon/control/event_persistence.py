"""Writes events to the state directory, and recovers the previous daemon's events at startup."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from relevo.daemon.component import Daemon, Part
from relevo.daemon.control.event_files import EventFiles
from relevo.fsm.reporting import Hold, Release
from relevo.model.problems import Kind
from relevo.model.reason import Reason
from relevo.observe.event_history import MAX_OTHER_EVENTS, Event, EventKind

WRITE_AGAIN_S: Final = 5.0
"""Seconds before a failed write of events is retried."""


class Recovered(msgspec.Struct, frozen=True):
    """The instance transitions of previous daemons, and how the last daemon ended if it did not stop normally."""

    transitions: tuple[Event, ...]
    death: Reason | None


class KeptEvents(Part):
    """Writes events in batches soon after they happen, so that a failing rack causes one write."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._files = EventFiles(daemon.options.state, daemon.record.started_at)
        self._unwritten: list[Event] = []
        self._fails = False

    def start(self) -> None:
        """Start writing only once the daemon runs, so that a failed start is not recorded as a crash."""
        record = self.daemon.record
        if record.files is not None:  # a reload
            return
        death = self._files.death()
        self.daemon.tell(Recovered(tuple(self._files.transitions()), death))
        record.files, record.keep = self._files, self._keep
        for event in record.history.latest(record.history.last):
            self._keep(event)
        if death is not None:
            self.daemon.log(f"the previous run on this node ended abnormally: {death}")
            record.add(EventKind.DAEMON, "relevo", "had died", death)

    async def end(self) -> None:
        self._write()

    def _keep(self, event: Event) -> None:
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
            self._fails, self._unwritten = True, events[-MAX_OTHER_EVENTS:]
            asyncio.get_running_loop().call_later(WRITE_AGAIN_S, self._write)
            self.say(Hold(Kind.STATE_NOT_KEPT, "state folder", f"{self._files.folder}: {error.strerror}"))
        else:
            if self._fails:
                self._fails = False
                self.say(Release(Kind.STATE_NOT_KEPT))
