"""FULLNAT between IPv4 and IPv6: single packets compared with scapy's, then real traffic between the kernel's stacks."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP, IPOption_Router_Alert
from scapy.layers.inet6 import (
    ICMPv6DestUnreach,
    ICMPv6PacketTooBig,
    ICMPv6ParamProblem,
    ICMPv6TimeExceeded,
    IPv6,
    IPv6ExtHdrDestOpt,
)

from relevo.lab.namespaces import index_of, netlink
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.errors import Kind
from tests.ebpf import packets as p
from tests.ebpf.packets import CLIENT, CLIENT_PORT, LOCAL, PORT, SERVER, SERVER_PORT, VIRTUAL, from_client, from_server
from tests.ebpf.rig import Network, Plane, Servers, socket_type
from tests.ebpf.test_oversized import ADDRESS_FAMILY, PAYLOAD

pytestmark = pytest.mark.parametrize(("front", "back"), [(6, 4), (4, 6)], ids=["IPv6-to-IPv4", "IPv4-to-IPv6"])

ports = count(21_000)


def ip_header(version, source, destination, ttl=64, traffic_class=0):
    if version == 6:
        return IPv6(src=source, dst=destination, hlim=ttl, tc=traffic_class)
    return IP(src=source, dst=destination, ttl=ttl, tos=traffic_class, id=0)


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


def test_a_segment_keeps_its_traffic_class_and_loses_its_options(director, front, back):
    director.serve(front, Protocol.TCP, p.server(SERVER[back], forwarding=Forwarding.FULLNAT))
    header = ip_header(front, CLIENT[front], VIRTUAL[front], traffic_class=0xB9)
    if front == 4:
        header.options = [IPOption_Router_Alert()]
    else:
        header /= IPv6ExtHdrDestOpt()
    forwarded = director.tc(from_client(header / TCP(sport=CLIENT_PORT, dport=PORT)))
    port = p.local_port(director.connection())
    assert_sent(forwarded, ip_header(back, LOCAL[back], SERVER[back], 63, 0xB9) / TCP(sport=port, dport=SERVER_PORT))
    reply = ip_header(back, SERVER[back], LOCAL[back], 9, 0x21) / TCP(sport=SERVER_PORT, dport=port, flags="SA")
    assert_sent(
        director.tc(from_server(reply), director.inside),
        ip_header(front, VIRTUAL[front], CLIENT[front], 8, 0x21) / TCP(sport=PORT, dport=CLIENT_PORT, flags="SA"),
    )


@pytest.mark.parametrize("size", [1, 504, 1201])
def test_a_datagram_without_a_checksum_gets_one_for_ipv6(director, front, back, size):
    port, payload = open_flow(director, front, back), PAYLOAD[7 : 7 + size]
    if front == 4:
        incoming = from_client(IP(src=CLIENT[4], dst=VIRTUAL[4]) / UDP(sport=CLIENT_PORT, dport=PORT, chksum=0) / payload)
        expected = IPv6(src=LOCAL[6], dst=SERVER[6], hlim=63) / UDP(sport=port, dport=SERVER_PORT) / payload
    else:
        incoming = from_server(IP(src=SERVER[4], dst=LOCAL[4]) / UDP(sport=SERVER_PORT, dport=port, chksum=0) / payload)
        expected = IPv6(src=VIRTUAL[6], dst=CLIENT[6], hlim=63) / UDP(sport=PORT, dport=CLIENT_PORT) / payload
    assert_sent(director.tc(incoming, director.outside if front == 4 else director.inside), expected)


def test_too_big_error_has_the_mtu_for_the_senders_ip_version(director, front, back):
    open_flow(director, front, back, p.LOW_MTU_SERVER)
    mtu = p.LOW_MTU + (20 if front == 6 else -20)
    header = IPv6(src=CLIENT[6], dst=VIRTUAL[6]) if front == 6 else IP(src=CLIENT[4], dst=VIRTUAL[4], flags="DF")
    largest = header / UDP(sport=CLIENT_PORT, dport=PORT) / bytes(mtu - len(header) - 8)
    assert len(director.tc(from_client(largest)).packet) == p.LOW_MTU
    refused = director.tc(from_client(largest / b"x"))
    assert refused.reasons == {Reason.REFUSED_TOO_BIG: 1}
    assert (IPv6(refused.packet).mtu if front == 6 else IP(refused.packet)[ICMP].nexthopmtu) == mtu


ERRORS = {
    "too big": {4: ICMP(type=3, code=4, nexthopmtu=1380), 6: ICMPv6PacketTooBig(mtu=1400)},
    "no port": {4: ICMP(type=3, code=3), 6: ICMPv6DestUnreach(code=4)},
    "prohibited": {4: ICMP(type=3, code=10), 6: ICMPv6DestUnreach(code=1)},
    "no host": {4: ICMP(type=3, code=1), 6: ICMPv6DestUnreach(code=0)},
    "time exceeded": {4: ICMP(type=11), 6: ICMPv6TimeExceeded()},
}


@pytest.mark.parametrize("name", ERRORS)
def test_icmp_error_is_translated_to_the_senders_ip_version(director, front, back, name):
    port = open_flow(director, front, back)

    def error(version, sender, ttl, source, destination, source_port, destination_port, payload=b""):
        quoted = ip_header(version, source, destination, 5) / UDP(sport=source_port, dport=destination_port, chksum=7) / bytes(90)
        return ip_header(version, sender, source, ttl) / ERRORS[name][version] / (bytes(quoted)[:-90] + payload)

    incoming = error(front, p.GATEWAY[front], 64, VIRTUAL[front], CLIENT[front], PORT, CLIENT_PORT, bytes(90))
    assert_sent(director.tc(from_client(incoming)), error(back, LOCAL[back], 63, SERVER[back], LOCAL[back], SERVER_PORT, port))
    incoming = error(back, p.SECOND[back], 64, LOCAL[back], SERVER[back], port, SERVER_PORT)
    expected = error(front, VIRTUAL[front], 63, CLIENT[front], VIRTUAL[front], CLIENT_PORT, PORT)
    assert_sent(director.tc(from_server(incoming), director.inside), expected)


def test_parameter_problem_error_is_passed_to_the_stack(director, front, back):
    open_flow(director, front, back)
    quoted = ip_header(front, VIRTUAL[front], CLIENT[front]) / UDP(sport=PORT, dport=CLIENT_PORT)
    problem = ICMP(type=12) if front == 4 else ICMPv6ParamProblem()
    incoming = from_client(ip_header(front, p.GATEWAY[front], VIRTUAL[front]) / problem / bytes(quoted))
    outcome = director.tc(incoming)
    assert (outcome.verdict, outcome.frame) == (p.PASS, bytes(incoming))


def test_one_packet_datagram_has_the_directors_source_address(director, front, back):
    director.serve(front, Protocol.UDP, p.server(SERVER[back], forwarding=Forwarding.FULLNAT), one_packet=True)
    expected = ip_header(back, LOCAL[back], SERVER[back], 63) / UDP(sport=CLIENT_PORT, dport=SERVER_PORT) / b"datagram"
    assert_sent(director.tc(p.datagram(front)), expected)


def test_xdp_leaves_the_packet_to_tc(director, front, back):
    open_flow(director, front, back)
    outcome = director.xdp(p.datagram(front))
    assert (outcome.verdict, outcome.frame) == (p.XDP_PASS, bytes(p.datagram(front)))


# -- traffic -----------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def connected(
    network: Network, plane: Plane, protocol, front, back, client="client", server="servers"
) -> Iterator[socket.socket]:
    """Yield a client of a service with one echo server. If ``server`` is empty, nothing listens on the server's port."""
    key = ServiceKey(protocol, Endpoint(VIRTUAL[front], next(ports)))
    endpoint = Endpoint((LOCAL if server == "director" else SERVER)[back], next(ports))
    entry = ServerEntry(endpoint=endpoint, forwarding=Forwarding.FULLNAT)
    assert plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, entry)) == []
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
    with network.inside("director"), netlink() as ip:
        target = {"outside": p.GATEWAY[front], "inside": SERVER[back]}[narrow]
        route = {"dst": f"{target}/{128 if ':' in target else 32}", "oif": index_of(ip, narrow)}
        ip.route("add", **route, metrics={"mtu": 1300, "lock": 1 << 2})
        try:
            with connected(network, plane, Protocol.TCP, front, back) as sock:
                assert_echoed(sock, back)
        finally:
            ip.route("del", **route)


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


def test_servers_that_cannot_be_translated_are_rejected(plane, front, back):
    key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[front], next(ports)))
    by_nat = ServerEntry(endpoint=Endpoint(SERVER[back], PORT))
    loopback = ServerEntry(endpoint=Endpoint("::1" if back == 6 else "127.0.0.1", PORT), forwarding=Forwarding.FULLNAT)
    refused = plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, by_nat), AddServer(key, loopback))
    assert [refusal.reason.kind for refusal in refused] == [Kind.NO_TRANSLATION] * 2
