"""Events in the state folder, for the morning after a restart: a JSON object a line, appended as they happen.

    events.jsonl, events.1.jsonl                  everything but real servers; a full file takes the place of the second one
    server-events.jsonl, server-events.1.jsonl    real servers, which are many, and must not push the others out

A line that cannot be read, of a later release or of a machine that went down in the middle of it, costs that line alone.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.host.files.regular_file import without_waiting
from relevo.model.reason import Reason, Why
from relevo.observe.event_history import Event, EventKind

MAX_FILE: Final = 1 << 20
"""Bytes from which on a file is full: some three thousand events."""
BOOT: Final = Path("/proc/sys/kernel/random/boot_id")
"""Is another one after each start of the machine (random(4))."""
_OTHERS, _SERVERS = "events", "server-events"


class _Line(msgspec.Struct, frozen=True):
    """An event of the daemon that started at ``run``. A later line with the same number has a better reason."""

    run: float
    boot: str  # the beginning of ``BOOT`` then; empty if it could not be read
    event: Event


_decode = msgspec.json.Decoder(_Line).decode


class EventFiles:
    """The files in ``folder``, for the daemon that started at ``run``."""

    def __init__(self, folder: Path, run: float) -> None:
        self.folder = folder
        self._run = run
        self._boot = ""
        with contextlib.suppress(OSError):
            self._boot = BOOT.read_text()[:8]

    def append(self, events: Iterable[Event]) -> None:
        """Keep events; ``OSError`` if that fails. Nobody waits for the disk: a power failure may take the last seconds."""
        by_file: dict[str, list[bytes]] = {}
        for event in events:
            line = msgspec.json.encode(_Line(self._run, self._boot, event))
            by_file.setdefault(_SERVERS if event.kind is EventKind.SERVER else _OTHERS, []).append(line + b"\n")
        for name, lines in by_file.items():
            older, present = self._paths(name)
            with open(present, "a+b", opener=_private) as file:
                size = file.tell()
                is_torn = size > 0 and os.pread(file.fileno(), 1, size - 1) != b"\n"  # half a line would spoil the next too
                size += file.write(b"".join([b"\n" if is_torn else b"", *lines]))
            if size >= MAX_FILE:
                present.replace(older)

    def earlier(self, since_at: float, until_at: float) -> list[Event]:
        """Return the events of former daemons in a time, in their order, with the number 0."""
        runs: dict[float, dict[int, Event]] = {}  # in the order of the file: the clock may have been set between two
        for line in (*self._lines(_OTHERS), *self._lines(_SERVERS)):
            if since_at <= line.event.at <= until_at:
                runs.setdefault(line.run, {})[line.event.number] = line.event
        return [replace(events[number], number=0) for events in runs.values() for number in sorted(events)]

    def transitions(self) -> Iterator[Event]:
        """Yield those of instances under former daemons, the oldest first."""
        return (line.event for line in self._lines(_OTHERS) if line.event.kind is EventKind.INSTANCE)

    def death(self) -> Reason | None:
        """Return how the former daemon ended, if there was one and it did not stop."""
        last, stopped = None, None
        for last in self._lines(_OTHERS):
            if (last.event.kind, last.event.state) == (EventKind.DAEMON, "stopping"):
                stopped = last.run
        if last is None or last.run == stopped:
            return None
        return Reason(Why.MACHINE_DIED if last.boot and self._boot and last.boot != self._boot else Why.DAEMON_DIED)

    def _paths(self, name: str) -> tuple[Path, Path]:
        return self.folder / f"{name}.1.jsonl", self.folder / f"{name}.jsonl"

    def _lines(self, name: str) -> Iterator[_Line]:
        """Yield the lines of former daemons. Where a file cannot be opened, ``append`` fails too, and that is said."""
        return (line for path in self._paths(name) for line in _read(path) if line.run != self._run)


def _read(path: Path) -> Iterator[_Line]:
    with contextlib.suppress(OSError), open(path, "rb", opener=without_waiting) as file:
        # A file grows little beyond its limit. One that has is none of ours, and must take neither time nor memory.
        while file.tell() < 8 * MAX_FILE and (text := file.readline(MAX_FILE)):
            with contextlib.suppress(ValueError, RecursionError):
                yield _decode(text)


def _private(path: str, flags: int) -> int:
    """Open for the owner alone; follow no link, and do not wait for a pipe that somebody has put there."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
