"""The service on each node, and a client that probes one VIP and holds a TCP connection to it."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field

PORT = 80
IP_PKTINFO, TCP_THIN_LINEAR_TIMEOUTS = 8, 16
"""From linux/in.h and linux/tcp.h."""
TCP_TICKS = 4
"""A connection sends a byte, or a new handshake begins, once in this number of ticks."""
Namespace = Callable[[], AbstractContextManager[None]]


@dataclass
class Experience:
    """What one client got from one VIP: the node that replied to the probe of each tick, and the ticks of lost connections."""

    responders: dict[int, str] = field(default_factory=dict)
    resets: list[int] = field(default_factory=list)


class Service:
    """Replies to UDP probes with the node's name. The kernel serves the TCP connections, which are never accepted."""

    def __init__(self, node: str, inside: Namespace) -> None:
        self._node, self._inside = node, inside
        self.is_broken = False  # the failure that a tracker detects
        with inside():
            self.udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self._listener = socket.create_server(("", PORT), backlog=1000)
        self.udp.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
        self.udp.bind(("", PORT))

    def receive(self) -> None:
        with contextlib.suppress(OSError):  # the node has just lost the VIP
            probe, ((level, kind, info),), _, client = self.udp.recvmsg(16, 64)
            if not self.is_broken:
                self.udp.sendmsg([self._node.encode() + probe], [(level, kind, bytes(4) + info[4:])], 0, client)  # from the VIP

    def lose_connections(self) -> None:
        self._listener.close()
        with self._inside():
            self._listener = socket.create_server(("", PORT), backlog=1000)

    def close(self) -> None:
        self.udp.close()
        self._listener.close()


class Client:
    """Replaces a lost connection at once, so new connections open during a transition."""

    def __init__(self, vip: str, inside: Namespace) -> None:
        self._vip, self._inside, self.experience = vip, inside, Experience()
        with inside():
            self.udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._connect()

    def send(self, tick: int) -> None:
        with contextlib.suppress(OSError):  # no node replies to ARP
            self.udp.sendto(b"%d" % tick, (self._vip, PORT))
        if tick % TCP_TICKS == 0:
            try:
                self._tcp.send(b".")
                self._is_established, self._attempts = True, 0
            except OSError as error:
                self._attempts += 1
                if not isinstance(error, BlockingIOError) or self._attempts > 12:  # the longest round trip is 2 s
                    self.experience.resets += [tick] * self._is_established
                    self._tcp.close()
                    self._connect()

    def receive(self) -> None:
        reply = self.udp.recv(16).decode()
        self.experience.responders[int(reply[1:])] = reply[0]

    def close(self) -> None:
        self.udp.close()
        self._tcp.close()

    def _connect(self) -> None:
        with self._inside():
            self._tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._tcp.setsockopt(socket.IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, 1)  # a backoff would hide short moves
        self._tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._tcp.connect_ex((self._vip, PORT))
        self._is_established, self._attempts = False, 0
