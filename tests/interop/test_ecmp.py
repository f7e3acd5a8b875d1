"""Active directors behind a router (ECMP): a connection stays open whichever director receives its packets."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from tests.interop.ecmp import PREFIX, Rack
from tests.netns.conftest import wait_for_log
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

OPEN_CONNECTIONS = 1000
MAX_LOST_FRACTION = 0.01
"""Fraction of open connections that may break without connection sync, because the hash table selects another server."""


def racks(*, sync: bool, **options) -> Iterator[Rack]:
    cluster = Rack(sync=sync, **options)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


@pytest.fixture(scope="module")
def rack() -> Iterator[Rack]:
    """A cluster without connection sync, whose directors have only the hash table in common."""
    yield from racks(sync=False)


@pytest.fixture(scope="module")
def synchronised() -> Iterator[Rack]:
    yield from racks(sync=True)


@pytest.fixture
def pair() -> Iterator[Rack]:
    """Two directors without connection sync."""
    yield from racks(sync=False, directors=2)


def test_connections_of_a_crashed_director_continue_through_the_other_without_sync(pair: Rack) -> None:
    def carries_connections(director) -> bool:
        return any(server.active for server in pair.cluster.snapshot(director).balancer.servers)

    held = pair.open_connections(40)
    wait_until(lambda: all(map(carries_connections, pair.directors)), 30, "the router uses both directors")
    pair.cluster.crash_director(pair.directors[0])
    wait_until(lambda: pair.cluster.next_hops(PREFIX) == pair.directors[1:], 30, "the route is withdrawn")
    assert pair.lost(held[::-1]) == 0  # in the original order, even round robin might select the same servers again


def lost_in_crash_and_recovery(rack: Rack) -> tuple[int, int]:
    """Return how many of ``OPEN_CONNECTIONS`` connections are lost when a director crashes and when it recovers. No request may
    fail.
    """
    held, load = rack.open_connections(OPEN_CONNECTIONS), rack.load()
    time.sleep(2)  # sync entries take at most one second to arrive
    rack.cluster.crash_director(rack.directors[0])
    wait_until(lambda: rack.next_hop_count() == 3, 6, "the route is withdrawn")  # 2 s with BFD; 3 s with ExaBGP, which has none
    lost = rack.lost(held)
    rack.cluster.revive_director(rack.directors[0])
    wait_until(lambda: rack.next_hop_count() == 4, 30, "all routes are announced again")
    after = rack.lost(held)
    assert load.finish() > 100
    return lost, after - lost


@pytest.mark.full
def test_director_crash_and_recovery_lose_no_connections_with_sync(synchronised: Rack) -> None:
    assert lost_in_crash_and_recovery(synchronised) == (0, 0)


@pytest.mark.full
@pytest.mark.parametrize(("engine", "router"), [("frr", "frr"), ("exabgp", "bird"), ("exabgp", "frr")])
def test_no_connections_are_lost_with_frr_or_exabgp(engine: str, router: str) -> None:
    for cluster in racks(sync=True, engine=engine, router=router):
        assert lost_in_crash_and_recovery(cluster) == (0, 0)


@pytest.mark.full
def test_consistent_hashing_keeps_nearly_all_connections_without_sync(rack: Rack) -> None:
    lost_in_crash, lost_in_recovery = lost_in_crash_and_recovery(rack)
    assert lost_in_crash <= OPEN_CONNECTIONS * MAX_LOST_FRACTION
    assert lost_in_recovery == 0


@pytest.mark.full
def test_drain_marks_then_withdraws_the_route_without_failed_requests(rack: Rack) -> None:
    leaving = rack.directors[1]
    load, steps = rack.load(), []
    command = subprocess.Popen(
        [sys.executable, "-m", "relevo", "failover", "bgp", "--run-dir", str(rack.cluster.run_dir(leaving))],
        stdout=subprocess.PIPE,
    )
    while command.poll() is None:
        shown = rack.route_of(leaving)
        step = "marked" if "(65535,0)" in shown.replace(" ", "") else "announced" if shown else "withdrawn"
        if steps[-1:] != [step]:
            steps.append(step)
    assert command.returncode == 0
    assert steps[-2:] == ["marked", "withdrawn"]
    wait_until(lambda: rack.next_hop_count() == 3, 10, "the other three routes remain")
    assert load.finish() > 100
    send_request(rack.cluster.run_dir(leaving), schema.Failover("bgp", back=True))
    wait_until(lambda: rack.next_hop_count() == 4, 10, "all routes are announced again")


@pytest.mark.full
def test_director_with_different_config_is_reported_and_withdraws_its_route(rack: Rack) -> None:
    mismatched = rack.directors[2]
    wait_until(lambda: len(rack.cluster.snapshot(mismatched).balancer.directors) == 4, 10, "the director has found all peers")
    rack.edit_config(mismatched, "lb_algo mh", "lb_algo rr")
    load = rack.load()
    send_request(rack.cluster.run_dir(mismatched), schema.Reload())
    wait_until(lambda: rack.next_hop_count() == 3, 15, "the director has withdrawn its route")
    wait_for_log(rack.cluster, mismatched, "3 of 4 nodes have different virtual servers in their configuration")
    wait_for_log(
        rack.cluster,
        rack.directors[0],
        "Peer director-3 (192.168.6.3) changed its configuration: its virtual servers differ from this node's",
    )
    shown = subprocess.run(
        [sys.executable, "-m", "relevo", "cluster", "status", "--run-dir", str(rack.cluster.run_dir(rack.directors[0]))],
        check=False,
        capture_output=True,
        text=True,
    )
    assert shown.returncode == 1
    (row,) = [line for line in shown.stdout.splitlines() if line.startswith("director-3")]
    assert "!" in row
    assert load.finish() > 100
    rack.edit_config(mismatched, "lb_algo rr", "lb_algo mh")
    send_request(rack.cluster.run_dir(mismatched), schema.Reload())
    wait_until(lambda: rack.next_hop_count() == 4, 15, "all routes are announced again")


@pytest.mark.full
def test_service_without_servers_is_withdrawn_by_all_directors(rack: Rack) -> None:
    for host in rack.cluster.topology.servers:
        for service in host.services:
            rack.cluster.stop_service(host, service)
    delay_loop_s, retry_s = 0.5, 1.0
    wait_until(lambda: rack.next_hop_count() == 0, delay_loop_s + retry_s + 1, "all routes are withdrawn")
    for host in rack.cluster.topology.servers:
        for service in host.services:
            rack.cluster.start_service(host, service)
    wait_until(lambda: rack.next_hop_count() == 4, 15, "all routes are announced again")
