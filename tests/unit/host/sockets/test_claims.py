"""What a node announces of an address is what another one hears as a claim to it."""

from __future__ import annotations

from contextlib import closing

import pytest
from msgspec.structs import replace

from relevo.host.sockets.claims import MAX_CLAIMS, ClaimListener
from relevo.host.sockets.vrrp_port import NeighbourSender
from relevo.wire.arp import Claim
from tests.unit.host.sockets.conftest import Cable, await_input, link_here

pytestmark = pytest.mark.namespaces


@pytest.mark.parametrize(("ours", "other"), [("10.3.0.100", "10.3.0.101"), ("fd03::100", "fd03::101")])
def test_claims_to_our_addresses_are_heard_some_at_a_time_and_no_others(cable: Cable, ours: str, other: str) -> None:
    made, _ = cable
    with made.inside("here"):
        listener = ClaimListener(ipv6=":" in ours)
        listener.listen_for({ours})
    with made.inside("there"), closing(NeighbourSender()) as sender, closing(listener):
        link = link_here()
        for address in (other, *[ours] * (MAX_CLAIMS + 1)):
            assert sender.send(link, address) == ""
        await_input(listener)
        claim = ("eth0", Claim(link.hardware_address, ours, gratuitous=True))
        assert [listener.receive() for _ in range(3)] == [[claim] * MAX_CLAIMS, [claim], []]
        assert sender.send(replace(link, name="gone"), ours) == "No such device"
