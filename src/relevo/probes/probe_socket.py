"""The socket side of one health probe: it connects, adds the PROXY header, does TLS, and carries the bytes of an ``Exchange``.

The exchange is the protocol, such as HTTP, and has no socket. The engine calls ``ProbeSocket.handle_events`` for each epoll
event:

    epoll      socket                                               exchange
    ─────      ──────                                               ────────
               open: socket, bind, connect
    writable   PROXY header, if enabled; TLS handshake, if needed   opened     ─▶  bytes to send
    readable   receive, decrypt                                     received   ─▶  bytes to send, the next exchange, or a result
    readable   the server has closed the stream                     closed     ─▶  a result
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket
import ssl
import struct
from typing import Any, Final, Generic, TypeVar

from relevo.fsm.check import Result
from relevo.model import Endpoint
from relevo.model.checks import NetworkCheck
from relevo.model.server_states import Failure
from relevo.model.tls import Certificate
from relevo.probes.probe_protocol import READ_SIZE, Exchange, InThread, SendLast, SocketOptions, Step, Transport
from relevo.probes.tls import TlsConnection, TlsContexts
from relevo.wire.proxy_protocol import header

MAX_DATAGRAM: Final = 65_536
MAX_UNSENT: Final = 1 << 20
"""Maximum bytes buffered for a server that does not read."""

_IP_BIND_ADDRESS_NO_PORT: Final = 24  # missing from a Python that was built with headers older than Linux 4.2
_IP_RECVERR, _IPV6_RECVERR = 11, 25  # missing before Python 3.14
_IN, _OUT, _FAILED = select.EPOLLIN, select.EPOLLOUT, select.EPOLLERR | select.EPOLLHUP

Outcome = Result | Exchange[Any] | InThread | None
"""The result of an event: the probe's result, another exchange to run next, a blocking step, or ``None`` to keep waiting."""

K = TypeVar("K")


class ProbeSocket(Generic[K]):
    """One exchange on its non-blocking socket. The engine reads and sets the public attributes."""

    __slots__ = (
        "_connecting",
        "_contexts",
        "_is_lent",
        "_outcome",
        "_responding",
        "_sock",
        "_tls",
        "_unsent",
        "awaits_data",
        "certificate",
        "deadline",
        "descriptor",
        "exchange",
        "has_more",
        "has_progressed",
        "interest",
        "key",
        "started_at",
        "timeout_extended",
    )  # fmt: skip

    def __init__(
        self, key: K, exchange: Exchange[Any], now: float, contexts: TlsContexts, certificate: Certificate | None
    ) -> None:
        self._contexts = contexts
        self.certificate = certificate  # the server certificate that expires first among those seen so far
        self.key = key
        self.exchange = exchange
        self.started_at = now
        self.deadline: float = now + exchange.check.connect_timeout_s  # the time at which the probe times out
        self.has_progressed = False  # the timeout is to restart
        self.descriptor = -1
        self.interest = _OUT  # the epoll events to wait for: a socket becomes writable when it is connected
        self.has_more = False  # the last read has filled the buffer, so more may be waiting
        self.timeout_extended = False  # the engine has already extended the timeout once
        self.awaits_data = False  # the socket is connected, and the exchange begins when it is readable
        self._connecting = True
        self._is_lent = False
        self._responding = False  # the first bytes of a TLS response have arrived
        self._sock: socket.SocketType | None = None
        self._unsent = b""
        self._tls: TlsConnection | None = None
        self._outcome: Outcome = None  # set after a close_notify alert, while the server has not closed the connection

    def open(self) -> None:
        """Open the socket and begin to connect; ``OSError`` on failure."""
        check: NetworkCheck = self.exchange.check
        self._sock = sock = _socket(self.exchange.socket_options, ":" in check.connect.address)
        self.descriptor = sock.fileno()
        if check.fwmark:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, check.fwmark)
        # Python ignores the zone of an address such as fe80::1%eth0, so the socket is bound to that interface instead.
        remote, _, zone = check.connect.address.partition("%")
        local, _, local_zone = (check.bind.address if check.bind is not None else "").partition("%")
        if device := check.device or zone or local_zone:  # before `bind`, which looks up the address in the device's VRF
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
        if check.bind is not None:
            # A probe closes first, so its port stays in TIME_WAIT for a minute.
            if check.bind.port:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            else:  # let `connect` choose the port: `bind` reserves it for all servers, which allows only 28 000 a minute
                sock.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
            sock.bind((local, check.bind.port))
        # Datagram sockets connect too: only then does the kernel report ICMP errors, and drop packets of other hosts.
        # `connect_ex` saves the exception that `connect` raises for every connection in progress.
        error = sock.connect_ex((remote, check.connect.port))
        if error not in (0, errno.EINPROGRESS):
            raise OSError(error, os.strerror(error))

    def resume(self, sock: socket.socket) -> None:
        """Wait for the greeting on the connection of an earlier probe, instead of opening one."""
        self._sock, self.descriptor = sock, sock.fileno()
        self._connecting = False
        self.awaits_data = True
        self.interest = _IN

    def handle_events(self, events: int) -> Outcome:
        """Handle epoll events; ``OSError`` if the connection fails."""
        if self._connecting:
            return self._connected(events)  # if data is readable too, epoll reports that again: it is level-triggered
        if self.awaits_data and events & (_IN | _FAILED):
            self.awaits_data = False
            return self._advance(self.exchange.opened())
        if self._outcome is not None:
            return self._discard_input()
        if self._unsent and events & _OUT:
            self._send(b"")
        if events & (_IN | _FAILED):
            return self._receive()
        return None

    def expired(self) -> Result | Exchange[Any] | InThread:
        """Return the outcome at the deadline. A server that has replied does not fail because it keeps the connection open."""
        return self.exchange.expired() if self._outcome is None else self._outcome

    def interrupted(self) -> Outcome:
        """Return the outcome of a probe whose server keeps sending."""
        return self.exchange.interrupted() if self._outcome is None else self._outcome

    def duplicate(self) -> socket.socket:
        """Return a socket for the same connection, which stays open after ``close``."""
        return socket.socket(fileno=os.dup(self.descriptor))

    def lend(self) -> socket.socket:
        """Return a socket for a thread, whose blocking calls ``close`` interrupts."""
        self._is_lent = True
        return self.duplicate()

    def close(self) -> None:
        """Close the socket. The kernel sends a FIN, or a reset if unread data is left."""
        self.has_more = False
        if self._sock is not None:
            if self._is_lent:
                with contextlib.suppress(OSError):
                    self._sock.shutdown(socket.SHUT_RDWR)
            self._sock.close()
            self._sock = None

    def _connected(self, events: int) -> Outcome:
        if events & _FAILED:  # skip the system call if there is no error
            assert self._sock is not None
            error = self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if error:
                raise OSError(error, os.strerror(error))
        self._connecting = False
        self.interest = _IN
        options = self.exchange.socket_options
        if self.exchange.check.proxy_protocol:  # before TLS begins: the header is not encrypted
            self._send_proxy_header(stream=options.transport is Transport.TCP)
        if self.exchange.awaits_data:
            self.awaits_data = True
            return self._advance(self.exchange.first_message())
        if options.tls:
            context = self._contexts.context(verify=options.verify, check_name=bool(options.server_name))
            self._tls = TlsConnection(context, options.server_name)
            return self._handshake()
        self.has_progressed = options.transport is Transport.TCP
        return self._advance(self.exchange.opened())

    def _send_proxy_header(self, *, stream: bool) -> None:
        """Send the PROXY header: on a stream at once, otherwise in front of the first datagram.

        It names the probe's own address as the client, because some servers reject ``UNKNOWN`` (proxy-protocol.txt, 2.1).
        """
        assert self._sock is not None
        check: NetworkCheck = self.exchange.check
        address, port = self._sock.getsockname()[:2]
        local = Endpoint(address.partition("%")[0], port)  # a link-local address comes with its interface: fe80::1%eth0
        self._unsent = header(check.proxy_protocol, local, check.connect, stream=stream)
        if stream:
            self._send(b"")

    def _receive(self) -> Outcome:
        assert self._sock is not None
        stream = self.exchange.socket_options.transport is Transport.TCP
        try:
            data = self._sock.recv(READ_SIZE if stream else MAX_DATAGRAM)
        except BlockingIOError:
            self.has_more = False
            return None
        except ConnectionResetError:
            return self._aborted_handshake() or self._advance(self.exchange.reset())
        if not data and (aborted := self._aborted_handshake()):
            return aborted
        self.has_more = len(data) == READ_SIZE
        if self._tls is not None:
            outcome = self._receive_encrypted(data)
            if outcome is not None and self.exchange.socket_options.close_notify:
                return self._begin_tls_close(outcome)
            return outcome
        if not data and stream:  # an empty datagram is a reply, not the end
            return self._advance(self.exchange.closed())
        self.has_progressed = stream
        return self._advance(self.exchange.received(data))

    def _aborted_handshake(self) -> Result | None:
        return self.exchange.handshake_aborted() if self._tls is not None and not self._tls.ready else None

    def _receive_encrypted(self, data: bytes) -> Outcome:
        assert self._tls is not None
        self._tls.feed(data)
        if not self._tls.ready:
            return self._handshake()
        while plaintext := self._tls.read():  # read everything: epoll does not see the bytes that TLS has buffered
            if not self._responding:  # with TLS, keepalived allows one timeout for the rest of the response
                self._responding = self.has_progressed = True
            outcome = self._advance(self.exchange.received(plaintext))
            if outcome is not None:
                return outcome
        if self._tls.ended:
            return self._advance(self.exchange.closed())
        # Up to TLS 1.2 a server may request a renegotiation before it replies, and then waits for our side of the handshake.
        self._send(b"")
        return None

    def _begin_tls_close(self, outcome: Outcome) -> Outcome:
        """Send close_notify, and delay ``outcome`` until the server closes: a reset could discard the alert before it is read."""
        assert self._tls is not None
        try:
            self._tls.close_notify()
            self._send(b"")
        except OSError:
            return outcome
        if self._tls.ended or self._unsent:
            return outcome
        self._outcome = outcome
        return None

    def _discard_input(self) -> Outcome:
        assert self._sock is not None
        try:
            data = self._sock.recv(READ_SIZE)
        except BlockingIOError:
            self.has_more = False
            return None
        except OSError:
            return self._outcome
        self.has_more = len(data) == READ_SIZE
        return None if data else self._outcome

    def _handshake(self) -> Outcome:
        assert self._tls is not None
        ready = self._tls.handshake()
        self._send(b"")
        if not ready:
            return None
        certificate = self._tls.certificate
        if self.certificate is None or (certificate is not None and certificate.ends_at < self.certificate.ends_at):
            self.certificate = certificate
        self.has_progressed = True
        return self._advance(self.exchange.opened())

    def _advance(self, step: Step) -> Outcome:
        """Send the bytes that the exchange has returned, or pass its outcome on."""
        if isinstance(step, SendLast):
            self._send(step.data)
            return Result(Failure.TOO_LARGE, "the last data exceeds the socket's buffer") if self._unsent else step.result
        if not isinstance(step, bytes):
            return step
        if step:
            self._send(step)
        return None

    def _send(self, data: bytes) -> None:
        """Queue ``data`` and send as much as possible. Without data, this flushes the queue and pending TLS records."""
        assert self._sock is not None
        if self._tls is not None:
            data = self._tls.write(data)
        self._unsent += data
        if len(self._unsent) > MAX_UNSENT:
            raise OSError(errno.ENOBUFS, "the server is not reading from the connection")
        if self._unsent:
            try:
                self._unsent = self._unsent[self._sock.send(self._unsent) :]
            except BlockingIOError:
                pass
        self.interest = _IN | _OUT if self._unsent else _IN


_STREAM, _DATAGRAM = socket.SOCK_STREAM | socket.SOCK_NONBLOCK, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
_RESET: Final = struct.pack("ii", 1, 0)  # SO_LINGER on, 0 s: close sends RST


def _socket(options: SocketOptions, ipv6: bool) -> socket.SocketType:
    """Open a raw ``SocketType``, without the Python wrapper ``socket.socket``: thousands are opened per second."""
    family = socket.AF_INET6 if ipv6 else socket.AF_INET
    if options.transport is Transport.UDP:
        sock = socket.SocketType(family, _DATAGRAM)
        if options.all_icmp_errors:
            level, option = (socket.IPPROTO_IPV6, _IPV6_RECVERR) if ipv6 else (socket.IPPROTO_IP, _IP_RECVERR)
            sock.setsockopt(level, option, 1)
        return sock
    if options.transport is Transport.ICMP_ECHO:
        return socket.SocketType(family, _DATAGRAM, socket.IPPROTO_ICMPV6 if ipv6 else socket.IPPROTO_ICMP)
    sock = socket.SocketType(family, _STREAM)
    if not options.server_first:
        # Delay the final ACK of the handshake, so that the request or the FIN carries it, which saves a packet. Not if the server
        # sends first, because it would see the connection 0.2 s late (TCP_DELACK_MAX).
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    if options.half_open:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    return sock


_RESOURCE_ERRORS: Final = {
    errno.EADDRNOTAVAIL: "no free local port, or the source address is not on this node",
    errno.EAGAIN: "no free local port on this node",  # for a datagram socket
    errno.EADDRINUSE: "the bind_port is already in use",
    errno.ENODEV: "the bind_if interface does not exist on this node",
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), "this node is out of file descriptors"),
    **dict.fromkeys((errno.ENOMEM, errno.ENOBUFS, errno.ENOSPC), "this node is out of memory"),
}
"""Local errors when opening a socket, which are unrelated to the server's health. keepalived also keeps the check status and
retries later (socket_bind_connect() in core/layer4.c).
"""
_LOCAL: Final = (errno.ENETUNREACH, errno.ENETDOWN)
"""This node has no route or no link. That fails the check, as in keepalived: no client could reach the server either."""
_UNREACHABLE: Final = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENETDOWN, errno.EHOSTDOWN)


def connection_error_result(error: OSError) -> Result:
    match error:  # Python picks the subclass by errno: OSError(ECONNREFUSED, …) is a ConnectionRefusedError
        case ConnectionRefusedError():
            return Result(Failure.CONNECTION_REFUSED)
        case ssl.SSLCertVerificationError():
            return Result(Failure.TLS, f"certificate: {error.verify_message}")
        case ssl.SSLError():
            return Result(Failure.TLS, error.reason or "handshake failed")
        case ConnectionError():
            return Result(Failure.CONNECTION_RESET)
        case TimeoutError():
            return Result(Failure.TIMEOUT, "the connection timed out in the kernel")
        case OSError() if error.errno in _UNREACHABLE:
            return Result(Failure.UNREACHABLE, error.strerror or "", local=error.errno in _LOCAL)
        case _:
            return Result(Failure.LOCAL_ERROR, error.strerror or str(error))


def open_error_result(error: OSError, exchange: Exchange[Any]) -> Result:
    """Return the result of a probe whose socket could not be opened."""
    if isinstance(error, PermissionError) and exchange.socket_options.transport is Transport.ICMP_ECHO:
        return Result.not_run("net.ipv4.ping_group_range does not allow echo requests")
    if isinstance(error, PermissionError) and exchange.check.fwmark:
        return Result.not_run("fwmark requires CAP_NET_ADMIN, which is not available with this data plane")
    message = _RESOURCE_ERRORS.get(error.errno or 0)
    return Result.not_run(message) if message else connection_error_result(error)
