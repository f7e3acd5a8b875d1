"""Single TCP segments leave the host unchanged, whatever NAT and filter rules it has."""

import contextlib
import socket

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import IPv6

from relevo.host.network.route_lookup import route_to
from relevo.host.sockets.raw_tcp import SegmentSender
from relevo.model import Endpoint, Forwarding, Tunnel, TunnelKind
from relevo.wire import tcp
from tests.conftest import shell
from tests.ebpf.rig import add_addresses
from tests.support.network import Network

pytestmark = pytest.mark.namespaces

NODE, NEIGHBOUR = {4: "192.0.2.1", 6: "2001:db8::1"}, {4: "192.0.2.2", 6: "2001:db8::2"}
VIP = {4: "198.51.100.80", 6: "2001:db8:1::80"}
RULES = {
    "masquerade": "chain c { type nat hook postrouting priority 100; masquerade; }",
    "drop policy": "chain c { type filter hook output priority 0; policy drop; meta l4proto ipv6-icmp accept; }",
    "invalid": "chain c { type filter hook output priority 0; meta l4proto tcp ct state invalid drop; }",
}


class Link(contextlib.ExitStack):
    """A node with a sender, and a neighbour that captures its packets. The node has not resolved the neighbour yet."""

    def __init__(self, family):
        super().__init__()
        node, neighbour = map(self.enter_context(Network()).add_host, ("node", "neighbour"))
        node.add_veth("eth0", neighbour, "eth1")
        add_addresses(node, "eth0", f"{NODE[4]}/24", f"{NODE[6]}/64")
        add_addresses(neighbour, "eth1", f"{NEIGHBOUR[4]}/24", f"{NEIGHBOUR[6]}/64")
        with neighbour.inside():
            protocol = socket.htons(tcp.ETHERTYPES[family])
            self.capture = self.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, protocol))
        self.capture.settimeout(5)
        self.enter_context(node.inside())
        self.sender = self.enter_context(contextlib.closing(SegmentSender()))

    def add_rules(self, name):
        shell(f"nft table inet t {{ {RULES[name]}; }}")

    def next_packet(self):
        while True:
            packet = self.capture.recv(200)
            is_neighbour_discovery = packet[0] >> 4 == 6 and packet[6] in (0, socket.IPPROTO_ICMPV6)
            if not is_neighbour_discovery:
                return packet


def segment_to(address, flags=tcp.ACK):
    return tcp.Segment(Endpoint(VIP[6 if ":" in address else 4], 80), Endpoint(address, 40000), flags, 1, 2)


@pytest.mark.parametrize(("rules", "family"), [("masquerade", 4), ("drop policy", 4), ("drop policy", 6), ("invalid", 4)])
def test_segments_reach_an_unresolved_client_past_the_rules_of_the_node(rules, family):
    with Link(family) as link:
        link.add_rules(rules)
        for flags in (tcp.RST, tcp.ACK):
            segment = segment_to(NEIGHBOUR[family], flags)
            link.sender.send_to_client(segment)
            assert tcp.decode(link.next_packet()) == segment


def test_segment_follows_the_routing_rule_of_its_vip_to_a_gateway_of_the_other_ip_version():
    with Link(4) as link:
        link.add_rules("drop policy")
        shell(f"ip address add {VIP[4]}/32 dev lo")
        shell(f"ip rule add from {VIP[4]} table 7")
        shell(f"ip -4 route add default via inet6 {NEIGHBOUR[6]} dev eth0 table 7")
        link.sender.send_to_client(segment_to("203.0.113.5"))
        assert tcp.decode(link.next_packet()) == segment_to("203.0.113.5")


def test_segment_does_not_bypass_an_ipsec_policy():
    with Link(4) as link:
        shell(f"ip xfrm policy add dst {NEIGHBOUR[4]} dir out action block")
        with pytest.raises(PermissionError):
            link.sender.send_to_client(segment_to(NEIGHBOUR[4]))


@pytest.mark.parametrize("family", [4, 6])
def test_tunnelled_segment_reaches_the_server_past_a_drop_policy(family):
    with Link(family) as link:
        link.add_rules("drop policy")
        segment, server = segment_to(VIP[4]), NEIGHBOUR[family]
        link.sender.send_past_firewall(segment, server, route_to(server), Forwarding.TUN, Tunnel(kind=TunnelKind.GUE, port=6080))
        received = link.next_packet()
    outer = (IP if family == 4 else IPv6)(received)
    assert (outer.src, outer.dst, outer[UDP].dport) == (NODE[family], server, 6080)
    assert tcp.decode(bytes(outer[UDP].payload)[4:]) == segment
    del outer[UDP].chksum
    assert bytes(outer) == received
