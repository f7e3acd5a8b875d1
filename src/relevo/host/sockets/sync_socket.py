"""Connection sync sockets: UDP on one interface, to and from a multicast group or unicast peers.

No call blocks, because the same process runs the health checks. The messages are encoded and decoded in ``wire``. A socket stays
bound to the index that its interface had, so the owner must reopen it when ``interface_index`` changes.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import Final, Self

from relevo.host.sockets.socket_filter import accept_udp_size, attach_filter, limit_senders
from relevo.host.sockets.socket_setup import enlarge_buffer, opening_udp

BUFFER: Final = 8 << 20
"""Bytes of each socket buffer: room for some hundred thousand connections."""
_MAX_DATAGRAM: Final = 65_535
_SO_MEMINFO: Final = 55
_MEMINFO: Final = struct.Struct("=II24xI")
"""The queued bytes, the size of the receive buffer, and the number of dropped messages."""
_BACKLOG_SHARE: Final = 1 / 16
"""The rest of the buffer lasts until a sender has slowed down."""
_MULTICAST_ALL, _MULTICAST_ALL_6 = 49, 29
"""IP_MULTICAST_ALL and IPV6_MULTICAST_ALL; off, a socket receives only the groups that it has joined itself."""


def interface_index(name: str) -> int:
    """Return the index of an interface, 0 when it does not exist. An interface that was recreated has a new index."""
    try:
        return socket.if_nametoindex(name)
    except OSError:
        return 0


def _ip_mreqn(group: bytes, index: int) -> bytes:
    """Return a ``struct ip_mreqn`` (ip(7)). It names the interface by its index, so its own address is left empty."""
    return struct.pack("=4s4si", group, b"", index)


class SyncSender:
    """Sends to a group, or to each of ``peers`` instead. ``OSError`` when the interface is missing or has no address."""

    def __init__(self, interface: str, group: str, port: int, ttl: int, peers: Sequence[str] = ()) -> None:
        self._destinations = [(address, port) for address in peers or (group,)]
        index = socket.if_nametoindex(interface)
        with opening_udp(peers[0] if peers else group) as sock:
            enlarge_buffer(sock, socket.SO_SNDBUF, BUFFER)
            if peers:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            elif sock.family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, index)
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, ttl)
                # Otherwise this node would receive its own messages.
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
            else:
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, _ip_mreqn(b"", index))
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, ttl)
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)
        self._socket = sock

    def deliver_locally(self) -> None:
        """Let this node's members of the group receive the messages too."""
        if self._socket.family == socket.AF_INET6:
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)
        else:
            self._socket.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)

    def send(self, message: bytes) -> None:
        """Send one message to the group or to each peer, without blocking. Raises the ``OSError`` of the last one that failed."""
        failure: OSError | None = None
        for address in self._destinations:
            try:
                self._socket.sendto(message, address)
            except OSError as error:  # one peer may be unreachable: still send to the others
                failure = error
        if failure is not None:
            raise failure

    def close(self) -> None:
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class SyncReceiver:
    """Receives on one interface, from a group or from ``peers``. ``OSError`` when the interface is missing."""

    def __init__(self, interface: str, group: str, port: int, peers: Sequence[str] = ()) -> None:
        index = socket.if_nametoindex(interface)
        self._peers = frozenset(peers)
        self._drops = 0
        with opening_udp(peers[0] if peers else group) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            enlarge_buffer(sock, socket.SO_RCVBUF, BUFFER)
            if peers:
                sock.bind(("::" if sock.family == socket.AF_INET6 else "0.0.0.0", port))  # noqa: S104 - on this interface only
            elif sock.family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, _MULTICAST_ALL_6, 0)
                sock.bind((group, port, 0, index))
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, ip_address(group).packed + struct.pack("=i", index))
            else:
                sock.setsockopt(socket.IPPROTO_IP, _MULTICAST_ALL, 0)
                sock.bind((group, port))
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, _ip_mreqn(ip_address(group).packed, index))
        self._socket = sock

    def fileno(self) -> int:
        return self._socket.fileno()

    def receive(self, limit: int) -> Iterator[tuple[bytes, str]]:
        """Yield up to ``limit`` messages with their source addresses, without waiting. Ignore messages from unknown peers."""
        for _ in range(limit):
            try:
                message, (source, *_) = self._socket.recvfrom(_MAX_DATAGRAM)
            except BlockingIOError:
                return
            if not self._peers or source in self._peers:
                yield message, source

    def has_new_drops(self) -> bool:
        """Return whether the kernel has dropped messages since the last call, because of a full buffer or of ``limit``."""
        before = self._drops
        _, _, self._drops = self._memory_info()
        return self._drops != before

    def has_backlog(self) -> bool:
        queued, size, _ = self._memory_info()
        return queued > size * _BACKLOG_SHARE

    def _memory_info(self) -> tuple[int, ...]:
        return _MEMINFO.unpack(self._socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size))

    def accept_only_size(self, size: int) -> None:
        """Make the kernel drop messages of any other size. Raises ``OSError`` on failure."""
        attach_filter(self._socket, accept_udp_size(size))

    def limit(self, senders: Sequence[str] | None, sample: int) -> None:
        """Make the kernel drop all but one in ``sample`` messages that are not from ``senders``; ``None`` removes the filter.

        A flood then costs this process very little. Raises ``OSError`` on failure.
        """
        limit_senders(self._socket, senders, sample)

    def close(self) -> None:
        self._socket.close()
