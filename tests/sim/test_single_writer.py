"""The guarantees of ``single_writer``, for random sequences of events and any timing of the checks."""

from __future__ import annotations

import pytest

from relevo.config import compile_text
from relevo.fsm.events import WriterChanged
from relevo.model import Configuration, ServerMode, TrackerKind
from relevo.node.vrrp.inputs import Observation, PlaneReady
from tests.recordings import decisions, segments
from tests.scale import seeds
from tests.sim.service_host import ServiceHost
from tests.sim.writer_cluster import SERVERS, TICK_S, A, B, C, Cluster, configuration
from tests.sim.writer_invariants import FULL, PRIMARY, REPLICA, ROLES, SILENT, STOPPED

SETTINGS = (
    "sorry_server 10.0.0.9 80", "inhibit_on_failure", "max_unavailable 34%", "persistence_timeout 60", "ha_suspend", "quorum 2",
    "weight 50\nslow_start 5", "lb_algo mh", "wait_for_checks", "real_server 10.0.0.8 80 {\n}",
    "backup_real_server 10.0.0.3 80 {\nTCP_CHECK {\n}\n}",
)  # fmt: skip
timings = pytest.mark.parametrize("seed", seeds(2, 50))


def random_configuration(cluster: Cluster, count: int = 3) -> Configuration:
    rng, vrrp = cluster.rng, bool(cluster.nodes[0].balancer.configuration.vrrp_instances)
    settings = "\n".join(("single_writer", *rng.sample(SETTINGS, 3)))
    check = f"alpha off\nretry {rng.randrange(2)}\nrise {rng.randint(1, 3)}"
    return configuration(settings, tuple(rng.sample(SERVERS, count)), check, vrrp=vrrp)


def random_event(cluster: Cluster) -> None:
    rng = cluster.rng
    node, server = rng.choice(cluster.nodes), rng.choice(SERVERS)
    match rng.randrange(10):
        case 0:  # discovery changes the servers in the same way
            changed = random_configuration(cluster, rng.randint(2, 3))
            assert node.plan(changed) == node.configure(changed)
        case 1:
            node.restart(daemon=rng.random() < 0.5)
        case 2:
            node.override(server, rng.choice(list(ServerMode)))
        case 3:
            cluster.make_master(*rng.choices(cluster.nodes, k=rng.randrange(3)))
        case 4:
            node.unreachable = set(rng.choice(((), (), (server,), SERVERS)))
        case 5:
            node.segment = rng.randrange(3)
        case _:
            cluster.roles[server] = rng.choice((PRIMARY, *ROLES))


def settled_cluster(seed: int, count: int) -> Cluster:
    """Return a cluster with the writer A. The other servers are replicas, or have not been seen yet."""
    cluster = Cluster(seed, count, configuration(check=f"retry {seed % 5 // 3}\nrise {1 + seed % 7 // 4}", vrrp=seed % 8 > 1))
    cluster.run({server: cluster.rng.choice((REPLICA, STOPPED)) for server in (B, C)}, 3)
    return cluster


def run_random_faults(cluster: Cluster, count: int) -> None:
    for _ in range(count):
        random_event(cluster)
        cluster.run(duration_s=cluster.rng.choice((0, 0.1, 0.5, 4)))
    declared = random_configuration(cluster)
    cluster.make_master(cluster.nodes[0])
    for node in cluster.nodes:
        node.unreachable, node.segment = set(), 0
        node.override(A, ServerMode.READY)
        node.configure(declared)
    first, *others = cluster.run({server: PRIMARY for server, role in cluster.roles.items() if role is FULL})
    primaries = {server for server, role in cluster.roles.items() if role is PRIMARY}
    assert all(serving == first for serving in others), "invariant 6: the nodes have different writers"
    assert first <= primaries
    for node in cluster.nodes:
        assert any(node.conflicts[-1:]) is (len(primaries) > 1)
    if len(primaries) == 1 and not first:  # the only reason is an outdated primary, which an operator can accept
        for node in cluster.nodes:
            node.override(*primaries, ServerMode.READY)
        assert all(serving == primaries for serving in cluster.run(duration_s=1))


@pytest.mark.parametrize("seed", seeds(3, 5000))
def test_random_faults_violate_no_invariant(seed: int) -> None:
    run_random_faults(settled_cluster(seed, 2 + seed % 2), 14)


@pytest.mark.parametrize("seed", seeds(3, 600))
def test_random_faults_from_the_start_are_replayed_from_the_recording(seed: int) -> None:
    cluster = Cluster(seed, 1 + seed % 3, configuration(vrrp=bool(seed % 4)), records=True)
    run_random_faults(cluster, 30)
    for node in cluster.nodes:
        decisions(segments(balancer=node.recording), WriterChanged)


@pytest.mark.parametrize("seed", seeds(3, 5000))
def test_isolated_nodes_without_clients_never_replace_the_writer(seed: int) -> None:
    cluster = settled_cluster(seed, 2 + seed % 2)
    rng = cluster.rng
    for _ in range(rng.choice((1, 1, 1, 2))):
        master, *others = rng.sample(cluster.nodes, len(cluster.nodes))
        isolated = others[: rng.randint(1, len(others))]
        cluster.make_master(master)
        cluster.run({B: PRIMARY}, rng.choice((0, 2)))
        for node in isolated:
            node.segment, node.unreachable, node.has_clients = rng.randint(1, 2), {A}, False
        for _ in range(3):
            node = rng.choice(cluster.nodes)
            if rng.random() < 0.3:
                node.restart(daemon=node in isolated and rng.random() < 0.5)
            cluster.make_master(master, *rng.sample(isolated, rng.randint(0, len(isolated))))
            cluster.run({rng.choice((B, C)): rng.choice((PRIMARY, *ROLES))}, rng.choice((0.5, 2, 4)))
        for node in isolated:
            node.segment, node.unreachable, node.has_clients = 0, set(), True
        cluster.make_master(rng.choice(cluster.nodes))
        servers = cluster.run(duration_s=6)
        assert master.history[-1] == A, "invariant 4: the writer was replaced"
        assert cluster.written == {A}, "invariant 4: a client has reached another server"
        assert all(serving == {A} for serving in servers), "invariant 6: a node has not returned to the writer"


@pytest.mark.parametrize("seed", seeds(3, 200))
def test_writer_that_keeps_passing_is_never_replaced(seed: int) -> None:
    cluster = Cluster(seed, 2 + seed % 2, configuration(vrrp=bool(seed % 4)))
    cluster.run()
    for _ in range(20):
        rng = cluster.rng
        node, other = rng.choice(cluster.nodes), rng.choice((B, C))
        cluster.roles[other] = rng.choice((PRIMARY, PRIMARY, *ROLES))
        match rng.randrange(4):
            case 0:
                node.configure(random_configuration(cluster))
            case 1:
                node.restart(daemon=rng.random() < 0.5)
            case 2:
                node.override(other, rng.choice(list(ServerMode)))
            case _:
                cluster.make_master(node)
        assert A in node.installed
        assert all(serving == {A} for serving in cluster.run(duration_s=1))
    assert all(node.history == [A] for node in cluster.nodes)


@timings
def test_start_with_two_primaries_uses_neither_until_one_is_in_maintenance(seed: int) -> None:
    cluster = Cluster(seed)
    (node,) = cluster.nodes
    assert PlaneReady() not in node.effects
    assert cluster.run({B: PRIMARY}) == [set()]
    assert PlaneReady() in node.effects
    (conflict,) = node.conflicts
    assert conflict.startswith(f"{A}, {B} ")
    assert "none of them" in conflict
    node.override(A, ServerMode.MAINT)
    node.override(A, ServerMode.READY)
    node.restart(daemon=False)
    assert (cluster.run(), node.history) == ([{B}], [B])
    node.override(B, ServerMode.DRAIN)
    assert (cluster.run(), node.installed) == ([set()], {B})


@timings
@pytest.mark.parametrize("former", [REPLICA, SILENT])
def test_switchover_raises_no_conflict_and_active_nodes_never_differ(seed: int, former) -> None:
    cluster = Cluster(seed, 3, configuration(check="retry 1", vrrp=False))
    cluster.run()
    cluster.run({A: former}, 3 * TICK_S)
    for _ in range(60):
        assert len(set().union(*cluster.run({B: PRIMARY}, TICK_S))) <= 1
    assert all((node.history, node.conflicts) == ([A, B], []) for node in cluster.nodes)


@timings
def test_link_failure_of_the_node_does_not_move_clients_to_a_second_primary(seed: int) -> None:
    cluster = Cluster(seed)
    cluster.run()
    for _ in range(3):
        assert cluster.run({A: PRIMARY, B: PRIMARY}, 4) == [{A}]
        cluster.run({A: SILENT, B: SILENT}, cluster.rng.uniform(4, 6))
    assert cluster.nodes[0].history == [A]


@timings
def test_master_that_was_partitioned_with_the_former_primary_adopts_the_newer_writer(seed: int) -> None:
    cluster = Cluster(seed, 2)
    first, second = cluster.nodes
    cluster.run()
    cluster.partitioned, first.unreachable, second.unreachable = True, {B, C}, {A}
    cluster.make_master(first, second)
    assert cluster.run({B: PRIMARY}) == [{A}, {B}]
    cluster.make_master(first)
    cluster.partitioned, first.unreachable, second.unreachable = False, set(), set()
    assert cluster.run() == [{B}, {B}]
    assert second.history == [A, B]


def test_starting_node_that_cannot_reach_the_writer_does_not_overrule_its_peer() -> None:
    cluster = Cluster(0, 2)
    cluster.run()
    cluster.partitioned, cluster.nodes[0].unreachable = True, {A}
    cluster.nodes[0].restart(daemon=True)
    assert cluster.run({B: PRIMARY}) == [{B}, {A}]
    cluster.partitioned = False
    assert cluster.run() == [set(), {A}]


def test_backup_node_that_cannot_reach_the_writer_does_not_replace_it() -> None:
    cluster = Cluster(0, 2)
    cluster.run()
    cluster.nodes[1].unreachable = {A}
    assert cluster.run({B: PRIMARY}) == [{A}, set()]


@pytest.mark.parametrize(("second", "serving"), [(REPLICA, {A}), (PRIMARY, set())])
def test_reload_that_adds_single_writer_keeps_only_a_sole_passing_server(second, serving) -> None:
    cluster = Cluster(0, 1, configuration(""))
    (before,) = cluster.run({B: second})
    cluster.nodes[0].configure(configuration())
    assert cluster.run(duration_s=0) == cluster.run() == [serving]
    cluster.nodes[0].configure(configuration(""))
    assert (cluster.run(), any(cluster.nodes[0].conflicts[-1:])) == ([before], False)


def test_file_checks_select_a_writer_only_after_every_file_was_read() -> None:
    files = "".join(f"track_file f{n} {{\nfile /run/f{n}\nweight 0\n}}\n" for n in (1, 2))
    servers = "".join(f"real_server 10.0.0.{n} 80 {{\nFILE_CHECK {{\ntrack_file f{n}\n}}\n}}\n" for n in (1, 2))
    host = ServiceHost(bool)
    host.configure(compile_text(f"{files}virtual_server 192.0.2.1 80 {{\nsingle_writer\n{servers}}}", "").configuration)
    for name, value, writer in (("f1", 0, None), ("f2", 1, A), ("f2", 0, A), ("f1", 1, B)):
        host.balancer.receive(Observation(TrackerKind.FILE, value, name), 0.0)
        assert [pool.choice.writer for pool in host.balancer.pools.values()] == [writer]
