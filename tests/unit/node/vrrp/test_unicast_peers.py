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


def test_a_peer_without_vrrp_is_told_once_and_again_when_it_is_back() -> None:
    peers = Peers(lambda: {PEER: 2})
    assert told(peers, range(20)) == [(int(PATIENCE_S), DirectorChanged(PEER, "", heard=False, reason=WHY))]
    assert [(address, each.since) for address, each in peers.missing.items()] == [(PEER, 0.0)]
    assert peers.deadline() == 19 + QUIET_S
    assert peers.expire(19 + QUIET_S - 1) == []
    assert peers.expire(19 + QUIET_S) == [DirectorChanged(PEER, "", heard=True)]
    assert (peers.missing, peers.deadline()) == ({}, None)


def test_a_restart_of_the_peer_is_no_news() -> None:
    peers = Peers(lambda: {PEER: 2})
    assert told(peers, range(3)) == []
    assert peers.expire(2 + QUIET_S) == []
    assert told(peers, range(20, 23)) == []


def test_of_a_peer_that_gets_no_adverts_any_more_nobody_says_that_it_is_back() -> None:
    peers = Peers(dict)
    told(peers, range(10))
    assert peers.expire(9 + QUIET_S) == []
    assert peers.missing == {}


def test_who_says_hello_is_known_by_that() -> None:
    peers = Peers(lambda: {PEER: 2})
    peers.configure(Configuration(global_defs=GlobalDefs(directors=Directors((PEER,)))), 0.0)
    assert told(peers, range(10)) == []


def test_hosts_that_get_adverts_are_looked_at_until_one_is_missing() -> None:
    peers = Peers(lambda: {PEER: 2})
    instance = VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=51, priority=100, unicast_peers=(PEER,))
    peers.configure(Configuration(vrrp_instances=(instance,)), 1.0)
    assert peers.deadline() == 1.0
    assert peers.expire(1.0) == [ProbePeer(PEER, 2)]
    assert peers.expire(2.0) == []
    told(peers, range(3, 12))
    assert peers.expire(1.0 + PROBE_S) == []


def test_an_advert_of_the_peer_ends_its_absence_at_once_and_not_the_refusal_of_its_firewall() -> None:
    peers = Peers(dict)
    told(peers, range(10))
    assert (peers.hear(PEER), peers.missing) == ([DirectorChanged(PEER, "", heard=True)], {})
    for second in (20.0, 30.0):
        peers.receive(PeersMissed({PEER: Reason(Why.PROHIBITED)}), second)
    assert (peers.hear(PEER), [*peers.missing]) == ([], [PEER])
