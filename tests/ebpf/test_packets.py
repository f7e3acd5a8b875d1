"""Packet forwarding by the programs: input and output packets, with scapy as the test oracle."""

from __future__ import annotations

from typing import Any

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP, IPOption_NOP, IPOption_RR
from scapy.layers.inet6 import IPv6ExtHdrDestOpt, IPv6ExtHdrHopByHop, IPv6ExtHdrRouting, PadN
from scapy.layers.l2 import Ether
from scapy.packet import Packet, Raw

from relevo.model import Forwarding, Protocol, ServiceKey, Tunnel, TunnelKind
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import ConnectionFlag, SettingFlag, TcpState, packed
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    FAMILIES,
    GATEWAY_MAC,
    INSIDE_MAC,
    KINDS,
    LOCAL,
    OUTSIDE_MAC,
    PASS,
    PORT,
    REDIRECT,
    SEGMENT,
    SERVER,
    SERVER_MAC,
    SERVER_PORT,
    SILENT,
    VIRTUAL,
    XDP_DROP,
    XDP_PASS,
    XDP_REDIRECT,
    XDP_TX,
    Director,
    Kind,
    checksums_are_right,
    datagram,
    from_client,
    from_server,
    ip,
    local_port,
    server,
    syn,
)

NAT, DR, TUN, FULLNAT = Forwarding.NAT, Forwarding.DR, Forwarding.TUN, Forwarding.FULLNAT
IPIP, GUE = 0, 1
GUE_PORT = 6080

families = pytest.mark.parametrize("family", FAMILIES, ids=lambda family: f"IPv{family}")
kinds = pytest.mark.parametrize("kind", KINDS, ids=str)
methods = pytest.mark.parametrize("method", [NAT, DR, FULLNAT], ids=lambda method: method.value)


def served(director: Director, family: int, kind: Kind, method: Forwarding = NAT) -> ServiceKey:
    return director.serve(family, kind.protocol, server(SERVER[family], forwarding=method))


def at_server(director: Director, family: int, kind: Kind, method: Forwarding, **fields: Any) -> Packet:
    """Return a client's packet as the server receives it. With FULLNAT, the connection must already be open."""
    if method is DR:
        return ip(CLIENT[family], VIRTUAL[family], 63, **fields) / kind.make(CLIENT_PORT, PORT)
    if method is FULLNAT:
        return ip(LOCAL[family], SERVER[family], 63, **fields) / kind.make(local_port(director.connection()), SERVER_PORT)
    return ip(CLIENT[family], SERVER[family], 63, **fields) / kind.make(CLIENT_PORT, SERVER_PORT)


def opened(director: Director, family: int, kind: Kind, method: Forwarding = NAT) -> None:
    """Open a connection by sending its first packet."""
    verdict, _ = director.run(from_client(ip(CLIENT[family], VIRTUAL[family]) / kind.make(CLIENT_PORT, PORT)))
    assert verdict == REDIRECT


def reply(director: Director, family: int, kind: Kind, method: Forwarding = NAT, ttl: int = 64) -> Packet:
    """The server's reply as the server sends it."""
    if method is FULLNAT:
        return ip(SERVER[family], LOCAL[family], ttl) / kind.make(SERVER_PORT, local_port(director.connection()))
    return ip(SERVER[family], CLIENT[family], ttl) / kind.make(SERVER_PORT, CLIENT_PORT)


# -- both directions ---------------------------------------------------------------------------------------------------


@families
@kinds
@methods
def test_a_clients_first_packet_reaches_the_server(director: Director, family: int, kind: Kind, method: Forwarding) -> None:
    served(director, family, kind, method)
    ran = director.tc(from_client(ip(CLIENT[family], VIRTUAL[family]) / kind.make(CLIENT_PORT, PORT)))
    assert ran.verdict == REDIRECT
    assert ran.packet == bytes(at_server(director, family, kind, method))
    assert not ran.reasons


@families
@pytest.mark.parametrize("kind", [SEGMENT, *KINDS[1:]], ids=str)
@methods
def test_a_clients_later_packet_reaches_the_same_server(director: Director, family: int, kind: Kind, method: Forwarding) -> None:
    served(director, family, kind, method)
    opened(director, family, KINDS[0] if kind is SEGMENT else kind)
    ran = director.tc(from_client(ip(CLIENT[family], VIRTUAL[family]) / kind.make(CLIENT_PORT, PORT)))
    assert ran.verdict == REDIRECT
    assert ran.packet == bytes(at_server(director, family, kind, method))
    assert not ran.reasons


@families
@pytest.mark.parametrize("kind", [SEGMENT, *KINDS[1:]], ids=str)
@pytest.mark.parametrize("method", [NAT, FULLNAT], ids=lambda method: method.value)
def test_server_reply_reaches_the_client_from_the_vip(director: Director, family: int, kind: Kind, method: Forwarding) -> None:
    served(director, family, kind, method)
    opened(director, family, KINDS[0] if kind is SEGMENT else kind)
    ran = director.tc(from_server(reply(director, family, kind, method)), director.inside)
    assert ran.verdict == REDIRECT
    assert ran.packet == bytes(ip(VIRTUAL[family], CLIENT[family], 63) / kind.make(PORT, CLIENT_PORT))
    assert not ran.reasons


@families
@kinds
def test_server_without_a_port_keeps_the_destination_port(director: Director, family: int, kind: Kind) -> None:
    key = director.serve(family, kind.protocol, server(SERVER[family], port=0))
    ran = director.tc(from_client(ip(CLIENT[family], VIRTUAL[family]) / kind.make(CLIENT_PORT, PORT)))
    assert ran.packet == bytes(ip(CLIENT[family], SERVER[family], 63) / kind.make(CLIENT_PORT, PORT))
    answer = director.tc(from_server(ip(SERVER[family], CLIENT[family]) / kind.make(PORT, CLIENT_PORT)), director.inside)
    assert answer.packet == bytes(ip(VIRTUAL[family], CLIENT[family], 63) / kind.make(PORT, CLIENT_PORT))
    assert key.endpoint.port == PORT


@families
def test_wildcard_port_service_keeps_the_port(director: Director, family: int) -> None:
    director.serve(family, Protocol.TCP, server(SERVER[family]), port=0, persistence_timeout_s=60)
    ran = director.tc(syn(family))
    assert ran.packet == bytes(ip(CLIENT[family], SERVER[family], 63) / TCP(sport=CLIENT_PORT, dport=PORT, flags="S", seq=1000))
    (template,) = director.templates()
    assert template.virtual_port == 0
    assert director.connection().flags & ConnectionFlag.KEEP_PORT


@families
@pytest.mark.parametrize("size", [0, 1, 2, 3, 7, 64, 1399])
def test_checksums_are_valid_for_odd_and_even_payload_lengths(director: Director, family: int, size: int) -> None:
    payload = (bytes(range(256)) * 6)[:size]
    director.serve(family, Protocol.UDP)
    ran = director.tc(datagram(family, payload=payload))
    assert ran.verdict == REDIRECT
    assert ran.packet == bytes(ip(CLIENT[family], SERVER[family], 63) / UDP(sport=CLIENT_PORT, dport=SERVER_PORT) / payload)


def with_sum_of_nothing(header: Packet, transport: UDP) -> bytes:
    """Return two payload bytes that make the computed UDP checksum 0."""
    return bytes((type(header))(bytes(header / transport / bytes(2)))[UDP])[6:8]


@families
def test_udp_checksum_of_zero_is_sent_as_all_ones(director: Director, family: int) -> None:
    director.serve(family, Protocol.UDP)
    header, transport = ip(CLIENT[family], SERVER[family], 63), UDP(sport=CLIENT_PORT, dport=SERVER_PORT)
    payload = with_sum_of_nothing(header, transport)
    ran = director.tc(datagram(family, payload=payload))
    assert ran.packet == bytes(header / transport / payload)
    assert ran.packet[-4:-2] == b"\xff\xff"


@families
def test_udp_checksum_of_all_ones_is_updated_correctly(director: Director, family: int) -> None:
    director.serve(family, Protocol.UDP)
    came = ip(CLIENT[family], VIRTUAL[family]), UDP(sport=CLIENT_PORT, dport=PORT)
    payload = with_sum_of_nothing(*came)
    packet = datagram(family, payload=payload)
    assert bytes(packet)[-4:-2] == b"\xff\xff"
    ran = director.tc(packet)
    assert ran.packet == bytes(ip(CLIENT[family], SERVER[family], 63) / UDP(sport=CLIENT_PORT, dport=SERVER_PORT) / payload)


@families
@pytest.mark.parametrize("transport", [TCP, UDP], ids=["TCP", "UDP"])
@pytest.mark.parametrize("method", [NAT, FULLNAT], ids=lambda method: method.value)
def test_a_wrong_transport_checksum_stays_wrong(
    director: Director, family: int, transport: type[Packet], method: Forwarding
) -> None:
    protocol = Protocol.TCP if transport is TCP else Protocol.UDP
    director.serve(family, protocol, server(SERVER[family], forwarding=method))
    right = syn(family) if transport is TCP else datagram(family)
    wrong = Ether(bytes(right))
    wrong[transport].chksum ^= 0x0101
    verdict, frame = director.run(wrong)
    assert verdict == REDIRECT
    assert not checksums_are_right(frame[ETHERNET:])
    director.delete_all()
    verdict, frame = director.run(right)
    assert checksums_are_right(frame[ETHERNET:])


@methods
def test_a_wrong_header_checksum_stays_wrong(director: Director, method: Forwarding) -> None:
    served(director, 4, KINDS[0], method)
    wrong = Ether(bytes(syn()))
    wrong[IP].chksum ^= 0x0101
    verdict, frame = director.run(wrong)
    assert verdict == REDIRECT
    assert not checksums_are_right(frame[ETHERNET:])


@pytest.mark.parametrize("ttl", [2, 3, 64, 128, 255])
@families
@methods
def test_the_ttl_is_decremented(director: Director, family: int, ttl: int, method: Forwarding) -> None:
    served(director, family, KINDS[0], method)
    verdict, frame = director.run(syn(family, ttl=ttl))
    assert verdict == REDIRECT
    assert frame[ETHERNET + (8 if family == 4 else 7)] == ttl - 1
    assert checksums_are_right(frame[ETHERNET:])


@pytest.mark.parametrize("options", [[IPOption_NOP()] * 4, [IPOption_RR(length=39, pointer=4, routers=["0.0.0.0"] * 9)]], ids=len)
@pytest.mark.parametrize("kind", KINDS, ids=str)
@methods
def test_ip_options_are_left_as_they_are(director: Director, kind: Kind, options: list[Any], method: Forwarding) -> None:
    served(director, 4, kind, method)
    ran = director.tc(from_client(ip(CLIENT[4], VIRTUAL[4], options=options) / kind.make(CLIENT_PORT, PORT)))
    assert ran.verdict == REDIRECT
    assert ran.packet == bytes(at_server(director, 4, kind, method, options=options))


EXTENSIONS = {
    "hop-by-hop": [IPv6ExtHdrHopByHop(options=[PadN(optdata=bytes(4))])],
    "destination": [IPv6ExtHdrDestOpt(options=[PadN(optdata=bytes(12))])],
    "routing-no-segments-left": [IPv6ExtHdrRouting(segleft=0)],
    "three": [IPv6ExtHdrHopByHop(), IPv6ExtHdrRouting(segleft=0), IPv6ExtHdrDestOpt()],
}


@pytest.mark.parametrize("extensions", EXTENSIONS.values(), ids=EXTENSIONS.keys())
@pytest.mark.parametrize("kind", KINDS, ids=str)
@pytest.mark.parametrize("method", [NAT, DR], ids=lambda method: method.value)
def test_ipv6_extension_headers_are_left_as_they_are(
    director: Director, kind: Kind, extensions: list[Packet], method: Forwarding
) -> None:
    def extended(header: Packet, source: int, destination: int) -> Packet:
        for extension in extensions:
            header = header / extension.copy()
        return header / kind.make(source, destination)

    served(director, 6, kind, method)
    ran = director.tc(from_client(extended(ip(CLIENT[6], VIRTUAL[6]), CLIENT_PORT, PORT)))
    assert ran.verdict == REDIRECT
    if method is NAT:
        assert ran.packet == bytes(extended(ip(CLIENT[6], SERVER[6], 63), CLIENT_PORT, SERVER_PORT))
    else:
        assert ran.packet == bytes(extended(ip(CLIENT[6], VIRTUAL[6], 63), CLIENT_PORT, PORT))


@families
@methods
def test_frame_padding_is_not_part_of_the_packet(director: Director, family: int, method: Forwarding) -> None:
    kind = KINDS[2]
    key = served(director, family, kind, method)
    padding = b"\xaa" * 18
    packet = ip(CLIENT[family], VIRTUAL[family]) / kind.make(CLIENT_PORT, PORT)
    ran = director.tc(bytes(from_client(packet)) + padding)
    assert ran.packet == bytes(at_server(director, family, kind, method)) + padding
    assert director.traffic(key).bytes_in == len(packet)


@families
def test_traffic_is_counted_in_packets_and_bytes(director: Director, family: int) -> None:
    key = served(director, family, SEGMENT)
    sizes_in, sizes_out = [], []
    for length in (0, 1, 1000):
        packet = syn(family, flags="S" if not length else "A") / bytes(length)
        assert director.run(packet)[0] == REDIRECT
        sizes_in.append(len(packet) - ETHERNET)
        answer = ip(SERVER[family], CLIENT[family]) / TCP(sport=SERVER_PORT, dport=CLIENT_PORT, flags="SA") / bytes(length + 3)
        assert director.run(from_server(answer), director.inside)[0] == REDIRECT
        sizes_out.append(len(answer))
    traffic = director.traffic(key)
    assert (traffic.connections, traffic.packets_in, traffic.packets_out) == (1, 3, 3)
    assert (traffic.bytes_in, traffic.bytes_out) == (sum(sizes_in), sum(sizes_out))
    assert director.connection().packets == 3


@families
def test_gso_packet_is_forwarded_whole_if_its_segments_fit(director: Director, family: int) -> None:
    director.serve(family)
    packet = syn(family, flags="A") / bytes(3000)
    assert director.run(syn(family))[0] == REDIRECT
    verdict, frame = director.run(packet, gso_size=1400)
    assert verdict == REDIRECT
    assert len(frame) == len(packet)
    assert checksums_are_right(frame[ETHERNET:])
    headers = len(syn(family)) - ETHERNET
    assert not director.tc(packet, gso_size=1500 - headers).reasons
    assert director.tc(packet, gso_size=1501 - headers).reasons == {Reason.REFUSED_TOO_BIG: 1}


# -- tunnels -----------------------------------------------------------------------------------------------------------


def tunnelled(director: Director, inner: int, outer: int, kind: Kind, tunnel: int = IPIP) -> ServiceKey:
    declared = Tunnel(TunnelKind.GUE, GUE_PORT) if tunnel == GUE else Tunnel()
    return director.serve(inner, kind.protocol, server(SERVER[outer], forwarding=TUN, tunnel=declared))


def traffic_class(family: int, value: int) -> dict[str, int]:
    return {"tos": value} if family == 4 else {"tc": value}


def wrapped(inner: Packet, outer: int, tunnel: int, value: int, *, flags: str, source_port: int) -> bytes:
    protocol = 4 if isinstance(inner, IP) else 41
    fields = traffic_class(outer, value) | ({"id": 0, "flags": flags} if outer == 4 else {})
    header = ip(LOCAL[outer], SERVER[outer], 63, **fields)
    if tunnel == GUE:
        udp = UDP(sport=source_port, dport=GUE_PORT, chksum=0)
        return bytes(header / udp / Raw(bytes([0, protocol, 0, 0]) + bytes(inner)))
    header.fields["proto" if outer == 4 else "nh"] = protocol
    return bytes(header / Raw(bytes(inner)))


def outer_source_port(packet: bytes) -> int:
    return int.from_bytes(packet[20:22] if packet[0] >> 4 == 4 else packet[40:42], "big")


@pytest.mark.parametrize("inner", FAMILIES, ids=lambda family: f"inner-IPv{family}")
@pytest.mark.parametrize("outer", FAMILIES, ids=lambda family: f"outer-IPv{family}")
@pytest.mark.parametrize("tunnel", [IPIP, GUE], ids=["ipip", "gue"])
@pytest.mark.parametrize("kind", KINDS, ids=str)
@pytest.mark.parametrize("value", [0, 0xB8 | 2], ids=["plain", "marked"])
def test_tunnel_encapsulates_the_whole_packet(
    director: Director, inner: int, outer: int, tunnel: int, kind: Kind, value: int
) -> None:
    tunnelled(director, inner, outer, kind, tunnel)
    fields = traffic_class(inner, value) | ({"flags": "DF"} if inner == 4 else {})
    ran = director.tc(from_client(ip(CLIENT[inner], VIRTUAL[inner], **fields) / kind.make(CLIENT_PORT, PORT)))
    assert ran.verdict == REDIRECT
    aged = ip(CLIENT[inner], VIRTUAL[inner], 63, **fields) / kind.make(CLIENT_PORT, PORT)
    assert ran.packet == wrapped(aged, outer, tunnel, value, flags="DF", source_port=outer_source_port(ran.packet))
    assert ran.frame[12:14] == (b"\x08\x00" if outer == 4 else b"\x86\xdd")
    assert director.connection().flags & ConnectionFlag.NO_OUTPUT


@pytest.mark.parametrize("tunnel", [IPIP, GUE], ids=["ipip", "gue"])
def test_outer_header_has_no_df_if_the_inner_has_none(director: Director, tunnel: int) -> None:
    tunnelled(director, 4, 4, KINDS[1], tunnel)
    _, frame = director.run(datagram())
    outer = IP(frame[ETHERNET:])
    assert outer.flags == 0
    assert checksums_are_right(bytes(outer)[:20] + bytes(outer.payload))


def test_tunnel_packets_without_df_have_distinct_ip_ids(director: Director) -> None:
    """The outer IP ID is derived from the inner one and differs between clients."""
    tunnelled(director, 4, 4, KINDS[1])
    sent = [datagram(port=CLIENT_PORT + client) for client in (0, 64) for _ in range(4)]
    for number, frame in enumerate(sent):
        frame[IP].id = number % 4 + 1
    assert len({IP(director.run(frame)[1][ETHERNET:]).id for frame in sent}) == len(sent)


@families
def test_gue_spreads_flows_by_its_source_port(director: Director, family: int) -> None:
    tunnelled(director, family, family, KINDS[1], GUE)
    seen = {}
    for port in range(30_000, 30_050):
        first, second = (outer_source_port(director.run(datagram(family, port))[1][ETHERNET:]) for _ in range(2))
        assert first == second >= 49_152
        seen[port] = first
    assert len(set(seen.values())) > 40


# -- next hops ---------------------------------------------------------------------------------------------------------


@families
def test_a_known_next_hop_is_written_into_the_frame(director: Director, family: int) -> None:
    director.serve(family)
    director.forget_neighbours()
    director.keep_neighbours()
    _, first = director.run(syn(family))
    assert first[:ETHERNET] == bytes(syn(family))[:ETHERNET]
    _, second = director.run(syn(family))
    assert second[:ETHERNET] == bytes(Ether(src=INSIDE_MAC, dst=SERVER_MAC, type=0x0800 if family == 4 else 0x86DD))
    assert second[ETHERNET:] == first[ETHERNET:]


@families
def test_a_replys_next_hop_is_the_gateway_to_the_client(director: Director, family: int) -> None:
    director.serve(family, Protocol.UDP)
    director.keep_neighbours()
    opened(director, family, KINDS[1])
    answer = from_server(reply(director, family, KINDS[1]))
    director.run(answer, director.inside)
    _, frame = director.run(answer, director.inside)
    assert frame[:12] == bytes(Ether(src=OUTSIDE_MAC, dst=GATEWAY_MAC))[:12]


@families
def test_an_unresolved_neighbour_is_left_to_the_kernel(director: Director, family: int) -> None:
    director.serve(family, Protocol.TCP, server(SILENT[family]))
    director.keep_neighbours()
    for _ in range(2):
        verdict, frame = director.run(syn(family))
        assert verdict == REDIRECT
        assert frame[:ETHERNET] == bytes(syn(family))[:ETHERNET]


# -- XDP ---------------------------------------------------------------------------------------------------------------


@pytest.fixture
def fast(director: Director) -> Any:
    """A director whose interfaces accept XDP redirects and whose cached next hops do not expire."""
    exits = director.instance.maps["exits"]
    director.keep_neighbours()
    for interface in (director.inside, director.outside):
        exits.update(interface.to_bytes(4, "little"), interface.to_bytes(4, "little"))
    yield director
    for interface in (director.inside, director.outside):
        exits.delete(interface.to_bytes(4, "little"))


def both_hooks(director: Director, packet: Packet, interface: int = 0) -> tuple[bytes, bytes]:
    """The frames that TC and XDP send for the same packet of a connection, once the next hop is cached."""
    director.run(packet, interface)
    verdict, by_tc = director.run(packet, interface)
    assert verdict == REDIRECT
    ran = director.xdp(packet)
    assert ran.verdict == XDP_REDIRECT
    return by_tc, ran.frame


@families
@pytest.mark.parametrize("kind", [SEGMENT, *KINDS[1:]], ids=str)
@methods
def test_xdp_forwards_a_client_packet_like_tc(fast: Director, family: int, kind: Kind, method: Forwarding) -> None:
    served(fast, family, kind, method)
    opened(fast, family, KINDS[0] if kind is SEGMENT else kind, method)
    by_tc, by_xdp = both_hooks(fast, from_client(ip(CLIENT[family], VIRTUAL[family]) / kind.make(CLIENT_PORT, PORT)))
    assert by_xdp == by_tc
    assert by_xdp[:12] == bytes(Ether(src=INSIDE_MAC, dst=SERVER_MAC))[:12]
    assert by_xdp[ETHERNET:] == bytes(at_server(fast, family, kind, method))


@families
@pytest.mark.parametrize("kind", [SEGMENT, *KINDS[1:]], ids=str)
@pytest.mark.parametrize("method", [NAT, FULLNAT], ids=lambda method: method.value)
def test_xdp_forwards_a_reply_like_tc(fast: Director, family: int, kind: Kind, method: Forwarding) -> None:
    served(fast, family, kind, method)
    opened(fast, family, KINDS[0] if kind is SEGMENT else kind, method)
    by_tc, by_xdp = both_hooks(fast, from_server(reply(fast, family, kind, method)), fast.inside)
    assert by_xdp == by_tc
    assert by_xdp[ETHERNET:] == bytes(ip(VIRTUAL[family], CLIENT[family], 63) / kind.make(PORT, CLIENT_PORT))


@pytest.mark.parametrize("inner", FAMILIES, ids=lambda family: f"inner-IPv{family}")
@pytest.mark.parametrize("outer", FAMILIES, ids=lambda family: f"outer-IPv{family}")
@pytest.mark.parametrize("tunnel", [IPIP, GUE], ids=["ipip", "gue"])
def test_xdp_encapsulates_like_tc(fast: Director, inner: int, outer: int, tunnel: int) -> None:
    tunnelled(fast, inner, outer, KINDS[1], tunnel)
    fields = traffic_class(inner, 0x2E << 2) | ({"flags": "DF"} if inner == 4 else {})
    by_tc, by_xdp = both_hooks(fast, from_client(ip(CLIENT[inner], VIRTUAL[inner], **fields) / KINDS[1].make(CLIENT_PORT, PORT)))
    assert by_xdp == by_tc


@families
def test_xdp_sends_a_zero_udp_checksum_as_all_ones(fast: Director, family: int) -> None:
    fast.serve(family, Protocol.UDP)
    header, transport = ip(CLIENT[family], SERVER[family], 63), UDP(sport=CLIENT_PORT, dport=SERVER_PORT)
    payload = with_sum_of_nothing(header, transport)
    by_tc, by_xdp = both_hooks(fast, datagram(family, payload=payload))
    assert by_xdp == by_tc
    assert by_xdp[-4:-2] == b"\xff\xff"


@families
def test_xdp_uses_xdp_tx_on_the_ingress_interface(fast: Director, family: int) -> None:
    gateway = {4: "10.1.0.2", 6: "fd00:1::2"}[family]
    fast.serve(family, Protocol.UDP, server(gateway))
    fast.run(datagram(family))
    fast.run(datagram(family))
    with fast.with_xdp():
        ran = fast.xdp(datagram(family), fast.outside)
    assert ran.verdict == XDP_TX
    assert ran.frame[:12] == bytes(Ether(src=OUTSIDE_MAC, dst=GATEWAY_MAC))[:12]
    assert ran.packet == bytes(ip(CLIENT[family], gateway, 63) / UDP(sport=CLIENT_PORT, dport=SERVER_PORT) / b"datagram")


def test_xdp_passes_to_tc_if_the_egress_does_not_support_redirect(director: Director) -> None:
    director.serve(4, Protocol.UDP)
    director.keep_neighbours()
    director.run(datagram())
    ran = director.xdp(datagram())
    assert (ran.verdict, ran.frame) == (XDP_PASS, bytes(datagram()))


def test_xdp_passes_to_tc_if_the_next_hop_is_not_cached(fast: Director) -> None:
    fast.serve(4, Protocol.UDP)
    fast.run(datagram())
    fast.forget_neighbours()
    ran = fast.xdp(datagram())
    assert (ran.verdict, ran.frame) == (XDP_PASS, bytes(datagram()))


def test_xdp_forwards_no_frame_that_is_for_another_host(fast: Director) -> None:
    """Otherwise two directors with the same connection would forward each other's frames in a loop."""
    fast.serve(4, Protocol.UDP)
    both_hooks(fast, datagram())
    others = Ether(src=GATEWAY_MAC, dst="02:00:00:00:01:07") / datagram()[IP]
    assert fast.run(others)[0] == PASS
    assert fast.xdp(others).verdict == XDP_PASS


@pytest.mark.parametrize("jiffies", [1 << 30, 1 << 31, 3 << 30], ids=["12-days", "25-days", "37-days"])
def test_expired_next_hop_stays_invalid_when_jiffies_wrap(fast: Director, jiffies: int) -> None:
    fast.serve(4, Protocol.UDP)
    both_hooks(fast, datagram())
    fast.age("neighbours", 36, jiffies)
    assert fast.xdp(datagram()).verdict == XDP_PASS
    assert fast.run(datagram())[1][:ETHERNET] == bytes(datagram())[:ETHERNET], "the kernel must resolve the neighbour"


LEFT_TO_TC = {
    "time to live 1": datagram(ttl=1),
    "fragment": from_client(IP(src=CLIENT[4], dst=VIRTUAL[4], flags="MF") / UDP(sport=CLIENT_PORT, dport=PORT) / bytes(24)),
    "later fragment": from_client(IP(src=CLIENT[4], dst=VIRTUAL[4], frag=4, proto=17) / bytes(24)),
    "ICMP error": from_client(
        IP(src="10.1.0.2", dst=VIRTUAL[4]) / ICMP(type=3) / IP(src=VIRTUAL[4], dst=CLIENT[4]) / UDP(sport=PORT, dport=CLIENT_PORT)
    ),
    "too big": datagram(payload=bytes(1600)),
    "other hosts'": from_client(IP(src=CLIENT[4], dst="10.9.0.1") / UDP()),
    "ARP": Ether(src=GATEWAY_MAC, dst=OUTSIDE_MAC, type=0x0806) / Raw(bytes(28)),
    "multicast frame": Ether(src=GATEWAY_MAC, dst="01:00:5e:00:00:01") / datagram()[IP],
    "VLAN": Ether(src=GATEWAY_MAC, dst=OUTSIDE_MAC, type=0x8100) / Raw(b"\0\x05\x08\0" + bytes(datagram()[IP])),
}


@families
@pytest.mark.parametrize("kind", KINDS, ids=str)
@methods
def test_xdp_opens_the_connection_that_tc_would_open(fast: Director, family: int, kind: Kind, method: Forwarding) -> None:
    key = served(fast, family, kind, method)
    first = from_client(ip(CLIENT[family], VIRTUAL[family]) / kind.make(CLIENT_PORT, PORT))
    fast.run(first)  # this also caches the next hop
    by_tc = fast.connection()
    fast.delete_all()
    ran = fast.xdp(first)
    assert ran.verdict == XDP_REDIRECT
    assert ran.frame[ETHERNET:] == bytes(at_server(fast, family, kind, method))
    by_xdp = fast.connection()
    for entry in (by_tc, by_xdp):
        entry.local_port = entry.expires = 0  # these are random and time-dependent
    assert bytes(by_xdp) == bytes(by_tc)
    assert (fast.traffic(key).connections, fast.traffic(key).packets_in) == (2, 2)


def test_xdp_opens_nothing_for_a_frame_of_another_host(fast: Director) -> None:
    """The NIC receives such frames in promiscuous mode."""
    fast.serve(4, Protocol.UDP)
    fast.run(datagram())
    fast.run(datagram())
    assert fast.xdp(Ether(src=GATEWAY_MAC, dst=SERVER_MAC) / datagram(port=50_000)[IP]).verdict == XDP_PASS
    assert len(fast.connections()) == 1


def test_a_first_packet_that_xdp_cannot_send_is_scheduled_and_counted_once(fast: Director) -> None:
    key = fast.serve(4, Protocol.TCP, *(server(f"10.2.0.{11 + last}") for last in range(3)), scheduler="rr")
    assert fast.xdp(syn()).verdict == XDP_PASS  # the next hop is not cached yet
    assert fast.run(syn())[0] == REDIRECT
    assert fast.connection().packets == 1
    others = [each.entry.endpoint.address for each in fast.table.services[key].servers if each.value.active == 0]
    for port in (2000, 2001):
        fast.run(syn(port=port))
    assert len(others) == 2
    assert {fast.server(key, address).active for address in others} == {1}


def test_xdp_leaves_rejections_and_one_packet_scheduling_to_tc(fast: Director) -> None:
    key = fast.serve(4, Protocol.TCP, server(SERVER[4], weight=0))
    assert fast.xdp(syn()).verdict == XDP_PASS
    assert fast.service(key).refused == 0
    assert fast.tc(syn()).reasons == {Reason.REFUSED_NO_DESTINATION: 1}
    assert fast.service(key).refused == 1
    fast.serve(4, Protocol.UDP, one_packet=True)
    fast.run(datagram())
    fast.run(datagram())
    assert fast.xdp(datagram()).verdict == XDP_PASS


@pytest.mark.parametrize("flag", [SettingFlag.FILTERS, SettingFlag.MARKS], ids=lambda flag: flag.name)
def test_xdp_opens_no_connection_if_firewall_or_marks_apply(fast: Director, flag: SettingFlag) -> None:
    fast.serve(4, Protocol.TCP)
    fast.run(syn())
    fast.run(syn())
    fast.settings.flags |= flag
    assert fast.xdp(syn(flags="A")).verdict == XDP_REDIRECT
    assert fast.xdp(syn(port=50_000)).verdict == XDP_PASS
    assert len(fast.connections()) == 1


def test_xdp_passes_an_idle_udp_flow_to_the_firewall_until_it_is_accepted(fast: Director) -> None:
    fast.serve(4, Protocol.UDP)
    fast.run(datagram())
    fast.run(datagram())
    fast.let_pass(2, idle=True)
    fast.settings.flags |= SettingFlag.FILTERS
    for _ in range(2):
        assert fast.xdp(datagram()).verdict == XDP_PASS
        assert fast.tc(datagram()).reasons == {Reason.PASS_FILTERS: 1}


@pytest.mark.parametrize("packet", LEFT_TO_TC.values(), ids=LEFT_TO_TC.keys())
def test_xdp_passes_special_packets_to_tc_unchanged(fast: Director, packet: Packet) -> None:
    fast.serve(4, Protocol.UDP)
    fast.run(datagram())
    fast.run(datagram())
    assert fast.xdp(datagram()).verdict == XDP_REDIRECT
    ran = fast.xdp(packet)
    assert (ran.verdict, ran.frame) == (XDP_PASS, bytes(packet))


def test_xdp_drops_a_frame_that_it_has_changed_and_cannot_finish(fast: Director) -> None:
    tunnelled(fast, 4, 6, KINDS[1], GUE)
    fast.run(datagram())
    fast.run(datagram())
    data, metadata = bytes(datagram()), 200
    try:
        ran = fast.xdp(bytes(metadata) + data, metadata=metadata)
    except OSError:
        pytest.skip("test runs on this kernel do not accept this much metadata")
    assert ran.verdict == XDP_DROP
    assert {reason.name for reason in ran.reasons} == {"DROP_REWRITE"}


def test_xdp_updates_states_and_counters_like_tc(fast: Director) -> None:
    key = fast.serve(4)
    for flags in ("S", "A"):
        fast.run(syn(flags=flags))
    assert fast.xdp(syn(flags="FA")).verdict == XDP_REDIRECT
    assert fast.connection().state == TcpState.CLOSE_WAIT
    assert (fast.server(key).active, fast.server(key).inactive) == (0, 1)
    assert fast.traffic(key).packets_in == 3
    assert bytes(fast.connection().virtual.bytes) == packed(VIRTUAL[4])
