"""Tests of the reasons why a server that is up receives no new connections."""

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Weight
from relevo.fsm.pool import CheckWeight
from relevo.model import ServerMode, ServerOverride
from relevo.model.reload import CheckName
from relevo.model.service_table import ServerEntry
from relevo.model.single_writer import WriterChoice
from relevo.node.balancer.inputs import UseOverrides
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.explain import remarks
from tests.sim.writer_cluster import A, B, C, Cluster
from tests.sim.writer_invariants import PRIMARY, REPLICA, STOPPED
from tests.unit.node.balancer.fallback_servers import Host, three_blocks
from tests.unit.node.balancer.scenario import NAME, Scenario, at, server, service, service_snapshots


def reasons(virtual):
    return [str(real.unused or "") for real in virtual.servers]


def with_first(story, **changes):
    """Return the service's snapshot, with modified data plane state for its first server."""
    (state,) = story.host.table.values()
    state = replace(state, servers=(replace(state.servers[0], **changes), *state.servers[1:]))
    return ServiceView(story.host.balancer, {state.service.key: state}, 0.0).services()[0]


@pytest.mark.parametrize("inhibit", [False, True])
def test_without_quorum_sorry_server_is_used_and_not_counted(inhibit):
    declared = service(server(1, inhibit_on_failure=inhibit), server(2), quorum=2, hysteresis=1, sorry_server=at(3))
    (virtual,) = service_snapshots(Scenario(declared, dead=[at(2)]).wait(30.0))
    missing = "no quorum (weight 1, minimum 3), so the sorry server receives the traffic"
    assert reasons(virtual) == [missing, "", ""]


def test_without_sorry_server_remaining_servers_are_used():
    (virtual,) = service_snapshots(Scenario(service(server(1), server(2), quorum=2), dead=[at(2)]).wait(30.0))
    assert reasons(virtual) == ["", ""]


def test_zero_weight_reason_names_its_source():
    story = Scenario(service(server(1, weight=0), server(2), server(3), server(4))).wait(12.0)
    balancer = story.host.balancer
    ((name, pool),) = balancer.pools.items()
    pool.receive(CheckWeight(at(2), CheckName("AGENT_CHECK", 0), Weight(0, percent=True)), 12.0)
    balancer.receive(UseOverrides([ServerOverride(name, str(at(3)), ServerMode.DRAIN, by="anna")]), 12.0)
    (virtual,) = ServiceView(balancer, {}, 0.0).services()
    assert reasons(virtual) == [
        "its configured weight is 0",
        "AGENT_CHECK has set its weight to 0",
        "administrative override: drain by anna",
        "it is not installed in the data plane",
    ]


def test_server_drained_with_ipvsadm_names_another_program():
    virtual = with_first(Scenario(service(server(1), server(2))).wait(12.0), server=ServerEntry(endpoint=at(1), weight=0))
    assert reasons(virtual) == ["another program has set its weight to 0", ""]
    assert not virtual.servers_missing


def test_servers_are_missing_only_if_the_data_plane_should_have_one():
    drained = ServerEntry(endpoint=at(1), weight=0)
    assert with_first(Scenario(service(server(1))).wait(12.0), server=drained).servers_missing
    assert not with_first(Scenario(service(server(1, weight=0))).wait(12.0), server=drained).servers_missing


def test_servers_of_waiting_service_report_pending_checks():
    (virtual,) = service_snapshots(Scenario(service(server(1), wait_for_checks=True)))
    assert reasons(virtual) == ["waiting for the first health check results"]


def test_server_at_uthreshold_names_the_limit():
    virtual = with_first(Scenario(service(server(1, upper_threshold=50), server(2))).wait(12.0), overloaded=True)
    assert reasons(virtual) == ["its connections (active + inactive) have reached uthreshold 50", ""]


@pytest.mark.parametrize(
    ("scheduler", "active", "reason"),
    [
        ("fo", 9, "lb_algo fo prefers 10.0.0.1:80, which has a higher weight"),
        ("ovf", 5, "lb_algo ovf prefers 10.0.0.1:80, which has a higher weight"),
        ("ovf", 6, ""),
        ("wrr", 0, ""),
    ],
)
def test_fo_and_ovf_schedulers_name_preferred_server(scheduler, active, reason):
    story = Scenario(service(server(1, weight=5), server(2), scheduler=scheduler)).wait(12.0)
    assert reasons(with_first(story, active=active)) == ["", reason]


def test_inhibited_sorry_server_reports_standby():
    (virtual,) = service_snapshots(Scenario(service(server(1), sorry_server=at(3), sorry_server_inhibit=True)).wait(12.0))
    assert reasons(virtual) == ["", "it is the sorry server, and the virtual server has quorum"]


def roles(host):
    virtual = ServiceView(host.balancer, host.table, 0.0).services()[0]
    servers = (" ".join([real.display_state, *map(str, remarks(real, 0.0))]) for real in virtual.servers)
    return [*dict.fromkeys(servers), str(virtual.no_writer or "")]


def test_primary_and_backup_servers_name_each_other():
    host = Host("failover_threshold 1")
    host.serving("5")
    assert roles(host) == ["STANDBY it is a backup server, and the primary servers are in use", "DOWN", "UP", ""]
    host.serving("1")
    assert roles(host) == ["UP backup server", "DOWN", "UP the backup servers receive the traffic", ""]


def test_only_a_working_replica_is_on_standby_and_a_missing_writer_has_a_reason():
    cluster = Cluster(0)
    (host,), (pool,) = cluster.nodes, cluster.nodes[0].balancer.pools.values()
    assert (cluster.run({C: STOPPED}), roles(host)) == ([{A}], ["UP writer", "STANDBY", "DOWN", ""])
    for mode in (ServerMode.DRAIN, ServerMode.MAINT):
        host.override(C, mode)
        cluster.run({B: PRIMARY, C: REPLICA}, 3)
        assert roles(host) == ["UP writer", f"UP the writer is {A}", f"{mode.name} {mode.value}", ""]
    for choice, reason in (
        (WriterChoice(), ""),
        (WriterChoice(passing=(B,), overruled=True), "the writer of a peer does not pass the checks of this node"),
        (WriterChoice(passing=(B,)), "a server has no current check result"),
        (WriterChoice(passing=(A, B)), f"{A}, {B} pass their checks; none of them receives connections"),
    ):
        pool.choice = choice
        assert roles(host)[1::2] == ["UP no writer", reason]


def test_server_names_the_quorum_of_its_own_block():
    story = Scenario(three_blocks())
    story.host.balancer.pools[NAME].blocks_up = frozenset()
    story.host.balancer.receive(UseOverrides([ServerOverride(NAME, str(at(n)), ServerMode.MAINT) for n in (3, 6)]), 0.0)
    story.reload(three_blocks())
    causes = [reason.partition(", so ")[0] for reason in reasons(service_snapshots(story)[0])]
    assert causes == ["no quorum (weight 2, minimum 3)"] * 2 + [""] * 5
