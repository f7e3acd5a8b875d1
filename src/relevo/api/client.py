"""A synchronous control socket client, for callers without an event loop.

Monitoring runs ``relevo status`` every few seconds, and each run pays for this module's imports, so keep them few.
"""

from __future__ import annotations

import socket
import struct
import time
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from relevo import __version__
from relevo.api.request import RequestRefusal, Status, _Request
from relevo.errors import ControlError, NoResponse, OutcomeUnknown, RelevoError
from relevo.host.files.run_dir import SOCKET_NAME, directory_of_daemon, is_locked, start_hint
from relevo.model.snapshot import Snapshot

A = TypeVar("A")
RETRY_S: Final = 0.05
"""Seconds between connection attempts while the daemon is starting."""
MIN_TIMEOUT_S: Final = 0.001
"""Minimum socket timeout. The kernel treats 0 as no timeout, and Python treats it as non-blocking."""
READ_BYTES: Final = 1 << 20


def request_daemon(run_dir: str | None, request: _Request[A]) -> A:
    """Send a request to the daemon at ``run_dir`` (default: the only running daemon). Errors are those of ``send_request``."""
    return send_request(directory_of_daemon(run_dir), request)


def send_request(run_dir: Path, request: _Request[A], timeout_s: float | None = None) -> A:
    """Send a request and return the response. Raise ``ControlError`` if the request is rejected or times out."""
    raw = send_raw(run_dir / SOCKET_NAME, request, timeout_s)
    try:
        response: A = _decode_response(raw, request.response_type())
    except msgspec.MsgspecError as error:
        hint = "the daemon may be running a different release; restart it"
        raise ControlError(f"cannot decode the response from the daemon at {run_dir}: {error}", hint=hint) from error
    return response


class _Head(RequestRefusal, frozen=True):
    """Any response decodes as this. Only a refusal has an error, and only a snapshot has a version."""

    version: str = __version__


def _decode_response(raw: bytes, response_type: Any) -> Any:
    head = msgspec.json.decode(raw, type=_Head)
    if head.error:
        raise head.as_error()
    if head.version != __version__:  # an upgrade has replaced this command, but has not restarted the daemon yet
        from relevo.migrations.rename import with_current_names

        raw = msgspec.json.encode(with_current_names(msgspec.json.decode(raw), response_type))
    return msgspec.json.decode(raw, type=response_type)


def send_raw(path: Path, request: _Request[A], timeout_s: float | None = None) -> bytes:
    """Send a request to the socket at ``path`` and return the raw response line."""
    if request.is_change and not request.by:  # the daemon sees only the UID, which is root under sudo
        from relevo.host.processes.calling_user import calling_user

        request = msgspec.structs.replace(request, by=calling_user().encode(errors="replace").decode())  # may not be UTF-8
    limit = max(MIN_TIMEOUT_S, request.response_timeout_s if timeout_s is None else timeout_s)
    is_sent = False
    with socket.socket(socket.AF_UNIX) as sock:
        try:
            deadline = _connect_when_open(sock, path, limit) + limit
            sock.settimeout(_time_left(deadline))
            sock.sendall(msgspec.json.encode(request) + b"\n")
            is_sent = True
            return _read_line(sock, path, deadline)
        except FileNotFoundError as error:
            raise NoResponse(f"no daemon is running: {path} does not exist", hint=start_hint(path.parent)) from error
        except ConnectionRefusedError as error:  # the run directory is not locked, so a killed daemon has left the socket
            raise NoResponse(f"no daemon is running: no process listens on {path}", hint=start_hint(path.parent)) from error
        except OSError as error:
            cause = error.strerror or "timed out"  # Python's TimeoutError has no errno
            raise (OutcomeUnknown if is_sent else NoResponse)(f"no response from the daemon at {path}: {cause}") from error


def _read_line(sock: socket.socket, path: Path, deadline: float) -> bytes:
    """Read a response. All reads share one deadline, so that a daemon that trickles bytes cannot block the caller."""
    received = bytearray()
    while not received.endswith(b"\n"):
        sock.settimeout(_time_left(deadline))
        data = sock.recv(READ_BYTES)
        if not data:
            raise OutcomeUnknown(f"the daemon at {path} closed the connection before the response was complete")
        received += data
    return bytes(received)


def _time_left(deadline: float) -> float:
    return max(MIN_TIMEOUT_S, deadline - time.monotonic())


def _connect_when_open(sock: socket.socket, path: Path, limit_s: float) -> float:
    """Connect, retrying while the daemon owns its run directory but has no socket. Return the last attempt's start time."""
    retry_until = time.monotonic() + limit_s / 2
    while True:
        now = time.monotonic()
        try:
            _connect(sock, path, limit_s)
        except (FileNotFoundError, ConnectionRefusedError):
            if not is_locked(path.parent):
                raise
            if now >= retry_until:
                raise NoResponse(f"the daemon at {path.parent} is starting or stopping", hint="try again shortly") from None
            time.sleep(RETRY_S)
        else:
            return now


def _connect(sock: socket.socket, path: Path, limit_s: float) -> None:
    """Connect within ``limit_s``. SO_SNDTIMEO waits if the backlog is full; a Python timeout would fail at once (EAGAIN)."""
    seconds = int(limit_s)
    timeval = struct.pack("ll", seconds, int((limit_s - seconds) * 1e6))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, timeval)
    try:
        sock.connect(str(path))
    except BlockingIOError:
        raise TimeoutError from None


NAMES_TIMEOUT_S: Final = 5.0
"""Timeout in seconds for a snapshot that is needed only for the names in it."""


def snapshot_for_names(run_dir: str | None) -> Snapshot | None:
    """Return the snapshot, or ``None`` if it is unavailable: output without names must work even while a worker is hung."""
    try:
        return send_request(directory_of_daemon(run_dir), Status(), NAMES_TIMEOUT_S)
    except RelevoError:
        return None
