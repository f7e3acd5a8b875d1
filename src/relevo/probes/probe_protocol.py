r"""The protocol side of a probe, without I/O: an ``Exchange`` receives socket events and returns the next step.

A ``ProbeSocket`` opens the socket that ``socket_options`` describes, and calls ``opened``, ``received``, ``closed``, ``reset``,
``expired`` or ``interrupted``. Each returns bytes to send (empty to keep waiting), a ``Result``, or the next exchange, which has
its own connection and timeout. For example, with a mail server:

    opened()                      ─▶  b""
    received(b"220 mail\\r\\n")     ─▶  b"HELO director\\r\\n"
    received(b"250 mail\\r\\n")     ─▶  b"QUIT\\r\\n"
    received(b"221 bye\\r\\n")      ─▶  Result(detail="mail server")
"""

from __future__ import annotations

import enum
import socket
import ssl
from collections.abc import Callable, Iterable, Mapping
from importlib import import_module
from typing import Any, ClassVar, Final, Generic, TypeVar, Union

import msgspec

from relevo.fsm.check import Result
from relevo.host.files.secret_files import Key
from relevo.host.health_check_libraries import install_command
from relevo.model.checks import NetworkCheck, TlsCheck
from relevo.model.reason import Reason, ReasonKind
from relevo.model.secret import MASK, Secret
from relevo.model.server_states import Failure
from relevo.non_utf8 import decode_lossless, encode_lossless, escape_character

READ_SIZE: Final = 4096
"""Maximum bytes of a stream passed to an exchange at once: a body in one-byte chunks is slow to parse, and blocks the loop."""

_PASSED: Final = Result()  # shared, as there are thousands of results per second

C = TypeVar("C", bound=NetworkCheck)
MAX_QUOTED: Final = 160
"""Bytes of a reply that are quoted: enough for the error message of a database."""
MIN_ECHO: Final = 6
"""This many consecutive bytes of a secret count as its echo, which may be incomplete. Fewer often match by chance."""
WITHHELD: Final = f"{MASK} (the reply is not shown, because it may contain a secret)"


class Transport(enum.Enum):
    TCP = "TCP"
    UDP = "UDP"
    ICMP_ECHO = "ICMP echo"
    """Echo requests and replies. The kernel sets the identifier and the checksum, and requires no privilege (icmp(7))."""


class SocketOptions(msgspec.Struct, frozen=True):
    """The socket that an exchange needs. With ``tls`` it is encrypted; ``server_name`` is sent as SNI unless it is empty.

    With ``verify`` the certificate must be valid, and match that name if there is one. ``server_first`` means that the server
    sends first, so the TCP handshake must complete without delay. With ``half_open`` a reset replaces the final ACK of the
    handshake, so that the server application never sees the connection. With ``close_notify`` TLS ends with that alert.
    """

    transport: Transport = Transport.TCP
    tls: bool = False
    server_name: str = ""
    verify: bool = False
    server_first: bool = False
    half_open: bool = False
    close_notify: bool = False
    all_icmp_errors: bool = False
    """Whether a datagram socket also receives errors such as host unreachable, which the kernel treats as temporary."""

    @classmethod
    def of(cls, check: TlsCheck, *, server_first: bool = False) -> SocketOptions:
        """Return the options of a stream that begins with a TLS handshake if the check uses TLS."""
        return cls(tls=check.tls, server_name=check.sni_name, verify=check.verify, server_first=server_first)


class SendLast(msgspec.Struct, frozen=True):
    """A step that sends ``data``, and ends the probe with ``result`` without waiting for a reply."""

    data: bytes
    result: Result


class InThread(msgspec.Struct, frozen=True):
    """A step for a blocking client library: a thread calls ``run`` with the connected socket and any TLS context."""

    run: Callable[[socket.socket, ssl.SSLContext | None], Result]


class Exchange(Generic[C]):
    """An exchange for ``check``. This base class passes as soon as the socket is open."""

    default_options: ClassVar[SocketOptions] = SocketOptions()
    restarts_timeout: ClassVar[bool] = True
    """Whether progress restarts the timeout, as in keepalived's checks. Otherwise it limits the whole exchange."""
    awaits_data: ClassVar[bool] = False
    """Whether ``opened`` is called only when the server has responded to ``first_message``. That data stays unread."""
    keeps_connection: ClassVar[bool] = False
    """Whether the next probe continues that wait after a timeout. See ``PendingGreetings``."""
    secret_files: Mapping[str, Key] = {}
    """The contents of the check's secret files. The engine sets this before ``opened``."""

    def __init__(self, check: C) -> None:
        self.check = check

    @property
    def socket_options(self) -> SocketOptions:
        return self.default_options

    def reveal(self, secret: Secret | None) -> bytes:
        if secret is None:
            return b""
        return self.secret_files[secret.file].key if secret.file else secret.secret

    def confidential(self, secret: Secret) -> bytes:
        """Return the part of sent data that a quoted reply must not show."""
        return self.reveal(secret)

    def public_text(self) -> str:
        """Return the settings that are no secrets, and that a reply may contain."""
        return ""

    def quote(self, reply: bytes | str) -> str:
        """Return a server's text in a form that is safe for the detail of a result."""
        data = reply if isinstance(reply, bytes) else reply.encode(errors="replace")
        secrets = [self.confidential(secret) for secret in self.check.secrets]
        return quote_reply(data, secrets, encode_lossless(self.public_text()))

    def first_message(self) -> bytes:
        """Return the data to send with ``awaits_data``; nothing if the server sends first."""
        return b""

    def opened(self) -> Step:
        """Return the first step, once the connection is open and any TLS handshake is complete."""
        return _PASSED

    def received(self, data: bytes) -> Step:
        """Process data from the server: a datagram or a part of the stream."""
        return b""

    def closed(self) -> Step:
        """Handle the end of the stream."""
        return Result(Failure.CONNECTION_RESET, "the server closed the connection")

    def reset(self) -> Step:
        """Handle a TCP reset."""
        return Result(Failure.CONNECTION_RESET)

    def handshake_aborted(self) -> Result | None:
        """Handle a connection that the server has ended during the TLS handshake; ``None`` reports the error of TLS or TCP."""
        return None

    def expired(self) -> Result | Exchange[Any]:
        """Handle the timeout."""
        return self.timeout()

    def timeout(self) -> Result:
        return Result(Failure.TIMEOUT, Reason(ReasonKind.NO_ANSWER, (f"{self.check.connect_timeout_s:g} s",)))

    def interrupted(self) -> Result | Exchange[Any]:
        """Handle a response that has not ended after many times the timeout."""
        return Result(Failure.TIMEOUT, "the response does not end")


Step = Union[bytes, Result, SendLast, InThread, "Exchange[Any]"]

_EXCHANGES: dict[type, Callable[[Any], Exchange[Any]]] = {}
_LOAD_ERRORS: dict[type, str] = {}

E = TypeVar("E", bound=Callable[[Any], Exchange[Any]])


def exchange_for(kind: type) -> Callable[[E], E]:
    """Return a decorator that registers an exchange for checks of ``kind``."""

    def register(exchange: E) -> E:
        _EXCHANGES[kind] = exchange
        return exchange

    return register


def load_probes(kinds: Iterable[type[NetworkCheck]]) -> None:
    """Import the modules that register the exchanges of these check types."""
    for kind in kinds:
        try:
            import_module(f"relevo.probes.{kind.probe}")
        except ImportError as error:
            if not kind.libraries:
                raise
            _LOAD_ERRORS[kind] = f"cannot load the client library ({error}): run '{install_command(kind)}', then reload"


def load_error(check: NetworkCheck) -> str:
    """Return why the exchange of a check is not available, or an empty string."""
    return "" if type(check) in _EXCHANGES else _LOAD_ERRORS.get(type(check), "the client library is loaded only by a reload")


def create_exchange(check: NetworkCheck) -> Exchange[Any]:
    """Return the exchange, or the first of several, that runs ``check`` once."""
    return _EXCHANGES[type(check)](check)


def quote_reply(reply: bytes, secrets: Iterable[bytes], public: bytes = b"") -> str:
    """Return the beginning of a reply, or ``WITHHELD`` if that may repeat a secret.

    A reply is shown unchanged or not at all, because a reader can often guess a masked part, and then knows a part of the secret.
    ``public`` has the settings that the server may repeat. They show nothing about a secret, even if it happens to contain them.
    """
    for word in {word for secret in secrets for word in _words(secret)}:
        size = min(len(word), MIN_ECHO)
        parts = (reply[start : start + size] for start in range(min(len(reply), MAX_QUOTED)))
        if any(len(part) == size and part in word and part not in public for part in parts):
            return WITHHELD
    text = decode_lossless(reply[:MAX_QUOTED])
    return "".join(character if character.isprintable() else escape_character(character) for character in text.strip())


def _words(secret: bytes) -> list[bytes]:
    """Binary data has no words. Its pieces between bytes that look like spaces would occur in nearly every reply."""
    return [secret] if b"\0" in secret else secret.split()
