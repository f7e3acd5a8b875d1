"""The supervisor's access to the state directory. It handles the faults of the disk in the same way for every file.

    the disk is full or read-only   the change stays pending (``state_file``), is retried, and raises one problem
    the disk is stalled             the same, because changes are queued here, and written in a thread
    a file is damaged               it is kept as NAME.damaged, its intact parts are written back, and a problem names it
    a file belongs to another user  it is left for the next start, unless a change must replace it; a problem names it
    a file is known to be stale     its content is not used

The mail process writes the alert queue itself, and passes the changes that it cannot write to the supervisor.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from relevo.fsm.reporting import Incident, Reporter, raise_or_clear
from relevo.host.files.disk_thread import BRIEF_WAIT_S, STALLED, DiskThread, Work
from relevo.host.files.state_dir import FORMAT, StateMarker, decode_marker, unreadable_reason
from relevo.host.files.state_file import Change, StateFile, StateName, damaged_path, unsaved_names
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.wire.damaged_json import is_json

RETRY_S: Final = 5.0
MAX_LINES_BYTES: Final = 32 << 20
"""Maximum number of bytes that are read from a file of lines. A larger file is foreign, and must not cost time or memory."""
_SUBJECT: Final = "state directory"
_RESOURCE_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""Read errors that do not indicate a damaged file."""

T = TypeVar("T")
CallLater = Callable[[float, Callable[[], None]], object]
"""Schedules a function to be called after a delay in seconds."""
ReportLoss = Callable[[str], None]


def _call_later(delay_s: float, work: Callable[[], None]) -> None:
    asyncio.get_running_loop().call_later(delay_s, work)


class StateStore:
    """The files in ``directory``. ``runtime`` is the run directory. A name is a ``StateName``, or a path below one.

    After ``start``, only the methods under "reading" access the disk in the event loop. They are meant for a start or a reload.
    """

    def __init__(self, directory: Path, runtime: Path, report: Reporter, call_later: CallLater = _call_later) -> None:
        self.directory = directory
        self._runtime = runtime
        self._report = report
        self._call_later = call_later
        self._files: dict[str, StateFile] = {}  # those that have a check or a pending change
        # The latest change of a file is in ``_queued``, otherwise in ``_writing``, otherwise in its ``StateFile``.
        self._queued: dict[str, Change] = {}
        self._writing: dict[str, Change] = {}  # the writer removes each change after its attempt
        self._jobs: dict[str, Work] = {}  # the writer's other work, by a key that merges repeated requests
        self._writer = DiskThread(self._take_work, self._update_problems)
        self._recorder = DiskThread(self._take_unsaved)  # writes to the run directory while the writer is stalled
        self._incidents: list[str] = []  # the writer must not report them itself
        self._checks: dict[str, Callable[[], object]] = {}  # each repairs its file if that is damaged
        self._documents: dict[str, bytes | None] = {}  # the intact content of each loaded file, for a repair
        self._retry_pending = False  # one timer is enough, however many writes fail
        self._write_error = ""
        self._unreadable = ""
        self._damage: dict[Path, tuple[StateFile, str]] = {}  # by the path under which the damaged file is kept
        self._read_error = ""

    def open(self, daemon_name: str) -> None:
        """Write the changes that the previous daemon could not write, and the marker. Call this before any other method."""
        self._unreadable = unreadable_reason(self.directory)
        for name in unsaved_names(self._runtime):
            self._file(name).recover()
        marker = StateMarker(FORMAT, daemon_name)
        if self.load(StateName.MARKER, decode_marker) != marker:
            self.write(StateName.MARKER, msgspec.json.encode(marker), invalidates=False)
        self.flush()

    def start(self) -> None:
        """From now on, write in a thread."""
        self._writer.start()
        self._recorder.start()

    def close(self) -> None:
        """Leave the files intact and up to date for the next daemon, if the disk allows it. Call ``wait`` afterwards."""
        self.check()
        self.flush()

    # -- reading -----------------------------------------------------------------------------------------------

    def read(self, name: str) -> bytes | None:
        """Return the content of a document; ``None`` if it does not exist. Raise ``OSError`` if it cannot be read."""
        if change := self._queued.get(name) or self._writing.get(name):
            return change.content
        return self._file(name).read()

    def exists(self, name: StateName) -> bool:
        """Whether a file is on the disk. This may be called before ``open``."""
        return os.path.lexists(self.directory / name)

    def is_stale(self, name: StateName) -> bool:
        """Whether a file lacks a change of a previous daemon, because the disk was full."""
        return self._file(name).is_stale()

    def load(
        self,
        name: StateName,
        decode: Callable[[bytes], T],
        salvage: Callable[[bytes], T | None] = lambda _: None,
        report_loss: ReportLoss | None = None,
    ) -> T | None:
        """Return a JSON document; ``None`` if it is missing or stale. From now on, ``check`` repairs the file.

        ``decode`` raises ``ValueError`` for a damaged file, and ``salvage`` then returns its intact parts. ``report_loss``
        replaces the usual report of a damaged or stale file.
        """
        file, content = self._file(name), None
        self._checks[name], self._documents[name] = partial(self._check_document, name, decode), None
        file.accept()
        if file.is_stale():
            cause = "the disk was full, so it lacks the last changes of the previous daemon"
            self.replace_damaged(name, None, cause, report_loss or self._report_ignored)
            return None
        try:
            content = self.read(name)
            value = None if content is None else decode(content)
        except PermissionError as error:
            self._leave_unreadable(file, error)
            self._update_problems()
            if report_loss is not None:
                report_loss(f"cannot read it ({error.strerror}); change its owner, and restart the daemon")
            return None
        except (OSError, ValueError, RecursionError) as error:
            value = salvage(content or b"")
            self.replace_damaged(name, msgspec.json.encode(value) if value else None, _cause(error), report_loss)
        else:
            self._documents[name] = content
        return value

    def load_lines(self, name: StateName) -> list[bytes]:
        """Return the intact lines of a file that has a JSON value in each line. From now on, ``check`` repairs the file."""
        self._checks[name] = partial(self._check_lines, name)
        lines = self._check_lines(name)
        self._request(f"flush {name}", self._file(name).flush)
        return lines

    def read_lines(self, name: StateName) -> list[bytes]:
        """Return the intact lines of a loaded file. This repairs nothing, so any thread may call it."""
        with contextlib.suppress(OSError):
            return list(filter(is_json, (self._file(name).read(MAX_LINES_BYTES) or b"").splitlines()))
        return []

    def _check_lines(self, name: StateName) -> list[bytes]:
        file = self._file(name)
        file.accept()
        try:
            lines = (file.read(MAX_LINES_BYTES) or b"").splitlines()
        except PermissionError as error:
            self._leave_unreadable(file, error)
            return []
        except OSError as error:
            if error.errno not in _RESOURCE_ERRORS:
                self._stage_repair(name, None, _cause(error))
            return []
        intact = list(filter(is_json, lines))
        if len(intact) < len(lines):
            cause = f"{len(lines) - len(intact)} of its {len(lines)} lines are not valid JSON"
            self._stage_repair(name, b"".join(line + b"\n" for line in intact) or None, cause)
        return intact

    # -- writing -----------------------------------------------------------------------------------------------

    def write(self, name: str, content: bytes | None, *, invalidates: bool = True, sync: bool = True) -> None:
        """Replace a file, or remove it if ``content`` is ``None``. ``Change`` describes the options."""
        self._enqueue(name, Change(content, invalidates=invalidates, sync=sync))

    def append(self, name: StateName, lines: bytes) -> None:
        self._enqueue(name, Change(lines, append=True))

    def rotate(self, name: StateName, older: StateName, limit: int) -> None:
        """Rename a file to ``older`` if it has reached ``limit`` bytes. If that fails, the next call tries again."""
        self._request(f"rotate {name}", partial(self._rotate, name, older, limit))

    def flush(self) -> None:
        """Try to write all pending changes."""
        self._request("flush", self._flush_all)

    async def wait(self) -> None:
        """Wait until the changes so far are written, have failed, or have stalled. ``write_error`` then has the result."""
        if not await self._writer.wait():
            await self._recorder.wait(BRIEF_WAIT_S)

    def write_error(self, name: StateName) -> str:
        """Return why a file lacks its last change; empty if it is up to date."""
        if name in self._queued or name in self._writing:
            return f"{self.directory / name}: {STALLED}"
        return self._file(name).error

    def _enqueue(self, name: str, change: Change) -> None:
        self._queued[name] = change.after(self._queued.pop(name, None), is_limited=self._writer.is_stalled)
        self._writer.request()
        if self._writer.is_stalled:
            self._recorder.request()

    def _request(self, key: str, job: Work) -> None:
        self._jobs[key] = job
        self._writer.request()

    def _take_work(self) -> Work:
        self._files = {name: file for name, file in self._files.items() if file.is_pending or name in self._checks}
        self._writing, self._queued = self._queued, {}
        jobs, self._jobs = self._jobs, {}
        return partial(self._write_all, list(jobs.values()))

    def _take_unsaved(self) -> Work:
        unsaved = self._writing.copy()
        unsaved |= {name: change.after(unsaved.get(name), is_limited=True) for name, change in self._queued.items()}

        def record() -> None:
            for name, change in unsaved.items():
                StateFile(self.directory, self._runtime, name).record_unsaved(change)

        return record

    def _retry(self) -> None:
        self._retry_pending = False
        self.flush()

    def _file(self, name: str) -> StateFile:
        return self._files.get(name) or self._files.setdefault(name, StateFile(self.directory, self._runtime, name))

    # -- in the writer's thread --------------------------------------------------------------------------------

    def _write_all(self, jobs: list[Work]) -> None:
        # Removals come last: merging may have moved the change that makes a file obsolete behind the removal of that file.
        for name, change in sorted(self._writing.items(), key=lambda entry: entry[1].content is None):
            self._check(name)
            self._stage(name, change).flush()
            del self._writing[name]
        for job in jobs:
            job()

    def _stage(self, name: str, change: Change) -> StateFile:
        if name in self._documents:
            self._documents[name] = change.content
        file = self._file(name)
        file.stage(change)
        return file

    def _flush_all(self) -> None:
        for file in list(self._files.values()):
            file.flush()

    def _rotate(self, name: StateName, older: StateName, limit: int) -> None:
        self._check(older)
        current, previous = self._file(name), self._file(older)
        if not current.is_pending and not previous.is_pending:
            current.rotate(previous, limit)

    def _check_all(self) -> None:
        for name in list(self._checks):
            self._check(name)
        for kept, (file, _) in list(self._damage.items()):
            if not file.is_damaged and not os.path.lexists(kept):
                del self._damage[kept]

    # -- damage ------------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Repair the loaded files that were damaged since their last use. This costs one stat(2) for each."""
        self._request("check", self._check_all)

    async def check_briefly(self) -> None:
        """Check the files for a status, which must not wait for a slow disk."""
        self.check()
        await self._writer.wait(BRIEF_WAIT_S)

    def replace_damaged(self, name: str, content: bytes | None, cause: str, report_loss: ReportLoss | None = None) -> None:
        """Keep a damaged file under another name, write ``content`` in its place, and report it."""
        self._stage_repair(name, content, cause, report_loss)
        self._request(f"flush {name}", self._file(name).flush)

    def _stage_repair(self, name: str, content: bytes | None, cause: str, report_loss: ReportLoss | None = None) -> None:
        file = self._file(name)
        kept = damaged_path(file.path)
        text = f"{file.path} is damaged ({cause}), and is kept as {kept.name}"
        if report_loss is None:
            self._damage[kept] = file, text
            self._incidents.append(text)  # the problem names only the latest file
        else:
            report_loss(text)
        file.is_damaged = True
        self._stage(name, Change(content, invalidates=False))

    def _leave_unreadable(self, file: StateFile, error: PermissionError) -> None:
        """Report a file that may be intact. Its content is unknown, so a change that replaces it keeps it as a damaged file."""
        file.is_damaged = True
        self._unreadable = unreadable_reason(self.directory) or f"{file.path}: {error.strerror}"

    def _check(self, name: str) -> None:
        if name in self._checks and self._file(name).was_modified():
            self._checks[name]()
            self._file(name).flush()

    def _check_document(self, name: StateName, decode: Callable[[bytes], object]) -> None:
        """Restore a damaged document from memory. A valid one, such as a restored backup, is left for the next start."""
        file = self._files[name]
        try:
            file.accept()
            if (content := file.read_disk()) is not None:
                decode(content)
        except PermissionError as error:
            self._leave_unreadable(file, error)
        except (OSError, ValueError, RecursionError) as error:
            if getattr(error, "errno", None) not in _RESOURCE_ERRORS:
                self._stage_repair(name, self._documents[name], _cause(error))

    # -- problems ----------------------------------------------------------------------------------------------

    def _report_ignored(self, text: str) -> None:
        self._report(Incident(text, kind=IncidentKind.IGNORED))

    def _update_problems(self) -> None:
        while self._incidents:
            self._report_ignored(self._incidents.pop(0))
        write_error = next((file.error for file in list(self._files.values()) if file.error), "")
        if write_error and not self._retry_pending:
            self._retry_pending = True
            self._call_later(RETRY_S, self._retry)
        if self._writer.is_stalled:
            write_error = f"{self.directory}: {STALLED}"
            self._recorder.request()
        if write_error != self._write_error:
            self._write_error = write_error
            self._report(raise_or_clear(Kind.STATE_NOT_SAVED, _SUBJECT, write_error))
        read_error = self._unreadable or next((text for _, text in reversed(list(self._damage.values()))), "")
        if read_error != self._read_error:
            self._read_error = read_error
            self._report(raise_or_clear(Kind.STATE_NOT_READ, _SUBJECT, read_error))


def _cause(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)
