"""The original values of the kernel settings that this process has changed.

After ``open_record``, they are kept in an ``undo_record``. A process that replaces a killed one then restores the host's
values, and not those that its predecessor had set. The supervisor and each kernel data plane have a record of their own.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from relevo.host.files import undo_record

SUPERVISOR: Final = "main"
PAGE_BYTES: Final = 4096
"""The file is padded to this size. Overwriting it then needs no free space, and SIGKILL cannot interrupt that."""
_WRITTEN: Final = "written to "
"""Precedes the name of a setting in the entry with the values that Relevo may have left in it, one on each line."""


class OriginalSettings:
    """Values by the name of the setting. They are in the process's record if one is open, and otherwise in this object."""

    def __init__(self) -> None:
        self._unrecorded: dict[str, str] = {}

    @property
    def _values(self) -> dict[str, str]:
        return self._unrecorded if _record is None else _record.values

    def names(self, prefix: str) -> list[str]:
        return [name for name in list(self._values) if name.startswith(prefix)]

    def get(self, name: str) -> str | None:
        return self._values.get(name)

    def set(self, name: str, value: str | None) -> None:
        """Store a value, or delete it with ``None``. Raise ``OSError`` if the record cannot be written."""
        if value == self.get(name):
            return
        if value is None:
            del self._values[name]
        else:
            self._values[name] = value
        if _record is not None:
            _record.write()

    @contextlib.contextmanager
    def changing(self, name: str, *, original: str, current: str, new: str) -> Iterator[None]:
        """Enclose the change of a setting. The process may be killed before or after it, so both values count as written."""
        before = self.get(name), self.get(_WRITTEN + name)
        self.set(name, original)
        self.set(_WRITTEN + name, f"{current}\n{new}")
        try:
            yield
        except OSError:
            self.set(_WRITTEN + name, before[1])
            self.set(name, before[0])
            raise
        self.set(_WRITTEN + name, new)

    def has_written(self, name: str, value: str) -> bool:
        """Whether a changed setting with this value is still Relevo's."""
        written = self.get(_WRITTEN + name) or ""
        return value.split() in map(str.split, written.splitlines())

    def forget(self, name: str) -> None:
        """Delete the entries of a setting, after it has been restored."""
        self.set(_WRITTEN + name, None)
        self.set(name, None)


class _Record:
    """The file stays open and is overwritten in place, because a sandboxed worker has no access to the run directory."""

    def __init__(self, path: Path) -> None:
        self.values = undo_record.read(path, dict[str, str]) or {}
        self._scope = undo_record.current_scope()
        self._writing = threading.Lock()  # otherwise a thread could overwrite the file with an older state
        self.descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        try:
            self._size = max(PAGE_BYTES, os.fstat(self.descriptor).st_size)  # a sandbox may forbid this call later
            self.write()
        except OSError:
            os.close(self.descriptor)
            raise

    def write(self) -> None:
        with self._writing:
            content = undo_record.encode(self._scope, self.values).ljust(self._size)
            self._size = len(content)
            os.pwrite(self.descriptor, content, 0)


_record: _Record | None = None


def record_path(runtime: Path, owner: str) -> Path:
    return undo_record.path_of(runtime, f"{owner}-settings")


def has_changes(path: Path) -> bool:
    """Whether a record has settings to restore. Raise ``OSError`` if it cannot be read."""
    return bool(undo_record.read(path, dict[str, str]))


def open_record(path: Path) -> None:
    """Adopt the values in a record, and keep all further ones there. Raise ``OSError`` on failure."""
    global _record  # noqa: PLW0603 - kernel settings are global too
    _record = _Record(path)


def close_record() -> None:
    if _record is not None:
        os.close(_record.descriptor)
    _forget_record()


def _forget_record() -> None:
    global _record  # noqa: PLW0603
    _record = None


os.register_at_fork(after_in_child=_forget_record)  # a record has one writer
