"""Four active directors behind a router (ECMP): a connection stays open whichever director receives its packets."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from relevo.api import schema
from relevo.api.client import ask
from tests.interop.ecmp import Rack
from tests.netns.conftest import wait_for_log, wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

HELD = 1000
MOVED_SHARE = 0.01
"""Fraction of open connections that may break without connection sync, because the hash table selects another server."""


def racks(*, sync: bool, **daemons: str) -> Iterator[Rack]:
    made = Rack(sync=sync, **daemons)
    try:
        made.start()
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def rack() -> Iterator[Rack]:
    """A cluster without connection sync, whose directors have only the hash table in common."""
    yield from racks(sync=False)


@pytest.fixture(scope="module")
def synchronised() -> Iterator[Rack]:
    yield from racks(sync=True)


def lost_by_a_death_and_a_return(rack: Rack) -> tuple[int, int]:
    """Return how many of ``HELD`` connections are lost when a director crashes and when it recovers. No request may fail."""
    held, load = rack.hold(HELD), rack.load()
    time.sleep(2)  # sync entries take at most one second to arrive
    rack.cluster.crash_director(rack.directors[0])
    wait_until(lambda: rack.ways() == 3, 6, "the route is withdrawn")  # immediate with BFD; 3 s with ExaBGP, which has no BFD
    lost = rack.lost(held)
    rack.cluster.revive_director(rack.directors[0])
    wait_until(lambda: rack.ways() == 4, 30, "all routes are announced again")
    after = rack.lost(held)
    assert load.finish() > 100
    return lost, after - lost


def test_director_crash_and_recovery_lose_no_connections_with_sync(synchronised: Rack) -> None:
    assert lost_by_a_death_and_a_return(synchronised) == (0, 0)


@pytest.mark.parametrize(
    ("engine", "router"),
    [
        pytest.param("frr", "frr", marks=pytest.mark.full),
        pytest.param("exabgp", "bird", marks=pytest.mark.full),
        ("exabgp", "frr"),
    ],
)
def test_no_connections_are_lost_with_frr_or_exabgp(engine: str, router: str) -> None:
    for made in racks(sync=True, engine=engine, router=router):
        assert lost_by_a_death_and_a_return(made) == (0, 0)


def test_consistent_hashing_keeps_nearly_all_connections_without_sync(rack: Rack) -> None:
    dead, returned = lost_by_a_death_and_a_return(rack)
    assert dead <= HELD * MOVED_SHARE
    assert returned == 0


def test_drain_marks_then_withdraws_the_route_without_failed_requests(rack: Rack) -> None:
    leaving = rack.directors[1]
    load, steps = rack.load(), []
    asked = subprocess.Popen(
        [sys.executable, "-m", "relevo", "failover", "bgp", "--run-dir", str(rack.cluster.run_dir(leaving))],
        stdout=subprocess.PIPE,
    )
    while asked.poll() is None:
        shown = rack.route_of(leaving)
        step = "marked" if "(65535,0)" in shown.replace(" ", "") else "announced" if shown else "withdrawn"
        if steps[-1:] != [step]:
            steps.append(step)
    assert asked.returncode == 0
    assert steps[-2:] == ["marked", "withdrawn"]
    wait_until(lambda: rack.ways() == 3, 10, "the other three routes remain")
    assert load.finish() > 100
    ask(rack.cluster.run_dir(leaving), schema.Failover("bgp", back=True))
    wait_until(lambda: rack.ways() == 4, 10, "all routes are announced again")


def test_director_with_different_config_is_reported_and_withdraws_its_route(rack: Rack) -> None:
    odd = rack.directors[2]
    wait_until(lambda: len(rack.cluster.snapshot(odd).balancer.directors) == 4, 10, "the director has found all peers")
    rack.rewrite(odd, "lb_algo mh", "lb_algo rr")
    load = rack.load()
    ask(rack.cluster.run_dir(odd), schema.Reload())
    wait_until(lambda: rack.ways() == 3, 15, "the director has withdrawn its route")
    wait_for_log(rack.cluster, odd, "3 of 4 nodes have different virtual servers in their configuration")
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
    rack.rewrite(odd, "lb_algo rr", "lb_algo mh")
    ask(rack.cluster.run_dir(odd), schema.Reload())
    wait_until(lambda: rack.ways() == 4, 15, "all routes are announced again")


def test_service_without_servers_is_withdrawn_by_all_directors(rack: Rack) -> None:
    for host in rack.cluster.topology.servers:
        for service in host.services:
            rack.cluster.stop_service(host, service)
    delay_loop_s, retry_s = 0.5, 1.0
    wait_until(lambda: rack.ways() == 0, delay_loop_s + retry_s + 1, "all routes are withdrawn")
    for host in rack.cluster.topology.servers:
        for service in host.services:
            rack.cluster.start_service(host, service)
    wait_until(lambda: rack.ways() == 4, 15, "all routes are announced again")
