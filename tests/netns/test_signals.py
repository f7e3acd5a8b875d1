"""The keepalived signals that exporters and operators send."""

from __future__ import annotations

import os
import signal

import msgspec
import pytest

from relevo.lab.cluster import Cluster
from relevo.observe.snapshot import Snapshot, VrrpSnapshot
from tests.netns.conftest import on_backends, wait_until

DUMPS = {
    signal.SIGUSR1: ("relevo.data.json", Snapshot),
    signal.SIGUSR2: ("relevo.stats.json", VrrpSnapshot),
    signal.SIGRTMIN + 2: ("relevo.json", Snapshot),
}


@pytest.mark.parametrize("number", DUMPS, ids=lambda n: f"signal-{int(n)}")
@on_backends("loopback")
def test_dump_signal_writes_a_private_file_and_the_daemon_keeps_running(cluster: Cluster, number: int) -> None:
    director = cluster.topology.directors[0]
    pid = cluster.snapshot(director).pid
    name, kind = DUMPS[number]
    file = cluster.run_dir(director) / name
    os.kill(pid, number)
    wait_until(file.exists, 10.0, f"{file.name} is written")
    assert file.stat().st_mode & 0o777 == 0o600
    assert msgspec.json.decode(file.read_bytes(), type=kind) is not None
    assert cluster.snapshot(director).pid == pid


@on_backends("loopback")
def test_clear_statistics_signal_and_signals_to_workers_stop_no_process(cluster: Cluster) -> None:
    director = cluster.topology.directors[0]
    before = cluster.snapshot(director)
    os.kill(before.pid, signal.SIGRTMAX - 1)
    for worker in before.workers:
        for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGRTMIN + 2, signal.SIGHUP):
            os.kill(worker.pid, number)
    wait_until(lambda: "counters cannot be reset" in cluster.log_text(director), 10.0, "the ignored signal is logged")
    after = cluster.snapshot(director)
    assert [(w.role, w.pid) for w in after.workers] == [(w.role, w.pid) for w in before.workers]
