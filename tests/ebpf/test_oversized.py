"""Fragments in every order and datagrams above the MTU, with real traffic: delivery, and the ICMP errors to the sender."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import socket
import struct
from collections.abc import Iterator, Sequence
from itertools import count, permutations

import pytest
from scapy.layers.inet import IP, UDP, fragment
from scapy.layers.inet6 import IPv6, IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Ether
from scapy.packet import Packet

from relevo.lab.namespaces import index_of, netlink
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddService, ServerEntry, ServiceEntry
from tests.ebpf.packets import ETH_P_ALL, families
from tests.ebpf.rig import (
    ADDRESS_FAMILY,
    IP_MTU_DISCOVER,
    IP_PMTUDISC_DO,
    IP_PMTUDISC_DONT,
    PAYLOAD,
    VIRTUAL,
    VIRTUAL_6,
    DirectorNetwork,
    Plane,
    temporary,
)
from tests.forked import errno_of
from tests.support.network import Host
from tests.support.socket_thread import socket_thread
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("ebpf")

NAT, TUN, FULLNAT = Forwarding.NAT, Forwarding.TUN, Forwarding.FULLNAT
SERVICE = {4: VIRTUAL, 6: VIRTUAL_6}
SERVER = {4: "10.2.0.11", 6: "fd00:2::11"}
CLIENT = {4: "10.1.0.2", 6: "fd00:1::2"}
SERVER_PORT = 8099
CAPTURE_TIMEOUT_S = 0.2
"""Time to wait after later traffic has arrived. A frame that has not arrived by then was not sent."""

ports = count(20_000)
orders = pytest.mark.parametrize("order", list(permutations(range(3))), ids=lambda order: "".join(map(str, order)))


class UdpFlow(contextlib.ExitStack):
    """A UDP service with one server, a socket at each end, and a flow that a small datagram has opened."""

    def __init__(self, network: DirectorNetwork, plane: Plane, family: int, method: Forwarding = NAT, address: str = "") -> None:
        super().__init__()
        self.family = family
        self.port, self.client_port = next(ports), next(ports)
        key = ServiceKey(Protocol.UDP, Endpoint(SERVICE[family], self.port))
        endpoint = Endpoint(address or SERVER[family], self.port if method is TUN else SERVER_PORT)
        entry = ServerEntry(endpoint=endpoint, forwarding=method)
        plane.serve(key, entry)
        self.server = self.enter_context(network.socket("servers", socket.SOCK_DGRAM, ADDRESS_FAMILY[family]))
        self.server.bind((SERVICE[family] if method is TUN else SERVER[family], endpoint.port))
        self.client = self.enter_context(network.socket("client", socket.SOCK_DGRAM, ADDRESS_FAMILY[family]))
        self.client.bind((CLIENT[family], self.client_port))
        self.client.connect((SERVICE[family], self.port))
        self.client.send(b"open")
        opened, self.peer = self.server.recvfrom(100)
        assert opened == b"open"

    def datagram(self, payload: bytes = PAYLOAD) -> Packet:
        """Build a datagram from the client."""
        transport = UDP(sport=self.client_port, dport=self.port) / payload
        return header(CLIENT[self.family], SERVICE[self.family]) / transport

    def reply(self, payload: bytes = PAYLOAD) -> Packet:
        """Build a reply from the server."""
        return header(SERVER[self.family], self.peer[0]) / UDP(sport=SERVER_PORT, dport=self.peer[1]) / payload


identifications = count(1)


def header(source: str, destination: str) -> Packet:
    if ":" in source:
        return IPv6(src=source, dst=destination) / IPv6ExtHdrFragment(id=next(identifications))
    return IP(src=source, dst=destination, id=next(identifications))


def split_fragments(packet: Packet) -> list[Packet]:
    return list(fragment(packet, 1400) if isinstance(packet, IP) else fragment6(packet, 1450))


def mac(network: DirectorNetwork, namespace: str, interface: str) -> str:
    with network.inside(namespace), netlink() as ip:
        return str(ip.get_links(index_of(ip, interface))[0].get_attr("IFLA_ADDRESS"))


def send_frames(network: DirectorNetwork, namespace: str, packets: Sequence[Packet]) -> None:
    """Send raw frames with complete checksums to the director."""
    director = mac(network, "director", {"client": "outside", "servers": "inside"}[namespace])
    with network.inside(namespace), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.bind(("eth0", 0))
        for packet in packets:
            wire.send(bytes(Ether(dst=director, src=mac(network, namespace, "eth0")) / packet))


@contextlib.contextmanager
def capture_at_client(network: DirectorNetwork) -> Iterator[socket.socket]:
    """Yield a packet socket that captures every frame that reaches the client."""
    with network.inside("client"):
        wire = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))
    wire.bind(("eth0", ETH_P_ALL))
    wire.settimeout(CAPTURE_TIMEOUT_S)
    with wire:
        yield wire


def sources(wire: socket.socket) -> set[str]:
    """Return the source addresses of the captured packets, reading until the socket times out."""
    found = set()
    with contextlib.suppress(TimeoutError):
        while True:
            packet, (_, _, direction, *_) = wire.recvfrom(1 << 16)
            if direction == socket.PACKET_HOST and packet[0] >> 4 in (4, 6):
                found.add((IPv6 if packet[0] >> 4 == 6 else IP)(packet).src)
    return found


# -- fragments ---------------------------------------------------------------------------------------------------------


@families
@orders
@pytest.mark.parametrize("method", [NAT, FULLNAT], ids=lambda method: method.value)
def test_fragments_arrive_in_any_order(
    network: DirectorNetwork, plane: Plane, family: int, method: Forwarding, order: tuple[int, ...]
) -> None:
    with UdpFlow(network, plane, family, method) as flow, capture_at_client(network) as wire:
        parts = split_fragments(flow.datagram())
        send_frames(network, "client", [parts[position] for position in order])
        assert flow.server.recv(1 << 16) == PAYLOAD
        parts = split_fragments(flow.reply())
        send_frames(network, "servers", [parts[position] for position in order])
        assert flow.client.recv(1 << 16) == PAYLOAD
        assert SERVER[family] not in sources(wire)


@families
def test_server_fragments_without_the_first_do_not_leak_its_address(network: DirectorNetwork, plane: Plane, family: int) -> None:
    with UdpFlow(network, plane, family) as flow, capture_at_client(network) as wire:
        before = plane.reasons().get("reinject_held", 0)
        send_frames(network, "servers", split_fragments(flow.reply())[1:])
        flow.server.sendto(b"afterwards", flow.peer)
        assert flow.client.recv(100) == b"afterwards"
        assert SERVER[family] not in sources(wire)
        wait_until(lambda: plane.reasons().get("reinject_held", 0) == before + 2, 5, "both fragments are held")


# -- above the MTU -----------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def decapsulating(network: DirectorNetwork, address: str) -> Iterator[None]:
    """Run a tunnel endpoint on a server, which passes inner packets to the server's stack. The kernel does not complete a partial
    checksum of the inner packet, so the checksum is cleared.
    """
    with network.inside("servers"):
        outer = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IPIP)
        inner = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
    outer.bind((address, 0))

    def decapsulate(outer: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while packet := bytearray(outer.recv(1 << 16)[20:]):
                if IP(bytes(packet)).frag == 0:
                    packet[26:28] = bytes(2)
                inner.sendto(packet, (VIRTUAL, 0))

    with temporary(network.servers, "address", f"{VIRTUAL}/32 dev lo"), inner, socket_thread(outer, decapsulate):
        yield


@pytest.mark.parametrize("length", [1472, 4000], ids=["whole", "fragments"])
def test_a_datagram_too_big_for_a_tunnel_arrives_if_it_may_be_fragmented(
    network: DirectorNetwork, plane: Plane, length: int
) -> None:
    payload = (PAYLOAD * 2)[:length]
    with decapsulating(network, "10.2.0.14"), UdpFlow(network, plane, 4, TUN, "10.2.0.14") as flow:
        packet = flow.datagram(payload)
        send_frames(network, "client", [packet] if length == 1472 else list(fragment(packet, 1480)))
        assert flow.server.recv(1 << 16) == payload


def test_a_datagram_with_a_partial_checksum_is_fragmented(network: DirectorNetwork, plane: Plane) -> None:
    """The sender is on the same host. The kernel would complete the checksum over only one fragment."""
    with network.low_mtu(SERVER[4], "inside", 1000), UdpFlow(network, plane, 4) as flow:
        flow.client.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
        flow.client.send(PAYLOAD[:1471])
        assert flow.server.recv(1 << 16) == PAYLOAD[:1471]


@families
def test_oversized_datagram_with_df_returns_an_error_to_the_sender(network: DirectorNetwork, plane: Plane, family: int) -> None:
    with changed_mtu(network.director, "inside", 1400), UdpFlow(network, plane, family) as flow:
        level, option = (socket.IPPROTO_IP, IP_MTU_DISCOVER) if family == 4 else (socket.IPPROTO_IPV6, 23)
        flow.client.setsockopt(level, option, IP_PMTUDISC_DO)
        flow.client.send(PAYLOAD[:1440])
        wait_until(lambda: errno_of(flow.client.send, PAYLOAD[:1440]) == errno.EMSGSIZE, 5, "send fails")


@contextlib.contextmanager
def without_offload(network: DirectorNetwork) -> Iterator[None]:
    """Turn off checksum offload on the director's interface to the client, so that the kernel computes the checksums."""
    set_checksums, ethtool = 0x17, 0x8946

    def set_offload(on: int) -> None:
        value = ctypes.create_string_buffer(struct.pack("II", set_checksums, on), 8)
        with network.inside("director"), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
            fcntl.ioctl(control, ethtool, struct.pack("16sQ16x", b"outside", ctypes.addressof(value)))

    set_offload(0)
    try:
        yield
    finally:
        set_offload(1)


@families
@pytest.mark.parametrize("length", [0, 1, 500, 519, 520, 521, 1184, 1185, 1400])
def test_an_error_that_quotes_a_partial_checksum_is_correct(
    network: DirectorNetwork, plane: Plane, family: int, length: int
) -> None:
    """A sender on the same host leaves its checksum partial. The client discards an ICMP error with a wrong checksum."""
    key = ServiceKey(Protocol.UDP, Endpoint(SERVICE[family], next(ports)))
    assert plane.apply(AddService(ServiceEntry(key=key))) == []
    with without_offload(network), network.socket("client", socket.SOCK_DGRAM, ADDRESS_FAMILY[family]) as client:
        client.connect((key.endpoint.address, key.endpoint.port))
        client.send(PAYLOAD[:length])
        with pytest.raises(ConnectionRefusedError):
            client.recv(1)


def test_jumbo_frame_is_fragmented_for_a_server_with_a_smaller_mtu(network: DirectorNetwork, plane: Plane) -> None:
    with (
        UdpFlow(network, plane, 4) as flow,
        changed_mtu(network.client, "eth0", 9000),
        changed_mtu(network.director, "outside", 9000),
    ):
        payload = (PAYLOAD * 3)[:8972]
        send_frames(network, "client", [flow.datagram(payload)])
        assert flow.server.recv(1 << 16) == payload


@contextlib.contextmanager
def changed_mtu(host: Host, interface: str, mtu: int) -> Iterator[None]:
    host.ip(f"link set {interface} mtu {mtu}")
    try:
        yield
    finally:
        host.ip(f"link set {interface} mtu 1500")
