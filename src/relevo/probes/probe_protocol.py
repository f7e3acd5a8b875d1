"""The protocol side of a probe, without I/O: an ``Exchange`` receives socket events and returns the next step.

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
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any, ClassVar, Final, Generic, TypeVar, Union

import msgspec

from relevo.fsm.check import Failure, Result
from relevo.model.checks import NetworkCheck
from relevo.model.reason import Reason, ReasonKind

READ_SIZE: Final = 4096
"""Maximum bytes of a stream passed to an exchange at once: a body in one-byte chunks is slow to parse, and blocks the loop."""

_PASSED: Final = Result()  # shared, as there are thousands of results per second

C = TypeVar("C", bound=NetworkCheck)


class Transport(enum.Enum):
    STREAM = "TCP"
    DATAGRAM = "UDP"
    ECHO = "ICMP echo"
    """Echo requests and replies. The kernel sets the identifier and the checksum, and requires no privilege (icmp(7))."""


class SocketOptions(msgspec.Struct, frozen=True):
    """The socket that an exchange needs. With ``tls`` it is encrypted; ``server_name`` is sent as SNI unless it is empty.

    With ``verify`` the certificate must be valid, and match that name if there is one. ``server_first`` means that the server
    sends first, so the TCP handshake must complete without delay. With ``half_open`` a reset replaces the final ACK of the
    handshake, so that the server application never sees the connection. With ``close_notify`` TLS ends with that alert.
    """

    transport: Transport = Transport.STREAM
    tls: bool = False
    server_name: str = ""
    verify: bool = False
    server_first: bool = False
    half_open: bool = False
    close_notify: bool = False


class Exchange(Generic[C]):
    """An exchange for ``check``. This base class passes as soon as the socket is open."""

    default_options: ClassVar[SocketOptions] = SocketOptions()

    def __init__(self, check: C) -> None:
        self.check = check

    @property
    def socket_options(self) -> SocketOptions:
        return self.default_options

    def opened(self) -> Step:
        """Return the first step, once the connection is open and any TLS handshake is complete."""
        return _PASSED

    def received(self, data: bytes) -> Step:
        """Process data from the server: a datagram or a part of the stream."""
        return b""

    def closed(self) -> Step:
        """Handle the end of the stream."""
        return Result(Failure.RESET, "the server closed the connection")

    def reset(self) -> Step:
        """Handle a TCP reset."""
        return Result(Failure.RESET)

    def expired(self) -> Result:
        """Handle the timeout."""
        return Result(Failure.TIMEOUT, Reason(ReasonKind.NO_ANSWER, (f"{self.check.connect_timeout_s:g} s",)))

    def interrupted(self) -> Result | Exchange[Any]:
        """Handle a response that has not ended after many times the timeout."""
        return Result(Failure.TIMEOUT, "the response does not end")


Step = Union[bytes, Result, "Exchange[Any]"]

_EXCHANGES: dict[type, Callable[[Any], Exchange[Any]]] = {}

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
        import_module(f"relevo.probes.{kind.probe}")


def create_exchange(check: NetworkCheck) -> Exchange[Any]:
    """Return the exchange, or the first of several, that runs ``check`` once."""
    return _EXCHANGES[type(check)](check)


def supported_checks() -> frozenset[type]:
    return frozenset(_EXCHANGES)
