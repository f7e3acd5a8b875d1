"""The keepalived signals that exporters and operators send."""

from __future__ import annotations

import os
import signal

import msgspec
import pytest

from relevo.lab.cluster import Cluster
from relevo.model.snapshot import Snapshot, VrrpSnapshot
from tests.netns.conftest import on_backends
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("master_only")

DUMPS = {
    signal.SIGUSR1: ("relevo.data.json", Snapshot),
    signal.SIGUSR2: ("relevo.stats.json", VrrpSnapshot),
    signal.SIGRTMIN + 2: ("relevo.json", Snapshot),
}


@on_backends("loopback")
def test_dump_signals_write_private_files_and_the_daemon_keeps_running(cluster: Cluster) -> None:
    director = cluster.topology.directors[0]
    pid = cluster.snapshot(director).pid
    for number, (name, kind) in DUMPS.items():
        file = cluster.run_dir(director) / name
        file.unlink(missing_ok=True)  # the run directory outlives the daemons of other tests
        os.kill(pid, number)
        wait_until(file.exists, 10.0, f"{file.name} is written")
        assert file.stat().st_mode & 0o777 == 0o600
        assert msgspec.json.decode(file.read_bytes(), type=kind) is not None
        assert cluster.snapshot(director).pid == pid


@on_backends("loopback")
def test_signals_to_workers_cause_dumps_and_stop_no_process(cluster: Cluster) -> None:
    director = cluster.topology.directors[0]
    before = cluster.snapshot(director)
    file = cluster.run_dir(director) / "relevo.data.json"
    for worker in before.workers:
        file.unlink(missing_ok=True)
        for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGRTMIN + 2, signal.SIGRTMAX - 1, signal.SIGHUP):
            os.kill(worker.pid, number)
        if worker.role in ("vrrp", "balancer"):
            wait_until(file.exists, 10.0, f"the signal to the {worker.role} process causes a dump")
    after = cluster.snapshot(director)
    assert after.vrrp.instances[0].became_master >= before.vrrp.instances[0].became_master
    assert [(w.role, w.pid) for w in after.workers] == [(w.role, w.pid) for w in before.workers]
