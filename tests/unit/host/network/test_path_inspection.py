"""The captures and kernel queries of the path check and the client sample."""

import socket
from contextlib import closing

import pytest

from relevo.firewall.packet_path import SynTreatment, treatment_of_syn
from relevo.firewall.ruleset import Ruleset
from relevo.host.network.discarded_packets import DiscardedPackets
from relevo.host.network.route_lookup import is_unresolved, mac_of_next_hop, resolve, route_to
from relevo.host.sockets import raw_tcp
from relevo.host.sockets.socket_filter import accept_handshakes, accept_port_pairs, accept_sequence_prefix, port_pair_bit
from relevo.model import Endpoint
from relevo.wire import tcp
from tests.conftest import shell

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]
ip_versions = pytest.mark.parametrize("prefix", ["192.0.2.", "2001:db8::"])


def passing(program, segments):
    """Return the segments that pass a filter. A capture receives an outgoing packet before the call that sends it returns."""
    with closing(raw_tcp.TcpCapture(program)) as capture, socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as sender:
        for segment in segments:
            packet = tcp.encode(segment, 64)
            sender.sendto(packet, ("lo", tcp.ETHERTYPES[packet[0] >> 4], 0, 0, bytes(6)))
        outgoing = [each for each in capture.read(0.2) if (each.interface, each.packet_type) == ("lo", socket.PACKET_OUTGOING)]
    return [each.segment._replace(option_bytes=0) for each in outgoing]


@ip_versions
def test_handshake_filter_passes_syns_of_the_service_in_both_directions(prefix):
    client, vip = Endpoint(f"{prefix}1", 1000), Endpoint(f"{prefix}100", 80)
    wanted = [tcp.Segment(client, vip, tcp.SYN, 1), tcp.Segment(vip, client, tcp.SYN | tcp.ACK, 2)]
    others = [tcp.Segment(client, end, tcp.SYN, 3) for end in (Endpoint(vip.address, 81), Endpoint(f"{prefix}101", 80))]
    program = accept_handshakes([f"{prefix}99", vip.address], [80, 443])
    assert passing(program, [*others, tcp.Segment(client, vip, tcp.ACK, 4), *wanted]) == wanted


@ip_versions
def test_port_pair_filter_passes_the_selected_connections_in_both_directions(prefix):
    vip = Endpoint(f"{prefix}100", 80)
    ports = (80, 1000, 1031, 80 ^ 2047, 65535)
    wanted = [tcp.Segment(Endpoint(f"{prefix}1", port), vip, tcp.ACK, 1) for port in ports]
    wanted.append(tcp.Segment(vip, wanted[1].source, tcp.ACK, 1))
    others = [tcp.Segment(Endpoint(f"{prefix}1", port), vip, tcp.ACK, 1) for port in (81, 1001, 1016, 1032, 2024)]
    bitmap = sum(port_pair_bit(port, vip.port) for port in ports)
    assert passing(accept_port_pairs(bitmap), [*others, *wanted]) == wanted
    assert passing(accept_port_pairs((1 << 2048) - 1), others) == others


@ip_versions
def test_sequence_filter_passes_either_number_up_to_the_packet_limit(prefix, monkeypatch):
    ends = Endpoint(f"{prefix}1", 1000), Endpoint(f"{prefix}100", 80)
    segments = [tcp.Segment(*ends, tcp.ACK, *numbers) for numbers in ((0x1234, 0x12350000), (0x12340001, 0), (0, 0x1234FFFF))]
    assert passing(accept_sequence_prefix(0x1234), segments) == segments[1:]
    monkeypatch.setattr(raw_tcp, "MAX_PACKETS", 1)
    assert passing(accept_sequence_prefix(0x1234), segments) == segments[1:2]


@pytest.mark.parametrize(
    ("prefix", "suffix", "remote"), [("192.0.2.", "/24", "198.51.100.1"), ("2001:db8::", "/64 nodad", "fd00::1")]
)
def test_route_has_its_next_hop_source_and_neighbour_state(prefix, suffix, remote):
    own, router, link = f"{prefix}1", f"{prefix}2", socket.if_nametoindex("eth0")
    shell(f"ip address add {own}{suffix} dev eth0")
    with pytest.raises(OSError, match="unreachable"):
        route_to(remote)
    shell(f"ip route add default via {router}")
    route = route_to(remote)
    assert route == route_to(router) == (link, router, own, False, False)
    assert (mac_of_next_hop(route), is_unresolved(route)) == (b"", False)
    resolve(route)
    assert (mac_of_next_hop(route), is_unresolved(route)) == (b"", True)
    shell(f"ip neighbour replace {router} lladdr 02:00:00:00:00:07 dev eth0")
    assert (mac_of_next_hop(route), is_unresolved(route)) == (bytes.fromhex("020000000007"), False)


def test_route_of_an_incoming_packet_depends_on_its_source_and_interface():
    shell("ip address add 192.0.2.1/24 dev eth0")
    shell("sysctl net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth1.rp_filter=1")
    assert route_to("192.0.2.1", "192.0.2.2", socket.if_nametoindex("eth0")).is_local
    with pytest.raises(OSError, match="Invalid"):
        route_to("192.0.2.1", "192.0.2.2", socket.if_nametoindex("eth1"))


def test_discarded_packets_include_unroutable_but_not_delivered_ones():
    shell("ip link del eth0")  # its router solicitations would be counted
    with closing(DiscardedPackets()) as discarded:
        before = {ipv6: discarded.count(ipv6=ipv6) for ipv6 in (False, True)}
        for family, local, remote in ((socket.AF_INET, "127.0.0.1", "192.0.2.1"), (socket.AF_INET6, "::1", "2001:db8::1")):
            with socket.socket(family, socket.SOCK_DGRAM) as sock:
                assert sock.connect_ex((remote, 9))
                sock.sendto(b"x", (local, sock.getsockname()[1]))
                sock.recv(1)
        assert [discarded.count(ipv6=ipv6) - count for ipv6, count in before.items()] == [1, 2]


PASSES, CLOSED, REJECTED = SynTreatment(False), SynTreatment(True), SynTreatment(True, may_reject=True)
BANNED = SynTreatment(True, may_be_ban=True)


@pytest.mark.parametrize(
    ("hook", "rule", "expected"),
    [
        ("output", "ip saddr 10.0.0.1 drop", PASSES),
        ("input", "tcp dport 80 drop", CLOSED),
        ("prerouting", "ip saddr 10.0.0.1 drop", BANNED),
        ("input", "jump bans", BANNED),
        ("input", "ip saddr 10.0.0.2 drop", PASSES),
        ("input", "tcp dport 80 ip daddr 192.0.2.100 ip saddr 10.0.0.0/8 drop", BANNED),
        ("input", "tcp dport 22 ip saddr 10.0.0.1 drop", PASSES),
        ("input", "tcp dport != 22 ip saddr 10.0.0.1 drop", BANNED),
        ("input", "ip daddr 192.0.2.1 ip saddr 10.0.0.1 drop", PASSES),
        ("input", "tcp dport 80 reject", REJECTED),
        ("input", "udp dport 80 reject", PASSES),
        ("input", "meta mark 1 reject", SynTreatment(True, may_be_ban=True, may_reject=True)),
        ("input", "ip daddr 192.0.2.0/24 tcp flags syn ct state new reject", REJECTED),
        ("input", "ct original ip saddr 10.0.0.1 drop", BANNED),
        ("input", "ether saddr 02:00:00:00:00:07 drop", BANNED),
        ("input", "iifname eth0 tcp dport 80 drop", BANNED),
        ("input", "iifname eth1 tcp dport 80 drop", PASSES),
        ("input", "iif lo accept; drop", CLOSED),
        ("input", "limit rate 5/second accept; drop", BANNED),
        ("input", "limit rate 5/second accept", PASSES),
        ("input", "ip6 daddr 2001:db8::100 drop", CLOSED),
        ("input", "ip6 daddr 2001:db8::100 ip6 saddr fd00::1 drop", BANNED),
        ("input", "ip6 daddr 2001:db8::1 ip6 saddr fd00::1 drop", PASSES),
    ],
)
def test_firewall_is_suspected_only_if_it_may_drop_the_syn_of_this_client(hook, rule, expected):
    bans = "chain bans { ip saddr 10.0.0.1 drop; }"
    shell(f"nft table inet t {{ {bans}; chain c {{ type filter hook {hook} priority 0; tcp dport 23 drop; {rule}; }}; }}")
    client, vip = ("fd00::1", "2001:db8::100") if "ip6" in rule else ("10.0.0.1", "192.0.2.100")
    treatment = treatment_of_syn(Ruleset(), Endpoint(client, 1000), Endpoint(vip, 80), "eth0")
    assert ("in table inet t" in treatment.rule) is expected.may_drop
    is_unknown = expected.may_drop and rule.startswith(("meta mark", "ct original", "ether", "limit"))
    assert treatment == expected._replace(rule=treatment.rule, is_certain=not is_unknown)
