"""Pools follow the roles of database servers: standbys, servers with two blocks, and desynced Galera nodes."""

import pytest

from relevo.fsm.check import Result
from relevo.fsm.events import QuorumChanged, ServerChanged, StandbyChanged
from relevo.fsm.reporting import ProblemLog
from relevo.model import Endpoint, ServerMode, ServerOverride
from relevo.model.checks import HttpCheck, TcpCheck
from relevo.model.problem_kinds import Kind
from relevo.model.reason import ReasonKind
from relevo.model.server_states import Failure
from relevo.node.balancer.inputs import RestoredState, UseOverrides
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.health import derived_problems
from relevo.reload.impact.checks import changed_checks, trial_impact
from relevo.reload.impact.failures import PredictedFailures
from tests.sim.service_host import ServiceHost
from tests.unit.config.compile_shortcuts import compiled
from tests.unit.node.balancer.scenario import NAME
from tests.unit.observe.snapshots import node

ROLES = {"P": "primary", "R": "replica", "S": "synced"}
FAILURES = {
    "-": Result(Failure.TIMEOUT),
    "F": Result(Failure.UNAVAILABLE, "full"),
    "D": Result(Failure.UNAVAILABLE, "donor/desynced", is_desynced=True),
    "Q": Result(Failure.WRONG_ROLE, "Galera node without quorum, expected synced", lacks_role=True),
}
"""The letters of both tables describe the states of the three hosts."""
DATABASE_CHECK = "MYSQL_CHECK {{\nuser a\nrole {}\n}}"
PATRONI_CHECK = "HTTP_GET {{\ndelay_before_retry 0.2\nurl {{\npath /{}\n}}\n}}"


def servers(keyword, role, check=DATABASE_CHECK, numbers=(1, 2, 3), settings=""):
    return "".join(f"{keyword} 10.0.0.{number} 80 {{\n{settings}\n{check.format(role)}\n}}\n" for number in numbers)


def service(*parts):
    return "virtual_server 192.0.2.1 80 {\nprotocol TCP\ndelay_loop 1\n" + "\n".join(parts) + "}\n"


def readers(settings="", check=DATABASE_CHECK):
    return service(settings, servers("real_server", "replica", check), servers("backup_real_server", "primary", check))


GALERA = service(
    "lb_algo fo\nalpha", servers("real_server", "synced", numbers=(1,)), servers("backup_real_server", "synced", numbers=(2,))
)


class Cluster(ServiceHost):
    def __init__(self, text, restored=None):
        super().__init__(self.result)
        if restored:
            self.balancer.receive(restored, 0.0)
        self.configure(compiled(text).configuration)

    def result(self, check):
        state = self.states[int(check.connect.address[-1]) - 1]
        if state == "D" and getattr(check, "role", "") == "replica":  # the role is compared first
            state = "P"
        if state in FAILURES:
            return FAILURES[state]
        if isinstance(check, TcpCheck):
            return Result()
        if isinstance(check, HttpCheck):
            return Result() if check.urls[0].path == f"/{ROLES[state]}" else Result(Failure.STATUS, "503")
        return Result() if check.role == ROLES[state] else Result(Failure.WRONG_ROLE, f"{ROLES[state]}, expected {check.role}")

    def settle(self, states, seconds=5):
        """Return the numbers of the servers that receive connections, and the kinds of the problems."""
        self.states = states
        self.effects.clear()
        self.run(self.now + seconds)
        return "".join(str(number) for number, weight in self.weights().items() if weight), *(
            each.kind for each in self.problems()
        )

    def weights(self):
        (state,) = self.table.values()
        return dict(sorted((int(each.server.endpoint.address[-1]), each.server.weight) for each in state.servers))

    def snapshot(self):
        return ServiceView(self.balancer, dict(self.table), 0.0).services()[0]

    def problems(self):
        return list(derived_problems(node(self.snapshot())))

    def shown(self):
        return [server.display_state for server in self.snapshot().servers]

    def events(self, *kinds):
        return [effect for effect in self.effects if isinstance(effect, kinds)]

    def override(self, number, mode):
        override = ServerOverride(NAME, f"10.0.0.{number}:80", mode)
        self._execute(self.recorder.receive(UseOverrides((override,)), self.now))


# -- standbys ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("settings", ["", "alpha", "max_unavailable 34%"])
def test_server_with_another_role_is_a_standby_and_no_problem(settings):
    cluster = Cluster(service(settings, servers("real_server", "replica")))
    assert (cluster.settle("PRR"), cluster.shown(), cluster.events(ProblemLog)) == (("23",), ["STANDBY", "UP", "UP"], [])
    assert cluster.settle("P-R") == ("3", Kind.SERVERS_DOWN)
    assert cluster.problems()[0].reason == "1 of 3 servers down: 10.0.0.2:80 MYSQL_CHECK: timeout"
    assert cluster.settle("PRP") == ("2",)


def test_service_with_only_standbys_is_down_and_names_their_roles():
    cluster = Cluster(service(servers("real_server", "primary")))
    assert cluster.settle("RRR") == ("", Kind.SERVICE_DOWN)
    assert cluster.problems()[0].reason == "3 with another role: MYSQL_CHECK: wrong role: replica, expected primary"


def test_galera_node_without_quorum_is_no_standby():
    cluster = Cluster(service(servers("real_server", "synced")))
    assert (cluster.settle("SSQ"), cluster.shown()) == (("12", Kind.SERVERS_DOWN), ["UP", "UP", "DOWN"])


def test_standby_does_not_count_for_the_failover_threshold():
    backup = servers("backup_real_server", "primary", numbers=(4,))
    cluster = Cluster(service("failover_threshold 30", servers("real_server", "replica"), backup))
    assert [cluster.settle("PRRP"), cluster.settle("P-RP")] == [("23",), ("4", Kind.SERVICE_ON_BACKUP_SERVERS)]


@pytest.mark.parametrize("check", [DATABASE_CHECK, PATRONI_CHECK])
def test_failed_replica_of_a_single_writer_is_a_warning_and_is_reported_once(check):
    cluster = Cluster(service("single_writer", servers("real_server", "primary", check)))
    assert cluster.settle("PRR") == ("1",)
    assert (cluster.settle("P-R", seconds=1), cluster.events(StandbyChanged)) == (("1",), []), "one failure is retried"
    assert cluster.settle("P-R") == ("1", Kind.SERVERS_DOWN)
    assert [event.is_standby for event in cluster.events(StandbyChanged)] == [False]
    assert cluster.events(ProblemLog)
    assert cluster.settle("PRR") == ("1",)
    assert [(event.is_standby, event.was_failed) for event in cluster.events(StandbyChanged)] == [(True, True)]


# -- servers with two blocks -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("settings", ["", "alpha", "rise 2", "failover_threshold 60"])
@pytest.mark.parametrize("check", [DATABASE_CHECK, PATRONI_CHECK])
def test_readers_use_the_replicas_and_fall_back_to_the_current_primary(check, settings):
    cluster = Cluster(readers(settings, check))
    assert (cluster.settle("PRR"), cluster.shown()) == (("23",), ["STANDBY", "UP", "UP"])
    assert [event for event in cluster.events(ServerChanged) if not event.up] == cluster.events(ProblemLog) == []
    on_primary = Kind.SERVICE_ON_BACKUP_SERVERS
    for states, expected in (
        ("RPR", ("13",)),
        ("-PR", ("3", Kind.SERVERS_DOWN)),
        ("-P-", ("2", on_primary)),
        ("RP-", ("1", Kind.SERVERS_DOWN)),
        ("P--", ("1", on_primary)),
        ("---", ("", Kind.SERVICE_DOWN)),
        ("RRP", ("12",)),
    ):
        assert cluster.settle(states) == expected, states


def test_change_of_one_block_runs_the_checks_of_the_other_at_once():
    slow = DATABASE_CHECK.replace("user a", "user a\ndelay_loop 100")
    cluster = Cluster(service(servers("real_server", "replica"), servers("backup_real_server", "primary", slow)))
    cluster.settle("PR-")
    assert cluster.settle("-P-", seconds=1.2)[0] == "2"


def test_each_block_has_its_own_weight_and_an_override_applies_to_both():
    backups = servers("backup_real_server", "primary", settings="weight 7")
    cluster = Cluster(service(backups, servers("real_server", "replica", settings="weight 3")))
    cluster.settle("PRR")
    assert (cluster.weights(), cluster.snapshot().live_weight) == ({2: 3, 3: 3}, 6)
    cluster.settle("P--")
    assert (cluster.weights(), cluster.snapshot().live_weight) == ({1: 7}, 0)
    cluster.override(1, ServerMode.MAINT)
    assert cluster.weights() == {}


def test_server_that_passes_both_blocks_stays_in_service_with_the_backup_servers():
    cluster = Cluster(
        service("failover_threshold 50", servers("real_server", "replica"), servers("backup_real_server", "", "TCP_CHECK {{\n}}"))
    )
    assert [cluster.settle("PRR")[0], cluster.settle("P-R")[0]] == ["23", "13"]


def test_full_replica_keeps_its_sessions_and_a_lost_link_retains_them():
    cluster = Cluster(readers())
    cluster.settle("PRR")
    cluster.settle("PFR")
    assert cluster.weights() == {2: 0, 3: 1}
    cluster.settle("PRR")
    cluster.settle("---")
    services = cluster.balancer.services
    retained = {server for _, server in services.retention.retained(services.pools, services.checks.runners)}
    assert {Endpoint("10.0.0.2", 80), Endpoint("10.0.0.3", 80)} <= retained


@pytest.mark.parametrize(
    ("text", "states"),
    [(readers(), "PRR"), (readers(), "P--"), (GALERA, "DQ"), (service(servers("real_server", "replica")), "PR-")],
)
def test_reload_and_restart_keep_the_roles(text, states):
    cluster = Cluster(text)
    expected = cluster.settle(states), cluster.shown()
    cluster.configure(compiled(text.replace("delay_loop 1", "delay_loop 1\nsmtp_alert off\npersistence_timeout 9")).configuration)
    assert (cluster.settle(states, 0), cluster.shown()) == expected
    restarted = Cluster(text, RestoredState(tuple(cluster.balancer.services.results().items()), frozenset()))
    assert (restarted.settle(states, 0), restarted.shown()) == expected


def test_check_that_a_reload_adds_to_one_block_moves_no_server():
    cluster = Cluster(readers())
    cluster.settle("PRR")
    twice = f"{DATABASE_CHECK}\n{DATABASE_CHECK.replace('user a', 'user b').replace('role {}', 'role replica')}"
    cluster.configure(
        compiled(service(servers("real_server", "replica", twice), servers("backup_real_server", "primary"))).configuration
    )
    assert cluster.settle("PRR", 0) == cluster.settle("PRR") == ("23",)


@pytest.mark.parametrize("check", [DATABASE_CHECK, PATRONI_CHECK])
@pytest.mark.parametrize(("states", "failed"), [("PRR", 0), ("PR-", 1)])
def test_plan_expects_each_server_to_pass_one_of_its_blocks(check, states, failed):
    before, after = (compiled(readers(settings, check)).configuration for settings in ("", "connect_timeout 3"))
    cluster = Cluster(readers("", check))
    cluster.settle("PRR")
    cluster.states = states
    changed = changed_checks(before, after, other_tls_files=False)
    results = {each.check: cluster.result(each.check) for each in changed}
    kinds = [consequence.why.kind for consequence in trial_impact(changed, results)]
    assert (kinds.count(ReasonKind.CHECK_FAILS), kinds.count(ReasonKind.TRIAL_OTHER_ROLE), len(kinds)) == (
        2 * failed,
        3 - failed,
        6,
    )
    predicted = PredictedFailures(node(cluster.snapshot()))
    predicted.add_checks(changed, results)
    assert (len(predicted.failed_trials), list(predicted.outages(before, after))) == (2 * failed, [])


@pytest.mark.parametrize(
    ("second", "message"),
    [
        (servers("backup_real_server", "primary", numbers=(1,), settings="weight 5"), ""),
        (servers("backup_real_server", "primary", numbers=(1,), settings="uthreshold 5"), "differ in more than weight"),
        (servers("backup_real_server", "replica", numbers=(1,)), "duplicate real server"),
        (servers("backup_real_server", "", "", numbers=(1,)), "duplicate real server"),
        (servers("real_server", "primary", numbers=(1,)), "duplicate real server"),
        (servers("backup_real_server", "primary", numbers=(1, 1)), "duplicate real server"),
        ("single_writer\n" + servers("backup_real_server", "primary", numbers=(1,)), "duplicate real server"),
    ],
)
def test_second_block_of_a_server_must_be_a_backup_with_other_checks(second, message):
    messages = [each.message for each in compiled(service(servers("real_server", "replica"), second)).diagnostics]
    assert [message in each for each in messages] == ([True] if message else []), messages


def test_blocks_of_a_server_may_be_in_two_declarations_of_the_service():
    cluster = Cluster(service(servers("real_server", "replica")) + service(servers("backup_real_server", "primary")))
    assert cluster.settle("P--")[0] == "1"


# -- desynced Galera nodes ---------------------------------------------------------------------------------------------


def test_donor_stays_in_service_without_interruption_while_no_other_node_can_serve():
    cluster = Cluster(GALERA)
    cluster.settle("S-")
    assert (cluster.settle("D-"), cluster.shown()) == (("1", Kind.SERVERS_DOWN), ["KEPT", "DOWN"])
    assert cluster.events(ServerChanged, QuorumChanged) == []
    assert (cluster.settle("DS"), cluster.weights()) == (("2", Kind.SERVICE_ON_BACKUP_SERVERS), {1: 0, 2: 1})
    for states, serving in (("DQ", "1"), ("DD", "1"), ("-D", "2"), ("-Q", ""), ("FD", "2"), ("SD", "1")):
        assert cluster.settle(states)[0] == serving, states


@pytest.mark.parametrize("mode", [ServerMode.DRAIN, ServerMode.MAINT])
def test_donor_replaces_a_disabled_node_unless_it_is_disabled_itself(mode):
    cluster = Cluster(GALERA)
    cluster.settle("DS")
    cluster.override(2, mode)
    assert cluster.settle("DS")[0] == "1"
    cluster.override(1, mode)
    assert cluster.settle("D-")[0] == ""


@pytest.mark.parametrize("before", ["PRR", "RPR", "---"])
def test_readers_fall_back_to_a_primary_that_is_the_donor_of_the_replicas(before):
    cluster = Cluster(readers())
    cluster.settle(before)
    assert cluster.settle("D--") == ("1", Kind.SERVICE_ON_BACKUP_SERVERS)


def test_desynced_primary_is_selected_as_the_single_writer():
    assert Cluster(service("single_writer", servers("real_server", "primary"))).settle("DRR") == ("1",)


def test_readers_do_not_fall_back_to_a_former_primary():
    writers = service("single_writer", servers("real_server", "primary")).replace("192.0.2.1 80", "192.0.2.1 81")
    cluster = Cluster(readers() + writers)

    def serving(states):
        cluster.states = states
        cluster.run(cluster.now + 20)
        by_port = {key.endpoint.port: state.servers for key, state in cluster.table.items()}
        return [{each.server.endpoint.address[-1] for each in by_port[port] if each.server.weight} for port in (80, 81)]

    assert serving("PRR") == [{"2", "3"}, {"1"}]
    assert serving("-P-") == [{"2"}, {"2"}]
    assert serving("PP-") == [{"2"}, {"2"}]
    assert serving("RP-") == [{"1"}, {"2"}]
