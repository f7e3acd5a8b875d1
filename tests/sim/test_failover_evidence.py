"""A cluster whose failover ends sessions moves its VIP at once on proof, and tolerates a suspicion first."""

import pytest

from relevo.fsm.evidence import BACK_OFF_RESET_S, BACK_OFF_S
from relevo.model.problem_kinds import Kind
from relevo.model.reason import ReasonKind
from relevo.node.vrrp.effects import InstanceChanged, OutdatedPrimaries, VipsHandedOver
from relevo.node.vrrp.inputs import NeighboursListed, Standby, TrackersStalled
from relevo.node.vrrp.resume_state import ResumeState
from tests.sim.clusters import AT_ONCE_S, KEY, promote, with_heartbeats, with_local_service
from tests.sim.rig import ROUTER, block

PHASES_S = [0.0, 0.33, 0.66, 0.95]
PROVIDER = block("address_provider", "attach_script /bin/true", "check_script /bin/true")
TIMEOUT = {"suspicion_s": 4.0}


def pair(priorities=(100, 100), *, gateway=False, lines="", **options):
    """Return a cluster whose master is the node with the lowest address."""
    cluster = with_heartbeats(priorities, instance=f"nopreempt\n{lines}", **options)
    for name in "cb":
        if name in cluster.hosts:
            cluster.hosts[name].stop()
    assert cluster.run(5) == "a"
    for name, host in cluster.hosts.items():
        host.neighbours["eth0"] = NeighboursListed("eth0", (ROUTER,) * gateway, ())
        if name != "a":
            cluster.boot(name)
    cluster.run(5)
    cluster.clear_events()
    return cluster


# -- silence ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("phase_s", PHASES_S)
@pytest.mark.parametrize("names", ["a", "b", "ab"])
def test_silence_of_up_to_two_and_a_half_seconds_moves_nothing(names, phase_s):
    cluster = pair()
    cluster.run(phase_s)
    cluster.cut(names, 2.55)
    assert (cluster.run(6), cluster.takeovers()) == ("a", 0)


@pytest.mark.parametrize("phase_s", PHASES_S)
@pytest.mark.parametrize("priorities", [(100, 100), (100, 100, 100), (150, 100, 120)])
def test_one_backup_takes_over_as_soon_as_the_silence_is_no_longer_tolerated(priorities, phase_s):
    cluster = pair(priorities)
    cluster.run(phase_s)
    cluster.crash("a")
    (master,) = cluster.run(2.85)
    assert "s of silence (suspicion)" in str(cluster.hosts[master].events[-1].reason)
    assert (len(cluster.run(5)), cluster.takeovers()) == (1, 1)


def test_daemon_that_is_gone_is_replaced_at_once():
    cluster = pair()
    cluster.hosts["a"].crash()
    assert cluster.run(0.5) == "b"
    assert "suspicion" not in str(cluster.hosts["b"].events[-1].reason)


def test_explicit_heartbeat_timeout_replaces_the_tolerance():
    cluster = pair(more=f"{KEY}\nheartbeat_timeout 0.4")
    cluster.crash("a")
    assert cluster.run(0.5) == "b"


@pytest.mark.parametrize(("seconds", "master"), [(2.5, "a"), (3.0, "b")])
def test_lost_carrier_is_tolerated_like_silence(seconds, master):
    cluster = pair()
    cluster.set_link("a", up=False)
    cluster.run(seconds)
    cluster.set_link("a", up=True)
    assert cluster.run(6) == master
    assert bool(cluster.hosts["a"].events) == (master == "b")


@pytest.mark.parametrize("cable", [False, True])
@pytest.mark.parametrize(("seconds", "states"), [(2.4, ["MASTER"]), (5.0, ["FAULT", "BACKUP", "MASTER"])])
def test_backup_does_not_preempt_while_its_lost_carrier_is_tolerated(seconds, states, cable):
    cluster = with_heartbeats(cable=cable)
    cluster.crash("a")
    assert cluster.run(10) == "b"
    cluster.boot("a")
    cluster.run(1.5)
    changes = cluster.record("a", InstanceChanged)
    cluster.set_link("a", up=False)
    cluster.run(seconds)
    assert [span.holders for span in cluster.spans] == ["b"]
    cluster.set_link("a", up=True)
    assert cluster.run(6) == "a"
    assert [change.state for change in changes] == states


@pytest.mark.parametrize("priorities", [(100, 100), (100, 150), (150, 100)])
@pytest.mark.parametrize(
    ("names", "gateway", "winner"), [("b", False, "a"), ("b", True, "a"), ("ab", True, "a"), ("a", True, "b")]
)
def test_master_that_has_the_clients_wins_a_split_brain(names, gateway, winner, priorities):
    cluster = pair(priorities, gateway=gateway, lines="reset_connections")
    cluster.hosts["b"].observe_source(Standby(with_sessions=frozenset("V" * (names == "a"))))
    assert cluster.cut(names, 8) == "ab"
    assert (cluster.run(1.1), cluster.takeovers()) == (winner, 1)
    loser = "b" if winner == "a" else "a"
    assert cluster.hosts[loser].events[-1].reason.kind == ReasonKind.LOST_ELECTION
    cluster.run(2)
    assert cluster.machine(loser).master_priority == priorities["ab".index(winner)]


def test_last_advert_of_the_loser_does_not_make_the_winner_step_down():
    cluster = pair((150, 100), gateway=True, lines="reset_connections")
    cluster.hosts["b"].observe_source(Standby(with_sessions=frozenset("V")))
    cluster.cut("a", 8)
    assert any(cluster.run(0.01) == "b" for _ in range(200))
    cluster.run(0.2)  # a heartbeat has shown that a is backup
    assert cluster.machine("b").election_priority(cluster.simulation.now) > 150
    cluster.run(1.5)  # its final advert is over too
    assert cluster.machine("b").election_priority(cluster.simulation.now) == 100


def test_final_advert_of_a_loser_that_receives_no_announcement_does_not_make_the_winner_step_down():
    cluster = pair((150, 100), gateway=True, lines=PROVIDER)
    cluster.hosts["a"].receive_arp = lambda *_, **__: None  # as in a cloud
    cluster.cut("a", 4.3)
    cluster.hosts["b"].observe_source(Standby(requested_here=frozenset("V")))
    assert any(cluster.run(0.01) == "b" for _ in range(200))
    cluster.lan.delays_s["b"] = 0.02  # the next advert of the winner then arrives after the final one has left
    assert (cluster.run(10), cluster.takeovers()) == ("b", 1)


@pytest.mark.parametrize("priorities", [(100, 150), (150, 100)])
@pytest.mark.parametrize("names", ["a", "b"])
def test_without_known_sessions_the_priorities_decide_unless_the_backup_was_cut_off(names, priorities):
    cluster = pair(priorities, gateway=True)
    cluster.cut(names, 8)
    assert cluster.run(1.1) == ("b" if names == "a" and priorities[1] == 150 else "a")


@pytest.mark.parametrize(("is_accepted", "winner"), [(False, "a"), (True, "b")])
def test_master_whose_request_the_provider_has_accepted_wins_a_split_brain(is_accepted, winner):
    cluster = pair(gateway=True, lines=PROVIDER)
    cluster.cut("a", 4)
    cluster.hosts["b"].observe_source(Standby(requested_here=frozenset("V" * is_accepted)))
    assert cluster.run(1.1) == winner


def test_only_one_of_two_equal_backups_replaces_a_master_that_stops_and_none_warns():
    cluster = pair((100, 100, 100))
    cluster.hosts["a"].stop()
    assert (cluster.run(5), cluster.takeovers()) == ("c", 1)
    assert not [line for host in cluster.hosts.values() for line in host.log if "equal priority" in line.text]


@pytest.mark.parametrize("has_peer", [True, False])
def test_stop_hands_the_vip_over_only_if_a_successor_is_seen(has_peer):
    cluster = pair()
    if not has_peer:
        cluster.crash("b")
    handovers = cluster.record("a", VipsHandedOver)
    cluster.hosts["a"].stop()
    cluster.run(2)
    assert bool(handovers) == has_peer


# -- a failing service ------------------------------------------------------------------------------------------------


def test_suspected_master_is_relieved_only_by_a_peer_that_has_worked_as_long():
    nodes = with_local_service("all_nodes")
    nodes.report("ba", 0, **TIMEOUT)
    nodes.run(10)
    nodes.report("b", 1)
    assert nodes.run(3.9) == "a"
    assert nodes.run(0.5) == "b"


def test_slow_peer_counts_as_working():
    nodes = with_local_service("all_nodes")
    nodes.report("b", 1, is_late=True)
    nodes.report("a", 0, **TIMEOUT)
    assert nodes.run(1) == "a"
    nodes.report("b", 1)
    assert nodes.run(0.4) == "b"


def test_preferred_of_two_backups_takes_over_at_once():
    nodes = with_local_service("all_nodes", "abc", (150, 100, 100))
    nodes.report("a", 0)
    assert (nodes.run(AT_ONCE_S), nodes.run(10), nodes.takeovers()) == ("c", "c", 1)


def overload(nodes, seconds, **fields):
    """Let the service of the master time out, and that of a former master recover."""
    for _ in range(seconds):
        for name in nodes.hosts:
            if name in nodes.holders():
                nodes.report(name, 0, **TIMEOUT, **fields)
            else:
                nodes.report(name, 1)
        nodes.run(1)


@pytest.mark.parametrize(("priorities", "heartbeats"), [((150, 100), True), ((150, 100, 100), True), ((150, 100), False)])
def test_failure_that_follows_the_vip_backs_off_and_is_reported(priorities, heartbeats):
    nodes = with_local_service("all_nodes", "abc"[: len(priorities)], priorities, heartbeats=heartbeats)
    overload(nodes, int(BACK_OFF_S[0]) - 2)
    assert nodes.takeovers() == 1
    assert (Kind.FLAPPING, ReasonKind.BACKING_OFF) in nodes.problems(nodes.holders())
    overload(nodes, 100)
    assert nodes.takeovers() == 2


def test_back_off_is_forgotten_after_a_quiet_period():
    nodes = with_local_service("all_nodes", heartbeats=False)
    overload(nodes, 2)
    nodes.report("ab", 1)
    nodes.run(BACK_OFF_S[0] + BACK_OFF_RESET_S)
    overload(nodes, int(BACK_OFF_S[0]) + 8)
    assert nodes.takeovers() == 3


@pytest.mark.parametrize("failure", [{}, {"is_hung": True, **TIMEOUT}], ids=["dead", "hung"])
def test_back_off_does_not_keep_the_vip_on_a_service_that_serves_nobody(failure):
    nodes = with_local_service("all_nodes")
    overload(nodes, 10)
    assert nodes.holders() == "b"
    nodes.report("b", 0, **failure)
    assert nodes.run(AT_ONCE_S) == "a"


@pytest.mark.parametrize("failure", [{}, {"is_hung": True, **TIMEOUT}], ids=["dead", "hung"])
def test_move_for_a_service_that_served_nobody_begins_no_back_off(failure):
    nodes = with_local_service("all_nodes")
    nodes.report("a", 0, **failure)
    assert nodes.run(1) == "b"
    overload(nodes, 6)
    assert nodes.holders() == "a"


def test_expired_results_move_the_vip_and_are_not_shown_as_up():
    nodes = with_local_service("all_nodes")
    nodes.hosts["a"].observe_source(TrackersStalled(is_stalled=True))
    assert (nodes.run(AT_ONCE_S), nodes.snapshot("a").trackers[0].value) == ("b", None)


# -- maintenance ------------------------------------------------------------------------------------------------------


def hold(nodes, names):
    for name in names:
        nodes.hosts[name].observe_source(Standby(in_maintenance=frozenset("V")))
        nodes.run(0.1)


@pytest.mark.parametrize(("heartbeats", "limit_s"), [(True, 0.7), (False, 6.0)], ids=["heartbeats", "vrrp"])
def test_node_in_maintenance_gives_the_vip_back_when_a_peer_can_serve(heartbeats, limit_s):
    nodes = with_local_service("all_nodes", heartbeats=heartbeats)
    hold(nodes, "b")
    nodes.report("a", 0)
    assert (nodes.run(20), nodes.takeovers()) == ("b", 1)
    nodes.report("a", 1)
    assert (nodes.run(limit_s), nodes.none_s) == ("a", 0)
    assert str(nodes.hosts["b"].events[-1].reason) == "released the VIPs to 10.0.0.1: the node is in maintenance"


@pytest.mark.parametrize(("heartbeats", "moves"), [(True, 0), (False, 2)], ids=["heartbeats", "vrrp"])
def test_two_nodes_in_maintenance_do_not_pass_the_vip_back_and_forth(heartbeats, moves):
    nodes = with_local_service("all_nodes", heartbeats=heartbeats)
    hold(nodes, "ba")
    assert (nodes.run(40), nodes.takeovers()) == ("a", moves)


# -- an outdated primary ----------------------------------------------------------------------------------------------


def after_promotion(**options):
    """The primary of node a has died, and node b has been promoted."""
    nodes = with_local_service("one_node", "a", **options)
    nodes.report("a", 0)
    promote(nodes, "b")
    assert nodes.run(5) == "b"
    return nodes


@pytest.mark.parametrize("lines", ["nopreempt", ""])
@pytest.mark.parametrize(("heartbeats", "limit_s"), [(True, 3), (False, 9)], ids=["heartbeats", "vrrp"])
def test_primary_that_returns_beside_the_master_never_gets_the_vip_even_after_a_restart(heartbeats, limit_s, lines):
    nodes = after_promotion(heartbeats=heartbeats, lines=lines)
    stored = nodes.record("a", OutdatedPrimaries)
    nodes.report("a", 1)
    assert (nodes.run(limit_s), stored) == ("b", [OutdatedPrimaries(frozenset("V"))])
    nodes.crash("b")
    assert nodes.run(10) == ""
    nodes.boot("a", ResumeState(outdated_primaries=stored[0].names))
    assert nodes.run(10) == ""


def test_promoted_replica_wins_against_a_primary_that_returns_at_the_same_time():
    nodes = with_local_service("one_node", "a")
    nodes.report("a", 0)
    nodes.report("b", 0, has_other_role=True)
    nodes.run(5)
    nodes.report("ba", 1)
    assert (nodes.run(10), nodes.takeovers()) == ("b", 1)


@pytest.mark.parametrize("remedy", ["replica", "operator"])
def test_outdated_primary_is_eligible_again_as_a_replica_or_by_an_operator(remedy):
    nodes = after_promotion()
    nodes.report("a", 1)
    nodes.run(3)
    nodes.report("b", 0)
    nodes.failover("a", back=True)
    assert nodes.run(5) == ""
    if remedy == "replica":
        promote(nodes, "a")
    else:
        nodes.failover("a", back=True, accepts_outdated=True)
    assert nodes.run(1) == "a"


def test_server_that_starts_as_the_master_stops_is_not_outdated():
    """With a shared disk, the other node never is a replica, and the master's check has yet to fall."""
    nodes = with_local_service("one_node", "a")
    nodes.report("b", 1)
    nodes.run(1)
    nodes.report("a", 1, is_falling=True)
    nodes.run(3)
    nodes.report("a", 0)
    assert nodes.run(1) == "b"
