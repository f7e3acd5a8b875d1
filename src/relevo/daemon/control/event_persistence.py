"""Keeps the events in the state folder, and says at a start what the former daemon has left there."""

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
"""Seconds until events are written again that the disk has not taken."""


class Recovered(msgspec.Struct, frozen=True):
    """Of former daemons: the transitions of their instances, and how the last one ended if that was no stop."""

    transitions: tuple[Event, ...]
    death: Reason | None


class KeptEvents(Part):
    """Writes events soon after they happen: those of a rack that fails are one write."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._files = EventFiles(daemon.options.state, daemon.record.started_at)
        self._unwritten: list[Event] = []
        self._fails = False

    def start(self) -> None:
        """Begin when the daemon runs: one that cannot start has not died."""
        record = self.daemon.record
        if record.files is not None:  # a reload
            return
        death = self._files.death()
        self.daemon.tell(Recovered(tuple(self._files.transitions()), death))
        record.files, record.keep = self._files, self._keep
        for event in record.history.latest(record.history.last):
            self._keep(event)
        if death is not None:
            self.daemon.log(f"the last time on this node, {death}")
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
