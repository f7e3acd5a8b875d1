"""Writes the daemon's log: to the journal or syslog if there is one, else to standard error. Priorities are those of syslog.

Writing never blocks, so a stalled reader cannot stop the daemon. Lines that it does not accept are queued; beyond ``MAX_WAITING``
they are dropped, and a later line says how many.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import stat
import time
from collections import deque
from typing import Final

import msgspec

from relevo.model.process import Processes
from relevo.octets import written_out
from relevo.severity import Severity

_SOCKET: Final = "/dev/log"
_FACILITY_DAEMON: Final = 3
FACILITIES: Final = {
    "user": 1,
    "daemon": _FACILITY_DAEMON,
    **{f"local{number}": 16 + number for number in range(8)},
    **{str(number): 16 + number for number in range(8)},
}
_KEEPALIVED_TAGS: Final = {"director": "Keepalived_vrrp", "balancer": "Keepalived_healthcheckers"}
"""The names under which keepalived's children log (its vrrp_daemon.c and check_daemon.c); its first process is "Keepalived"."""
MAX_LINE: Final = 4000
"""Bytes of a line: a pipe takes so many at once or not at all (pipe(7), PIPE_BUF)."""
MAX_WAITING: Final = 1000
STDERR: Final = 2
_NOBODY_READS: Final = frozenset((errno.EPIPE, errno.EBADF, errno.EIO))


class _Line(msgspec.Struct, frozen=True):
    time: float
    severity: int
    tag: str
    text: str


class Journal:
    """A log destination. ``console`` forces standard error; ``facility`` is syslog's: local0 to local7, user or daemon.

    ``file`` gets every line besides; ``file_error`` says why it has not got the last one. With the settings of a daemon
    ``as_keepalived``, lines have that program's tags and go its way, by syslog: rules of rsyslog and ``journalctl -t`` select by
    them. With ``echo``, standard error gets what syslog gets.
    """

    def __init__(
        self, *, console: bool, echo: bool = False, facility: str = "", file: str = "", as_keepalived: Processes | None = None
    ) -> None:
        self.file_error = ""
        self._file = file
        self._as_keepalived = as_keepalived
        self._facility = FACILITIES.get(facility, _FACILITY_DAEMON)
        self._socket: socket.socket | None = None
        self._in_journal = _stderr_is_journal()
        # The journal behind standard error takes no facility and no tag (sd-daemon(3)); its socket for syslog does.
        self._by_stderr = console
        if self._in_journal:
            self._by_stderr = as_keepalived is None and (console or not facility)
        self._echo = echo and not self._in_journal  # which would have each line twice
        self._sent: _Line | None = None  # syslog has it, and its echo may still wait
        self._waiting: deque[_Line] = deque()
        self._lost = 0

    def write(self, text: str, severity: int = Severity.INFO, process: str = "") -> bool:
        """Write one line, or let it wait; return whether none waits. Nobody can forge lines: control characters are escaped."""
        clean = "".join(c if c.isprintable() else written_out(c) for c in text)
        line = _Line(time.time(), severity, self._tag(process), clean)
        if self._file:
            self.file_error = _append(self._file, _for_people(line))
        if len(self._waiting) < MAX_WAITING and not self._lost:  # one gap, at the place of the line that counts it
            self._waiting.append(line)
        else:
            self._lost += 1
        return self.flush()

    @property
    def loses_lines(self) -> bool:
        """Whether so many lines wait that further ones are lost."""
        return bool(self._lost)

    def flush(self) -> bool:
        """Write the lines that wait; return whether all have been taken."""
        while self._waiting and self._put(self._waiting[0]):
            self._waiting.popleft()
            if self._lost and not self._waiting:
                text = f"{self._lost} log lines are lost: nobody took them"
                self._waiting.append(_Line(time.time(), Severity.WARNING, self._tag(""), text))
                self._lost = 0
        return not self._waiting

    def _tag(self, process: str) -> str:
        if (daemon := self._as_keepalived) is not None:
            return "_".join(filter(None, (_KEEPALIVED_TAGS.get(process, "Keepalived"), daemon.net_namespace, daemon.instance)))
        return f"Relevo_{process}" if process else "Relevo"

    def _put(self, line: _Line) -> bool:
        if self._by_stderr:
            return _write_to_stderr(_for_journal(line) if self._in_journal else _for_people(line))
        try:
            if line is not self._sent and not self._send(line):
                return False
        except OSError:  # there is no syslog, or no longer
            # A daemon in the background has nothing there: its lines wait for a syslog that starts later.
            return not _stderr_is_null() and _write_to_stderr(_for_people(line))
        self._sent = line
        return not self._echo or _write_to_stderr(_for_people(line))

    def _send(self, line: _Line) -> bool:
        """Send a line to syslog; return whether it was taken. ``OSError`` if nobody is there."""
        stamp = time.strftime("%b %e %H:%M:%S", time.localtime(line.time))
        data = f"<{self._facility * 8 + line.severity}>{stamp} {line.tag}[{os.getpid()}]: {line.text}".encode()[:MAX_LINE]
        for _ in range(2):  # the second time to one that was started again
            if self._socket is None:
                self._socket = _connected()
            try:
                # On a stream a NUL ends the line, as with syslog(3). Linux takes so few bytes at once or not at all.
                self._socket.send(data + b"\0" if self._socket.type == socket.SOCK_STREAM else data)
            except BlockingIOError:
                return False
            except OSError:
                self._socket.close()
                self._socket = None
            else:
                return True
        return False


def _connected(kind: int = socket.SOCK_DGRAM) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, kind | socket.SOCK_NONBLOCK)
    try:
        sock.connect(_SOCKET)
    except OSError as error:
        sock.close()
        if error.errno == errno.EPROTOTYPE and kind == socket.SOCK_DGRAM:  # such as syslog-ng with unix-stream()
            return _connected(socket.SOCK_STREAM)
        raise
    return sock


def _for_journal(line: _Line) -> str:
    return f"<{line.severity}>{line.tag}: {line.text}"


def _for_people(line: _Line) -> str:
    stamp = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(line.time)) + f".{int(line.time * 1000) % 1000:03d}"
    mark = "" if line.severity >= Severity.INFO else f"{Severity(line.severity).name.lower()}: "
    return f"{stamp} {line.tag}: {mark}{line.text}"


def _append(path: str, line: str) -> str:
    """Add a line to a file; return why that fails, or nothing. It is opened each time, so that rotation needs no signal."""
    # Root writes into a folder that may be everybody's: what another user has put there could lead to any file.
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        with open(os.open(path, flags, 0o600), "ab") as file:
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode) or status.st_uid != os.geteuid() or status.st_nlink > 1:
                return "it is not a plain file of the daemon's user"
            file.write(line.encode()[:MAX_LINE] + b"\n")
    except OSError as error:
        return "it is a symbolic link" if error.errno == errno.ELOOP else error.strerror or str(error)
    return ""


def _write_to_stderr(line: str) -> bool:
    """Write a line at once or not at all; return whether that is done with, also because nobody will ever read it."""
    data = line.encode()[:MAX_LINE] + b"\n"
    try:  # without O_NONBLOCK, which would hold for everybody who has this standard error, such as the shell
        if stat.S_ISSOCK(os.fstat(STDERR).st_mode):
            with socket.socket(fileno=os.dup(STDERR)) as sock:
                sock.send(data, socket.MSG_DONTWAIT)
        elif select.select((), (STDERR,), (), 0)[1]:
            os.write(STDERR, data)
        else:
            return False
    except OSError as error:
        return error.errno in _NOBODY_READS
    return True


def _stderr_is_journal() -> bool:
    """Whether standard error is systemd's journal: a process can inherit the variable with another one (systemd.exec(5))."""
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
