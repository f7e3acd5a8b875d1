"""Sends and captures single TCP segments, for resets and path checks. This needs CAP_NET_RAW."""

from __future__ import annotations

import contextlib
import errno
import math
import socket
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from relevo.host.network.route_lookup import mac_of_next_hop, resolve, route_to
from relevo.host.sockets.frame_sender import FrameSender
from relevo.host.sockets.socket_filter import Instruction, attach_filter, open_packet_socket
from relevo.model import Endpoint, Forwarding, Tunnel
from relevo.wire import tcp
from relevo.wire.netlink.rtnetlink_routes import SelectedRoute

TTL: Final = 64
MAX_PACKETS: Final = 4000
"""Packets that a limited capture reads, which limits its CPU time during a flood."""
_HEADER_BYTES: Final = 60  # IPv6, and TCP without options
_ALL_PROTOCOLS: Final = 3  # ETH_P_ALL


class SegmentSender:
    """No call blocks. A segment for an unreachable host is lost, and other failures raise ``OSError``."""

    def __init__(self) -> None:
        self._frames = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0)  # protocol 0: it receives nothing (packet(7))
        self._next_hops: dict[SelectedRoute, tuple[str, bytes]] = {}  # interface and MAC address
        self._link_layer = FrameSender(self._frames)

    def send_to_client(self, segment: tcp.Segment) -> None:
        """Send a segment from a VIP. Routing rules for that source address apply, but this host's NAT and filter rules do not."""
        packet = tcp.encode(segment, TTL)
        client, vip = segment.destination.address, segment.source.address
        if not self._link_layer.send(packet, client, _route_from(vip, client)):
            _send_packet(socket.IPPROTO_RAW, packet, (client, 0), vip)

    def send_past_firewall(
        self, segment: tcp.Segment, server: str, route: SelectedRoute, forwarding: Forwarding, tunnel: Tunnel
    ) -> None:
        """Like ``send_to_server``, but this host's NAT and filter rules do not apply."""
        packet = tcp.encode(segment, TTL)
        if forwarding is Forwarding.TUN:
            packet = tcp.encode_outer(*tcp.encapsulate(packet, tunnel.kind), route.source, Endpoint(server, tunnel.port), TTL)
        if not self._link_layer.send(packet, server, route):
            self.send_to_server(segment, server, route, forwarding, tunnel)

    def send_to_server(
        self, segment: tcp.Segment, server: str, route: SelectedRoute, forwarding: Forwarding, tunnel: Tunnel
    ) -> None:
        """Send a segment with a forwarding method. Except with DR, it passes the output and postrouting chains."""
        packet = tcp.encode(segment, TTL)
        if forwarding is Forwarding.DR:
            self._send_frame(packet, route)
        elif forwarding is Forwarding.TUN:
            protocol, payload = tcp.encapsulate(packet, tunnel.kind)
            _send_packet(protocol, payload, (server, tunnel.port if protocol == socket.IPPROTO_UDP else 0))
        else:
            _send_packet(socket.IPPROTO_RAW, packet, (server, 0))

    def _send_frame(self, packet: bytes, route: SelectedRoute) -> None:
        if route not in self._next_hops:
            mac = mac_of_next_hop(route)
            if not mac:
                resolve(route)
                return
            self._next_hops[route] = socket.if_indextoname(route.link), mac
        interface, mac = self._next_hops[route]
        with contextlib.suppress(BlockingIOError):
            self._frames.sendto(packet, socket.MSG_DONTWAIT, (interface, tcp.ETHERTYPES[packet[0] >> 4], 0, 0, mac))

    def close(self) -> None:
        self._link_layer.discard_waiting()
        self._frames.close()


def _route_from(vip: str, client: str) -> SelectedRoute:
    try:
        return route_to(client, vip)
    except OSError:  # IPv4 accepts only a local source address, and the VIP may be on another node
        return route_to(client)


def _send_packet(protocol: int, data: bytes, destination: tuple[str, int], source: str = "") -> None:
    """Use a new socket, because packets that wait for an unreachable neighbour would fill the buffer of a shared one."""
    family = socket.AF_INET6 if ":" in destination[0] else socket.AF_INET
    kind = socket.SOCK_DGRAM if protocol == socket.IPPROTO_UDP else socket.SOCK_RAW
    with socket.socket(family, kind, protocol) as sock:
        if source:
            with contextlib.suppress(OSError):  # a VIP need not be an address of this host
                sock.bind((source, 0))
        try:
            sock.sendto(data, socket.MSG_DONTWAIT, destination)
        except OSError as error:
            if error.errno not in (errno.EHOSTUNREACH, errno.EAGAIN):
                raise


class Captured(NamedTuple):
    """A segment on one interface. A bridge, bond or VLAN shows a frame twice: on the lower interface, and then on its own."""

    segment: tcp.Segment
    interface: str
    packet_type: int
    """``socket.PACKET_HOST``, ``PACKET_OUTGOING`` or another value of packet(7)."""
    source_mac: bytes


class TcpCapture:
    """A packet socket with a filter; ``OSError`` if it cannot be opened.

    The kernel runs the filter for every packet of the host, so a capture is open only while it is needed. Its calls block.
    """

    def __init__(self, program: Sequence[Instruction], *, is_limited: bool = True) -> None:
        self._socket = open_packet_socket(_ALL_PROTOCOLS)
        self._remaining = MAX_PACKETS if is_limited else math.inf
        self.set_filter(program)

    def set_filter(self, program: Sequence[Instruction]) -> None:
        """Replace the filter. Packets that are already queued are still returned."""
        attach_filter(self._socket, program)

    def read(self, duration_s: float) -> Iterator[Captured]:
        """Yield the segments that pass the filter within this time."""
        deadline = time.monotonic() + duration_s
        while self._remaining and (left_s := deadline - time.monotonic()) > 0:
            try:
                yield from self._receive(left_s)
            except TimeoutError:
                return

    def read_queued(self) -> Iterator[Captured]:
        """Yield segments until the queue is empty, without waiting."""
        with contextlib.suppress(BlockingIOError):
            while self._remaining:
                yield from self._receive(0.0)

    def _receive(self, timeout_s: float) -> Iterator[Captured]:
        """Receive one packet, and yield it if it is a TCP segment."""
        self._socket.settimeout(timeout_s)
        packet, (interface, _, packet_type, _, mac) = self._socket.recvfrom(_HEADER_BYTES)
        self._remaining -= 1
        if (segment := tcp.decode(packet)) is not None:
            yield Captured(segment, interface, packet_type, mac)

    def close(self) -> None:
        self._socket.close()


def send_to_local_socket(segment: tcp.Segment) -> None:
    """Deliver a segment to an address of this host, through the loopback interface."""
    _send_packet(socket.IPPROTO_RAW, tcp.encode(segment, TTL), (segment.destination.address, 0))
