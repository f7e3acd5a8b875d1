"""Sends single packets through the kernel's firewall, and observes whether they arrive.

The namespace is a router between the interfaces c0 and s0. Their peers, c1 and s1, have no addresses and stand for other hosts.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterator
from ipaddress import ip_address
from random import Random
from typing import NamedTuple

from relevo.firewall.ruleset import Chains
from relevo.model import Endpoint
from relevo.wire import tcp
from relevo.wire.firewall.evaluate import ESTABLISHED, INVALID, NEW, NO_INTERFACE, Hook, Interface, Packet
from relevo.wire.ip import IPV4_CHECKSUM_AT, IPV4_HEADER, IPV6_HEADER, internet_checksum, with_checksum
from tests.conftest import program
from tests.support.network import FORWARDING, Network

PREFIXES = {4: ("10.0.0.", "10.1.0.", 24), 6: ("fd00::", "fd01::", 64)}
"""The networks of c0 and of s0. The router has address 1 in both."""
PATHS = {
    "input": (Hook.INGRESS, Hook.PREROUTING, Hook.INPUT),
    "forward": (Hook.INGRESS, Hook.PREROUTING, Hook.FORWARD, Hook.POSTROUTING, Hook.EGRESS),
    "output": (Hook.OUTPUT, Hook.POSTROUTING, Hook.EGRESS),
}
MAC = "02:00:00:00:00:01"
ALL_FRAMES, END_MARK = 0x0003, 0x88B5
"""Ethernet types. The second is reserved for experiments."""
SUPPORT = """
table inet support {
    chain tracking { type filter hook input priority 500; ct state new counter; }
    chain no_resets { type filter hook output priority -500; tcp flags rst drop; meta l4proto { icmp, ipv6-icmp } drop; }
}
"""
"""Turns on connection tracking, and stops this host from ending the prepared connections."""


class Case(NamedTuple):
    direction: str
    protocol: int
    source: Endpoint
    destination: Endpoint
    state: int
    flags: int

    @property
    def path(self) -> list[Chains]:
        return [Chains(hook) for hook in PATHS[self.direction]]

    def described(self) -> Packet:
        source, destination = ip_address(self.source.address), ip_address(self.destination.address)
        return Packet(
            source.version,
            self.protocol,
            source.packed,
            self.source.port,
            destination.packed,
            self.destination.port,
            self.state,
            input=NO_INTERFACE if self.direction == "output" else Interface(socket.if_nametoindex("c0"), "c0"),
            output=NO_INTERFACE if self.direction == "input" else Interface(socket.if_nametoindex("s0"), "s0"),
            tcp_flags=self.flags if self.protocol == socket.IPPROTO_TCP else None,
            is_from_host=self.direction == "output",
            is_to_host=self.direction == "input",
        )


def random_case(random: Random, version: int, source_port: int) -> Case:
    near, far, _ = PREFIXES[version]
    direction = random.choice(list(PATHS))
    source = f"{far}1" if direction == "output" else f"{near}{random.choice((2, 3, 4))}"
    destination = f"{near}1" if direction == "input" else f"{far}{random.choice((2, 3))}"
    ends = Endpoint(source, source_port), Endpoint(destination, random.choice((22, 53, 80, 80, 443)))
    if random.random() < 0.3:
        return Case(direction, socket.IPPROTO_UDP, *ends, random.choice((NEW, ESTABLISHED)), 0)
    kinds = ((NEW, tcp.SYN), (NEW, tcp.ACK), (INVALID, tcp.SYN | tcp.ACK), (ESTABLISHED, tcp.SYN | tcp.ACK))
    return Case(direction, socket.IPPROTO_TCP, *ends, *random.choice(kinds))


def encode(protocol: int, source: Endpoint, destination: Endpoint, flags: int) -> bytes:
    if protocol == socket.IPPROTO_TCP:
        return tcp.encode(tcp.Segment(source, destination, flags, 1000, 1001 if flags & tcp.ACK else 0), 64)
    addresses = ip_address(source.address).packed, ip_address(destination.address).packed
    header = struct.pack("!HHH", source.port, destination.port, 8)
    datagram = header + (internet_checksum(b"".join(addresses) + struct.pack("!HH", protocol, 8) + header) or 0xFFFF).to_bytes(2)
    if ":" in source.address:
        return IPV6_HEADER.pack(6 << 4, 8, protocol, 64, *addresses) + datagram
    return with_checksum(IPV4_HEADER.pack(0x45, 0, 28, 0, 0, 64, protocol, 0, *addresses), IPV4_CHECKSUM_AT) + datagram


class Router:
    def __init__(self, version: int, sockets: contextlib.ExitStack) -> None:
        self._version = version
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        self._frames = sockets.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ALL_FRAMES)))
        self._frames.settimeout(30)
        self._sender = sockets.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM))
        self._own = sockets.enter_context(socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW))
        self._delivered = {
            protocol: sockets.enter_context(socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol))
            for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP)
        }

    def prepare(self, case: Case) -> None:
        """Open the connection of an established packet from the other side. Call this before any rule is loaded."""
        if case.state == ESTABLISHED:
            link = {"input": "", "forward": "s1", "output": "s1"}[case.direction]
            self._send(encode(case.protocol, case.destination, case.source, tcp.SYN), link, case.source)

    def passes(self, case: Case) -> bool:
        """Return whether the packet reaches a socket or the other link with its addresses, or with translated ones."""
        self._received(case.protocol)
        link = "" if case.direction == "output" else "c1"
        sent = self._send(encode(case.protocol, case.source, case.destination, case.flags), link, case.destination)
        if case.direction == "input":
            return bool(self._received(case.protocol))
        protocol_at = 9 if self._version == 4 else 6
        return any(packet[protocol_at] == case.protocol for packet in sent)

    def _send(self, packet: bytes, link: str, destination: Endpoint) -> list[bytes]:
        """Send a packet from a neighbour or, without a link, from this host. Return the packets that leave through s0.

        A frame of another type follows it. When that has arrived, the kernel has finished with the packet.
        """
        ethertype, mac = tcp.ETHERTYPES[self._version], bytes.fromhex(MAC.replace(":", ""))
        if link:
            self._sender.sendto(packet, (link, ethertype, 0, 0, mac))
        else:
            with contextlib.suppress(PermissionError):  # an output chain has dropped it
                self._own.sendto(packet, (destination.address, 0))
        self._sender.sendto(bytes(46), (link or "c1", END_MARK, 0, 0, mac))
        leaving = []
        while True:
            frame, (interface, kind, packet_type, *_) = self._frames.recvfrom(2000)
            if kind == END_MARK and packet_type != socket.PACKET_OUTGOING:
                return leaving
            if (interface, kind, packet_type) == ("s0", ethertype, socket.PACKET_OUTGOING):
                leaving.append(frame)

    def _received(self, protocol: int) -> list[bytes]:
        packets = []
        with contextlib.suppress(BlockingIOError):
            while True:
                packets.append(self._delivered[protocol].recv(2000))
        return packets


@contextlib.contextmanager
def router(version: int) -> Iterator[Router]:
    """Enter a new namespace, which has no rules and no tracked connections."""
    near, far, length = PREFIXES[version]
    commands = []
    for name, prefix in (("c", near), ("s", far)):
        commands.append(f"link add {name}0 address {MAC} type veth peer {name}1")
        commands += [f"link set {name}{end} addrgenmode none up" for end in (0, 1)]
        commands.append(f"address add {prefix}1/{length} dev {name}0 {'nodad' if version == 6 else ''}")
        commands += [f"neighbour add {prefix}{host} lladdr 02:00:00:00:00:09 dev {name}0" for host in (2, 3, 4)]
    with contextlib.ExitStack() as stack:
        host = stack.enter_context(Network()).add_host("router", FORWARDING | {"ipv6/conf/all/forwarding": 1})
        host.ip(*commands)
        host.run(program("nft"), "-f", "-", stdin=SUPPORT)
        stack.enter_context(host.inside())
        yield Router(version, stack)
