"""A client of the control socket for callers without an event loop.

Monitoring runs ``relevo status`` every few seconds, and each run waits for the imports of this module: keep them few.
"""

from __future__ import annotations

import socket
import struct
import time
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from relevo.api.schema import ANSWERS, RequestRefusal, _Request, changes, limit_s
from relevo.errors import ControlError, NoAnswer
from relevo.host.files.run_dir import SOCKET_NAME, directory_of_daemon, is_taken

A = TypeVar("A")
AGAIN_S: Final = 0.05
"""Seconds between two tries to reach a daemon that is starting."""
SHORTEST_S: Final = 0.001
"""The least time limit for a socket. 0 means no limit to the kernel, and no waiting at all to Python."""
READ_BYTES: Final = 1 << 20


def ask_daemon(run_dir: str | None, request: _Request[A]) -> A:
    """Return the answer of the daemon whose folder is ``run_dir``, by default the only one. ``ControlError`` as for ``ask``."""
    return ask(directory_of_daemon(run_dir), request)


def ask(run_dir: Path, request: _Request[A], timeout_s: float | None = None) -> A:
    """Return the daemon's answer to a request; ``ControlError`` if it refuses, or does not answer in time."""
    raw = ask_raw(run_dir / SOCKET_NAME, request, timeout_s)
    try:
        refused = msgspec.json.decode(raw, type=RequestRefusal)  # no answer has its fields, so every other one decodes as empty
        if refused.error:
            raise refused.as_error()
        answer: A = msgspec.json.decode(raw, type=ANSWERS[type(request)])
    except msgspec.MsgspecError as error:
        hint = "is it of another release? Restart it"
        raise ControlError(f"the answer of the daemon at {run_dir} cannot be read: {error}", hint=hint) from error
    return answer


def ask_raw(path: Path, request: _Request[A], timeout_s: float | None = None) -> bytes:
    """Return the line with which the daemon at ``path`` answers."""
    if changes(request) and not request.by:  # the daemon sees the user alone, who is root behind sudo
        from relevo.host.processes.calling_user import caller

        request = msgspec.structs.replace(request, by=caller().encode(errors="replace").decode())  # a name may be no UTF-8
    limit = max(SHORTEST_S, limit_s(request) if timeout_s is None else timeout_s)
    with socket.socket(socket.AF_UNIX) as sock:
        try:
            deadline = _connect_when_open(sock, path, limit) + limit
            sock.settimeout(_time_left(deadline))
            sock.sendall(msgspec.json.encode(request) + b"\n")
            return _read_line(sock, path, deadline)
        except FileNotFoundError as error:
            raise NoAnswer(f"no daemon is running: {path} does not exist", hint="start it with relevo run") from error
        except OSError as error:
            what = error.strerror or "no answer in time"  # a TimeoutError of Python's has no number
            raise NoAnswer(f"no answer from the daemon at {path}: {what}") from error


def _read_line(sock: socket.socket, path: Path, deadline: float) -> bytes:
    """Read an answer. All reads share one deadline, so that a daemon that sends a byte now and then cannot keep the caller."""
    received = bytearray()
    while not received.endswith(b"\n"):
        sock.settimeout(_time_left(deadline))
        data = sock.recv(READ_BYTES)
        if not data:
            raise NoAnswer(f"the daemon at {path} closed the connection before the end of its answer")
        received += data
    return bytes(received)


def _time_left(deadline: float) -> float:
    return max(SHORTEST_S, deadline - time.monotonic())


def _connect_when_open(sock: socket.socket, path: Path, limit_s: float) -> float:
    """Connect, and wait for a daemon that has its folder but no socket yet. Return the time at which the last try began."""
    gives_up = time.monotonic() + limit_s / 2
    while True:
        now = time.monotonic()
        try:
            _connect(sock, path, limit_s)
        except (FileNotFoundError, ConnectionRefusedError):
            if not is_taken(path.parent):
                raise
            if now >= gives_up:
                raise NoAnswer(f"the daemon at {path.parent} is starting, or ending", hint="ask again") from None
            time.sleep(AGAIN_S)
        else:
            return now


def _connect(sock: socket.socket, path: Path, limit_s: float) -> None:
    """Connect within ``limit_s``. If the queue is full this waits; a socket with Python's time limit fails at once (EAGAIN)."""
    seconds = int(limit_s)
    timeval = struct.pack("ll", seconds, int((limit_s - seconds) * 1e6))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, timeval)
    try:
        sock.connect(str(path))
    except BlockingIOError:
        raise TimeoutError from None
