"""A crash of the master, ``relevo failover`` and ``relevo sync status`` on a running cluster."""

from __future__ import annotations

import json
import time

import pytest

from relevo.lab.cluster import Cluster
from tests.netns.conftest import START_LIMIT_S, on_backends, run_relevo, state_of, wait_for_state
from tests.netns.example_cluster import served_client
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@on_backends("namespaces", "loopback")
def test_backup_serves_clients_after_the_master_crashes(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    served_client(cluster, 15)
    cluster.crash_director(master)
    wait_for_state(cluster, backup, "MASTER")
    served_client(cluster, 15)
    cluster.revive_director(master)
    wait_for_state(cluster, master, "MASTER", START_LIMIT_S)
    served_client(cluster, 15)


@on_backends("namespaces")
def test_planned_failover_lasts_until_failback(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    done = run_relevo(cluster, master, "failover", "VI_1")
    assert (done.returncode, done.stdout.splitlines()[:1]) == (0, ["planned failover of VI_1 completed"]), done.stderr
    assert done.stdout.splitlines()[1:] == [f"  VI_1 moved to {backup.address}"]
    assert state_of(cluster, backup) == "MASTER"
    assert state_of(cluster, master) == "BACKUP"
    assert cluster.snapshot(master).vrrp.instances[0].reason.startswith("planned failover to ")
    time.sleep(1.0)  # lower-priority adverts arrive during this time
    assert state_of(cluster, master) == "BACKUP"
    again = run_relevo(cluster, master, "failover", "VI_1")
    assert (again.returncode, again.stderr) == (1, "relevo: VI_1 is not master on this node: run the command on the master\n")
    assert run_relevo(cluster, master, "failover", "--back", "VI_1").returncode == 0
    wait_for_state(cluster, master, "MASTER")
    wait_for_state(cluster, backup, "BACKUP")


@on_backends("loopback")
def test_planned_failover_without_a_peer_changes_nothing(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    cluster.stop_director(backup)
    done = run_relevo(cluster, master, "failover", "VI_1")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == "relevo: no peer took over VI_1 within 3 s: this node is still master\n"
    assert state_of(cluster, master) == "MASTER"
    assert cluster.snapshot(master).vrrp.instances[0].became_master == 1
    unknown = run_relevo(cluster, master, "failover", "VI_9")
    assert unknown.stderr == "relevo: unknown vrrp_instance 'VI_9'; available: VI_1\n"


@on_backends("namespaces")
def test_sync_status_shows_the_role_of_each_director(cluster: Cluster) -> None:
    master, backup = cluster.topology.directors
    if cluster.snapshot(master).balancer.plane == "proxy":
        done = run_relevo(cluster, master, "sync", "status")
        assert done.returncode == 1
        assert "connection sync is not running on the " in done.stderr
        return
    for director, role in ((master, "master"), (backup, "backup")):
        head = f"{role} on eth0, sync id 51, 224.0.0.81:8848\n"  # the role follows the director's state
        wait_until(lambda d=director, h=head: run_relevo(cluster, d, "sync", "status").stdout.startswith(h), 10.0, head)
    assert json.loads(run_relevo(cluster, backup, "sync", "status", "-j").stdout)["roles"] == ["backup"]
