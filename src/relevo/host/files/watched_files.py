"""Watches files that others write: inotify on their directories.

A watch of a file itself would be of its inode, and end when an editor puts another one in its place (inotify(7)). A file has
changed when a writer has closed it or it was moved in, so that a half-written one is never read.

The owner calls ``changed`` when the descriptor is readable, and ``sweep`` now and then for what inotify does not tell: that a
directory has appeared, or that a path leads to another one. Neither waits.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from relevo.host import libc
from relevo.host.files.regular_file import open_regular

IN_CLOSE_WRITE: Final = 0x8
IN_MOVED_FROM: Final = 0x40
IN_MOVED_TO: Final = 0x80
IN_DELETE: Final = 0x200
IN_Q_OVERFLOW: Final = 0x4000
IN_IGNORED: Final = 0x8000
IN_MASK_ADD: Final = 0x20000000
"""Leaves the mask of a present watch in force, instead of replacing it while events may come."""
WATCHED: Final = IN_CLOSE_WRITE | IN_MOVED_FROM | IN_MOVED_TO | IN_DELETE

_EVENT: Final = struct.Struct("iIII")
"""``struct inotify_event``: the watch, what happened, a cookie, and the length of the name that follows."""
_READ_SIZE: Final = 1 << 16
_UNWATCHED: Final = 0
"""In place of a watch, for a directory that is missing or cannot be watched. The kernel numbers watches from 1."""


class _Entry(NamedTuple):
    """A name in a directory. The directory is known by its watch, which is the same for all paths to it: /run and /var/run."""

    watch: int
    name: str


class FileWatcher:
    """Watches files by their directories."""

    def __init__(self) -> None:
        self._descriptor = _open()
        self._entries: dict[str, set[_Entry]] = {}  # by file

    def fileno(self) -> int:
        """Return the inotify descriptor: it is readable when ``changed`` has something to tell."""
        return self._descriptor

    def close(self) -> None:
        """Close the descriptor, and with it all watches."""
        os.close(self._descriptor)

    def watch(self, files: Iterable[str]) -> None:
        """Watch these files instead of the former ones. ``fileno`` is another descriptor afterwards."""
        os.close(self._descriptor)  # and with it the former watches, and what they had to tell
        self._descriptor = _open()
        self._entries = {file: self._watch_file(file) for file in files}

    def changed(self) -> list[str]:
        """Read the waiting events; return the files that may have changed."""
        touched: set[_Entry] = set()
        events_lost = False
        for entry, mask in self._events():
            touched.add(entry)
            events_lost |= bool(mask & (IN_Q_OVERFLOW | IN_IGNORED))  # the queue was full, or a directory is gone
        files = [file for file, entries in self._entries.items() if events_lost or entries & touched]
        self._entries |= {file: self._watch_file(file) for file in files}  # a link may lead elsewhere now
        return files

    def sweep(self) -> list[str]:
        """Follow every path anew; return the files that lie elsewhere now, and those that cannot be watched."""
        former, self._entries = self._entries, {file: self._watch_file(file) for file in self._entries}
        return [
            file
            for file, entries in self._entries.items()
            if entries != former[file] or any(entry.watch == _UNWATCHED for entry in entries)
        ]

    def _watch_file(self, file: str) -> set[_Entry]:
        """Watch the entry of a file and, if that is a link, the one that it leads to: writers close the latter."""
        entries = set()
        for folder, name in map(os.path.split, (file, os.path.realpath(file))):
            try:
                watch = libc.add_inotify_watch(self._descriptor, folder or os.curdir, WATCHED | IN_MASK_ADD)
            except OSError:
                watch = _UNWATCHED
            entries.add(_Entry(watch, name))
        return entries

    def _events(self) -> Iterator[tuple[_Entry, int]]:
        """Yield the entry and the mask of each waiting event."""
        while True:
            try:
                data = os.read(self._descriptor, _READ_SIZE)
            except BlockingIOError:
                return
            end = 0
            while end < len(data):
                watch, mask, _cookie, length = _EVENT.unpack_from(data, end)
                end += _EVENT.size + length
                yield _Entry(watch, os.fsdecode(data[end - length : end].rstrip(b"\0"))), mask


def _open() -> int:
    """Return an inotify descriptor. If this user may have no more, return one that stays silent: ``sweep`` then does the work."""
    try:
        return libc.open_inotify()
    except OSError:
        return os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)


def read_beginning(path: str, length: int) -> bytes | None:
    """Return the first ``length`` bytes of a regular file, ``None`` if there is none: a pipe, a directory or a device is none."""
    try:
        with open_regular(path) as file:
            return file.read(length)
    except (OSError, ValueError):
        return None
