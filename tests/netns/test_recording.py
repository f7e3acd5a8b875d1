"""Record both nodes during a failover and a server failure, and replay the recordings without a network.

The replay runs in its own network namespace, which has only a loopback interface that is down.
"""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path

import pytest

from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from tests.netns.conftest import StartExample, run_relevo, wait_for_state
from tests.recordings import replayed
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


def record(cluster: Cluster, director: Host, file: Path) -> Path:
    run_relevo(cluster, director, "record", "--force", str(file), check=True)
    return file


def events(cluster: Cluster, director: Host) -> set[tuple[str, str, str]]:
    """Return the instance and server events that the daemon itself reported."""
    done = run_relevo(cluster, director, "events", "-j", "-n0", "--kind", "instance", "--kind", "server", check=True)
    found = (json.loads(line) for line in done.stdout.splitlines())
    return {(event["server"] or event["name"], event["state"], event["reason"]) for event in found}


def test_replay_reproduces_a_master_crash_and_a_server_failure_on_both_nodes(start_example: StartExample, tmp_path: Path) -> None:
    cluster = start_example()
    master, backup = cluster.topology.directors
    server = cluster.topology.servers[0]
    cluster.stop_service(server, next(service for service in server.services if service.port == 80))
    for director in (master, backup):
        wait_until(lambda d=director: any(event[1] == "DOWN" for event in events(cluster, d)), 20, "the server is down")
    cluster.crash_director(master)
    wait_for_state(cluster, backup, "MASTER")
    cluster.revive_director(master)
    wait_for_state(cluster, master, "MASTER")
    wait_for_state(cluster, backup, "BACKUP")
    wait_until(lambda: any(event[1] == "DOWN" for event in events(cluster, master)), 20, "the server is down again")
    run_relevo(cluster, master, "server", "all", server.address, "maint", check=True)
    reset = f"{server.address}:80", "reset connections", "administrative override: maint"
    wait_until(lambda: reset in replayed(record(cluster, master, tmp_path / "reset")), 20, "the replay shows the reset")

    replays = {director.name: replayed(record(cluster, director, tmp_path / director.name)) for director in (master, backup)}

    dead = f"[{server.address}]:tcp:80"
    for director in (master, backup):
        assert (dead, "DOWN", "TCP_CHECK: connection refused") in replays[director.name]
        # Ignore the cause that is appended after a takeover: it is not a state machine decision.
        decided = {(name, state, reason.partition(" s: ")[0]) for name, state, reason in replays[director.name]}
        assert {(name, state, reason.partition(" s: ")[0]) for name, state, reason in events(cluster, director)} <= decided
    instances = [(state, reason.partition(" after ")[0]) for name, state, reason in replays[backup.name] if name == "VI_1"]
    assert instances == [
        ("BACKUP", "started"),
        ("MASTER", f"master {master.address} timed out"),
        ("BACKUP", f"preempted by {master.address} (priority 150)"),
    ]


@pytest.mark.usefixtures("master_only")
def test_hung_or_killed_worker_is_still_recorded(start_example: StartExample, tmp_path: Path) -> None:
    cluster = start_example()
    director = cluster.topology.directors[0]
    pid = cluster.worker_pid(director, "vrrp")
    os.kill(pid, signal.SIGSTOP)
    hanging = replayed(record(cluster, director, tmp_path / "hanging"))
    wait_until(lambda: cluster.worker_pid(director, "vrrp") != pid, 30, "the VRRP process is restarted")
    wait_for_state(cluster, director, "MASTER")
    instances = [state for name, state, _ in replayed(record(cluster, director, tmp_path / "dead")) if name == "VI_1"]
    assert [state for name, state, _ in hanging if name == "VI_1"] == ["BACKUP", "MASTER"]
    assert instances[:2] == ["BACKUP", "MASTER"]
    assert instances[2:], "the new process is recorded too"
