"""Misbehaving HTTP servers for health-check tests: the response that each sends, and a listener for each.

A behaviour is a list of steps, each either bytes to send or one of the actions below. ``passes`` is the expected result of
Relevo's HTTP_GET; any other expectation is defined by the tests.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import selectors
import socket
import struct
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

ADDRESS: Final = "127.0.0.1"
TIMEOUT_S: Final = 5
"""``connect_timeout`` for the behaviours that test the timeout."""
LONG_TIMEOUT_S: Final = 60
"""``connect_timeout`` for the others, whose result must not depend on the speed of the host."""
_NO_LINGER: Final = struct.pack("ii", 1, 0)


class Action(Enum):
    """A server action other than sending. The connection is closed after the last step, unless an action has closed it."""

    READ_REQUEST = auto()
    """Read up to the empty line that ends a request."""
    RESET = auto()
    HALF_CLOSE = auto()
    """Send a FIN, and wait for the client's."""
    HOLD = auto()
    """Send nothing until the client closes the connection."""


@dataclass(frozen=True)
class Drip:
    """Bytes that are sent one at a time, with a pause after each."""

    data: bytes
    pause_s: float


@dataclass(frozen=True)
class RequireHeader:
    """Read the request, and close the connection unless it has this line."""

    line: bytes


Step = bytes | Drip | RequireHeader | Action


@dataclass(frozen=True)
class Behaviour:
    """A server's behaviour, the response that the check expects, and whether Relevo's check passes."""

    name: str
    passes: bool
    steps: tuple[Step, ...]
    digest: str = ""
    """Expected MD5 digest of the body. If it is empty, only the status is checked."""
    status_code: str = ""
    regex: str = ""
    regex_no_match: bool = False
    tls: bool = False

    @property
    def timeout_s(self) -> int:
        return TIMEOUT_S if any(step is Action.HOLD or isinstance(step, Drip) for step in self.steps) else LONG_TIMEOUT_S


def _respond(*steps: Step) -> tuple[Step, ...]:
    return (Action.READ_REQUEST, *steps)


def _md5(body: bytes) -> str:
    return hashlib.md5(body, usedforsecurity=False).hexdigest()


_BODY: Final = b"<html>hello</html>\n"
_ZIPPED: Final = gzip.compress(_BODY, mtime=0)
_CHUNKED: Final = b"9\r\n<html>hel\r\na\r\nlo</html>\n\r\n0\r\n\r\n"
_NULS: Final = b"\0\0hello\0\0"
_LENGTH: Final = b"Content-Length: 19\r\n"
_OK: Final = b"HTTP/1.1 200 OK\r\n"
_RESPONSE: Final = _OK + _LENGTH + b"\r\n" + _BODY
_LONG_PAGE: Final = _OK + b"\r\n" + b"0123456789abcde\n" * 70_000 + b"last line\n"
_LARGE_HEADERS: Final = b"".join(b"X-Filler-%d: %s\r\n" % (n, b"x" * 1000) for n in range(60))

BEHAVIOURS: Final = (
    Behaviour("plain", True, _respond(_RESPONSE)),
    Behaviour("plain-with-digest", True, _respond(_RESPONSE), _md5(_BODY)),
    Behaviour("digest-mismatch", False, _respond(_RESPONSE), _md5(b"other")),
    Behaviour("bare-lf-headers", True, _respond(_RESPONSE.replace(b"\r\n", b"\n"))),
    Behaviour("bare-lf-headers-with-digest", True, _respond(_RESPONSE.replace(b"\r\n", b"\n")), _md5(_BODY)),
    Behaviour("chunked-with-digest", True, _respond(_OK + b"Transfer-Encoding: chunked\r\n\r\n" + _CHUNKED), _md5(_BODY)),
    Behaviour(
        "chunked-with-genhash-digest", True, _respond(_OK + b"Transfer-Encoding: chunked\r\n\r\n" + _CHUNKED), _md5(_CHUNKED)
    ),
    Behaviour("error-page-with-its-digest", False, _respond(_RESPONSE.replace(b"200 OK", b"503 Busy")), _md5(_BODY)),
    Behaviour("regex-after-1-mib", True, _respond(_LONG_PAGE), regex="last.line"),
    Behaviour("forbidden-regex-after-1-mib", False, _respond(_LONG_PAGE), regex="last.line", regex_no_match=True),
    Behaviour("regex-with-500-000-steps", True, _respond(_OK + b"\r\nstatus ok" + b"a" * 1000 + b"\n"), regex="status.*.*ok"),
    Behaviour("regex-with-30-million-steps", True, _respond(_OK + b"\r\n<a><b>UP" + b"<x>y" * 300 + b"\n"), regex="<.*>.*<.*>UP"),
    Behaviour("forbidden-regex-exceeds-the-stack", True, _respond(_LONG_PAGE), regex="0(.|[^x])*[YZ]", regex_no_match=True),
    Behaviour("regex-in-a-header", True, _respond(_RESPONSE), regex="Content-Length: 19"),
    Behaviour("forbidden-regex-in-a-header", False, _respond(_RESPONSE), regex="Content-Length: 19", regex_no_match=True),
    Behaviour("only-for-keepalived", True, (RequireHeader(b"User-Agent: KeepAliveClient"), _RESPONSE)),
    Behaviour("hangs-after-the-headers", False, _respond(_OK + _LENGTH + b"\r\n", Action.HOLD)),
    Behaviour("reset-after-the-headers", False, _respond(_OK + _LENGTH + b"\r\n", Action.RESET)),
    Behaviour("100-before-200", True, _respond(b"HTTP/1.1 100 Continue\r\n\r\n", _RESPONSE)),
    Behaviour("status-without-reason", True, _respond(b"HTTP/1.1 200\r\n" + _LENGTH + b"\r\n" + _BODY)),
    Behaviour("60-kb-of-headers", True, _respond(_OK + _LARGE_HEADERS + _LENGTH + b"\r\n" + _BODY)),
    Behaviour("200-then-reset", True, _respond(_RESPONSE, Action.RESET)),
    Behaviour("http-0.9", False, _respond(_BODY)),
    Behaviour("empty-response", False, _respond()),
    Behaviour("slow-drip", True, _respond(Drip(_OK, 0.02), _LENGTH + b"\r\n" + _BODY)),
    Behaviour("drip-exceeds-timeout", True, _respond(Drip(b"HTTP/1.1", TIMEOUT_S / 5), _RESPONSE[8:])),
    Behaviour("redirect", False, _respond(b"HTTP/1.1 302 Found\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n")),
    Behaviour(
        "expected-redirect", True, _respond(b"HTTP/1.1 302 Found\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n"), status_code="302"
    ),
    Behaviour("204", True, _respond(b"HTTP/1.1 204 No Content\r\n\r\n")),
    Behaviour("204-instead-of-200", False, _respond(b"HTTP/1.1 204 No Content\r\n\r\n"), status_code="200"),
    Behaviour("content-length-too-large", True, _respond(_OK + b"Content-Length: 1000\r\n\r\n" + _BODY)),
    Behaviour("content-length-too-large-with-digest", True, _respond(_OK + b"Content-Length: 1000\r\n\r\n" + _BODY), _md5(_BODY)),
    Behaviour(
        "content-length-too-small-with-digest", True, _respond(_OK + b"Content-Length: 6\r\n\r\n" + _BODY), _md5(b"<html>")
    ),
    Behaviour("two-equal-lengths", True, _respond(_OK + _LENGTH * 2 + b"\r\n" + _BODY)),
    Behaviour("two-different-lengths", True, _respond(_OK + _LENGTH + b"Content-Length: 7\r\n\r\n" + _BODY)),
    Behaviour("duplicate-headers", True, _respond(_OK + b"X-Twice: 1\r\nX-Twice: 2\r\n" + _LENGTH + b"\r\n" + _BODY)),
    Behaviour(
        "lower-case-names-and-held-open", True, _respond(_OK + _LENGTH.lower() + b"\r\n" + _BODY, Action.HOLD), _md5(_BODY)
    ),
    Behaviour("held-open-with-a-length", True, _respond(_RESPONSE, Action.HOLD), _md5(_BODY)),
    Behaviour("held-open-without-length", False, _respond(_OK + b"Connection: keep-alive\r\n\r\n" + _BODY, Action.HOLD)),
    Behaviour("gzip-bytes", True, _respond(_OK + b"Content-Encoding: gzip\r\n\r\n" + _ZIPPED), _md5(_ZIPPED)),
    Behaviour("leading-blank-lines", False, _respond(b"\r\n\r\n" + _RESPONSE)),
    Behaviour("nuls-in-the-body", True, _respond(_OK + b"\r\n" + _NULS), _md5(_NULS)),
    Behaviour("nul-in-a-header", True, _respond(_OK + b"X-Nul: a\0b\r\n" + _LENGTH + b"\r\n" + _BODY)),
    Behaviour("nuls-before-the-status", True, _respond(b"\0\0\0" + _RESPONSE)),
    Behaviour("long-status-line", True, _respond(b"HTTP/1.1 200 " + b"O" * 8000 + b"K\r\n" + _LENGTH + b"\r\n" + _BODY)),
    Behaviour("status-of-four-digits", False, _respond(b"HTTP/1.1 2000 OK\r\n\r\n" + _BODY)),
    Behaviour("two-spaces-before-the-status", True, _respond(b"HTTP/1.1  200 OK\r\n\r\n" + _BODY)),
    Behaviour("header-without-a-colon", True, _respond(_OK + b"nonsense\r\n" + _LENGTH + b"\r\n" + _BODY)),
    Behaviour("folded-header", True, _respond(_OK + b"X-Folded: a\r\n b\r\n" + _LENGTH + b"\r\n" + _BODY)),
    Behaviour("unterminated-headers", True, _respond(_OK + _LENGTH)),
    Behaviour("http-2-status-line", True, _respond(b"HTTP/2 200\r\n\r\n" + _BODY)),
    Behaviour("icy", True, _respond(b"ICY 200 OK\r\n\r\n" + _BODY)),
    Behaviour("closed-at-once", False, ()),
    Behaviour("reset-at-once", False, (Action.RESET,)),
    Behaviour("silent", False, _respond(Action.HOLD)),
    Behaviour("half-close", True, _respond(_RESPONSE, Action.HALF_CLOSE)),
    Behaviour("half-close-without-length", True, _respond(_OK + b"\r\n" + _BODY, Action.HALF_CLOSE), _md5(_BODY)),
    Behaviour("tls-instead-of-plain", False, _respond(b"\x15\x03\x01\x00\x02\x02\x46")),
    Behaviour("plain-instead-of-tls", False, (b"HTTP/1.1 400 Bad Request\r\n\r\n",), tls=True),
)


class Servers:
    """One listener per behaviour, all on one address in the caller's network namespace."""

    def __init__(self, behaviours: Sequence[Behaviour] = BEHAVIOURS) -> None:
        self._selector = selectors.DefaultSelector()
        self.ports: dict[str, int] = {}
        for behaviour in behaviours:
            listening = socket.create_server((ADDRESS, 0), backlog=16)
            self.ports[behaviour.name] = listening.getsockname()[1]
            self._selector.register(listening, selectors.EVENT_READ, behaviour)
        self._wake, wakes = socket.socketpair()
        self._selector.register(wakes, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while True:
            for key, _ in self._selector.select():
                if key.data is None:
                    return
                assert isinstance(key.fileobj, socket.socket)
                connection, _ = key.fileobj.accept()
                threading.Thread(target=run_behaviour, args=(connection, key.data), daemon=True).start()

    def close(self) -> None:
        """Close the listeners. An open connection ends when its client closes it."""
        self._wake.close()
        self._thread.join()
        for key in list(self._selector.get_map().values()):
            assert isinstance(key.fileobj, socket.socket)
            key.fileobj.close()
        self._selector.close()


def run_behaviour(connection: socket.socket, behaviour: Behaviour) -> None:
    """Run the steps of a behaviour on one connection. The client may close it at any time."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with connection, contextlib.suppress(OSError):
        for step in behaviour.steps:
            match step:
                case bytes():
                    connection.sendall(step)
                case Drip():
                    for value in step.data:
                        connection.sendall(bytes([value]))
                        time.sleep(step.pause_s)
                case RequireHeader():
                    if step.line not in _read_request(connection).split(b"\r\n"):
                        return
                case Action.READ_REQUEST:
                    _read_request(connection)
                case Action.RESET:
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
                case Action.HALF_CLOSE:
                    connection.shutdown(socket.SHUT_WR)
                    _wait_for_close(connection)
                case Action.HOLD:
                    _wait_for_close(connection)


def _read_request(connection: socket.socket) -> bytes:
    received = b""
    while b"\r\n\r\n" not in received:
        data = connection.recv(4096)
        if not data:
            raise ConnectionError("the client closed the connection before sending a request")
        received += data
    return received


def _wait_for_close(connection: socket.socket) -> None:
    while connection.recv(4096):
        pass
