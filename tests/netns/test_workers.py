"""A worker crash causes no failover, and interrupts only that worker's function."""

from __future__ import annotations

import os
import signal
import time

import pytest

from relevo.lab.client import Client, Prober, ProbeResults
from relevo.lab.cluster import Cluster
from tests.netns.conftest import state_of
from tests.netns.example_cluster import web
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.alone
def test_killed_worker_is_restarted_within_a_second_without_an_alert(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    wait_until(lambda: len(cluster.inbox(master)) >= 2, 5.0, "the startup emails are delivered")
    emails = len(cluster.inbox(master))
    for role in ("vrrp", "balancer", *(["proxy"] if cluster.snapshot(master).balancer.plane == "proxy" else [])):
        watch = kill_under_load(cluster, role)
        assert (state_of(cluster, master), state_of(cluster, backup)) == ("MASTER", "BACKUP"), role
        assert cluster.snapshot(backup).vrrp.instances[0].became_master == 0, f"{role}: the backup took over"
        assert watch.longest_gap_s() < 1.0, f"{role}: no response for {watch.longest_gap_s():.2f} s"
        assert watch.failed == 0 or role == "proxy", f"{role}: {watch.failed} of {watch.sent} requests failed"
        assert len(cluster.inbox(master)) == emails or role != "vrrp"
    assert "Traceback" not in cluster.log_text(master)


def kill_under_load(cluster: Cluster, role: str) -> ProbeResults:
    """Kill a worker of the master, wait for its successor, and return the results of a client."""
    master = cluster.topology.directors[0]
    previous = cluster.worker_pid(master, role)
    with Prober(Client(cluster.backend, cluster.topology.client), web(cluster), 0.01).running() as watch:
        wait_until(lambda: len(watch.responses) > 0, 5.0, "the service responds")
        os.kill(previous, signal.SIGKILL)
        assert wait_until(lambda: cluster.worker_pid(master, role) != previous, 1.0, f"a new {role} worker") < 1.0
        wait_until(lambda: all(w.answered for w in cluster.snapshot(master).workers), 1.0, "all workers respond")
        time.sleep(1.5)  # an unanswered request has timed out by then, and an email would have arrived
    return watch


@pytest.mark.alone
@pytest.mark.parametrize("stage_name", ["namespaces"], indirect=True)  # the loopback backend does not add or remove VIPs
def test_vip_stays_while_the_vrrp_process_is_restarted(cluster: Cluster) -> None:
    import pyroute2

    master = cluster.topology.directors[0]

    def created_at() -> list[int]:
        """Return the VIP's creation timestamp, in hundredths of a second. It changes if the VIP is removed and added again."""
        with cluster.backend.inside(master), pyroute2.IPRoute() as ip:
            found = [m for m in ip.get_addr() if m.get_attr("IFA_LOCAL") == "192.168.6.240"]
        return [m.get_attr("IFA_CACHEINFO")["cstamp"] for m in found]

    before = created_at()
    assert len(before) == 1
    for _ in range(3):
        previous = cluster.worker_pid(master, "vrrp")
        os.kill(previous, signal.SIGKILL)
        wait_until(lambda previous=previous: cluster.worker_pid(master, "vrrp") != previous, 1.0, "a new worker")
        wait_until(lambda: all(w.answered for w in cluster.snapshot(master).workers), 1.0, "all workers respond")
        wait_until(lambda: state_of(cluster, master) == "MASTER", 1.0, "master again")
    assert created_at() == before, "the VIP was briefly removed"


def test_workers_exit_with_a_killed_supervisor_and_the_peer_takes_over(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    snapshot = cluster.snapshot(master)
    os.kill(snapshot.pid, signal.SIGKILL)
    wait_until(lambda: state_of(cluster, backup) == "MASTER", 6.0, "the backup takes over")
    workers = [w.pid for w in snapshot.workers]
    wait_until(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in workers), 3.0, "the workers exit")
