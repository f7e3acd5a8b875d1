"""Writes the daemon's log. ``Journal`` chooses the destination from the first row that applies:

    under systemd, with keepalived's tags                  syslog
    under systemd, with a facility and no ``console``      syslog
    under systemd                                          standard error, as ``<6>Relevo: text``
    ``console``, or there is no syslog                     standard error, with a time stamp
    otherwise                                              syslog

Writing never blocks, so a stalled reader cannot stop the daemon. Lines that the destination does not accept are queued; beyond
``MAX_QUEUED`` they are dropped, and a later line reports how many. Only a thread can write to a regular file without blocking.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import stat
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from relevo.host.files.disk_thread import STALLED, DiskThread, Work
from relevo.host.files.path_security import open_file
from relevo.model.process import Processes
from relevo.non_utf8 import escape_character
from relevo.severity import Severity

_SOCKET: Final = "/dev/log"
_LOCAL: Final = {str(number): 16 + number for number in range(8)}
FACILITIES: Final = {"user": 1, "daemon": 3, **{f"local{name}": code for name, code in _LOCAL.items()}, **_LOCAL}
"""The codes of syslog's facilities (RFC 5424 §6.2.1). A bare digit is short for local0 to local7."""
_KEEPALIVED_TAGS: Final = {"vrrp": "Keepalived_vrrp", "balancer": "Keepalived_healthcheckers"}
"""The syslog tags of keepalived's child processes (its vrrp_daemon.c and check_daemon.c). Its parent uses "Keepalived"."""
MAX_LINE: Final = 4000
"""The longest line in bytes. A write of this size to a pipe is atomic (pipe(7), PIPE_BUF)."""
MAX_QUEUED: Final = 1000
MAX_FILE_BACKLOG: Final = 4 << 20
"""Maximum number of bytes that wait for a file. Ten thousand servers may log a line each before the thread runs."""
STDERR: Final = 2
_NO_READER_ERRNOS: Final = frozenset((errno.EPIPE, errno.EBADF, errno.EIO))


class _Line(msgspec.Struct, frozen=True):
    time: float
    severity: int
    tag: str
    text: str


class Journal:
    """The daemon's log.

    ``console`` selects standard error; under systemd it overrides ``facility``, which is a key of ``FACILITIES``.
    ``echo`` copies syslog lines to standard error.
    ``file`` receives a copy of every line; ``report_error`` receives the name of a file, and its error whenever that changes.
    ``as_keepalived`` holds the settings for keepalived's tags, which rsyslog rules and ``journalctl -t`` filter on.
    """

    def __init__(
        self,
        *,
        console: bool,
        echo: bool = False,
        facility: str = "",
        file: str = "",
        as_keepalived: Processes | None = None,
        report_error: Callable[[str, str], None] = lambda *_: None,
    ) -> None:
        self._copy = _LogFile(partial(append_lines, file), partial(report_error, file)) if file else None
        self._stderr = _LogFile(_append_to_stderr, partial(report_error, "on standard error"))  # if that is a regular file
        self._files = [each for each in (self._copy, self._stderr) if each]
        self._as_keepalived = as_keepalived
        self._syslog = _Syslog(FACILITIES.get(facility, FACILITIES["daemon"]))
        self._under_systemd = _stderr_is_journal()
        if self._under_systemd:  # the journal accepts a facility and a tag only through syslog, not stderr (sd-daemon(3))
            self._uses_syslog = as_keepalived is not None or (bool(facility) and not console)
        else:
            self._uses_syslog = not console
        self._echo = echo and not self._under_systemd  # the journal would get each line twice
        self._last_in_syslog: _Line | None = None  # must not be sent again while its echo is pending
        self._waiting: deque[_Line] = deque()
        self._dropped = 0  # lines dropped since the queue was full

    def start(self) -> None:
        """From now on, write to files in threads."""
        for file in self._files:
            file.thread.start()

    async def wait(self) -> bool:
        """Wait until the files have all lines, unless a disk is stalled. Return whether they do."""
        return all([await file.thread.wait() for file in self._files])

    @property
    def file_error(self) -> str:
        return next((file.error for file in self._files if file.error), "")

    def write(self, text: str, severity: int = Severity.INFO, process: str = "") -> bool:
        """Write or queue a line; return whether the queue is empty. Control characters are escaped: they could forge lines."""
        clean = "".join(char if char.isprintable() else escape_character(char) for char in text)
        line = _Line(time.time(), severity, self._tag(process), clean)
        if len(self._waiting) < MAX_QUEUED and not self._dropped:  # drop until the queue is empty, so that there is only one gap
            self._waiting.append(line)
        else:
            self._dropped += 1
        if self._copy:
            self._copy.add(_encode(_format_timestamped(line)))
        return self.flush()

    @property
    def is_dropping_lines(self) -> bool:
        return bool(self._dropped)

    def flush(self) -> bool:
        """Write the queued lines; return whether the queue is empty."""
        while self._waiting and self._put(self._waiting[0]):
            self._waiting.popleft()
            if self._dropped and not self._waiting:
                self._waiting.append(_gap(self._dropped, self._tag("")))
                self._dropped = 0
        return not self._waiting

    def _tag(self, process: str) -> str:
        settings = self._as_keepalived
        if settings is None:
            return f"Relevo_{process}" if process else "Relevo"
        parts = (_KEEPALIVED_TAGS.get(process, "Keepalived"), settings.net_namespace, settings.instance)
        return "_".join(part for part in parts if part)

    def _put(self, line: _Line) -> bool:
        """Write a line to its destination; return false if the write must be retried later."""
        if not self._uses_syslog:
            return self._to_stderr(_format_for_journal(line) if self._under_systemd else _format_timestamped(line))
        try:
            if line is not self._last_in_syslog and not self._syslog.send(line):
                return False
        except OSError:
            # Syslog is not running. A background daemon has no standard error either, so it waits for syslog to start.
            return not _stderr_is_null() and self._to_stderr(_format_timestamped(line))
        self._last_in_syslog = line
        return self._to_stderr(_format_timestamped(line)) if self._echo else True

    def _to_stderr(self, text: str) -> bool:
        status = _stat(STDERR)
        if status is None or not stat.S_ISREG(status.st_mode) or not self._stderr.thread.is_started:
            return _write_to_stderr(_encode(text))
        self._stderr.add(_encode(text))
        return True


class _LogFile:
    """The lines that wait for a regular file. ``append`` writes them, and returns the error or an empty string."""

    def __init__(self, append: Callable[[bytes], str], report_error: Callable[[str], None]) -> None:
        self.error = ""
        self.thread = DiskThread(self._take_work, self._update_error)
        self._append = append
        self._report_error = report_error
        self._backlog = bytearray()
        self._dropped = 0
        self._write_error = ""

    def add(self, line: bytes) -> None:
        if len(self._backlog) < MAX_FILE_BACKLOG:
            self._backlog += line
        else:
            self._dropped += 1
        self.thread.request()

    def _take_work(self) -> Work:
        if self._dropped:
            self._backlog += _encode(_format_timestamped(_gap(self._dropped, "Relevo")))
        lines, self._backlog, self._dropped = bytes(self._backlog), bytearray(), 0
        return partial(self._write, lines)

    def _write(self, lines: bytes) -> None:
        self._write_error = self._append(lines)

    def _update_error(self) -> None:
        error = STALLED if self.thread.is_stalled else self._write_error
        if error != self.error:
            self.error = error
            self._report_error(error)


class _Syslog:
    """A non-blocking connection to the local syslog daemon, opened on demand."""

    def __init__(self, facility: int) -> None:
        self._facility = facility
        self._socket: socket.socket | None = None

    def send(self, line: _Line) -> bool:
        """Send a line (RFC 3164 §4.1); return whether it was accepted. ``OSError`` if no daemon listens."""
        priority = self._facility * 8 + line.severity
        stamp = time.strftime("%b %e %H:%M:%S", time.localtime(line.time))
        data = f"<{priority}>{stamp} {line.tag}[{os.getpid()}]: {line.text}".encode()[:MAX_LINE]
        for _attempt in range(2):  # the second attempt reconnects, as syslog may have been restarted
            if self._socket is None:
                self._socket = _connect()
            try:
                # On a stream a NUL ends the line, as with syslog(3). Linux does not split a write of this size.
                self._socket.send(data + b"\0" if self._socket.type == socket.SOCK_STREAM else data)
            except BlockingIOError:
                return False
            except OSError:
                self._socket.close()
                self._socket = None
            else:
                return True
        return False


def _connect(kind: int = socket.SOCK_DGRAM) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, kind | socket.SOCK_NONBLOCK)
    try:
        sock.connect(_SOCKET)
    except OSError as error:
        sock.close()
        if error.errno == errno.EPROTOTYPE and kind == socket.SOCK_DGRAM:  # such as syslog-ng with unix-stream()
            return _connect(socket.SOCK_STREAM)
        raise
    return sock


def _gap(dropped: int, tag: str) -> _Line:
    text = f"{dropped} log lines were dropped: the log destination was not accepting them"
    return _Line(time.time(), Severity.WARNING, tag, text)


def _encode(line: str) -> bytes:
    return line.encode()[:MAX_LINE] + b"\n"


def _format_for_journal(line: _Line) -> str:
    return f"<{line.severity}>{line.tag}: {line.text}"


def _format_timestamped(line: _Line) -> str:
    stamp = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(line.time)) + f".{int(line.time * 1000) % 1000:03d}"
    mark = "" if line.severity >= Severity.INFO else f"{Severity(line.severity).name.lower()}: "
    return f"{stamp} {line.tag}: {mark}{line.text}"


def append_lines(path: str, lines: bytes) -> str:
    """Append all the lines or none; return the error, or an empty string. The file is reopened each time, for logrotate."""
    # Links are rejected: in a directory that other users can write to, a link could make root write to any file.
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        with open(open_file(path, flags), "ab", buffering=0) as file:
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode) or status.st_uid != os.geteuid() or status.st_nlink > 1:
                return "not a regular file with a single link, owned by the daemon's user"
            if (written := file.write(lines)) < len(lines):
                file.truncate(file.tell() - written)  # a partial line would corrupt the next one
                return os.strerror(errno.ENOSPC)
    except OSError as error:
        return "symbolic links are not allowed" if error.errno == errno.ELOOP else error.strerror or str(error)
    return ""


def _append_to_stderr(lines: bytes) -> str:
    try:
        while lines:  # a nearly full disk causes a short write, and only the next write fails
            lines = lines[os.write(STDERR, lines) :]
    except OSError as error:
        return error.strerror or str(error)
    return ""


def _write_to_stderr(data: bytes) -> bool:
    """Write a line without blocking; return false if it must be retried. Without any reader, the line is discarded."""
    try:  # O_NONBLOCK is not set, because it would affect every process that shares the descriptor, such as the shell
        if stat.S_ISSOCK(os.fstat(STDERR).st_mode):
            with socket.socket(fileno=os.dup(STDERR)) as sock:
                sock.send(data, socket.MSG_DONTWAIT)
        elif select.select((), (STDERR,), (), 0)[1]:
            os.write(STDERR, data)
        else:
            return False
    except OSError as error:
        return error.errno in _NO_READER_ERRNOS
    return True


def _stderr_is_journal() -> bool:
    """Whether standard error is systemd's journal. The variable alone may be inherited past a redirection (systemd.exec(5))."""
    stderr = _stat(STDERR)
    return stderr is not None and os.environ.get("JOURNAL_STREAM") == f"{stderr.st_dev}:{stderr.st_ino}"


def _stderr_is_null() -> bool:
    stderr, null = _stat(STDERR), _stat(os.devnull)
    return stderr is None or (null is not None and stat.S_ISCHR(stderr.st_mode) and stderr.st_rdev == null.st_rdev)


def _stat(file: int | str) -> os.stat_result | None:
    try:
        return os.stat(file)
    except OSError:
        return None
