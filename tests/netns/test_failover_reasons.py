"""The new master reports a distinct reason for each way of losing the previous master, even after a restart."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.cluster import Cluster
from tests.netns.conftest import StartExample, example_with, run_relevo, wait_for_state
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow]


def pair(start_example: StartExample, directory: Path, *, hellos: bool) -> Cluster:
    cluster = start_example(example_with(directory, "directors 192.168.6.250 192.168.6.251" if hellos else ""), speed_up=5.0)
    master, backup = cluster.topology.directors

    def has_detected_master() -> bool:
        seen = cluster.snapshot(backup)
        has_hello = not hellos or any(director.masters for director in seen.balancer.directors)
        return has_hello and seen.vrrp.instances[0].master_address == master.address

    wait_until(has_detected_master, 10, "the backup has detected the master")
    return cluster


def planned_failover(cluster: Cluster) -> None:
    send_request(cluster.run_dir(cluster.topology.directors[0]), schema.Failover("VI_1", by="anna"))


def stopped(cluster: Cluster) -> None:
    cluster.stop_director(cluster.topology.directors[0])


def supervisor_killed(cluster: Cluster) -> None:
    os.kill(cluster.snapshot(cluster.topology.directors[0]).pid, signal.SIGKILL)


def all_killed(cluster: Cluster) -> None:
    os.killpg(os.getpgid(cluster.snapshot(cluster.topology.directors[0]).pid), signal.SIGKILL)


def crashed(cluster: Cluster) -> None:
    cluster.crash_director(cluster.topology.directors[0])


def crashed_and_back(cluster: Cluster) -> None:
    crashed(cluster)
    wait_for_state(cluster, cluster.topology.directors[1], "MASTER")
    cluster.revive_director(cluster.topology.directors[0])


def unplugged_and_back(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    cluster.backend.set_link(master, connected=False)
    wait_for_state(cluster, backup, "MASTER")
    cluster.backend.set_link(master, connected=True)


def frozen_and_back(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    group = os.getpgid(cluster.snapshot(master).pid)
    os.killpg(group, signal.SIGSTOP)
    try:
        wait_until(lambda: bool(cluster.snapshot(backup).balancer.unreachable_directors), 10, "the master's hellos time out")
        wait_for_state(cluster, backup, "MASTER")
    finally:
        os.killpg(group, signal.SIGCONT)


FULL = pytest.mark.full
FAILURES = [
    pytest.param(planned_failover, True, "stepped down: planned failover requested by anna"),
    pytest.param(crashed, False, "s: its host is also unreachable", marks=FULL),
    pytest.param(all_killed, False, "s: its host is reachable (daemon crashed", marks=FULL),
    pytest.param(stopped, False, "stepped down: planned failover, FAULT state, or its daemon stopped or crashed", marks=FULL),
    pytest.param(stopped, True, "stepped down: stopped by signal SIGTERM", marks=FULL),
    pytest.param(supervisor_killed, True, "stepped down: its daemon crashed or was killed", marks=FULL),
    pytest.param(crashed_and_back, True, "s: its daemon crashed or was killed", marks=FULL),
    pytest.param(unplugged_and_back, True, "s: it entered FAULT state: interface eth0 is down", marks=FULL),
    pytest.param(frozen_and_back, True, "s: it is reachable again and did not restart", marks=FULL),
]


@pytest.mark.parametrize(("way", "hellos", "words"), FAILURES)
def test_new_master_reports_the_takeover_reason(
    start_example: StartExample, tmp_path: Path, way: Callable[[Cluster], None], hellos: bool, words: str
) -> None:
    cluster = pair(start_example, tmp_path, hellos=hellos)
    backup = cluster.topology.directors[1]
    way(cluster)
    wait_until(lambda: words in str(cluster.snapshot(backup).vrrp.instances[0].took_over), 15, words)
    for command in (("status",), ("explain", "VI_1"), ("events", "VI_1")):
        assert words in run_relevo(cluster, backup, *command).stdout
    if words.startswith("stepped down"):  # the other reasons are determined after the email is sent
        wait_until(lambda: any(words in str(mail) for mail in cluster.inbox(backup)), 10, "the email has the reason")

    cluster.stop_director(backup)
    cluster.start_director(backup)
    wait_until(lambda: words in run_relevo(cluster, backup, "explain", "VI_1").stdout, 10, "the reason survives a restart")
    assert words in run_relevo(cluster, backup, "events", "--since", "1h", "--kind", "instance").stdout
