"""Stores events in the state directory, so that they survive a restart. Each event is appended as one line of JSON.

    events.jsonl, events.1.jsonl                  all except real server events; a full file is rotated to the second name
    server-events.jsonl, server-events.1.jsonl    real server events, which are numerous and must not displace the others

The names in the lines of earlier releases are converted when they are read. A line that a later release wrote is skipped
without affecting the others.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from relevo.daemon.state_store import StateStore
from relevo.host.files.state_file import StateName
from relevo.host.files.undo_record import BOOT_ID
from relevo.model.reason import Reason, ReasonKind
from relevo.observe.event_history import Event, EventKind, EventState

MAX_FILE: Final = 1 << 20
"""Size in bytes at which a file is rotated: about three thousand events."""
_OTHERS, _SERVERS = StateName.EVENTS, StateName.SERVER_EVENTS
_OLDER: Final = {_OTHERS: StateName.OLDER_EVENTS, _SERVERS: StateName.OLDER_SERVER_EVENTS}


class _Line(msgspec.Struct, frozen=True):
    """An event of the daemon that started at ``run``. A later line with the same event number amends the reason."""

    run: float
    boot: str  # prefix of the boot ID; empty if it could not be read
    event: Event
    names: int = 0  # 0 in the lines of releases up to 0.4.0


_NAMES: Final = 1


def _decode(text: bytes) -> _Line:
    fields = msgspec.json.decode(text, type=dict[str, Any])
    if not fields.get("names"):
        from relevo.migrations.rename import with_current_names

        fields = with_current_names(fields, _Line)
    return msgspec.convert(fields, _Line)


class EventFiles:
    """The files in ``state``, for the daemon that started at ``run``."""

    def __init__(self, state: StateStore, run: float) -> None:
        self._state = state
        self._run = run
        self._boot = ""
        with contextlib.suppress(OSError):
            self._boot = BOOT_ID.read_text()[:8]

    def check(self) -> bool:
        """Repair the damaged files. Return whether the files have the last events of the previous daemon."""
        is_complete = not self._state.is_stale(_OTHERS)
        for name in (*_OLDER.values(), *_OLDER):
            self._state.load_lines(name)
        return is_complete

    def append(self, events: Iterable[Event]) -> None:
        by_file: dict[StateName, list[bytes]] = {}
        for event in events:
            line = msgspec.json.encode(_Line(self._run, self._boot, event, _NAMES))
            by_file.setdefault(_SERVERS if event.kind is EventKind.SERVER else _OTHERS, []).append(line + b"\n")
        for name, lines in by_file.items():
            self._state.append(name, b"".join(lines))
            self._state.rotate(name, _OLDER[name], MAX_FILE)

    def earlier(self, since_at: float, until_at: float) -> list[Event]:
        """Return the events of previous daemons in a period, in order, each with the number 0. Any thread may call this."""
        runs: dict[float, dict[int, Event]] = {}  # in file order, because the clock may have been stepped between runs
        for line in (*self._lines(_OTHERS), *self._lines(_SERVERS)):
            if since_at <= line.event.at <= until_at:
                runs.setdefault(line.run, {})[line.event.number] = line.event
        return [replace(events[number], number=0) for events in runs.values() for number in sorted(events)]

    def transitions(self) -> Iterator[Event]:
        """Yield the instance transitions that previous daemons recorded, oldest first."""
        return (line.event for line in self._lines(_OTHERS) if line.event.kind is EventKind.INSTANCE)

    def crash_reason(self) -> Reason | None:
        """Return how the previous daemon ended, or ``None`` if there was none or it stopped normally."""
        last, stopped = None, None
        for last in self._lines(_OTHERS):
            if (last.event.kind, last.event.state) == (EventKind.DAEMON, EventState.STOPPING):
                stopped = last.run
        if last is None or last.run == stopped:
            return None
        return Reason(ReasonKind.HOST_CRASHED if last.boot and self._boot and last.boot != self._boot else ReasonKind.DAEMON_DIED)

    def _lines(self, name: StateName) -> Iterator[_Line]:
        """Yield the lines of previous daemons."""
        for text in (*self._state.read_lines(_OLDER[name]), *self._state.read_lines(name)):
            with contextlib.suppress(msgspec.ValidationError):
                if (line := _decode(text)).run != self._run:
                    yield line
