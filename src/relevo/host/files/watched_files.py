"""Watches files for changes, using inotify on their directories.

A watch on the file itself would follow its inode, and end when an editor replaces the file (inotify(7)). A change is reported
when a writer closes the file or it is moved into place, so a half-written file is never read.

The owner calls ``changed`` when the descriptor is readable. It calls ``sweep`` periodically for changes that inotify does not
report: a directory was created, or a path now resolves to another directory. Neither call blocks.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from relevo.host import libc
from relevo.host.files.open_regular_file import open_regular

IN_CLOSE_WRITE: Final = 0x8
IN_MOVED_FROM: Final = 0x40
IN_MOVED_TO: Final = 0x80
IN_DELETE: Final = 0x200
IN_Q_OVERFLOW: Final = 0x4000
IN_IGNORED: Final = 0x8000
IN_MASK_ADD: Final = 0x20000000
"""Keeps the mask of an existing watch instead of replacing it while events may arrive."""
WATCHED: Final = IN_CLOSE_WRITE | IN_MOVED_FROM | IN_MOVED_TO | IN_DELETE

_EVENT: Final = struct.Struct("iIII")
"""``struct inotify_event``: the watch, the event mask, a cookie, and the length of the name that follows."""
_READ_SIZE: Final = 1 << 16
_UNWATCHED: Final = 0
"""Placeholder for a directory that is missing or cannot be watched. Real watch descriptors start at 1."""


class _Entry(NamedTuple):
    """A directory entry. The watch identifies the directory, and is the same for all paths to it (/run and /var/run)."""

    watch: int
    name: str


class FileWatcher:
    def __init__(self) -> None:
        self._descriptor = _open()
        self._entries: dict[str, set[_Entry]] = {}  # by file

    def fileno(self) -> int:
        """Return the inotify descriptor, which is readable when ``changed`` has events to process."""
        return self._descriptor

    def close(self) -> None:
        os.close(self._descriptor)

    def watch(self, files: Iterable[str]) -> None:
        """Replace the set of watched files. This changes ``fileno``."""
        os.close(self._descriptor)  # also discards the previous watches and their pending events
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
        self._entries |= {file: self._watch_file(file) for file in files}  # a symlink may have a new target
        return files

    def sweep(self) -> list[str]:
        """Resolve every path again; return the files whose location has changed, and those that cannot be watched."""
        previous, self._entries = self._entries, {file: self._watch_file(file) for file in self._entries}
        return [
            file
            for file, entries in self._entries.items()
            if entries != previous[file] or any(entry.watch == _UNWATCHED for entry in entries)
        ]

    def _watch_file(self, file: str) -> set[_Entry]:
        """Watch the entry of a file and, for a symlink, that of its target, which is the one that writers close."""
        entries = set()
        for directory, name in map(os.path.split, (file, os.path.realpath(file))):
            try:
                watch = libc.add_inotify_watch(self._descriptor, directory or os.curdir, WATCHED | IN_MASK_ADD)
            except OSError:
                watch = _UNWATCHED
            entries.add(_Entry(watch, name))
        return entries

    def _events(self) -> Iterator[tuple[_Entry, int]]:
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
    """Return an inotify descriptor. At the per-user limit, return a dummy descriptor; ``sweep`` then detects changes."""
    try:
        return libc.open_inotify()
    except OSError:
        return libc.eventfd()


def read_head(path: str, length: int) -> bytes | None:
    """Return the first ``length`` bytes of a file; ``None`` if it is missing, unreadable or not a regular file."""
    try:
        with open_regular(path) as file:
            return file.read(length)
    except (OSError, ValueError):
        return None
