"""A master probes the hosts of its unicast peers and of a previous master that has timed out."""

import pytest
from msgspec import UNSET

from relevo.model.reason import Reason, ReasonKind
from relevo.node.cluster.hello import Hello
from relevo.node.vrrp.effects import HostProbed, ProbeAddress
from relevo.node.vrrp.inputs import HelloReceived, HellosMissed, PeersUnreachable
from relevo.observe.vrrp_snapshot import vrrp_snapshot
from tests.sim.clusters import with_heartbeats
from tests.unit.node.vrrp.simulated_host import PEER, advert_packet, instance, started, wait


def results(host, seconds):
    """Return the probed addresses of peers and the reported results in the next seconds."""
    effects = []
    host.listener = effects.append
    wait(host, seconds)
    probed = {effect.address for effect in effects if isinstance(effect, ProbeAddress)} - host.engine.context.vips
    return probed, {effect for effect in effects if isinstance(effect, HostProbed)}


@pytest.mark.parametrize(("peer", "expected"), [(PEER, ({PEER}, {HostProbed(PEER, False)})), ("198.51.100.2", (set(), set()))])
def test_unicast_peer_is_probed_unless_it_is_behind_a_router(peer, expected):
    assert results(started(instance(unicast_peers=(peer,))), 20) == expected


def test_previous_master_is_probed_only_after_its_timeout():
    host = started(instance(), settle=0.5)
    host.observe_source(advert_packet(200))
    assert results(host, 3) == (set(), set())
    assert results(host, 10) == ({PEER}, {HostProbed(PEER, False)})
    assert results(host, 30) == (set(), set())


@pytest.mark.parametrize(("hellos_stop", "host_is_down"), [(True, True), (True, False), (False, True)])
def test_lost_peer_counts_as_down_only_without_hellos_and_arp_replies(hellos_stop, host_is_down):
    cluster = with_heartbeats(cable=True)
    cluster.cable.cut.add("b")
    if host_is_down:
        cluster.crash("b")
    if hellos_stop:
        cluster.hosts["a"].observe_source(HellosMissed("10.0.1.2", "b"))
    cluster.run(10.0)
    expected = (
        Reason(ReasonKind.PEER_ABSENT, ("10.0.1.2", Reason(ReasonKind.HOST_UNREACHABLE)))
        if hellos_stop and host_is_down
        else UNSET
    )
    assert cluster.snapshot("a").no_successor == expected


def test_stop_reason_of_a_peer_is_escaped():
    cluster = with_heartbeats()
    cluster.crash("b")
    cluster.hosts["a"].observe_source(
        HelloReceived("10.0.0.2", Hello("b", 1.0, 1, ending=Reason(ReasonKind.STOPPED_BY, ("x\ny",))))
    )
    cluster.run(1.0)
    assert str(cluster.snapshot("a").no_successor).endswith("stopped by x\\x0ay")


@pytest.mark.parametrize(("peers", "is_known"), [((PEER,), True), ((PEER, "10.0.0.3"), False)])
def test_unicast_master_has_no_successor_while_errors_arrive_from_every_peer(peers, is_known):
    host = started(instance(unicast_peers=peers))

    def no_successor():
        return vrrp_snapshot(host.engine, 0.0, "", host.simulation.now).instances[0].no_successor

    for _ in range(7):
        host.observe_source(PeersUnreachable({PEER: Reason(ReasonKind.NO_VRRP_DAEMON)}))
        wait(host, 1.0)
    assert bool(no_successor()) is is_known
    wait(host, 2.0)  # the peer's daemon has started, and sends nothing as a backup
    assert no_successor() is UNSET
