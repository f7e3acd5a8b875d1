"""Active directors behind a router (ECMP): a connection stays open whichever director receives its packets."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from tests.interop.ecmp import PREFIX, EcmpCluster
from tests.netns.conftest import run_relevo, wait_for_log
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

OPEN_CONNECTIONS = 1000
MAX_LOST_FRACTION = 0.01
"""Fraction of open connections that may break without connection sync, because the hash table selects another server."""


@contextlib.contextmanager
def running(**options) -> Iterator[EcmpCluster]:
    with tempfile.TemporaryDirectory(prefix="relevo-ecmp-") as directory, EcmpCluster(Path(directory), **options) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def rack() -> Iterator[EcmpCluster]:
    """A cluster without connection sync, whose directors have only the hash table in common."""
    with running(sync=False) as cluster:
        yield cluster


@pytest.fixture
def pair() -> Iterator[EcmpCluster]:
    """Two directors without connection sync."""
    with running(sync=False, directors=2) as cluster:
        yield cluster


def test_connections_of_a_crashed_director_continue_through_the_other_without_sync(pair: EcmpCluster) -> None:
    def carries_connections(director) -> bool:
        return any(server.active for server in pair.snapshot(director).balancer.servers)

    held = pair.open_connections(40)
    wait_until(lambda: all(map(carries_connections, pair.directors)), 30, "the router uses both directors")
    pair.crash_director(pair.directors[0])
    wait_until(lambda: pair.next_hops(PREFIX) == pair.directors[1:], 30, "the route is withdrawn")
    assert pair.lost(held[::-1]) == 0  # in the original order, even round robin might select the same servers again


def lost_in_crash_and_recovery(rack: EcmpCluster) -> tuple[int, int]:
    """Return how many of ``OPEN_CONNECTIONS`` connections are lost when a director crashes and when it recovers. No request may
    fail.
    """
    held, load = rack.open_connections(OPEN_CONNECTIONS), rack.load()
    time.sleep(2)  # sync entries take at most one second to arrive
    rack.crash_director(rack.directors[0])
    wait_until(lambda: rack.next_hop_count() == 3, 6, "the route is withdrawn")  # 2 s with BFD; 3 s with ExaBGP, which has none
    lost = rack.lost(held)
    rack.revive_director(rack.directors[0])
    wait_until(lambda: rack.next_hop_count() == 4, 30, "all routes are announced again")
    after = rack.lost(held)
    assert load.finish() > 100
    return lost, after - lost


@pytest.mark.full
@pytest.mark.parametrize(("engine", "router"), [("bird", "bird"), ("frr", "frr"), ("exabgp", "bird"), ("exabgp", "frr")])
def test_director_crash_and_recovery_lose_no_connections_with_sync(engine: str, router: str) -> None:
    with running(sync=True, engine=engine, router=router) as cluster:
        assert lost_in_crash_and_recovery(cluster) == (0, 0)


@pytest.mark.full
def test_consistent_hashing_keeps_nearly_all_connections_without_sync(rack: EcmpCluster) -> None:
    lost_in_crash, lost_in_recovery = lost_in_crash_and_recovery(rack)
    assert lost_in_crash <= OPEN_CONNECTIONS * MAX_LOST_FRACTION
    assert lost_in_recovery == 0


@pytest.mark.full
def test_drain_marks_then_withdraws_the_route_without_failed_requests(rack: EcmpCluster) -> None:
    leaving = rack.directors[1]
    load, steps = rack.load(), []
    command = subprocess.Popen(
        [sys.executable, "-m", "relevo", "failover", "bgp", "--run-dir", str(rack.run_dir(leaving))],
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
    send_request(rack.run_dir(leaving), schema.Failover("bgp", back=True))
    wait_until(lambda: rack.next_hop_count() == 4, 10, "all routes are announced again")


@pytest.mark.full
def test_director_with_different_config_is_reported_and_withdraws_its_route(rack: EcmpCluster) -> None:
    mismatched = rack.directors[2]
    wait_until(lambda: len(rack.snapshot(mismatched).balancer.directors) == 4, 10, "the director has found all peers")
    rack.edit_config(mismatched, "lb_algo mh", "lb_algo rr")
    load = rack.load()
    send_request(rack.run_dir(mismatched), schema.Reload())
    wait_until(lambda: rack.next_hop_count() == 3, 15, "the director has withdrawn its route")
    wait_for_log(rack, mismatched, "3 of 4 nodes have different virtual servers")
    wait_for_log(
        rack,
        rack.directors[0],
        "Peer director-3 (192.168.6.3) changed its configuration: its virtual servers differ from this node's",
    )
    shown = run_relevo(rack, rack.directors[0], "cluster", "status")
    assert shown.returncode == 1
    (row,) = [line for line in shown.stdout.splitlines() if line.startswith("director-3")]
    assert "!" in row
    assert load.finish() > 100
    rack.edit_config(mismatched, "lb_algo rr", "lb_algo mh")
    send_request(rack.run_dir(mismatched), schema.Reload())
    wait_until(lambda: rack.next_hop_count() == 4, 15, "all routes are announced again")


@pytest.mark.full
def test_service_without_servers_is_withdrawn_by_all_directors(rack: EcmpCluster) -> None:
    for host in rack.topology.servers:
        for service in host.services:
            rack.stop_service(host, service)
    delay_loop_s, retry_s = 0.5, 1.0
    wait_until(lambda: rack.next_hop_count() == 0, delay_loop_s + retry_s + 1, "all routes are withdrawn")
    for host in rack.topology.servers:
        for service in host.services:
            rack.start_service(host, service)
    wait_until(lambda: rack.next_hop_count() == 4, 15, "all routes are announced again")
