"""An address announcement from one node is received as a claim by another."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest
from msgspec.structs import replace

from relevo.host.sockets import socket_filter
from relevo.host.sockets.address_conflict_listener import MAX_CLAIMS, ClaimListener, OwnerListener
from relevo.host.sockets.garp_sender import GarpSender
from relevo.wire.arp import ETHERTYPE, Claim
from relevo.wire.vrrp import PROTOCOL
from tests.unit.host.sockets.conftest import Cable, await_input, link_here

pytestmark = pytest.mark.namespaces


@pytest.mark.parametrize(("ours", "other"), [("10.3.0.100", "10.3.0.101"), ("fd03::100", "fd03::101")])
def test_only_claims_to_own_addresses_are_received_in_batches(cable: Cable, ours: str, other: str) -> None:
    made, _ = cable
    with made.inside("here"):
        listener = ClaimListener(ipv6=":" in ours)
    with made.inside("there"), closing(GarpSender()) as sender, closing(listener):
        link = link_here()
        assert sender.send(link, other) == ""  # before the addresses are set
        listener.listen_for({ours})
        for address in (other, *[ours] * (MAX_CLAIMS + 1)):
            assert sender.send(link, address) == ""
        await_input(listener)
        claim = ("eth0", Claim(link.hardware_address, ours, gratuitous=True))
        assert [listener.receive() for _ in range(3)] == [[claim] * MAX_CLAIMS, [claim], []]
        assert sender.send(replace(link, name="gone"), ours) == "No such device"


def test_packets_that_arrive_before_the_first_filter_are_discarded(cable: Cable, monkeypatch: pytest.MonkeyPatch) -> None:
    made, _ = cable
    attach_filter = socket_filter.attach_filter

    def attach_after_a_packet(sock, program):
        with made.inside("there"), closing(GarpSender()) as sender:
            assert sender.send(link_here(), "10.3.0.101") == ""
        await_input(sock)
        attach_filter(sock, program)

    monkeypatch.setattr(socket_filter, "attach_filter", attach_after_a_packet)
    with made.inside("here"), socket_filter.open_packet_socket(ETHERTYPE) as sock, pytest.raises(BlockingIOError):
        sock.recv(1, socket.MSG_DONTWAIT)


@pytest.mark.parametrize("shared", [False, True])
def test_only_on_link_adverts_of_an_owner_or_a_shared_source_are_received(cable: Cable, shared: bool) -> None:
    made, _ = cable
    with made.inside("here"):
        listener = OwnerListener()
        listener.listen_for({"10.3.0.100"}, {"10.3.0.100"} if shared else ())
    with made.inside("there"), socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as sender, closing(listener):
        owner = {"ttl": 255, "protocol": PROTOCOL, "source": "10.3.0.100", "priority": 255, "type": 0x0800}
        for change in ({"ttl": 254}, {"protocol": 17}, {"source": "10.3.0.101"}, {"priority": 254}, {"type": 0x88B5}, {}):
            ttl, protocol, source, priority, ethertype = (owner | change).values()
            header = bytes((0x45, 0, 0, 24, 0, 0, 0, 0, ttl, protocol, 0, 0)) + socket.inet_aton(source) + bytes((224, 0, 0, 18))
            sender.sendto(header + bytes((0x21, 51, priority, not change)), ("eth0", ethertype, 0, 0, b"\xff" * 6))
        await_input(listener)
        expected = [bytes((0x21, 51, 254, 0))] * shared + [bytes((0x21, 51, 255, 1))]
        assert [arrived.payload for _, arrived in listener.receive()] == expected
