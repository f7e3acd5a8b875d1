from __future__ import annotations

from relevo.model import Configuration, VrrpInstance
from relevo.model.configuration import Directors, GlobalDefs
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.effects import DirectorChanged, ProbePeer
from relevo.node.vrrp.inputs import PeersMissed
from relevo.node.vrrp.unicast_peers import PATIENCE_S, PROBE_S, QUIET_S, Peers

PEER, WHY = "10.0.0.2", Reason(Why.NO_PROGRAM)


def told(peers: Peers, seconds: range) -> list[tuple[int, DirectorChanged]]:
    return [(second, effect) for second in seconds for effect in peers.receive(PeersMissed({PEER: WHY}), float(second))]


def test_peer_without_vrrp_and_its_recovery_are_reported_once() -> None:
    peers = Peers(lambda: {PEER: 2})
    assert told(peers, range(20)) == [(int(PATIENCE_S), DirectorChanged(PEER, "", heard=False, reason=WHY))]
    assert [(address, each.since) for address, each in peers.missing.items()] == [(PEER, 0.0)]
    assert peers.deadline() == 19 + QUIET_S
    assert peers.expire(19 + QUIET_S - 1) == []
    assert peers.expire(19 + QUIET_S) == [DirectorChanged(PEER, "", heard=True)]
    assert (peers.missing, peers.deadline()) == ({}, None)


def test_peer_restart_is_not_reported() -> None:
    peers = Peers(lambda: {PEER: 2})
    assert told(peers, range(3)) == []
    assert peers.expire(2 + QUIET_S) == []
    assert told(peers, range(20, 23)) == []


def test_recovery_is_not_reported_for_a_peer_that_gets_no_adverts() -> None:
    peers = Peers(dict)
    told(peers, range(10))
    assert peers.expire(9 + QUIET_S) == []
    assert peers.missing == {}


def test_peer_that_sends_hellos_is_not_monitored_by_errors() -> None:
    peers = Peers(lambda: {PEER: 2})
    peers.configure(Configuration(global_defs=GlobalDefs(directors=Directors((PEER,)))), 0.0)
    assert told(peers, range(10)) == []


def test_peers_are_probed_until_they_are_unreachable() -> None:
    peers = Peers(lambda: {PEER: 2})
    instance = VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=51, priority=100, unicast_peers=(PEER,))
    peers.configure(Configuration(vrrp_instances=(instance,)), 1.0)
    assert peers.deadline() == 1.0
    assert peers.expire(1.0) == [ProbePeer(PEER, 2)]
    assert peers.expire(2.0) == []
    told(peers, range(3, 12))
    assert peers.expire(1.0 + PROBE_S) == []


def test_advert_from_the_peer_clears_errors_except_firewall_rejections() -> None:
    peers = Peers(dict)
    told(peers, range(10))
    assert (peers.hear(PEER), peers.missing) == ([DirectorChanged(PEER, "", heard=True)], {})
    for second in (20.0, 30.0):
        peers.receive(PeersMissed({PEER: Reason(Why.PROHIBITED)}), second)
    assert (peers.hear(PEER), [*peers.missing]) == ([], [PEER])
