"""Packets that are not forwarded normally: each reason counter, truncated and malformed frames, and frames for other hosts."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP, IPOption_LSRR, IPOption_NOP
from scapy.layers.inet6 import (
    ICMPv6DestUnreach,
    IPv6,
    IPv6ExtHdrHopByHop,
    PadN,
)
from scapy.layers.l2 import ARP, Dot1Q, Ether
from scapy.packet import Packet, Raw

from relevo.model import Endpoint, FloodProtectionSettings, Forwarding, Protocol, ServiceKey
from relevo.model.access_lists import AccessChange
from relevo.model.service_table import AddServer, AddService, DeleteServer, ServiceEntry
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import SettingFlag, TcpState, port_from_network
from tests.ebpf.packets import (
    BIG,
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    FAMILIES,
    GATEWAY_MAC,
    LOCAL,
    LOW_MTU_SERVER,
    OUTSIDE_MAC,
    PASS,
    PORT,
    REDIRECT,
    SERVER,
    SERVER_PORT,
    SHOT,
    UNREACHABLE,
    VIRTUAL,
    XDP_PASS,
    Director,
    datagram,
    families,
    from_client,
    from_server,
    ip,
    local_port,
    server,
    split_fragments,
    syn,
)

LOOPBACK = 1
NAT, DR, TUN, FULLNAT = Forwarding.NAT, Forwarding.DR, Forwarding.TUN, Forwarding.FULLNAT

# -- every reason ------------------------------------------------------------------------------------------------------

ENTRY_BYTES = 48
"""Size of an IPv4 sync entry, including the ring buffer's header and padding."""

Trigger = Callable[[Director], tuple[int, dict[Reason, int]]]


def run_tc(director: Director, packet: Packet | bytes, interface: int = 0) -> tuple[int, dict[Reason, int]]:
    result = director.tc(packet, interface)
    return result.verdict, result.reasons


def to_address(director: Director, address: str) -> tuple[int, dict[Reason, int]]:
    """Send a first packet to a service whose server has this address."""
    director.clear_neighbours()
    director.serve(4, Protocol.TCP, server(address))
    return run_tc(director, syn())


def to_a_moved_service(director: Director, address: str) -> tuple[int, dict[Reason, int]]:
    key = ServiceKey(Protocol.TCP, Endpoint(address, PORT))
    director.apply(AddService(ServiceEntry(key=key)), AddServer(key, server(SERVER[4])))
    asyncio.run(director.plane.set_local(frozenset(), frozenset((address,))))
    return run_tc(director, from_client(ip(CLIENT[4], address) / TCP(sport=CLIENT_PORT, dport=PORT, flags="S")))


@contextlib.contextmanager
def forwarding_off(family: str, *interfaces: str) -> Iterator[None]:
    """Turn off forwarding on these interfaces temporarily."""
    sysctls = [Path(f"/proc/sys/net/{family}/conf/{interface}/forwarding") for interface in interfaces]
    for sysctl in sysctls:
        sysctl.write_text("0")
    try:
        yield
    finally:
        for sysctl in sysctls:
            sysctl.write_text("1")


def without_forwarding(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve()
    director.clear_neighbours()
    with forwarding_off("ipv4", "outside", "lo"):
        return run_tc(director, syn())


def with_a_full_table(director: Director) -> tuple[int, dict[Reason, int]]:
    director.fill(director.serve())
    return run_tc(director, syn())


def without_a_slot_for_a_template(director: Director) -> tuple[int, dict[Reason, int]]:
    director.fill(director.serve(persistence_timeout_s=60))
    verdict, reasons = run_tc(director, syn())
    reasons.pop(Reason.DROP_TABLE_FULL)
    return verdict, reasons


def with_half_open_connections(director: Director) -> tuple[int, dict[Reason, int]]:
    director.fill(director.serve(), TcpState.SYN_RECV)
    return run_tc(director, syn())


def without_a_local_port(director: Director) -> tuple[int, dict[Reason, int]]:
    director.settings.local_port_count = 1
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    assert director.run(syn())[0] == REDIRECT
    return run_tc(director, syn(port=CLIENT_PORT + 1))


def with_filters(director: Director, interface: int) -> tuple[int, dict[Reason, int]]:
    """Send a first packet, or its copy on lo, that the firewall has not accepted."""
    director.settings.flags |= SettingFlag.FILTERS
    director.serve()
    director.instance.maps["admissions"].update(bytes(4), bytes(8))  # a test run has the hash 0
    return run_tc(director, syn(), interface)


def orphan(director: Director, flags: int) -> tuple[int, dict[Reason, int]]:
    director.settings.flags |= flags
    key = director.serve()
    director.run(syn())
    director.apply(DeleteServer(key, server(SERVER[4]).endpoint))
    return run_tc(director, syn(flags="A"))


def above_the_reply_limit(director: Director) -> tuple[int, dict[Reason, int]]:
    director.settings.replies_per_second = 0
    director.serve()
    verdict, reasons = run_tc(director, syn(ttl=1))
    assert reasons.pop(Reason.REFUSED_TTL) == 1
    return verdict, reasons


def in_the_grace_period(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve()
    director.settings.flags |= SettingFlag.SYNC_GRACE
    return run_tc(director, syn(flags="A"))


def with_a_full_sync_ring(director: Director) -> tuple[int, dict[Reason, int]]:
    director.settings.flags |= SettingFlag.SYNC
    director.serve()
    sequence = [bytes(syn(flags=flags)) for flags in ("S", "A", "FA")]
    for _ in range(director.instance.maps["sync_ring"].max_entries // ENTRY_BYTES + 1):
        for packet in sequence:
            director.run(packet)
    for packet in sequence[:-1]:
        director.run(packet)
    return run_tc(director, sequence[-1])


def served(packet: Packet | bytes, **fields: str) -> Trigger:
    def trigger(director: Director) -> tuple[int, dict[Reason, int]]:
        director.serve(4, Protocol.TCP, server(**({"address": SERVER[4]} | fields)))
        return run_tc(director, packet)

    return trigger


def refused(director: Director) -> tuple[int, dict[Reason, int]]:
    key = director.serve()
    director.apply(DeleteServer(key, server(SERVER[4]).endpoint))
    return run_tc(director, syn())


def refused_by_reset(director: Director) -> tuple[int, dict[Reason, int]]:
    director.apply(AddService(ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], PORT)), refuses_by_reset=True)))
    return run_tc(director, syn())


def from_an_unverified_client(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve(flood_protection=FloodProtectionSettings(syn_challenge=0))
    return run_tc(director, syn())


def with_a_challenge_response(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve(flood_protection=FloodProtectionSettings(syn_challenge=0))
    number = IP(director.tc(syn()).packet)[TCP].ack
    return run_tc(director, from_client(ip(CLIENT[4], VIRTUAL[4]) / TCP(sport=CLIENT_PORT, dport=PORT, flags="R", seq=number)))


def from_a_denied_client(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve()
    asyncio.run(director.plane.change_access(AccessChange(deny=("10.7.0.0/16",)), 0))
    return run_tc(director, syn())


def above_a_limit(limit: FloodProtectionSettings) -> Trigger:
    def trigger(director: Director) -> tuple[int, dict[Reason, int]]:
        director.serve(flood_protection=limit)
        director.instance.sweep()
        director.run(syn())
        return run_tc(director, syn(port=CLIENT_PORT + 1))

    return trigger


def too_big_later_fragment_with_options(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve(4, Protocol.TCP, server(LOW_MTU_SERVER[4]))
    header: dict[str, Any] = {"src": CLIENT[4], "dst": VIRTUAL[4], "id": 7}
    director.run(from_client(IP(**header, flags="MF") / TCP(sport=CLIENT_PORT, dport=PORT, flags="S") / bytes(1200)))
    return run_tc(director, from_client(IP(**header, frag=152, proto=6, options=[IPOption_NOP()] * 4) / bytes(1300)))


def with_a_source_route(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve(4, Protocol.UDP, server(SERVER[6], forwarding=Forwarding.FULLNAT))
    header = ip(CLIENT[4], VIRTUAL[4], options=[IPOption_LSRR(routers=["10.9.9.9"])])
    return run_tc(director, from_client(header / UDP(sport=CLIENT_PORT, dport=PORT)))


def first_after_later(director: Director) -> tuple[int, dict[Reason, int]]:
    director.serve(4, Protocol.UDP)
    first, later, *_ = split_fragments(ip(CLIENT[4], VIRTUAL[4]) / UDP(sport=CLIENT_PORT, dport=PORT) / BIG)
    director.run(from_client(later))
    return run_tc(director, from_client(first))


def without_a_log_ring(director: Director) -> tuple[int, dict[Reason, int]]:
    director.insert(director.serve())
    director.instance.set_flag(SettingFlag.LOG, on=True)
    return run_tc(director, syn(flags="R"))


TRIGGERS: dict[Reason, tuple[int, Trigger]] = {
    Reason.PASS_NOT_IP: (PASS, served(Ether(src=GATEWAY_MAC, dst=OUTSIDE_MAC) / ARP() / Raw(bytes(20)))),
    Reason.PASS_NOT_OURS: (PASS, served(from_client(ip(CLIENT[4], "10.1.0.9") / TCP(dport=PORT, flags="S")))),
    Reason.PASS_MALFORMED: (PASS, served(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4], version=5) / TCP(dport=PORT)))),
    Reason.PASS_MARTIAN: (PASS, served(syn(client="127.0.0.2"))),
    Reason.PASS_PROTOCOL: (PASS, served(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4], proto=47) / bytes(20)))),
    Reason.PASS_NO_CONNECTION: (PASS, served(syn(flags="A"))),
    Reason.PASS_CLOSED: (PASS, lambda director: to_a_moved_service(director, "10.1.0.241")),
    Reason.PASS_FTP_DATA: (PASS, served(syn(port=20))),
    Reason.PASS_LOCAL: (REDIRECT, lambda director: to_address(director, LOCAL[4])),
    Reason.PASS_FILTERS: (PASS, lambda director: with_filters(director, 0)),
    Reason.REFUSED_NO_DESTINATION: (REDIRECT, refused),
    Reason.REFUSED_TTL: (REDIRECT, served(syn(ttl=1))),
    Reason.REFUSED_TOO_BIG: (
        REDIRECT,
        served(
            from_client(
                IP(src=CLIENT[4], dst=VIRTUAL[4], flags="DF") / TCP(sport=CLIENT_PORT, dport=PORT, flags="S") / bytes(1400)
            ),
            address=LOW_MTU_SERVER[4],
        ),
    ),
    Reason.REFUSED_ORPHAN: (REDIRECT, lambda director: orphan(director, 0)),
    Reason.REFUSED_WITH_RESET: (REDIRECT, refused_by_reset),
    Reason.REFUSED_UNVERIFIED: (REDIRECT, from_an_unverified_client),
    Reason.REFUSED_SOURCE_ROUTE: (REDIRECT, with_a_source_route),
    Reason.DROP_TABLE_FULL: (SHOT, with_a_full_table),
    Reason.DROP_NO_LOCAL_PORT: (SHOT, without_a_local_port),
    Reason.DROP_NO_ROUTE: (SHOT, lambda director: to_address(director, UNREACHABLE[4])),
    Reason.DROP_FORWARDING_OFF: (SHOT, without_forwarding),
    Reason.DROP_FRAGMENT: (SHOT, served(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4], flags="MF", proto=6) / bytes(8)))),
    Reason.DROP_ORPHAN: (SHOT, lambda director: orphan(director, SettingFlag.KEEP_ORPHANS)),
    Reason.DROP_REPLY_LIMIT: (SHOT, above_the_reply_limit),
    Reason.DROP_TOO_BIG: (SHOT, too_big_later_fragment_with_options),
    Reason.DROP_FILTERED: (PASS, lambda director: with_filters(director, LOOPBACK)),
    Reason.DROP_NOT_YET: (SHOT, lambda director: to_a_moved_service(director, VIRTUAL[4])),
    Reason.DROP_CHALLENGE_RESET: (SHOT, with_a_challenge_response),
    Reason.DROP_DENIED: (SHOT, from_a_denied_client),
    Reason.DROP_SOURCE_RATE: (SHOT, above_a_limit(FloodProtectionSettings(src_conn_rate=1, src_conn_burst=1))),
    Reason.DROP_SOURCE_OPEN: (SHOT, above_a_limit(FloodProtectionSettings(src_conn_cur=1))),
    Reason.DROP_AWAITING_SYNC: (SHOT, in_the_grace_period),
    Reason.REINJECT_HELD: (SHOT, served(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4], frag=3, proto=6) / bytes(20)))),
    Reason.REINJECT_RELEASED: (SHOT, first_after_later),
    Reason.REINJECT_FRAGMENTS: (SHOT, served(syn() / bytes(1400), address=LOW_MTU_SERVER[4])),
    Reason.COUNT_EVICTED: (REDIRECT, with_half_open_connections),
    Reason.COUNT_SYNC_LOST: (REDIRECT, with_a_full_sync_ring),
    Reason.COUNT_LOG_LOST: (REDIRECT, without_a_log_ring),
    Reason.COUNT_TEMPLATE_FULL: (SHOT, without_a_slot_for_a_template),
}
NOT_TRIGGERED_BY_A_TC_RUN = {
    Reason.CONTINUE,
    Reason.PASS_SLOW,
    Reason.DROP_REWRITE,
    Reason.DROP_LATE,
    Reason.DROP_NO_MEMORY,
    Reason.REINJECT_LATE,
    Reason.REINJECT_FROM_STACK,
}


def test_every_reason_has_a_trigger() -> None:
    assert set(TRIGGERS) == set(Reason) - NOT_TRIGGERED_BY_A_TC_RUN


@pytest.mark.parametrize("reason", TRIGGERS, ids=lambda reason: reason.name)
def test_a_reason_is_counted_once(director: Director, reason: Reason) -> None:
    verdict, trigger = TRIGGERS[reason]
    assert trigger(director) == (verdict, {reason: 1})


@families
@pytest.mark.parametrize("address", [UNREACHABLE, {4: "192.0.2.1", 6: "2001:db8::1"}], ids=["unreachable-route", "no-route"])
def test_packets_to_a_server_without_a_usable_route_are_dropped(director: Director, family: int, address: dict[int, str]) -> None:
    director.serve(family, Protocol.TCP, server(address[family]))
    assert run_tc(director, syn(family)) == (SHOT, {Reason.DROP_NO_ROUTE: 1})


@families
def test_packets_to_a_local_dr_server_are_passed_to_the_stack(director: Director, family: int) -> None:
    director.serve(family, Protocol.TCP, server(LOCAL[family], forwarding=DR))
    assert director.run(syn(family)) == (PASS, bytes(syn(family)))


# -- without forwarding ------------------------------------------------------------------------------------------------


@families
@pytest.mark.parametrize("method", [NAT, DR, TUN, FULLNAT], ids=lambda method: method.value)
def test_forwarding_on_lo_alone_is_sufficient(director: Director, family: int, method: Forwarding) -> None:
    director.serve(family, Protocol.UDP, server(SERVER[family], forwarding=method))
    fields = {"flags": "DF"} if family == 4 else {}  # without DF, the tunnel header has a random IP ID
    packet = from_client(ip(CLIENT[family], VIRTUAL[family], **fields) / UDP(sport=CLIENT_PORT, dport=PORT) / b"datagram")
    director.clear_neighbours()
    expected = director.tc(packet)
    assert expected.verdict == REDIRECT
    client, port = (LOCAL[family], local_port(director.connection())) if method is FULLNAT else (CLIENT[family], CLIENT_PORT)
    answer = from_server(ip(SERVER[family], client) / UDP(sport=SERVER_PORT, dport=port) / b"answer")
    answered = director.tc(answer, director.inside)
    director.clear_neighbours()
    with forwarding_off(f"ipv{family}", "outside", "inside"):
        assert director.tc(packet) == expected
        assert director.tc(answer, director.inside) == answered


@families
def test_unreachable_routes_apply_without_interface_forwarding(director: Director, family: int) -> None:
    director.serve(family, Protocol.TCP, server(UNREACHABLE[family]))
    director.clear_neighbours()
    with forwarding_off(f"ipv{family}", "outside", "inside"):
        assert run_tc(director, syn(family)) == (SHOT, {Reason.DROP_NO_ROUTE: 1})


def test_packets_to_a_just_acquired_vip_are_dropped_without_interface_forwarding(director: Director) -> None:
    director.clear_neighbours()
    with forwarding_off("ipv4", "outside", "inside"):
        assert to_a_moved_service(director, VIRTUAL[4]) == (SHOT, {Reason.DROP_NOT_YET: 1})


# -- frames and headers ------------------------------------------------------------------------------------------------

IGNORED_FRAMES = {
    "another host": Ether(src=GATEWAY_MAC, dst="02:00:00:00:09:09") / syn()[IP],
    "multicast": Ether(src=GATEWAY_MAC, dst="01:00:5e:00:00:12") / syn()[IP],
    "broadcast": Ether(src=GATEWAY_MAC, dst="ff:ff:ff:ff:ff:ff") / syn()[IP],
}


@pytest.mark.parametrize("packet", IGNORED_FRAMES.values(), ids=IGNORED_FRAMES.keys())
def test_multicast_and_broadcast_frames_are_ignored(director: Director, packet: Packet) -> None:
    director.serve()
    result = director.tc(packet)
    assert (result.verdict, result.frame, result.reasons) == (PASS, bytes(packet), {})


def test_a_tagged_frame_is_left_for_the_interface_of_its_vlan(director: Director) -> None:
    director.serve()
    packet = Ether(src=GATEWAY_MAC, dst=OUTSIDE_MAC) / Dot1Q(vlan=5) / syn()[IP]
    assert director.run(packet) == (PASS, bytes(packet))
    assert not director.entries()


MARTIANS = {4: ("0.1.2.3", "127.0.0.1", "224.0.0.1", "240.0.0.1", "255.255.255.255"), 6: ("::", "::1", "ff02::1")}
VALID_SOURCES = {
    4: ("1.0.0.1", "126.255.255.255", "128.0.0.1", "223.255.255.255"),
    6: ("::2", "2001:db8::1", "fe7f::1", "::1:0:0:1"),
}


def for_both_families(addresses: dict[int, tuple[str, ...]]) -> list[tuple[int, str]]:
    return [(family, address) for family in FAMILIES for address in addresses[family]]


@pytest.mark.parametrize(("family", "client"), for_both_families(MARTIANS))
def test_martian_source_is_passed_to_the_stack(director: Director, family: int, client: str) -> None:
    director.serve(family)
    assert run_tc(director, syn(family, client=client)) == (PASS, {Reason.PASS_MARTIAN: 1})


@pytest.mark.parametrize(("family", "client"), for_both_families(VALID_SOURCES))
def test_source_next_to_a_martian_range_is_served(director: Director, family: int, client: str) -> None:
    director.serve(family)
    assert director.run(syn(family, client=client))[0] == REDIRECT


@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
@pytest.mark.parametrize("method", [NAT, DR, FULLNAT], ids=lambda method: method.value)
def test_an_ipv6_packet_to_a_mapped_address_finds_no_ipv4_service(
    director: Director, protocol: Protocol, method: Forwarding
) -> None:
    director.serve(4, protocol, server(SERVER[4], forwarding=method))
    transport = TCP(sport=CLIENT_PORT, dport=PORT, flags="S") if protocol is Protocol.TCP else UDP(sport=CLIENT_PORT, dport=PORT)
    packet = from_client(IPv6(src=CLIENT[6], dst=f"::ffff:{VIRTUAL[4]}") / transport)
    assert director.run(packet) == (PASS, bytes(packet))


def test_an_ipv6_packet_from_a_mapped_address_opens_nothing(director: Director) -> None:
    director.serve(6)
    packet = from_client(IPv6(src=f"::ffff:{CLIENT[4]}", dst=VIRTUAL[6]) / TCP(sport=CLIENT_PORT, dport=PORT, flags="S"))
    assert director.run(packet) == (PASS, bytes(packet))


MALFORMED = {
    "version 6 in IPv4": IP(src=CLIENT[4], dst=VIRTUAL[4], version=6) / TCP(dport=PORT, flags="S"),
    "header of 16 bytes": IP(src=CLIENT[4], dst=VIRTUAL[4], ihl=4) / TCP(dport=PORT, flags="S"),
    "longer than the frame": IP(src=CLIENT[4], dst=VIRTUAL[4], len=41) / TCP(dport=PORT, flags="S"),
    "shorter than its header": IP(src=CLIENT[4], dst=VIRTUAL[4], len=19) / TCP(dport=PORT, flags="S"),
    "version 4 in IPv6": IPv6(src=CLIENT[6], dst=VIRTUAL[6], version=4) / TCP(dport=PORT, flags="S"),
    "IPv6 longer than the frame": IPv6(src=CLIENT[6], dst=VIRTUAL[6], plen=21) / TCP(dport=PORT, flags="S"),
    "TCP header of 16 bytes": IP(src=CLIENT[4], dst=VIRTUAL[4]) / TCP(dport=PORT, flags="S", dataofs=4),
    "TCP header of 16 bytes in IPv6": IPv6(src=CLIENT[6], dst=VIRTUAL[6]) / TCP(dport=PORT, flags="S", dataofs=4),
    "truncated extension header": IPv6(src=CLIENT[6], dst=VIRTUAL[6]) / IPv6ExtHdrHopByHop(len=255) / TCP(dport=PORT),
}


@pytest.mark.parametrize("packet", MALFORMED.values(), ids=MALFORMED.keys())
def test_a_malformed_packet_is_passed_to_the_stack(director: Director, packet: Packet) -> None:
    director.serve(4)
    director.serve(6)
    result = director.tc(from_client(packet))
    assert (result.verdict, result.packet, result.reasons) == (PASS, bytes(packet), {Reason.PASS_MALFORMED: 1})


def test_too_many_extension_headers_are_passed_to_the_stack(director: Director) -> None:
    director.serve(6)
    packet = IPv6(src=CLIENT[6], dst=VIRTUAL[6])
    for _ in range(7):
        packet = packet / IPv6ExtHdrHopByHop(options=[PadN(optdata=bytes(4))])
    packet = from_client(packet / TCP(sport=CLIENT_PORT, dport=PORT, flags="S"))
    assert director.run(packet) == (PASS, bytes(packet))


@pytest.mark.parametrize("inner", [UDP, TCP], ids=["UDP", "TCP"])
def test_decoy_header_inside_a_long_extension_header_is_not_parsed(director: Director, inner: type[Packet]) -> None:
    protocol = Protocol.TCP if inner is TCP else Protocol.UDP
    director.serve(6, protocol)
    director.serve(6, protocol, port=81)
    fields = {"flags": "S"} if inner is TCP else {}
    number = 6 if inner is TCP else 17
    decoy = bytes(inner(sport=CLIENT_PORT, dport=PORT, **fields))
    options = bytes([60, 128]) + bytes(6) + bytes([number, 0]) + bytes(6) + decoy
    options += bytes(129 * 8 - len(options))
    hidden = bytes([number, 0]) + bytes(6) + bytes(inner(sport=CLIENT_PORT, dport=22, **fields))
    packet = from_client(IPv6(src=CLIENT[6], dst=VIRTUAL[6], nh=0) / Raw(options + hidden))
    assert director.run(packet) == (PASS, bytes(packet))


@families
@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
def test_ftp_data_source_port_is_never_scheduled(director: Director, family: int, protocol: Protocol) -> None:
    director.serve(family, protocol)
    packet = syn(family, 20) if protocol is Protocol.TCP else datagram(family, 20)
    assert run_tc(director, packet) == (PASS, {Reason.PASS_FTP_DATA: 1})


# -- truncated frames --------------------------------------------------------------------------------------------------


def error(family: int) -> Packet:
    """Return an ICMP error about a reply from the service."""
    header = ip("10.1.0.2" if family == 4 else "fd00:1::2", VIRTUAL[family])
    answer = ip(VIRTUAL[family], CLIENT[family]) / UDP(sport=PORT, dport=CLIENT_PORT) / b"stream"
    return from_client(header / (ICMP(type=3, code=3) if family == 4 else ICMPv6DestUnreach(code=4)) / answer)


COMPLETE_FRAMES: dict[str, Callable[[int], Packet]] = {
    "SYN": syn,
    "segment": lambda family: syn(family, flags="A") / b"stream",
    "datagram": datagram,
    "error": error,
}
HEADERS = {"SYN": 20, "segment": 20, "datagram": 8}
frame_builders = pytest.mark.parametrize("make", COMPLETE_FRAMES.values(), ids=COMPLETE_FRAMES.keys())


def with_connections(director: Director, family: int) -> None:
    director.serve(family, Protocol.UDP)
    key = director.serve(family, Protocol.TCP)
    director.run(datagram(family))
    director.insert(key)


def shortest(family: int) -> int:
    """Return the minimum frame length that the kernel accepts for a test run."""
    return ETHERNET + (20 if family == 4 else 40)


@families
@frame_builders
def test_a_frame_truncated_anywhere_is_passed_to_the_stack(
    director: Director, family: int, make: Callable[[int], Packet]
) -> None:
    with_connections(director, family)
    whole = bytes(make(family))
    assert director.run(whole)[0] == REDIRECT
    for length in range(ETHERNET, len(whole)):
        if length >= shortest(family):
            assert director.run(whole[:length]) == (PASS, whole[:length]), length
        result = director.xdp(whole[:length])
        assert (result.verdict, result.frame) == (XDP_PASS, whole[:length]), length


def with_length(frame: bytes, family: int, length: int) -> bytes:
    """Return the frame with the packet length in its IP header set to ``length``."""
    packet = (IP if family == 4 else IPv6)(frame[ETHERNET:])
    if family == 4:
        packet.len = length
        packet.chksum = None
    else:
        packet.plen = length - 40
    return frame[:ETHERNET] + bytes(packet)[: 20 if family == 4 else 40] + frame[shortest(family) :]


@families
@pytest.mark.parametrize("name", HEADERS)
def test_a_packet_that_ends_within_its_transport_header_is_passed_to_the_stack(
    director: Director, family: int, name: str
) -> None:
    with_connections(director, family)
    whole = bytes(COMPLETE_FRAMES[name](family))
    for length in range(shortest(family), len(whole)):
        frame = with_length(whole[:length], family, length - ETHERNET)
        verdict, output = director.run(frame)
        payload = length - shortest(family) - HEADERS[name]
        if payload < 0:
            assert (verdict, output) == (PASS, frame), length
        else:
            assert verdict == REDIRECT
            assert output[len(output) - payload :] == frame[len(frame) - payload :]


@families
@pytest.mark.parametrize("name", HEADERS)
def test_frame_padding_is_not_parsed_as_a_transport_header(director: Director, family: int, name: str) -> None:
    with_connections(director, family)
    whole = bytes(COMPLETE_FRAMES[name](family))
    for size in range(1, HEADERS[name]):
        frame = with_length(whole, family, shortest(family) - ETHERNET + size)
        assert director.run(frame) == (PASS, frame), size


@families
def test_a_tcp_header_longer_than_its_packet_is_passed_to_the_stack(director: Director, family: int) -> None:
    with_connections(director, family)
    transport = TCP(sport=CLIENT_PORT, dport=PORT, flags="A", dataofs=6)
    packet = from_client(ip(CLIENT[family], VIRTUAL[family]) / transport)
    assert director.run(packet) == (PASS, bytes(packet))
    packet = bytes(packet) + bytes(6)
    assert director.run(packet) == (PASS, packet)


# -- slots -------------------------------------------------------------------------------------------------------------


def test_new_connection_evicts_a_half_open_one_and_updates_the_counters(director: Director) -> None:
    key = director.serve()
    director.fill(key, TcpState.SYN_RECV)
    assert director.run(syn())[0] == REDIRECT
    assert len(director.entries()) == 16
    assert (director.server(key).active, director.server(key).inactive) == (16, 0)


def test_expired_connection_in_any_slot_is_replaced_without_an_eviction(director: Director) -> None:
    key = director.serve()
    director.fill(key, TcpState.SYN_RECV)
    for slot in range(16):
        director.change(slot, expires=director.instance.jiffies())
        assert run_tc(director, syn(port=30_000 + slot)) == (REDIRECT, {})
        assert port_from_network(director.entries()[slot][1].client_port) == 30_000 + slot
    assert director.server(key).active == 16


# -- reports to the administrator --------------------------------------------------------------------------------------


def warnings(director: Director) -> list[str]:
    asyncio.run(director.plane.observe())
    return [notice.text for notice in director.plane.events() if notice.subject]


def test_full_table_is_reported_while_it_causes_drops(director: Director) -> None:
    warnings(director)
    with_a_full_table(director)
    (line,) = warnings(director)
    assert re.fullmatch(r"\d+ new connections dropped because the connection table is full: raise connection_table_size", line)
    director.run(syn(port=33_333))
    assert warnings(director) == ["1 new connections dropped because the connection table is full: raise connection_table_size"]
    assert warnings(director) == []
