"""Four directors at once behind a router: whichever a packet meets, its connection goes on."""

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
"""Of held connections, without synchronisation, those that may break because their table has another server for them."""


def racks(*, sync: bool, **daemons: str) -> Iterator[Rack]:
    made = Rack(sync=sync, **daemons)
    try:
        made.start()
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def rack() -> Iterator[Rack]:
    """Without synchronisation: the directors have a table in common, and nothing else."""
    yield from racks(sync=False)


@pytest.fixture(scope="module")
def synchronised() -> Iterator[Rack]:
    yield from racks(sync=True)


def lost_by_a_death_and_a_return(rack: Rack) -> tuple[int, int]:
    """How many of ``HELD`` connections are lost when a director dies, and when it returns; requests fail at neither."""
    held, load = rack.hold(HELD), rack.load()
    time.sleep(2)  # entries of synchronisation are on their way for at most a second
    rack.cluster.crash_director(rack.directors[0])
    wait_until(lambda: rack.ways() == 3, 6, "the router notices it")  # at once by BFD, which ExaBGP has not: 3 s
    lost = rack.lost(held)
    rack.cluster.revive_director(rack.directors[0])
    wait_until(lambda: rack.ways() == 4, 30, "it is announced again")
    after = rack.lost(held)
    assert load.finish() > 100
    return lost, after - lost


def test_a_director_that_dies_and_returns_breaks_no_synchronised_connection(synchronised: Rack) -> None:
    assert lost_by_a_death_and_a_return(synchronised) == (0, 0)


@pytest.mark.parametrize(
    ("engine", "router"),
    [
        pytest.param("frr", "frr", marks=pytest.mark.full),
        pytest.param("exabgp", "bird", marks=pytest.mark.full),
        ("exabgp", "frr"),
    ],
)
def test_so_do_other_routing_daemons(engine: str, router: str) -> None:
    for made in racks(sync=True, engine=engine, router=router):
        assert lost_by_a_death_and_a_return(made) == (0, 0)


def test_the_table_alone_keeps_nearly_all(rack: Rack) -> None:
    dead, returned = lost_by_a_death_and_a_return(rack)
    assert dead <= HELD * MOVED_SHARE
    assert returned == 0


def test_a_drain_fails_no_request_and_goes_step_by_step(rack: Rack) -> None:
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
    wait_until(lambda: rack.ways() == 3, 10, "the others stay")
    assert load.finish() > 100
    ask(rack.cluster.run_dir(leaving), schema.Failover("bgp", back=True))
    wait_until(lambda: rack.ways() == 4, 10, "it is announced again")


def test_a_director_with_another_file_is_named_and_announces_nothing(rack: Rack) -> None:
    odd = rack.directors[2]
    wait_until(lambda: len(rack.cluster.snapshot(odd).balancer.directors) == 4, 10, "it hears all")
    rack.rewrite(odd, "lb_algo mh", "lb_algo rr")
    load = rack.load()
    ask(rack.cluster.run_dir(odd), schema.Reload())
    wait_until(lambda: rack.ways() == 3, 15, "it is not announced")
    wait_for_log(rack.cluster, odd, "3 of 4 directors have other virtual servers in their file")
    wait_for_log(
        rack.cluster, rack.directors[0], "director director-3 (192.168.6.3) reads another file now, with other virtual servers"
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
    wait_until(lambda: rack.ways() == 4, 15, "it is announced again")


def test_a_service_without_servers_is_withdrawn_by_all(rack: Rack) -> None:
    for host in rack.cluster.topology.servers:
        for service in host.services:
            rack.cluster.stop_service(host, service)
    delay_loop_s, retry_s = 0.5, 1.0
    wait_until(lambda: rack.ways() == 0, delay_loop_s + retry_s + 1, "no way is left")
    for host in rack.cluster.topology.servers:
        for service in host.services:
            rack.cluster.start_service(host, service)
    wait_until(lambda: rack.ways() == 4, 15, "it is announced again")
