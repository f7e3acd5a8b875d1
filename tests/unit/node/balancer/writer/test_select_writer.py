"""Each rule of the writer selection, with given claims of peers. ``tests/sim/test_single_writer.py`` tests whole clusters."""

import re
import zlib

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.fsm.reporting import RaiseProblem
from relevo.model import ServerMode, ServerOverride
from relevo.model.checks import RedisCheck
from relevo.model.plane_state import Traffic
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import Failure
from relevo.model.service_table import ServerState, ServiceState
from relevo.model.services import UNLISTED_SOURCE
from relevo.model.single_writer import Rank, WriterChoice, WriterClaim, WriterVersion
from relevo.node.balancer.effects import CancelProbe, ReconcileTable, StartProbe
from relevo.node.balancer.inputs import CountersRead, PeerWriters, ProbeFinished, ServersReady, UseConfiguration, UseOverrides
from relevo.node.balancer.writer.select_writer import describe_conflict, rank_of
from relevo.node.balancer.writer.writer_checks import Condition, classify
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.health import derived_problems
from tests.sim.writer_cluster import NAME, SERVERS, VIP, A, B, C, Cluster, configuration
from tests.sim.writer_invariants import FULL, PRIMARY, REPLICA, SILENT, STOPPED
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
            self.receive(ProbeFinished(self.keys[server], role if isinstance(role, Result) else Result(role)))
        return self.choice

    def settle(self, *primaries):
        for _ in range(3):
            self.results({server: PRIMARY if server in primaries else REPLICA for server in SERVERS})
        return self

    def peers(self, *claims, service=None, outdated=()):
        """Each claim has a server, a rank, a term and, optionally, the provisional changes."""
        service, outdated = service or self.claim.service, tuple(map(digest, outdated))
        claims = [WriterClaim.of(service, digest(each), rank, WriterVersion(*rest), outdated) for each, rank, *rest in claims]
        return self.receive(PeerWriters(tuple(claims)))

    def receive(self, observed):
        self.effects = self.balancer.receive(observed, self.node.now)
        return self

    def repeat(self, roles):
        for _ in range(3):
            self.results(roles)
        return self

    def set(self, server, mode):
        override = (ServerOverride(NAME, str(server), ServerMode(mode)),)
        return self.receive(ServersReady(override) if mode == "ready" else UseOverrides(override))

    def count(self, connections):
        """Report this number of connections for each entry of the service's first port."""
        desired, traffic = self.balancer.pools[NAME].desired()[0], Traffic(connections=connections)
        servers = tuple(ServerState(server=server, traffic=traffic) for server in desired.servers)
        return self.receive(CountersRead((ServiceState(service=desired.service, servers=servers),)))

    @property
    def table(self):
        return {server.endpoint: server.weight for server in self.balancer.pools[NAME].desired()[0].servers}


def with_outdated_primary(rank=MASTER):
    """Return a node whose former writer B has returned beside the writer A."""
    return Selection(rank).settle(B).repeat({B: STOPPED, A: PRIMARY, C: REPLICA}).settle(A, B)


# -- the state of the writer --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("failures", "table"),
    [
        ((FULL, Failure.LOGIN_FAILED, Failure.TLS), {A: 1}),
        ((STOPPED, Failure.CONNECTION_RESET), {A: 0}),
        ((SILENT, FULL), {A: 0}),
        ((REPLICA, STOPPED, FULL), {}),
    ],
)
def test_writer_keeps_its_sessions_until_it_reports_another_role(failures, table):
    node = Selection(check="retry 0\nrise 2").settle(A)
    for failure in (*failures, PRIMARY):
        node.results({A: failure})
        assert node.table == table
    assert node.repeat({A: PRIMARY}).table == {A: 1}
    assert node.repeat({A: failures[0]}).repeat({A: REPLICA}).table == {}


def test_check_with_a_role_reports_another_role_only_by_that_role():
    timing = configuration().virtual_servers[0].real_servers[0].checks[0].timing
    check = RedisCheck(connect=A, timing=timing, connect_timeout_s=1, role="primary")
    assert [failure for failure in Failure if classify(check, failure) is Condition.OTHER_ROLE] == [Failure.WRONG_ROLE]
    assert classify(replace(check, role=""), Failure.QUERY_FAILED) is Condition.OTHER_ROLE


@pytest.mark.parametrize("result", [Result(FULL, "the cause"), Result.not_run("the cause")])
def test_writer_that_cannot_be_checked_is_critical_and_yields_to_a_promoted_replica(result):
    node = Selection().settle(A)
    node.results({A: result})
    (problem,) = (effect for effect in node.effects if isinstance(effect, RaiseProblem))
    assert (problem.kind, problem.level) == (Kind.WRITER_NOT_CHECKED, Level.CRITICAL)
    assert re.fullmatch(f"{A}.*the cause", str(problem.reason))
    assert snapshot_of(node).up
    assert node.repeat({B: PRIMARY, A: result, C: REPLICA}).table == {B: 1}
    assert node.choice.check_error is None


def test_full_writer_is_checked_again_before_a_promoted_replica_replaces_it():
    node = Selection().settle(A)
    assert node.results({A: FULL, B: PRIMARY}).writer == A
    assert node.settle(A, B).table == {A: 1}


def test_starting_node_keeps_the_sessions_of_a_full_server_and_uses_it_if_a_peer_does():
    node = Selection().repeat({A: FULL, B: REPLICA, C: REPLICA})
    assert (node.table, node.choice.is_starting) == ({A: 0}, False)
    assert node.peers((A, BACKUP, 3)).table == {A: 1}


def test_writer_that_discovery_no_longer_lists_keeps_its_sessions_until_a_listed_server_passes():
    node, declared = with_outdated_primary().repeat({B: STOPPED}), configuration()
    (virtual,) = declared.virtual_servers
    first, *others = virtual.real_servers
    virtual = replace(virtual, real_servers=(replace(first, weight=0, source=UNLISTED_SOURCE), *others))
    assert node.receive(UseConfiguration(replace(declared, virtual_servers=(virtual,)))).table == {A: 0}
    assert node.settle(A, B).choice == WriterChoice(B, (B,))


# -- eligibility --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("failure", [FULL, STOPPED, SILENT, REPLICA])
def test_outdated_primary_is_selected_only_after_it_was_a_replica(failure):
    roles = {A: failure, B: PRIMARY, C: REPLICA}
    node = with_outdated_primary().repeat({B: STOPPED}).set(B, "ready").repeat(roles).set(C, "ready")
    assert B not in node.table
    assert node.claim.outdated == (digest(B),)
    assert node.repeat({B: REPLICA}).repeat(roles).table == {B: 1}


@pytest.mark.parametrize("failure", [FULL, STOPPED])
@pytest.mark.parametrize(("server", "mode"), [(B, "ready"), (A, "maint")])
def test_operator_can_select_an_outdated_primary(failure, server, mode):
    roles = {A: failure, B: PRIMARY, C: REPLICA}
    node = with_outdated_primary().repeat(roles).set(server, mode).repeat(roles)
    assert (node.table, node.claim.version.is_provisional) == ({B: 1}, False)


def test_ready_has_no_lasting_effect_while_the_writer_passes():
    node = with_outdated_primary().set(B, "ready").repeat({A: STOPPED, B: PRIMARY, C: REPLICA})
    assert snapshot_of(node).no_writer == Reason(ReasonKind.OUTDATED_PRIMARY, (str(B),))


def test_promoted_replica_is_preferred_to_an_outdated_primary():
    assert with_outdated_primary().settle(B, C).table == {C: 1}
    assert with_outdated_primary().settle(A, B, C).set(A, "maint").settle(A, B, C).table == {C: 1}


def test_former_primary_that_returns_beside_a_full_writer_is_outdated():
    node = Selection().repeat({A: PRIMARY, B: STOPPED, C: REPLICA}).repeat({A: FULL, B: PRIMARY})
    assert (node.table, node.choice.outdated) == ({A: 1}, (B,))


@pytest.mark.parametrize(("failure", "writer"), [(FULL, A), (STOPPED, B), (REPLICA, B)])
def test_replica_that_was_promoted_beside_the_writer_replaces_it_unless_it_is_only_full(failure, writer):
    assert Selection().settle(A).settle(A, B).repeat({A: failure, B: PRIMARY, C: REPLICA}).table == {writer: 1}


@pytest.mark.parametrize("before", [REPLICA, PRIMARY])
def test_replica_that_restarts_as_a_primary_beside_the_writer_is_outdated(before):
    node = Selection().settle(A).repeat({B: before, A: PRIMARY}).repeat({B: STOPPED})
    assert node.settle(A, B).choice.outdated == (B,)


def test_cold_standby_is_not_outdated_because_of_a_probe_from_before_its_start():
    node = Selection().repeat({A: PRIMARY, B: STOPPED, C: STOPPED})
    node.results({C: STOPPED, B: PRIMARY, A: PRIMARY})  # the probe of A has started before that of B ended
    assert node.repeat({A: STOPPED, B: PRIMARY, C: STOPPED}).table == {B: 1}
    assert node.repeat({B: STOPPED, A: PRIMARY, C: STOPPED}).table == {A: 1}


def test_peer_reports_an_outdated_primary_but_cannot_prevent_a_promotion():
    for node, writer in ((Selection(), None), (Selection().settle(A).settle(A, B), None), (Selection().settle(A), B)):
        assert node.peers((None, BACKUP, 2), outdated=[B]).settle(B).choice.writer == writer


@pytest.mark.parametrize("daemon", [False, True])
def test_outdated_primary_is_remembered_across_a_restart(daemon):
    cluster = Cluster(0)
    for roles in ({B: STOPPED}, {B: PRIMARY}, {A: STOPPED}):
        cluster.run(roles, 3)
    cluster.nodes[0].restart(daemon=daemon)
    assert cluster.run(duration_s=3) == [set()]
    assert A in cluster.nodes[0].installed


# -- peers --------------------------------------------------------------------------------------------------------------


def test_version_is_the_highest_of_the_agreeing_peers_and_exceeds_that_of_a_starting_node():
    node = Selection().settle(A)
    assert (node.claim.server, node.claim.rank, node.claim.term) == (digest(A), 2, 0)
    assert node.peers((None, BACKUP, 9)).claim.version == WriterVersion(0, 1)
    assert node.peers((A, BACKUP, 1)).claim.version == WriterVersion(2)
    assert node.peers((A, BACKUP, 3), (A, BACKUP, 7)).claim.term == 7
    assert node.peers((A, BACKUP, 2)).claim.term == 7
    assert node.peers((B, MASTER, 6)).settle(A, B).choice.writer == A


def test_term_exceeds_all_known_terms_only_when_a_client_uses_a_new_writer():
    node = Selection().settle(A).peers((A, BACKUP, 4)).peers((None, BACKUP, 2))
    assert node.settle().settle(A).claim.version == WriterVersion(4)
    claim = node.settle(B).count(5).count(5).claim
    assert claim.version == WriterVersion(4, 1)
    assert node.count(6).count(7).claim.version == WriterVersion(5)
    assert node.peers((None, BACKUP, 8)).settle(C).count(1).claim.term == 9
    assert node.peers((None, BACKUP, 2**32 - 1)).settle(A).count(1).claim.term == 2**32 - 1
    assert Selection(BACKUP).settle(A).count(0).count(1).claim.version.is_provisional


@pytest.mark.parametrize(("rank", "is_provisional"), [(MASTER, False), (BACKUP, True)])
def test_maintenance_of_the_writer_on_the_master_needs_no_client(rank, is_provisional):
    assert Selection(rank).settle(A).set(A, "maint").settle(A, B).claim.version.is_provisional is is_provisional


def test_counters_are_read_after_each_result_only_while_clients_reconnect():
    node = Selection()
    node.results({A: PRIMARY, B: REPLICA, C: REPLICA})
    assert ReconcileTable() in node.receive(ProbeFinished(node.keys[B], Result(REPLICA))).effects
    assert ReconcileTable() not in node.settle(A).effects


def test_master_does_not_replace_an_unreachable_writer_that_a_peer_uses():
    node = Selection().settle(A).peers((A, BACKUP, 5)).repeat({A: SILENT, B: PRIMARY, C: REPLICA})
    assert node.table == {A: 0}
    assert node.peers((None, BACKUP, 5)).table == {B: 1}
    assert StartProbe in map(type, node.balancer.expire(node.node.now + 0.1))
    assert node.peers((A, BACKUP, 5)).table == {A: 0}


def test_change_of_a_peers_writer_does_not_shorten_rise():
    node = Selection(check="retry 0\nrise 2").settle(A)
    node.results({B: PRIMARY})
    assert StartProbe not in map(type, node.peers((None, BACKUP, 5)).balancer.expire(node.node.now + 0.1))


def test_backup_follows_the_master_to_an_outdated_primary_once_clients_use_it():
    node = with_outdated_primary(BACKUP).peers((A, MASTER, 5)).settle(B)
    assert node.peers((B, MASTER, 5, 1)).table == {}
    assert node.peers((B, MASTER, 6)).table == {B: 1}


@pytest.mark.parametrize(
    ("rank", "before", "peers", "writer"),
    [
        (MASTER, STOPPED, [(None, BACKUP, 5)], None),
        (MASTER, STOPPED, [(None, BACKUP, 4)], B),
        (MASTER, REPLICA, [(None, BACKUP, 5)], B),
        (BACKUP, REPLICA, [(None, MASTER, 5), (B, BACKUP, 5, 1)], None),
        (BACKUP, REPLICA, [(None, BACKUP, 5), (B, MASTER, 5, 1)], B),
    ],
)
def test_unused_selection_is_withdrawn_if_a_peer_knows_the_server_as_outdated(rank, before, peers, writer):
    node = Selection(rank).settle(A).peers((A, BACKUP, 5)).peers().repeat({A: SILENT, B: before})
    assert node.repeat({B: PRIMARY, C: REPLICA}).table == {B: 1}
    assert node.peers(*peers, outdated=[B]).choice.writer == writer
    assert (B in node.table) is (writer == B)


def test_selection_with_clients_is_withdrawn_only_for_a_higher_term():
    node = Selection().settle(A)
    assert node.peers((None, BACKUP, 0), outdated=[A]).table == {A: 1}
    assert node.count(0).count(1).peers((None, BACKUP, 1), outdated=[A]).table == {A: 1}
    assert node.peers((None, BACKUP, 2), outdated=[A]).table == {}
    assert node.peers((A, BACKUP, 2)).settle(A).table == {A: 1}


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
    assert node.peers((B, peer, term)).settle(A, B).table == {writer: 1}


@pytest.mark.parametrize(
    ("own", "peer", "term", "waits"),
    [
        (BACKUP, MASTER, 4, True),
        (ACTIVE, ACTIVE, 5, True),
        (MASTER, BACKUP, 6, False),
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
    assert node.peers((A, MASTER, 9), service=1).choice == WriterChoice(None, SERVERS, SERVERS)
    assert node.peers((A, MASTER, 2), (B, BACKUP, 3), (None, MASTER, 4)).choice.writer == B
    assert Selection().settle(A, B).peers((B, BACKUP, 0)).choice.writer == B


def test_first_choice_waits_for_the_result_of_every_server():
    node = Selection()
    assert node.choice == WriterChoice(suspended=SERVERS, is_starting=True)
    assert node.results({A: PRIMARY, B: REPLICA}) == WriterChoice(None, (A,), (A, C), is_starting=True)
    assert node.results({C: REPLICA}) == WriterChoice(A, (A,))
    assert node.results({A: REPLICA}) == WriterChoice()


def test_server_in_maintenance_does_not_delay_the_first_choice():
    node = Selection()
    node.results({A: PRIMARY, B: REPLICA})
    assert node.set(C, "maint").choice.writer == A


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
    assert node.results({C: Failure.CONNECTION_REFUSED}).writer == B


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
    assert standby == {
        "WRONG_ROLE",
        "QUERY_FAILED",
        "STATUS",
        "REGEX",
        "WRONG_REPLY",
        "SCRIPT_FAILED",
        "NUMBER_IN_A_FILE",
        "DIGEST",
        "AGENT_SAYS",
    }
    snapshot = snapshot_of(node)
    assert [(each.writer, each.display_state) for each in snapshot.servers] == [(True, "UP"), (False, "DOWN"), (False, "STANDBY")]
    assert (snapshot.failing_servers, snapshot.servers_standby, bool(snapshot.no_writer)) == ([snapshot.servers[1]], 1, False)
    for mode in ("drain", "maint"):
        assert snapshot_of(node.set(C, mode)).servers[2].display_state == mode.upper()


def test_rising_server_is_standby_but_an_unchecked_one_is_not():
    node = Selection(check="retry 0\nrise 2")
    node.results({A: SILENT})
    node.results({A: PRIMARY})
    assert [server.standby for server in snapshot_of(node).servers] == [True, False, False]


def test_status_states_why_a_passing_server_is_not_the_writer():
    unconfirmed = Selection().settle(A)
    unconfirmed.results({A: REPLICA, B: PRIMARY})
    suspended = Selection().settle(A)
    suspended.results({A: STOPPED, B: PRIMARY})
    for node, cause in (
        (suspended, ReasonKind.WRITER_SUSPENDED),
        (unconfirmed, ReasonKind.WRITER_UNCONFIRMED),
        (Selection().settle(A, B), ReasonKind.NONE_CHOSEN),
        (Selection(BACKUP).peers((A, MASTER, 1)).settle(B), ReasonKind.PEER_WRITER_FAILS),
    ):
        (problem,) = derived_problems(snapshots.node(snapshot_of(node)))
        assert (problem.level, problem.kind, problem.why.kind) == (Level.CRITICAL, Kind.SERVICE_DOWN, cause)
        assert snapshot_of(node).servers[1].unused == Reason(ReasonKind.NO_WRITER)
    assert snapshot_of(Selection().settle(A).settle(A, B)).servers[1].unused == Reason(ReasonKind.OTHER_WRITER, (str(A),))
    without_primary = snapshot_of(Selection().settle())
    assert (bool(without_primary.no_writer), without_primary.failing_servers, without_primary.servers_standby) == (False, [], 3)
