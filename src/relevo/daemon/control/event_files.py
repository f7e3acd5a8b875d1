"""Stores events in the state directory, so that they survive a restart. Each event is appended as one line of JSON.

    events.jsonl, events.1.jsonl                  all except real server events; a full file is rotated to the second name
    server-events.jsonl, server-events.1.jsonl    real server events, which are numerous and must not displace the others

An unreadable line, written by a later release or cut short by a host crash, is skipped without affecting the others.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.host.files.open_regular_file import nonblocking_opener
from relevo.model.reason import Reason, ReasonKind
from relevo.observe.event_history import Event, EventKind, EventState

MAX_FILE: Final = 1 << 20
"""Size in bytes at which a file is rotated: about three thousand events."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
"""The boot ID, which changes at every boot (random(4))."""
_OTHERS, _SERVERS = "events", "server-events"


class _Line(msgspec.Struct, frozen=True):
    """An event of the daemon that started at ``run``. A later line with the same event number amends the reason."""

    run: float
    boot: str  # prefix of the boot ID; empty if it could not be read
    event: Event


_decode = msgspec.json.Decoder(_Line).decode


class EventFiles:
    """The files in ``directory``, for the daemon that started at ``run``."""

    def __init__(self, directory: Path, run: float) -> None:
        self.directory = directory
        self._run = run
        self._boot = ""
        with contextlib.suppress(OSError):
            self._boot = BOOT_ID.read_text()[:8]

    def append(self, events: Iterable[Event]) -> None:
        """Append events, or raise ``OSError``. There is no fsync, so a power failure may lose the last few seconds."""
        by_file: dict[str, list[bytes]] = {}
        for event in events:
            line = msgspec.json.encode(_Line(self._run, self._boot, event))
            by_file.setdefault(_SERVERS if event.kind is EventKind.SERVER else _OTHERS, []).append(line + b"\n")
        for name, lines in by_file.items():
            older, current = self._paths(name)
            with open(current, "a+b", opener=_open_private) as file:
                size = file.tell()
                # A partial line would corrupt the next one.
                is_truncated = size > 0 and os.pread(file.fileno(), 1, size - 1) != b"\n"
                size += file.write(b"".join([b"\n" if is_truncated else b"", *lines]))
            if size >= MAX_FILE:
                current.replace(older)

    def earlier(self, since_at: float, until_at: float) -> list[Event]:
        """Return the events of previous daemons in a period, in order, each with the number 0."""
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

    def _paths(self, name: str) -> tuple[Path, Path]:
        return self.directory / f"{name}.1.jsonl", self.directory / f"{name}.jsonl"

    def _lines(self, name: str) -> Iterator[_Line]:
        """Yield the lines of previous daemons. Open errors are ignored here, because ``append`` fails too and reports them."""
        return (line for path in self._paths(name) for line in _read(path) if line.run != self._run)


def _read(path: Path) -> Iterator[_Line]:
    with contextlib.suppress(OSError), open(path, "rb", opener=nonblocking_opener) as file:
        # Relevo's files barely exceed the limit. A much larger file is foreign, and must not cost time or memory.
        while file.tell() < 8 * MAX_FILE and (text := file.readline(MAX_FILE)):
            with contextlib.suppress(ValueError, RecursionError):
                yield _decode(text)


def _open_private(path: str, flags: int) -> int:
    """Open with mode 0600, without following a symbolic link or blocking on a FIFO."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
