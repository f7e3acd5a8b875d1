"""The peer table reports each peer as down or up once: from its hellos, or else from the errors of adverts."""

from __future__ import annotations

from relevo.fsm.heartbeat import Liveness, PeerLiveness
from relevo.fsm.reporting import Incident, RaiseProblem
from relevo.model import Configuration
from relevo.model.configuration import Directors, GlobalDefs
from relevo.model.reason import Reason, ReasonKind
from relevo.node.cluster.hello import Hello
from relevo.node.cluster.peer_table import LOST_S, QUIET_S, REPLAY_MEMORY_S, REPORT_AFTER_S, PeerTable
from relevo.node.vrrp.effects import PeerChanged
from relevo.node.vrrp.inputs import HelloReceived, PeersConfigured, PeersUnreachable

OWN, PEER, THIRD, REASON = "10.0.0.1", "10.0.0.2", "10.0.0.3", Reason(ReasonKind.NO_VRRP_DAEMON)


def expect(table: PeerTable, *peers: str, now: float = 0.0) -> PeerTable:
    table.configure(Configuration(global_defs=GlobalDefs(directors=Directors((OWN, *peers)))))
    table.receive(PeersConfigured(peers), now)
    return table


def changes(table: PeerTable, inputs: list, now: float) -> list[PeerChanged]:
    return [effect for observed in inputs for effect in table.receive(observed, now) if isinstance(effect, PeerChanged)]


def test_silent_peer_and_its_return_are_reported_once() -> None:
    """A peer that has never sent a hello is reported too: its daemon may be stopped, or a firewall may block it."""
    table, events = expect(PeerTable(), PEER, THIRD), []
    for second in range(1, 30):
        hellos = [] if 10 <= second < 20 else [HelloReceived(PEER, Hello("b", 50.0, second))]
        events += [(second, change) for change in changes(table, table.overdue(second) + hellos, second)]
    assert events == [
        (4, PeerChanged(THIRD, "", heard=False)),
        (13, PeerChanged(PEER, "b", heard=False)),
        (20, PeerChanged(PEER, "b", heard=True)),
    ]
    assert list(table.unreachable()) == [THIRD]


def test_peer_removed_by_a_reload_is_not_reported_until_it_is_added_again() -> None:
    table, events = PeerTable(), []
    table.receive(heartbeat := PeerLiveness(PEER, Liveness.LOST), 0.0)
    for now, peers in ((100.0, (PEER,)), (110.0, ()), (120.0, (PEER,))):
        expect(table, *peers, now=now)
        events.append([change.address for change in changes(table, table.overdue(now + 5), now + 5)])
    assert (events, table.heartbeats()) == ([[PEER], [], [PEER]], [heartbeat])


def test_hello_expires_but_its_replay_is_still_rejected() -> None:
    table, hello = expect(PeerTable(), PEER), Hello("b", 50.0, 7)
    table.receive(HelloReceived(PEER, hello), 0.0)
    assert (table.hellos(LOST_S), table.hellos(LOST_S + 1)) == ({PEER: hello}, {})
    candidates = Hello("b", 50.0, 6), hello, Hello("b", 49.0, 8), Hello("b", 50.0, 8), Hello("b", 51.0, 1)
    assert [table.rows[PEER].is_new(other, 60.0) for other in candidates] == [False, False, False, True, True]
    assert table.rows[PEER].is_new(Hello("b", 1.0, 1), REPLAY_MEMORY_S + 1)


def test_rejected_hellos_are_logged_once_and_explain_a_peer_that_is_down() -> None:
    table, rejected = expect(PeerTable(), PEER), HelloReceived(PEER, "another key")
    assert [type(effect) for second in (1.0, 2.0) for effect in table.receive(rejected, second)] == [Incident]
    changes(table, table.overdue(4.0), 4.0)
    (problem,) = table.receive(rejected, 4.0)
    assert isinstance(problem, RaiseProblem)
    assert (problem.subject, problem.reason) == (f"peer {PEER}", "its hellos are rejected: another key")


# -- unicast peers without hellos -------------------------------------------------------------------------------------


def advertising() -> PeerTable:
    table = PeerTable()
    table.advertised_to = {PEER}
    return table


def reported(table: PeerTable, seconds: range, reason: Reason = REASON) -> list[tuple[int, PeerChanged]]:
    return [(second, change) for second in seconds for change in changes(table, [PeersUnreachable({PEER: reason})], second)]


def test_peer_without_vrrp_and_its_recovery_are_reported_once() -> None:
    table = advertising()
    assert reported(table, range(20)) == [(int(REPORT_AFTER_S), PeerChanged(PEER, "", heard=False, reason=REASON))]
    assert (table.rows[PEER].since, table.deadline()) == (0.0, 19 + QUIET_S)
    assert table.expire(19 + QUIET_S - 1) == []
    assert table.expire(19 + QUIET_S) == [PeerChanged(PEER, "", heard=True)]
    assert (table.rows, table.deadline()) == ({}, None)


def test_peer_restart_is_not_reported() -> None:
    table = advertising()
    assert reported(table, range(3)) == []
    assert table.expire(2 + QUIET_S) == []
    assert reported(table, range(20, 23)) == []


def test_recovery_is_not_reported_for_a_peer_that_gets_no_adverts() -> None:
    reported(table := PeerTable(), range(10))
    assert (table.expire(9 + QUIET_S), table.rows) == ([], {})


def test_peer_that_sends_hellos_is_not_monitored_by_errors() -> None:
    assert reported(expect(advertising(), PEER), range(10)) == []


def test_advert_from_the_peer_clears_errors_except_firewall_rejections() -> None:
    reported(table := PeerTable(), range(10))
    assert (table.record_advert(PEER), table.rows) == ([PeerChanged(PEER, "", heard=True)], {})
    reported(table, range(20, 30), Reason(ReasonKind.PROHIBITED))
    assert (table.record_advert(PEER), table.rows[PEER].down) == ([], True)
