"""Each rule of the writer selection, with given claims of peers. ``tests/sim/test_single_writer.py`` tests whole clusters."""

import zlib

import pytest

from relevo.fsm.check import Failure, Result
from relevo.fsm.reporting import RaiseProblem
from relevo.model import ServerMode, ServerOverride
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.writer import Rank, WriterChoice, WriterClaim
from relevo.node.balancer.effects import CancelProbe, StartProbe
from relevo.node.balancer.inputs import PeerWriters, ProbeFinished, UseOverrides
from relevo.node.balancer.single_writer import describe_conflict, rank_of
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.health import derived_problems
from tests.sim.writer_cluster import NAME, PRIMARY, REPLICA, SERVERS, SILENT, VIP, A, B, C, Cluster, configuration
from tests.unit.node.balancer.scenario import service
from tests.unit.observe import snapshots

BACKUP, ACTIVE, MASTER = Rank


def digest(server):
    return zlib.crc32(str(server).encode()) if server else 0


class Selection:
    """One node whose probes end only when the test supplies their results."""

    def __init__(self, rank=MASTER, check="retry 0"):
        cluster = Cluster(0, declared=configuration(check=check, vrrp=rank is not ACTIVE))
        (self.node,) = cluster.nodes
        self.balancer = self.node.balancer
        self.keys = {key.server: key for key in self.balancer.services.checks.runners}
        if rank is BACKUP:
            cluster.make_master()

    @property
    def choice(self):
        return self.balancer.pools[NAME].choice

    @property
    def claim(self):
        return self.balancer.services.claims()[0]

    def results(self, roles):
        for server, role in roles.items():
            self.node.now += 10
            self.balancer.expire(self.node.now)
            self.effects = self.balancer.receive(ProbeFinished(self.keys[server], Result(role)), self.node.now)
        return self.choice

    def settle(self, *primaries):
        for _ in range(3):
            self.results({server: PRIMARY if server in primaries else REPLICA for server in SERVERS})
        return self

    def peers(self, *claims, service=None):
        claims = [WriterClaim(service or self.claim.service, digest(server), rank, term) for server, rank, term in claims]
        self.balancer.receive(PeerWriters(tuple(claims)), self.node.now)
        return self


def test_term_is_0_until_a_peer_agrees_and_then_the_highest_of_the_agreeing_peers():
    node = Selection().settle(A)
    assert (node.claim.server, node.claim.rank, node.claim.term) == (digest(A), 2, 0)
    assert node.peers((None, BACKUP, 9)).claim.term == 0
    assert node.peers((A, BACKUP, 0)).claim.term == 1
    assert node.peers((A, BACKUP, 3), (A, BACKUP, 7)).claim.term == 7
    assert node.peers((A, BACKUP, 2)).claim.term == 7
    assert node.peers((B, MASTER, 6)).settle(A, B).choice.writer == A


def test_term_exceeds_all_known_terms_only_when_the_writer_changes():
    node = Selection().settle(A).peers((A, BACKUP, 4)).peers((None, BACKUP, 2))
    assert node.settle().settle(A).claim.term == 4
    assert node.settle(B).claim.term == 5
    assert node.peers((None, BACKUP, 8)).settle(C).claim.term == 9
    assert node.peers((None, BACKUP, 2**32 - 1)).settle(A).claim.term == 2**32 - 1


@pytest.mark.parametrize(
    ("own", "peer", "term", "writer"),
    [
        (MASTER, BACKUP, 6, B),
        (MASTER, BACKUP, 5, A),
        (BACKUP, MASTER, 5, B),
        (BACKUP, MASTER, 4, A),
        (ACTIVE, ACTIVE, 5, max(A, B, key=digest)),
    ],
)
def test_different_writers_are_decided_by_term_then_rank_then_digest(own, peer, term, writer):
    node = Selection(own).settle(A).peers((A, peer, 5)).settle(A, B)
    assert node.peers((B, peer, term)).settle(A, B).choice == WriterChoice(writer, (A, B))


@pytest.mark.parametrize(
    ("own", "peer", "term", "waits"),
    [
        (BACKUP, MASTER, 4, True),
        (ACTIVE, ACTIVE, 5, True),
        (MASTER, BACKUP, 6, True),
        (MASTER, BACKUP, 5, False),
        (MASTER, MASTER, 5, False),
        (BACKUP, BACKUP, 5, False),
    ],
)
def test_failed_writer_is_not_replaced_while_a_followed_peer_uses_it(own, peer, term, waits):
    node = Selection(own).settle(A).peers((A, peer, 5)).settle().peers((A, peer, term))
    assert node.settle(B).choice == WriterChoice(None if waits else B, (B,), overruled=waits)
    assert node.peers((None, peer, term)).choice == WriterChoice(B, (B,))


def test_node_without_a_writer_follows_the_best_claim_for_its_own_service():
    node = Selection(BACKUP).settle(A, B, C)
    assert node.peers((A, MASTER, 9), service=1).choice == WriterChoice(None, SERVERS)
    assert node.peers((A, MASTER, 2), (B, BACKUP, 3), (None, MASTER, 4)).choice.writer == B
    assert Selection().settle(A, B).peers((B, BACKUP, 0)).choice.writer == B


def test_first_choice_waits_for_the_result_of_every_server():
    node = Selection()
    assert node.choice == WriterChoice(undecided=SERVERS)
    assert node.results({A: PRIMARY, B: REPLICA}) == WriterChoice(None, (A,), (A, C))
    assert node.results({C: REPLICA}) == WriterChoice(A, (A,))
    assert node.results({A: REPLICA}) == WriterChoice()


def test_server_in_maintenance_does_not_delay_the_first_choice():
    node = Selection()
    node.results({A: PRIMARY, B: REPLICA})
    node.balancer.receive(UseOverrides((ServerOverride(NAME, str(C), ServerMode("maint")),)), node.node.now)
    assert node.choice.writer == A


def test_new_writer_needs_new_results_of_the_others_but_the_previous_one_does_not():
    node = Selection().settle(A)
    assert node.results({A: REPLICA, B: PRIMARY}).writer is None
    assert node.results({C: REPLICA}).writer == B
    assert node.results({B: REPLICA}).writer is None
    assert node.results({B: PRIMARY}).writer == B


def test_unreachable_server_does_not_delay_a_switchover():
    node = Selection().settle(A)
    assert node.results({C: SILENT, A: REPLICA, B: PRIMARY}).writer == B


def test_server_that_is_still_rising_prevents_the_choice_of_another():
    node = Selection(check="retry 0\nrise 2").settle(A)
    node.results({A: REPLICA, B: PRIMARY, C: PRIMARY})
    assert node.results({B: PRIMARY}).writer is None
    assert node.results({C: REPLICA}).writer == B


def test_first_reply_after_a_link_failure_restarts_the_other_probes():
    node = Selection().settle(A)
    node.results(dict.fromkeys(SERVERS, SILENT))
    assert node.results({B: PRIMARY}).writer is None
    effects = node.effects + node.balancer.expire(node.node.now)
    for kind in (CancelProbe, StartProbe):
        assert {effect.key.server for effect in effects if isinstance(effect, kind)} == {A, C}
    node.results({A: REPLICA})
    assert not any(isinstance(effect, CancelProbe) for effect in node.effects)
    assert node.results({C: Failure.REFUSED}).writer == B


def test_conflict_begins_when_the_writer_passes_again_and_lasts_until_a_check_fails():
    node = Selection().settle(A)
    assert describe_conflict(node.results({B: PRIMARY})) is None
    node.results({A: PRIMARY})
    (problem,) = (effect for effect in node.effects if isinstance(effect, RaiseProblem))
    assert (problem.kind, problem.level) == (Kind.SEVERAL_WRITERS, Level.CRITICAL)
    assert problem.reason == Reason(ReasonKind.WRITER_KEPT, (f"{A}, {B}", str(A)))
    assert node.results({C: PRIMARY}) == WriterChoice(A, SERVERS)
    assert describe_conflict(node.results({A: REPLICA})) == Reason(ReasonKind.NONE_CHOSEN, (f"{B}, {C}",))


@pytest.mark.parametrize(
    ("mark", "floating", "local", "rank"),
    [
        (0, {VIP}, None, 1),
        (0, {"192.0.2.9"}, {"192.0.2.9"}, 1),
        (0, {VIP, "192.0.2.9"}, {"192.0.2.9"}, 0),
        (0, {VIP, "192.0.2.9"}, {VIP}, 2),
        (7, {"192.0.2.9"}, {"192.0.2.9"}, 2),
        (7, {"192.0.2.9"}, set(), 0),
    ],
)
def test_rank_in_the_hello_follows_the_vips_of_the_service(mark, floating, local, rank):
    assert rank_of(service(mark=mark), floating, local) == rank


def snapshot_of(node):
    return ServiceView(node.balancer, {}, 0.0).services()[0]


def test_server_is_standby_only_if_its_failure_can_mean_another_role():
    node = Selection().settle(A)
    standby = set()
    for failure in Failure:
        node.results({B: failure})
        if snapshot_of(node).servers[1].standby:
            standby.add(failure.name)
    assert standby == {"ROLE", "QUERY", "STATUS", "REGEX", "REPLY", "SCRIPT", "FILE"}
    snapshot = snapshot_of(node)
    assert [(each.writer, each.display_state) for each in snapshot.servers] == [(True, "UP"), (False, "DOWN"), (False, "STANDBY")]
    assert (snapshot.failing_servers, snapshot.servers_standby, bool(snapshot.no_writer)) == ([], 1, False)
    for mode in ("drain", "maint"):
        node.balancer.receive(UseOverrides((ServerOverride(NAME, str(C), ServerMode(mode)),)), node.node.now)
        assert snapshot_of(node).servers[2].display_state == mode.upper()


def test_rising_server_is_standby_but_an_unchecked_one_is_not():
    node = Selection(check="retry 0\nrise 2")
    node.results({A: SILENT})
    node.results({A: PRIMARY})
    assert [server.standby for server in snapshot_of(node).servers] == [True, False, False]


def test_status_states_why_a_passing_server_is_not_the_writer():
    unconfirmed = Selection().settle(A)
    unconfirmed.results({A: REPLICA, B: PRIMARY})
    for node, cause in (
        (unconfirmed, ReasonKind.WRITER_UNCONFIRMED),
        (Selection().settle(A, B), ReasonKind.NONE_CHOSEN),
        (Selection(BACKUP).peers((A, MASTER, 1)).settle(B), ReasonKind.PEER_WRITER_FAILS),
    ):
        (problem,) = derived_problems(snapshots.node(snapshot_of(node)))
        assert (problem.level, problem.kind, problem.structured_reason.kind) == (Level.CRITICAL, Kind.SERVICE_DOWN, cause)
        assert snapshot_of(node).servers[1].unused == Reason(ReasonKind.NO_WRITER)
    assert snapshot_of(Selection().settle(A).settle(A, B)).servers[1].unused == Reason(ReasonKind.OTHER_WRITER, (str(A),))
    without_primary = snapshot_of(Selection().settle())
    assert (bool(without_primary.no_writer), len(without_primary.failing_servers)) == (False, 3)
