"""The sockets of BFD sessions (RFC 5881 §4, RFC 5883 §5):

    our port 49152, the session's own  →  the neighbour's port 3784, or 4784 over several hops
    our port 3784, of all sessions     ←  the neighbour's port for this session

One socket receives for all sessions of a port, and each session has its own sending socket.
"""

from __future__ import annotations

import contextlib
import errno
import select
import socket
import struct
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from relevo.errors import HostError
from relevo.host.sockets.socket_setup import mark_as_network_control, opening_udp
from relevo.node.vrrp.effects import BfdEndpoint
from relevo.node.vrrp.inputs import BfdReceived

PORT: Final = 3784
MULTIHOP_PORT: Final = 4784
SOURCE_PORTS: Final = range(49_152, 65_536)
"""The source port is in this range, and is constant for a session (RFC 5881 §4)."""
MAX_PACKET: Final = 512
"""Receive size in bytes; the packet's length field is one byte (RFC 5880 §4.1)."""
MAX_BATCH: Final = 64
"""Maximum number of packets read before timers are serviced again."""
_ANCILLARY: Final = 64
"""Size of the ancillary data buffer, for the TTL."""
_IP_RECVTTL: Final = 12  # linux/in.h
_TTL: Final = struct.Struct("@i")


class _ReceiverKind(NamedTuple):
    """All sessions with the same IP version and destination port share one receiver."""

    ipv6: bool
    multihop: bool


class BfdSockets:
    """All sockets of a node's sessions. It becomes readable when a packet arrives."""

    def __init__(self) -> None:
        self._epoll = select.epoll()  # gives the event loop of the VRRP process one descriptor for all receivers
        self._receivers: dict[int, tuple[socket.socket, _ReceiverKind]] = {}  # by descriptor
        self._senders: dict[str, tuple[socket.socket, BfdEndpoint]] = {}  # by session
        self._next_port = 0  # the index in ``SOURCE_PORTS`` that the next sender tries first

    def fileno(self) -> int:
        return self._epoll.fileno()

    def configure(self, endpoints: Sequence[BfdEndpoint]) -> None:
        """Open the sockets that these sessions need, and close all others. An existing session keeps its source port.

        If some sockets cannot be opened, the rest are still opened, and ``HostError`` lists the failures.
        """
        kinds = {_ReceiverKind(":" in endpoint.neighbour, endpoint.multihop) for endpoint in endpoints}
        self._close_all_but(kinds, frozenset(endpoints))
        present = {kind for _, kind in self._receivers.values()}
        problems = [self._open_receiver(kind) for kind in sorted(kinds - present)]
        problems += [self._open_sender(endpoint) for endpoint in endpoints if endpoint.session not in self._senders]
        if any(problems):
            raise HostError("; ".join(filter(None, problems)))

    def _open_receiver(self, kind: _ReceiverKind) -> str:
        try:
            receiver = _receiver(MULTIHOP_PORT if kind.multihop else PORT, ipv6=kind.ipv6)
        except OSError as error:
            hint = ": check whether another BFD daemon is running on this host" if error.errno == errno.EADDRINUSE else ""
            return f"cannot open the BFD receive socket: {error.strerror}{hint}"
        self._receivers[receiver.fileno()] = (receiver, kind)
        self._epoll.register(receiver.fileno(), select.EPOLLIN)
        return ""

    def _open_sender(self, endpoint: BfdEndpoint) -> str:
        try:
            self._senders[endpoint.session] = (_sender(endpoint, self._next_port), endpoint)
        except OSError as error:
            return f"bfd_instance {endpoint.session} cannot send from {endpoint.source or 'any address'}: {error.strerror}"
        self._next_port += 1
        return ""

    def send(self, session: str, payload: bytes) -> None:
        """Send a packet. An error is treated as packet loss, which the session detects by itself."""
        if session in self._senders:
            sock, endpoint = self._senders[session]
            with contextlib.suppress(OSError):
                sock.sendto(payload, (endpoint.neighbour, MULTIHOP_PORT if endpoint.multihop else PORT))

    def receive(self) -> Iterator[BfdReceived]:
        for descriptor, _ in self._epoll.poll(0):
            sock, kind = self._receivers[descriptor]
            for _ in range(MAX_BATCH):
                try:
                    data, ancillary, _, (source, *_) = sock.recvmsg(MAX_PACKET, _ANCILLARY)
                except OSError:
                    break
                # Only the TTL was requested. A packet without it gets TTL 0, which ``max_hops`` rejects.
                ttl = next((_TTL.unpack_from(value)[0] for _, _, value in ancillary if len(value) >= _TTL.size), 0)
                yield BfdReceived(source, ttl, data, kind.multihop)

    def _close_all_but(self, kinds: Collection[_ReceiverKind], endpoints: Collection[BfdEndpoint]) -> None:
        for descriptor, (receiver, kind) in list(self._receivers.items()):
            if kind not in kinds:
                self._epoll.unregister(descriptor)
                del self._receivers[descriptor]
                receiver.close()
        for session, (sender, endpoint) in list(self._senders.items()):
            if endpoint not in endpoints:
                del self._senders[session]
                sender.close()

    def close(self) -> None:
        self._close_all_but((), ())
        self._epoll.close()


def _any_address(*, ipv6: bool) -> str:
    return "::" if ipv6 else "0.0.0.0"  # noqa: S104 - a session accepts only packets of its neighbour


def _receiver(port: int, *, ipv6: bool) -> socket.socket:
    address = _any_address(ipv6=ipv6)
    with opening_udp(address) as sock:
        if ipv6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # otherwise "::" conflicts with the IPv4 receiver
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IP, _IP_RECVTTL, 1)
        sock.bind((address, port))
    return sock


def _sender(endpoint: BfdEndpoint, number: int) -> socket.socket:
    ipv6 = ":" in endpoint.neighbour
    with opening_udp(endpoint.neighbour) as sock:
        if ipv6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, endpoint.ttl)
        else:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, endpoint.ttl)
        mark_as_network_control(sock)
        _bind(sock, endpoint.source or _any_address(ipv6=ipv6), number)
    return sock


def _bind(sock: socket.socket, source: str, number: int) -> None:
    """Bind to the first free port from ``SOURCE_PORTS[number]`` on: sessions should not share one (RFC 5881 §4)."""
    count = len(SOURCE_PORTS)
    for attempt in range(count):
        try:
            sock.bind((source, SOURCE_PORTS[(number + attempt) % count]))
        except OSError as error:
            if error.errno != errno.EADDRINUSE or attempt == count - 1:
                raise
        else:
            return
