"""A master probes the hosts of its unicast peers and of a previous master that has timed out."""

import pytest

from relevo.node.vrrp.effects import HostProbed, ProbeAddress
from relevo.node.vrrp.inputs import PacketReceived
from relevo.wire.vrrp import Advert, Envelope, encode
from tests.unit.node.vrrp.test_engine import instance, started, wait

PEER = "10.0.0.2"


def results(host, seconds):
    """Return the probed addresses of peers and the reported results in the next seconds."""
    effects = []
    host.listener = effects.append
    wait(host, seconds)
    probed = {effect.address for effect in effects if isinstance(effect, ProbeAddress)} - host.engine.context.vips()
    return probed, {effect for effect in effects if isinstance(effect, HostProbed)}


@pytest.mark.parametrize(("peer", "expected"), [(PEER, ({PEER}, {HostProbed(PEER, False)})), ("198.51.100.2", (set(), set()))])
def test_unicast_peer_is_probed_unless_it_is_behind_a_router(peer, expected):
    assert results(started(instance(unicast_peers=(peer,))), 20) == expected


def test_previous_master_is_probed_only_after_its_timeout():
    host = started(instance(), settle=0.5)
    declared = host.engine.routers["V"].instance
    envelope = Envelope(PEER, "224.0.0.18", 255)
    advert = Advert(declared.version, declared.virtual_router_id, 200, 1.0, tuple(one.address for one in declared.addresses))
    host.observe_source(PacketReceived(frozenset({"V"}), encode(advert, PEER, envelope.destination), envelope))
    assert results(host, 3) == (set(), set())
    assert results(host, 10) == ({PEER}, {HostProbed(PEER, False)})
    assert results(host, 30) == (set(), set())
