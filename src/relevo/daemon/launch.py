"""Starts the daemon. A child parses the command line and the configuration, so that the daemon's process parses neither.

    relevo run ─┬──────▶ imports the supervisor ──────────┬─▶ runs the daemon, or exits with the child's status
                └ fork ─▶ command line, file, diagnostics ┘ Start

``fork_parser`` forks, and returns only in the child. The child runs the command as usual, but calls ``send_to_daemon`` instead of
starting a daemon. The daemon thus keeps the PID that the service manager started, and has neither the command-line library nor
the compiler in memory.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import msgspec
from msgspec.structs import replace

from relevo.daemon.config.load_protocol import SourceFiles
from relevo.daemon.config.reader_process import read_to_end
from relevo.daemon.options import EXIT_FAILED, Options, lock_directories
from relevo.errors import RelevoError
from relevo.host.files import release_archive
from relevo.host.processes import pid1
from relevo.model import Configuration


class Start(msgspec.Struct, frozen=True):
    """The child's only message: the daemon's configuration and process settings."""

    options: Options
    configuration: Configuration
    background: bool = False
    core_dumps: bool = False
    texts: SourceFiles = msgspec.field(default_factory=SourceFiles)
    archive: release_archive.Contents | None = None
    """The descriptor of the archive accompanies the first byte of the message."""
    archive_error: str = ""


def _encode_path(value: Any) -> str:  # msgspec does not support paths
    if isinstance(value, Path):
        return os.fspath(value)
    raise NotImplementedError(type(value))


def _decode_path(kind: type, value: Any) -> Any:
    return kind(value)


_daemon: socket.socket | None = None
"""In the child: the socket to its parent, from ``fork_parser`` until ``send_to_daemon``."""


def fork_parser(program: str) -> None:
    """Return in a child that parses the command line. This process becomes the daemon, or exits as the child does.

    ``program`` is the prefix of error messages.
    """
    global _daemon  # noqa: PLW0603 - the only place where the two processes diverge
    pid1.fork_if_pid1(program)
    parent_end, child_end = socket.socketpair()
    pid = os.fork()
    if pid:
        child_end.close()
        _become_daemon(program, pid, parent_end)
    parent_end.close()
    _daemon = child_end


def send_to_daemon(start: Start) -> NoReturn:
    """Send the start message to the parent, and exit this child."""
    assert _daemon is not None, "fork_parser() must be called first"
    descriptors = []
    try:
        descriptor, contents = release_archive.create()  # here, because the parent is still importing
    except OSError as error:
        start = replace(start, archive_error=error.strerror or str(error))
    else:
        start = replace(start, archive=contents)
        descriptors.append(descriptor)
    message = msgspec.msgpack.encode(start, enc_hook=_encode_path)
    with contextlib.suppress(BrokenPipeError):  # the parent was killed meanwhile
        socket.send_fds(_daemon, [message[:1]], descriptors)
        _daemon.sendall(memoryview(message)[1:])
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(os.EX_OK)


def _become_daemon(program: str, child: int, sock: socket.socket) -> NoReturn:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback for Ctrl-C until the supervisor has its handler
    from relevo.daemon.supervisor import run

    first_byte, descriptors, _, _ = socket.recv_fds(sock, 1, 1)
    data = first_byte + read_to_end(sock)
    sock.close()
    _, status = os.waitpid(child, 0)
    if not data:
        _exit_like(os.waitstatus_to_exitcode(status))
    start = msgspec.msgpack.decode(data, type=Start, dec_hook=_decode_path)
    del data  # free it, because this function runs as long as the daemon
    if start.archive is not None:
        release_archive.use(descriptors[0], start.archive)
    if start.core_dumps:
        _, hard = resource.getrlimit(resource.RLIMIT_CORE)
        resource.setrlimit(resource.RLIMIT_CORE, (hard, hard))
    report_start = _daemonise() if start.background else _report_in_foreground  # forks: before the event loop
    try:
        options = lock_directories(start.options)
        sys.exit(run(options, start.configuration, start.texts, lambda: report_start("", os.EX_OK), start.archive_error))
    except RelevoError as error:
        hint = f"  hint: {error.hint}\n" if error.hint else ""
        report_start(f"{program}: {error}\n{hint}", EXIT_FAILED)
        sys.exit(EXIT_FAILED)


def _exit_like(status: int) -> NoReturn:
    """Exit with the child's exit status, or by the same signal."""
    if status < 0:
        signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    sys.exit(status)


def _report_in_foreground(text: str, _status: int) -> None:
    sys.stderr.write(text)


def _daemonise() -> Callable[[str, int], None]:
    """Daemonise into a new session, as keepalived does without ``-n``.

    The original process waits until the daemon calls the returned function with a text for standard error and an exit status.
    """
    read_end, write_end = os.pipe()
    if os.fork():
        os.close(write_end)
        status = os.read(read_end, 1)
        os._exit(status[0] if status else EXIT_FAILED)
    os.close(read_end)
    os.setsid()
    if os.fork():  # a session leader would acquire a terminal by opening one (daemon(3), "BUGS")
        os._exit(0)
    os.chdir("/")
    stderr, devnull = os.dup(2), os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):  # otherwise a pipe from this command would stay open as long as the daemon runs
        os.dup2(devnull, descriptor)
    os.close(devnull)

    def report_start(text: str, status: int) -> None:
        with contextlib.suppress(OSError):  # the original process or its reader may be gone
            os.write(stderr, text.encode())
            os.write(write_end, bytes((status,)))
        os.close(stderr)
        os.close(write_end)

    return report_start
