"""``relevo events`` on a running cluster: events and their requesters, across worker and daemon restarts."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.cluster import Cluster
from relevo.observe.event_history import Event
from tests.netns.conftest import on_backends, run_relevo, wait_for_state
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("master_only")]


def events(cluster: Cluster, *options: str) -> list[Event]:
    out = run_relevo(cluster, cluster.topology.directors[0], "events", "-j", *options, check=True).stdout
    return [msgspec.json.decode(line, type=Event) for line in out.splitlines()]


@on_backends("namespaces")
def test_events_list_transitions_and_requests_with_their_reasons(cluster: Cluster) -> None:
    master = cluster.topology.directors[0]
    run_dir = cluster.run_dir(master)
    service = cluster.snapshot(master).balancer.services[0]
    server = service.servers[0]
    send_request(run_dir, schema.Server(service.name, server.address, schema.ServerMode.DRAIN, reason="disk swap", by="anna"))
    send_request(run_dir, schema.Server(service.name, server.address, schema.ServerMode.READY))
    balancer = next(each.pid for each in cluster.snapshot(master).workers if each.role == "balancer")
    os.kill(balancer, signal.SIGKILL)
    wait_until(lambda: any(each.kind == "worker" for each in events(cluster)), 10, "the worker exit is listed")
    send_request(run_dir, schema.Reload())
    found = events(cluster, "-n0")
    assert [each.number for each in found] == sorted(each.number for each in found)
    assert (found[0].kind, found[0].state) == ("daemon", "started")
    assert ("VI_1", "MASTER") in [(each.name, each.state) for each in found if each.kind == "instance"]
    drained = next(each for each in found if each.name == f"server {server.address} of {service.name} drain")
    assert (drained.kind, drained.state, drained.reason) == ("request", "done", f"uid {os.geteuid()}, anna: disk swap")
    assert events(cluster, "--kind", "reload")[-1].state == "done"
    assert {each.name for each in events(cluster, "VI_", "-n1")} == {"VI_1"}


@on_backends("loopback")
def test_follow_continues_across_a_daemon_restart(cluster: Cluster, tmp_path: Path) -> None:
    master = cluster.topology.directors[0]
    argv = [sys.executable, "-m", "relevo", "events", "--run-dir", str(cluster.run_dir(master)), "--follow", "VI_1"]
    output = tmp_path / "output"
    with output.open("wb") as file:
        following = subprocess.Popen(argv, stdout=file, stderr=subprocess.DEVNULL)
    try:
        wait_until(lambda: "MASTER" in output.read_text(), 10, "the first transition is printed")
        cluster.stop_director(master)
        cluster.start_director(master)
        wait_for_state(cluster, master, "MASTER", 20)
        wait_until(lambda: output.read_text().count("MASTER") == 2, 10, "the transition after the restart is printed")
    finally:
        following.kill()
        following.wait()
