from __future__ import annotations

from relevo.model import Configuration, VrrpInstance
from relevo.model.configuration import Directors, GlobalDefs
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.effects import PeerChanged, ProbePeer
from relevo.node.vrrp.inputs import PeersUnreachable
from relevo.node.vrrp.unicast_peers import PROBE_INTERVAL_S, QUIET_S, REPORT_AFTER_S, UnicastPeerMonitor

PEER, WHY = "10.0.0.2", Reason(Why.NO_VRRP_DAEMON)


def reported(peers: UnicastPeerMonitor, seconds: range) -> list[tuple[int, PeerChanged]]:
    return [(second, effect) for second in seconds for effect in peers.receive(PeersUnreachable({PEER: WHY}), float(second))]


def test_peer_without_vrrp_and_its_recovery_are_reported_once() -> None:
    peers = UnicastPeerMonitor(lambda: {PEER: 2})
    assert reported(peers, range(20)) == [(int(REPORT_AFTER_S), PeerChanged(PEER, "", heard=False, reason=WHY))]
    assert [(address, each.since) for address, each in peers.missing.items()] == [(PEER, 0.0)]
    assert peers.deadline() == 19 + QUIET_S
    assert peers.expire(19 + QUIET_S - 1) == []
    assert peers.expire(19 + QUIET_S) == [PeerChanged(PEER, "", heard=True)]
    assert (peers.missing, peers.deadline()) == ({}, None)


def test_peer_restart_is_not_reported() -> None:
    peers = UnicastPeerMonitor(lambda: {PEER: 2})
    assert reported(peers, range(3)) == []
    assert peers.expire(2 + QUIET_S) == []
    assert reported(peers, range(20, 23)) == []


def test_recovery_is_not_reported_for_a_peer_that_gets_no_adverts() -> None:
    peers = UnicastPeerMonitor(dict)
    reported(peers, range(10))
    assert peers.expire(9 + QUIET_S) == []
    assert peers.missing == {}


def test_peer_that_sends_hellos_is_not_monitored_by_errors() -> None:
    peers = UnicastPeerMonitor(lambda: {PEER: 2})
    peers.configure(Configuration(global_defs=GlobalDefs(directors=Directors((PEER,)))), 0.0)
    assert reported(peers, range(10)) == []


def test_peers_are_probed_until_they_are_unreachable() -> None:
    peers = UnicastPeerMonitor(lambda: {PEER: 2})
    instance = VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=51, priority=100, unicast_peers=(PEER,))
    peers.configure(Configuration(vrrp_instances=(instance,)), 1.0)
    assert peers.deadline() == 1.0
    assert peers.expire(1.0) == [ProbePeer(PEER, 2)]
    assert peers.expire(2.0) == []
    reported(peers, range(3, 12))
    assert peers.expire(1.0 + PROBE_INTERVAL_S) == []


def test_advert_from_the_peer_clears_errors_except_firewall_rejections() -> None:
    peers = UnicastPeerMonitor(dict)
    reported(peers, range(10))
    assert (peers.record_advert(PEER), peers.missing) == ([PeerChanged(PEER, "", heard=True)], {})
    for second in (20.0, 30.0):
        peers.receive(PeersUnreachable({PEER: Reason(Why.PROHIBITED)}), second)
    assert (peers.record_advert(PEER), [*peers.missing]) == ([], [PEER])
