"""The parts that database checks share: the comparison of the role, and the sequence of an SQL check.

An SQL check logs in, compares the role, runs the query, and logs out. A client library implements the protocol, in a thread. The
engine has connected the socket, and shuts it down at the timeout.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any, ClassVar, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model.checks import PAUSE_TEST_SHARE, PRIMARY, REPLICA, DatabaseCheck, SqlCheck
from relevo.model.server_states import Failure
from relevo.probes.probe_protocol import READ_SIZE, Exchange, InThread, SocketOptions, Step
from relevo.probes.probe_socket import connection_error_result
from relevo.probes.tls import parse_certificate

D = TypeVar("D", bound=DatabaseCheck)
Rows = Sequence[Sequence[Any]]

_FALSE_TEXTS: Final = frozenset(("", "\0", "0", "f", "false", "n", "no", "off"))
"""Both servers return their settings as text, and MySQL returns BIT as bytes."""


READ_ONLY_PRIMARY: Final = "read-only primary"
READ_ONLY_GALERA_NODE: Final = "read-only Galera node"
_WORKING_ROLES: Final = (PRIMARY, REPLICA, READ_ONLY_PRIMARY, READ_ONLY_GALERA_NODE)
NOT_REPLICATING: Final = Result(Failure.UNAVAILABLE, "the replica does not replicate", is_desynced=True, may_be_last_node=True)
"""The replica has old data. It cannot know whether another one is better: all lose their primary at the same time."""


class PauseRequest(NamedTuple):
    """A request to which a server also replies while it is paused, and the possible beginnings of that reply."""

    data: bytes
    replies: tuple[bytes, ...]


class PauseTest(Exchange[DatabaseCheck]):
    """Follows a timeout on an open connection. A paused server still replies to ``request``, and a hung one does not.

    The sessions of a paused server continue when it resumes, so they must not be reset. For example, PgBouncer delays even the
    login during PAUSE if it has to look up the password or the server's parameters.
    """

    restarts_timeout = False

    def __init__(self, check: DatabaseCheck, options: SocketOptions, request: PauseRequest, timeout: Result) -> None:
        super().__init__(replace(check, connect_timeout_s=check.connect_timeout_s * PAUSE_TEST_SHARE))
        self._options = options
        self._request = request
        self._timeout = timeout

    @property
    def socket_options(self) -> SocketOptions:
        return self._options

    def opened(self) -> Step:
        return self._request.data

    def received(self, data: bytes) -> Step:
        if not data.startswith(self._request.replies):
            return self._timeout
        return Result(Failure.UNAVAILABLE, "the server responds, but does not complete the check")

    def closed(self) -> Step:
        return self._timeout

    def reset(self) -> Step:
        return self._timeout

    def expired(self) -> Result:
        return self._timeout


class DatabaseExchange(Exchange[D]):
    restarts_timeout = False
    pause_request: PauseRequest | None = None
    """It is set while a timeout would leave open whether the server is paused or hung."""

    def expired(self) -> Result | Exchange[Any]:
        has_fixed_port = self.check.bind is not None and self.check.bind.port  # the closing connection still occupies it
        if self.pause_request is not None and not has_fixed_port:
            return PauseTest(self.check, self.socket_options, self.pause_request, self.timeout())
        return self.timeout()

    def compare_role(self, role: str) -> Result:
        if role == self.check.role:
            return Result(detail=role)
        return Result(
            Failure.WRONG_ROLE, f"{self.quote(role)}, expected {self.check.role}", lacks_role=role not in _WORKING_ROLES
        )


class SqlExchange(DatabaseExchange[SqlCheck], ABC):
    default_options = SocketOptions(server_first=True)  # without TLS, which both protocols negotiate after their first message
    awaits_data = True  # so that a hung server occupies no thread
    product: ClassVar[str]
    connection: Any = None
    """The library's connection, after the login."""
    _is_reading_state = False

    @abstractmethod
    def log_in(self, sock: socket.socket, context: ssl.SSLContext | None) -> Any:
        """Return the library's connection."""

    @abstractmethod
    def check_state(self) -> Result:
        """Return whether the server can serve clients in the configured role, if there is one."""

    @abstractmethod
    def run_query(self, timeout_ms: int) -> Rows:
        """Run the configured query with a timeout on the server, where abandoned queries would use up the connections."""

    @abstractmethod
    def describe(self, error: BaseException) -> Result | None:
        """Return the result for an exception of the library, or ``None`` if it does not identify the cause."""

    def replication_unknown(self, cause: str) -> Result:
        """Return the result for a replica that does not reveal whether it replicates. Its role alone then decides."""
        return Result(detail=f"{REPLICA}; the replication state is unknown: {self.quote(cause)}")

    def public_text(self) -> str:
        return "\n".join((self.check.user, self.check.database, self.check.query))

    def rejection(self, message: str, *, is_unavailable: bool = False) -> Result:
        """Return the result for an error message from the server."""
        failure = (
            Failure.UNAVAILABLE if is_unavailable else Failure.LOGIN_FAILED if self.connection is None else Failure.QUERY_FAILED
        )
        return Result(failure, self.quote(message))

    def opened(self) -> Step:
        return InThread(self._run)

    def expired(self) -> Result | Exchange[Any]:
        if self._is_reading_state:  # a connection pooler that is paused, or has no free server connection
            return Result(Failure.UNAVAILABLE, "the server accepts the login, but does not execute queries")
        return super().expired()

    def _run(self, connected: socket.socket, context: ssl.SSLContext | None) -> Result:
        if context is not None:
            context.sslsocket_class = LimitedTlsSocket
        with LimitedSocket(fileno=connected.detach()) as sock:
            try:
                sock.skips_next_message = bool(self.first_message())
                sock.setblocking(True)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.connection = self.log_in(sock, context)
                result = self._evaluate()
            except Exception as error:  # a malformed reply raises any kind of exception in the libraries
                result = self._failure(error)
            if self.connection is not None:
                with contextlib.suppress(Exception):
                    self.connection.close()  # without the logout, the server would count an aborted connection
        certificate = peer_certificate.get()
        return replace(result, certificate=parse_certificate(certificate)) if certificate else result

    def _evaluate(self) -> Result:
        self._is_reading_state = True
        result = self.check_state()
        self._is_reading_state, self.pause_request = False, None
        if (result.passed or result.is_desynced) and self.check.query:
            rows = self.run_query(round(self.check.connect_timeout_s * 1000))
            if not (rows and rows[0]):
                return Result(Failure.QUERY_FAILED, "no row was returned")
            if _is_false(rows[0][0]):
                return Result(Failure.QUERY_FAILED, "the first value is false, 0, empty or NULL")
        return result

    def _failure(self, error: BaseException) -> Result:
        """Return the result for the first exception in a chain: the libraries wrap it, or fail again when they clean up."""
        while error.__context__ is not None:
            error = error.__context__
        if result := self.describe(error):
            return result
        if isinstance(error, OSError):
            return connection_error_result(error)
        if isinstance(error, ImportError):
            return Result.not_run(f"the client library cannot load {error.name}")
        if self.connection is None:
            return Result(Failure.WRONG_REPLY, f"not a {self.product} server")
        if isinstance(error, ReadLimitExceeded):
            return Result(Failure.TOO_LARGE, f"more than {MAX_READ} bytes")
        return Result(Failure.QUERY_FAILED, f"cannot decode the result: {self.quote(str(error))}")


def _is_false(value: object) -> bool:
    if isinstance(value, bytes):
        value = value.decode(errors="replace")
    if isinstance(value, str):
        return value.strip().lower() in _FALSE_TEXTS
    return not value


# -- limits on replies -------------------------------------------------------------------------------------------------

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
    """A socket that limits how much a blocking client library reads.

    The libraries trust the lengths in a reply, and keep all rows in memory. To a PostgreSQL client, an SSH greeting announces a
    message of a gigabyte. They read through ``makefile``, so this socket returns a file that enforces the limit.
    """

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
