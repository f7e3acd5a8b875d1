"""FULLNAT between IPv4 and IPv6: single packets, then real traffic. ``test_rfc7915.py`` covers the header fields."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from scapy.layers.inet import ICMP, IP, UDP
from scapy.layers.inet6 import (
    ICMPv6ParamProblem,
    ICMPv6TimeExceeded,
    IPv6,
)

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.refusals import Kind
from tests.ebpf import packets as p
from tests.ebpf.packets import CLIENT, CLIENT_PORT, LOCAL, PORT, SERVER, SERVER_PORT, VIRTUAL, from_client
from tests.ebpf.rig import (
    ADDRESS_FAMILY,
    FORWARDING_ON,
    IP_MTU_DISCOVER,
    PAYLOAD,
    DirectorNetwork,
    Plane,
    Servers,
    add_addresses,
    socket_type,
)
from tests.support.network import Host
from tests.support.waiting import wait_until

pytestmark = pytest.mark.parametrize(("front", "back"), [(6, 4), (4, 6)], ids=["IPv6-to-IPv4", "IPv4-to-IPv6"])

ports = count(21_000)


def ip_header(version, source, destination, ttl=64):
    if version == 6:
        return IPv6(src=source, dst=destination, hlim=ttl)
    return IP(src=source, dst=destination, ttl=ttl, id=0)


def assert_sent(outcome, expected):
    assert outcome.verdict == p.REDIRECT, outcome.reasons
    if isinstance(expected, IP):
        expected.id = IP(outcome.packet).id  # random
    assert outcome.frame[12:] == struct.pack("!H", 0x0800 if isinstance(expected, IP) else 0x86DD) + bytes(expected)


def open_flow(director, front, back, address=SERVER):
    """Open a UDP flow and return the source port that the server sees."""
    director.serve(front, Protocol.UDP, p.server(address[back], forwarding=Forwarding.FULLNAT))
    assert director.tc(p.datagram(front)).verdict == p.REDIRECT
    return p.local_port(director.connection())


# -- single packets ----------------------------------------------------------------------------------------------------


def test_too_big_error_has_the_mtu_for_the_senders_ip_version(director, front, back):
    open_flow(director, front, back, p.LOW_MTU_SERVER)
    mtu = p.LOW_MTU + (20 if front == 6 else -20)
    header = IPv6(src=CLIENT[6], dst=VIRTUAL[6]) if front == 6 else IP(src=CLIENT[4], dst=VIRTUAL[4], flags="DF")
    largest = header / UDP(sport=CLIENT_PORT, dport=PORT) / bytes(mtu - len(header) - 8)
    assert len(director.tc(from_client(largest)).packet) == p.LOW_MTU
    refused = director.tc(from_client(largest / b"x"))
    assert refused.reasons == {Reason.REFUSED_TOO_BIG: 1}
    assert (IPv6(refused.packet).mtu if front == 6 else IP(refused.packet)[ICMP].nexthopmtu) == mtu


def test_error_without_an_equivalent_is_passed_to_the_stack(director, front, back):
    open_flow(director, front, back)
    quoted = ip_header(front, VIRTUAL[front], CLIENT[front]) / UDP(sport=PORT, dport=CLIENT_PORT)
    problem = ICMP(type=12, code=1) if front == 4 else ICMPv6ParamProblem(code=2)
    incoming = from_client(ip_header(front, p.GATEWAY[front], VIRTUAL[front]) / problem / bytes(quoted))
    outcome = director.tc(incoming)
    assert (outcome.verdict, outcome.frame) == (p.PASS, bytes(incoming))


def test_one_packet_datagram_has_the_directors_source_address(director, front, back):
    director.serve(front, Protocol.UDP, p.server(SERVER[back], forwarding=Forwarding.FULLNAT), one_packet=True)
    expected = ip_header(back, LOCAL[back], SERVER[back], 63) / UDP(sport=CLIENT_PORT, dport=SERVER_PORT) / b"datagram"
    assert_sent(director.tc(p.datagram(front)), expected)


def test_router_error_has_the_quoted_destination_as_its_source(director, front, back):
    open_flow(director, front, back)
    quoted = ip_header(front, VIRTUAL[front], CLIENT[front]) / UDP(sport=PORT, dport=CLIENT_PORT)
    expired = ICMP(type=11) if front == 4 else ICMPv6TimeExceeded()
    outcome = director.tc(from_client(ip_header(front, p.GATEWAY[front], VIRTUAL[front]) / expired / bytes(quoted)))
    sent = (IP if back == 4 else IPv6)(outcome.packet)
    assert (sent.src, sent.dst) == (LOCAL[back], SERVER[back])


def test_xdp_leaves_the_packet_to_tc(director, front, back):
    open_flow(director, front, back)
    outcome = director.xdp(p.datagram(front))
    assert (outcome.verdict, outcome.frame) == (p.XDP_PASS, bytes(p.datagram(front)))


# -- traffic -----------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def connected(
    network: DirectorNetwork, plane: Plane, protocol, front, back, client="client", server="servers"
) -> Iterator[socket.socket]:
    """Yield a client of a service with one echo server. If ``server`` is empty, nothing listens on the server's port."""
    key = ServiceKey(protocol, Endpoint(VIRTUAL[front], next(ports)))
    endpoint = Endpoint((LOCAL if server == "director" else SERVER)[back], next(ports))
    entry = ServerEntry(endpoint=endpoint, forwarding=Forwarding.FULLNAT)
    plane.serve(key, entry)
    with (
        contextlib.closing(Servers(network, server or "servers", {})) as servers,
        network.socket(client, socket_type(protocol), ADDRESS_FAMILY[front]) as sock,
    ):
        if server:
            servers.serve("A", endpoint)
        sock.connect((key.endpoint.address, key.endpoint.port))
        yield sock


def assert_echoed(sock, back):
    data = PAYLOAD * 300
    with ThreadPoolExecutor() as sender, sock.makefile("rb") as answers:
        sender.submit(sock.sendall, data)
        assert answers.readline() == f"A {LOCAL[back]}\n".encode()
        assert answers.read(len(data)) == data


@pytest.mark.parametrize(("client", "server"), [("client", "servers"), ("director", "servers"), ("client", "director")])
def test_one_megabyte_is_echoed(network, plane, front, back, client, server):
    with connected(network, plane, Protocol.TCP, front, back, client, server) as sock:
        assert_echoed(sock, back)


@pytest.mark.parametrize("narrow", ["outside", "inside"])
def test_path_mtu_discovery_works_in_both_directions(network, plane, front, back, narrow):
    target = {"outside": p.GATEWAY[front], "inside": SERVER[back]}[narrow]
    with network.low_mtu(target, narrow, 1300), connected(network, plane, Protocol.TCP, front, back) as sock:
        assert_echoed(sock, back)


@pytest.mark.parametrize("size", [10, 1400, len(PAYLOAD)])
def test_a_datagram_of_any_size_is_answered(network, plane, front, back, size):
    with connected(network, plane, Protocol.UDP, front, back) as sock:
        sock.send(PAYLOAD[:size])
        assert sock.recv(1 << 16) == f"A {LOCAL[back]}\n".encode() + PAYLOAD[:size]


def test_closed_server_port_is_reported_to_the_client(network, plane, front, back):
    with connected(network, plane, Protocol.UDP, front, back, server="") as sock:
        sock.send(b"request")
        with pytest.raises(ConnectionRefusedError):
            sock.recv(100)


@pytest.mark.parametrize("size", [1100, 3000])
def test_next_ipv4_hop_below_1280_bytes_gets_fragments(network, plane, front, back, size):
    target, link = (p.GATEWAY[4], "outside") if front == 4 else (SERVER[4], "inside")
    with network.low_mtu(target, link, 1000), connected(network, plane, Protocol.UDP, front, back) as sock:
        sock.settimeout(0.05)
        wait_until(lambda: is_answered(sock, PAYLOAD[:size]), 5, "the sender has lowered its path MTU to 1280")


def is_answered(sock, payload):
    with contextlib.suppress(OSError):
        sock.send(payload)
        return sock.recv(1 << 16).endswith(payload)
    return False


# -- a low path MTU beyond a router ------------------------------------------------------------------------------------

REMOTE = {4: "10.9.0.2", 6: "fd00:9::2"}
IP_PMTUDISC_OMIT, SO_RCVBUFFORCE, UDP_SEGMENT = 5, 33, 103


@pytest.fixture(scope="module")
def remote(network: DirectorNetwork) -> Host:
    """A host behind ``client``, which routes to it with an MTU of 1000 for IPv4 and 1280 for IPv6."""
    host = network.add_host("remote")
    network.client.add_veth("remote", host, "eth0")
    network.client.set_sysctls(FORWARDING_ON)
    for version, length, mtu in ((4, 24, 1000), (6, 64, 1280)):
        router = REMOTE[version][:-1] + "1"
        add_addresses(network.client, "remote", f"{router}/{length}")
        network.client.ip(f"route add {REMOTE[version]} dev remote mtu lock {mtu}")
        add_addresses(host, "eth0", f"{REMOTE[version]}/{length}")
        host.ip(f"route add {VIRTUAL[version]} via {router}")
        network.director.ip(f"route add {REMOTE[version]} via {p.GATEWAY[version]}")
    return host


@contextlib.contextmanager
def remote_flow(network, remote, plane, protocol, front, back) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield the connected sockets of a remote client and of its server. An IPv4 server clears DF and ignores ICMP errors."""
    key = ServiceKey(protocol, Endpoint(VIRTUAL[front], next(ports)))
    entry = ServerEntry(endpoint=Endpoint(SERVER[back], next(ports)), forwarding=Forwarding.FULLNAT)
    plane.serve(key, entry)
    network.servers.set_sysctls({"ipv4/route/flush": 1})  # the path MTUs of earlier tests
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(network.socket(remote.name, socket_type(protocol), ADDRESS_FAMILY[front]))
        server = stack.enter_context(network.socket("servers", socket_type(protocol), ADDRESS_FAMILY[back]))
        if back == 4:
            server.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_OMIT)
        server.bind((entry.endpoint.address, entry.endpoint.port))
        if protocol is Protocol.TCP:
            server.listen()
        client.connect((key.endpoint.address, key.endpoint.port))
        if protocol is Protocol.TCP:
            server = stack.enter_context(server.accept()[0])
            server.settimeout(5)
        else:
            client.send(b"open")
            server.connect(server.recvfrom(100)[1])
        yield client, server


def test_merged_tcp_segments_pass_a_low_path_mtu(network, remote, plane, front, back):
    data = PAYLOAD * 300
    with remote_flow(network, remote, plane, Protocol.TCP, front, back) as (client, server), ThreadPoolExecutor() as sender:
        sender.submit(server.sendall, data)
        with client.makefile("rb") as download:
            assert download.read(len(data)) == data
        # The IPv6 server has lowered its path MTU to 1280. The IPv4 server has received no error, because it clears DF.
        assert (server.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) > 1280) == (back == 4)


@pytest.mark.parametrize("number", [1, 2, 45], ids=["single", "two-merged", "45-merged"])
def test_datagrams_with_an_offloaded_checksum_pass_a_low_path_mtu(network, remote, plane, front, back, number):
    """From IPv4, each datagram needs a second fragment, which is short. From IPv6, it is the largest that gets no DF."""
    size = 1233 if back == 4 else 1232
    datagrams = [PAYLOAD[at : at + size] for at in range(number)] + [b"!"] * (number == 2)
    with remote_flow(network, remote, plane, Protocol.UDP, front, back) as (client, server):
        client.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 22)
        server.setsockopt(socket.IPPROTO_UDP, UDP_SEGMENT, size * (number > 1))
        server.send(b"".join(datagrams))
        assert sorted(client.recv(1 << 16) for _ in datagrams) == sorted(datagrams)


def test_servers_that_cannot_be_translated_are_rejected(plane, front, back):
    key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[front], next(ports)))
    by_nat = ServerEntry(endpoint=Endpoint(SERVER[back], PORT))
    loopback = ServerEntry(endpoint=Endpoint("::1" if back == 6 else "127.0.0.1", PORT), forwarding=Forwarding.FULLNAT)
    refused = plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, by_nat), AddServer(key, loopback))
    assert [refusal.reason.kind for refusal in refused] == [Kind.NO_TRANSLATION] * 2
