"""Sockets that limit how much a blocking client library reads.

The libraries trust the lengths in a reply, and keep all rows in memory. To a PostgreSQL client, an SSH greeting announces a
message of a gigabyte. They read through ``makefile``, so these sockets return a file that enforces the limit.
"""

from __future__ import annotations

import socket
import ssl
from contextvars import ContextVar
from typing import Any, Final

from relevo.probes.probe_protocol import READ_SIZE

MAX_READ: Final = 1 << 18
"""Maximum bytes that are read from one connection. A login and a role query take about a thousand."""

peer_certificate: Final[ContextVar[bytes | None]] = ContextVar("peer_certificate", default=None)
"""The certificate of this thread's TLS connection. The libraries do not expose their sockets."""


class ReadLimitExceeded(Exception):
    """The server has sent or announced more than ``MAX_READ`` bytes."""


class ClosedByServer(ConnectionResetError):
    """The server has ended the connection. ``last_read`` is the result of the previous read, which may give the reason."""

    def __init__(self, last_read: bytes) -> None:
        super().__init__()
        self.last_read = last_read


class _LimitedFile:
    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._remaining = MAX_READ
        self._received, self._unsent = b"", b""
        self._last_read = b""

    def read(self, size: int) -> bytes:
        if not 0 <= size <= self._remaining:
            raise ReadLimitExceeded
        self._remaining -= size
        while len(self._received) < size:
            if not (data := self._sock.recv(READ_SIZE)):
                raise ClosedByServer(self._last_read)
            self._received += data
        self._last_read, self._received = self._received[:size], self._received[size:]
        return self._last_read

    def write(self, data: bytes) -> None:
        self._unsent += data

    def flush(self) -> None:
        data, self._unsent = self._unsent, b""
        self._sock.sendall(data)

    def close(self) -> None:
        """Leave the socket open, as the standard library's file does."""


class LimitedSocket(socket.socket):
    skips_next_message = False
    """Whether the engine has already sent the message with which the library begins."""

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        if not self.skips_next_message:
            super().sendall(data, flags)
        self.skips_next_message = False

    def makefile(self, *_args: Any, **_options: Any) -> Any:
        return _LimitedFile(self)


class LimitedTlsSocket(ssl.SSLSocket):
    """For ``SSLContext.sslsocket_class``."""

    def makefile(self, *_args: Any, **_options: Any) -> Any:
        peer_certificate.set(self.getpeercert(binary_form=True))
        return _LimitedFile(self)
