"""The on-disk queue of alerts. Files are written atomically, so the queue survives a daemon that is killed at any moment.

A rack failure causes ten thousand alerts within seconds, too many for one file each, so simultaneous alerts share a file:

    000000000001.mail                 alert 1
    000000000002-000000000900.mail    alerts 2 to 900, one per line
    000000000950-000000001700.mail    a batch that began at 901: it is renamed, not rewritten, as its alerts are sent
    000000001701.mail.part            an unfinished write: the next run removes it
    000000001702.mail.damaged         a file in which an alert was damaged: it is kept after the others are sent

The first line of a batch file lists the checksums of its alerts. They identify the intact alerts in a truncated or damaged file.
"""

from __future__ import annotations

import contextlib
import os
import re
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from relevo.host.files.state_file import damaged_path
from relevo.non_utf8 import decode_lossless, encode_lossless

MAX_ALERT_BYTES: Final = 1 << 20
"""Maximum bytes read back for one alert; a typical alert has about a thousand."""
MAX_BATCH_BYTES: Final = 16 << 20
"""Maximum bytes read back from a batch file."""
MAX_BATCH_ALERTS: Final = 1000
"""Maximum number of alerts in one batch file."""
_CHECKSUMS: Final = re.compile(rb"crc32( [0-9a-f]{8})+")


class Unsaved:
    """The changes to the queue directory that the disk rejected. The supervisor keeps them for the next mail process.

    000000000007.mail                      → the alert, which could not be written
    000000000003.mail@1798402992840633900  → "": it was sent, but its file with this modification time could not be removed
    """

    def __init__(self) -> None:
        self.entries: dict[str, str] = {}
        self.changes: dict[str, str | None] = {}  # since they were last sent to the supervisor; ``None`` for a removed entry

    def add(self, key: str, alert: str = "") -> None:
        if self.entries.get(key) != alert:
            self.entries[key] = self.changes[key] = alert

    def discard(self, key: str) -> None:
        if self.entries.pop(key, None) is not None:
            self.changes[key] = None


class Spool:
    """The alerts in ``directory``. An alert that cannot be written is kept in memory and in ``unsaved``, and is still sent.

    ``legacy_format`` describes the files of an earlier release: their suffix, and a function that converts their content.
    """

    def __init__(
        self,
        directory: Path,
        suffix: str = ".mail",
        legacy_format: tuple[str, Callable[[bytes], bytes]] | None = None,
        unsaved: Unsaved | None = None,
    ) -> None:
        self.directory = directory
        self.unsaved = unsaved or Unsaved()
        self._suffix = suffix
        self._legacy_format = legacy_format
        self._legacy_files: dict[int, str] = {}  # by the number that ``recover`` assigned
        self._batch_name = re.compile(rf"(\d{{1,18}})-(\d{{1,18}}){re.escape(suffix)}")
        self.errors = 0
        self.last_error = ""
        self._in_memory: dict[int, bytes] = {}
        self._batches: dict[int, _Batch] = {}  # alert number → its batch, if it is in one
        self._lines: tuple[str, list[bytes]] = ("", [])  # a cache: the path and lines of the last batch read
        self._damaged: set[int] = set()
        self._unsynced: list[str] = []
        self._next = 1

    def recover(self) -> list[int]:
        """Return the numbers of the alerts left by a previous run, oldest first. Remove incomplete files and sent alerts."""
        numbers: list[int] = []
        legacy_files: list[str] = []
        try:
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for path in self.directory.iterdir():
                if path.suffix == self._suffix and path.stem.isdecimal():
                    numbers.append(int(path.stem))
                elif self._legacy_format is not None and path.suffix == self._legacy_format[0]:
                    legacy_files.append(str(path))
                elif path.suffix == ".part":
                    self._unlink(str(path))
                elif (name := self._batch_name.fullmatch(path.name)) and 0 <= int(name[2]) - int(name[1]) < MAX_BATCH_ALERTS:
                    # The range is checked because the name of a foreign file could claim any number of alerts.
                    numbers += self._index(_Batch(str(path), int(name[1]), int(name[2])))
        except OSError as error:
            self._record_error(error)
        numbers += self._restore_unwritten(set(numbers))
        self._next = max(numbers, default=0) + 1
        for file in sorted(legacy_files):
            self._legacy_files[self._next] = file
            self._next += 1
        return self._without_sent([*self._legacy_files, *sorted(numbers)])

    def _restore_unwritten(self, on_disk: set[int]) -> list[int]:
        """Write the alerts that a previous process could not write, or keep them in memory. Return their numbers."""
        restored = []
        for key, alert in list(self.unsaved.entries.items()):
            stem = key.removesuffix(self._suffix)
            if not stem.isdecimal():
                continue
            if (number := int(stem)) not in on_disk:
                restored.append(number)
                if not self._write(self._path(number), encode_lossless(alert)):
                    self._in_memory[number] = encode_lossless(alert)
                    continue
            self.unsaved.discard(key)
        return restored

    def _without_sent(self, numbers: list[int]) -> list[int]:
        """Remove the alerts that a previous process sent but could not remove. Return the others."""
        suffixes = (self._suffix, self._legacy_format[0]) if self._legacy_format else (self._suffix,)
        known = {key for key in self.unsaved.entries if "@" in key and key.partition("@")[0].endswith(suffixes)}
        sent = {number for number in numbers if self._sent_key(number) in known} if known else set()
        for key in known:
            self.unsaved.discard(key)
        self.remove(*sent)  # adds the keys again if the disk is still read-only
        return [number for number in numbers if number not in sent]

    def _sent_key(self, number: int) -> str:
        """Identify an alert on disk. Numbers are reused, so the key includes the modification time of the file."""
        batch = self._batches.get(number)
        try:
            modified_ns = os.stat(self._file(number) if batch is None else batch.path).st_mtime_ns
        except OSError:
            return ""
        return f"{os.path.basename(self._file(number))}@{modified_ns}"

    def _keep_in_memory(self, number: int, mail: bytes) -> None:
        self._in_memory[number] = mail
        self.unsaved.add(os.path.basename(self._path(number)), decode_lossless(mail))

    def _index(self, batch: _Batch) -> set[int]:
        self._batches |= dict.fromkeys(batch.remaining, batch)
        return batch.remaining

    def add(self, mail: bytes) -> int:
        """Store an alert and return its number. It now survives a crash, and after ``sync`` also a power loss."""
        number, self._next = self._next, self._next + 1
        if not self._write(self._path(number), mail):
            self._keep_in_memory(number, mail)
        return number

    def add_all(self, mails: Sequence[bytes]) -> list[int]:
        """Store alerts, which must not contain line feeds, in batches; return their numbers."""
        if len(mails) == 1:
            return [self.add(mails[0])]
        numbers: list[int] = []
        for start in range(0, len(mails), MAX_BATCH_ALERTS):
            batch = mails[start : start + MAX_BATCH_ALERTS]
            first, self._next = self._next, self._next + len(batch)
            path = self._path(first, self._next - 1)
            if self._write(path, b"\n".join([b" ".join([b"crc32", *map(_checksum, batch)]), *batch])):
                self._index(_Batch(path, first, self._next - 1))
            else:
                for number, mail in enumerate(batch, first):
                    self._keep_in_memory(number, mail)
            numbers += range(first, self._next)
        return numbers

    def _write(self, path: str, text: bytes) -> bool:
        part = f"{path}.part"  # renamed when complete, so that a crash leaves no partial alert
        try:
            descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
            try:
                view = memoryview(text)
                while view:  # a nearly full disk causes a short write, and only the next write fails
                    view = view[os.write(descriptor, view) :]
            finally:
                os.close(descriptor)
            os.rename(part, path)
        except OSError as error:
            self._record_error(OSError(error.errno, error.strerror))  # without the path, so that repeats are logged only once
            with contextlib.suppress(OSError):
                os.unlink(part)
            return False
        self._unsynced.append(path)
        return True

    def sync(self) -> bool:
        """Flush the new files to disk; return whether there were any. This is slow, and may run in another thread."""
        added, self._unsynced = self._unsynced, []
        if not added:
            return False
        for path in (*added, str(self.directory)):  # the directory too, for the file names (fsync(2))
            try:
                descriptor = os.open(path, os.O_RDONLY)
            except OSError:
                continue  # it was sent meanwhile
            try:
                os.fsync(descriptor)
            except OSError as error:
                self._record_error(error)
            finally:
                os.close(descriptor)
        return True

    def read(self, number: int) -> bytes | None:
        """Return an alert; ``None`` if it does not exist or cannot be read."""
        if number in self._in_memory:
            return self._in_memory[number]
        batch = self._batches.get(number)
        try:
            if batch is None:
                with open(self._file(number), "rb") as file:
                    mail = file.read(MAX_ALERT_BYTES)
                return self._legacy_format[1](mail) if self._legacy_format is not None and number in self._legacy_files else mail
            if self._lines[0] != batch.path:
                with open(batch.path, "rb") as file:
                    self._lines = (batch.path, _alerts_in(file.read(MAX_BATCH_BYTES)))
        except OSError as error:
            self._record_error(error)
            return None
        # Counted from the end, because the first number in the file's name grows while its lines stay.
        lines, from_end = self._lines[1], batch.last - number + 1
        return lines[-from_end] if from_end <= len(lines) else b""

    def contains(self, number: int) -> bool:
        """Whether an alert exists, readable or not."""
        batch = self._batches.get(number)
        return number in self._in_memory or os.path.exists(self._file(number) if batch is None else batch.path)

    def mark_damaged(self, number: int) -> str:
        """Keep the file of a damaged alert instead of deleting it. Return its name, or nothing if it is already marked."""
        if (batch := self._batches.get(number)) is not None:
            was_marked, batch.is_damaged = batch.is_damaged, True
        else:
            was_marked = number in self._damaged
            self._damaged.add(number)
        return "" if was_marked else os.path.basename(self._file(number) if batch is None else batch.path)

    def remove(self, *numbers: int) -> None:
        """Delete alerts. A batch file is renamed after its first remaining alert, and deleted when none remains."""
        touched: dict[_Batch, list[str]] = {}  # with the keys of the removed alerts
        for number in numbers:
            if self._in_memory.pop(number, None) is not None:
                self.unsaved.discard(os.path.basename(self._path(number)))
                continue
            key = self._sent_key(number)
            if (batch := self._batches.pop(number, None)) is not None:
                batch.remaining.discard(number)
                touched.setdefault(batch, []).append(key)
            elif not self._unlink(self._file(number), is_damaged=number in self._damaged):
                self._record_sent([key])
        for batch, keys in touched.items():
            if not (self._rename(batch) if batch.remaining else self._unlink(batch.path, is_damaged=batch.is_damaged)):
                self._record_sent(keys)

    def _record_sent(self, keys: list[str]) -> None:
        for key in filter(None, keys):
            self.unsaved.add(key)

    def _rename(self, batch: _Batch) -> bool:
        if (first := min(batch.remaining)) == batch.first:
            return True
        path = self._path(first, batch.last)
        try:
            os.rename(batch.path, path)
        except OSError as error:
            self._record_error(error)
            return False
        self._unsynced.append(path)
        batch.first, batch.path = first, path
        return True

    def _unlink(self, path: str, *, is_damaged: bool = False) -> bool:
        try:
            if is_damaged:
                os.rename(path, damaged_path(Path(path)))
            else:
                Path(path).unlink(missing_ok=True)
        except OSError as error:
            self._record_error(error)
            return False
        return True

    def _file(self, number: int) -> str:
        return self._legacy_files.get(number) or self._path(number)

    def _path(self, first: int, last: int | None = None) -> str:
        name = f"{first:012d}" if last is None else f"{first:012d}-{last:012d}"
        return f"{self.directory}/{name}{self._suffix}"

    def _record_error(self, error: OSError) -> None:
        self.errors += 1
        self.last_error = f"{error.filename}: {error.strerror}" if error.filename else f"{error.strerror}"


class _Batch:
    """A batch file, named after ``first`` and ``last``. ``remaining`` holds the numbers of the alerts not yet removed."""

    __slots__ = ("first", "is_damaged", "last", "path", "remaining")

    def __init__(self, path: str, first: int, last: int) -> None:
        self.path = path
        self.first = first
        self.last = last
        self.remaining = set(range(first, last + 1))
        self.is_damaged = False


def _checksum(alert: bytes) -> bytes:
    return b"%08x" % zlib.crc32(alert)


def _alerts_in(batch: bytes) -> list[bytes]:
    """Return the alerts of a batch file. One that does not match its checksum is empty."""
    lines = batch.split(b"\n")
    if not _CHECKSUMS.fullmatch(lines[0]):
        return lines
    intact = {_checksum(line): line for line in lines[1:]}
    return [intact.get(checksum, b"") for checksum in lines[0].split()[1:]]
