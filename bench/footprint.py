"""Memory use of one director of the two-node NAT example, compared with keepalived, and the CPU time of short commands."""

from __future__ import annotations

import os
import sys
import tempfile
import time
from pathlib import Path

from tests.support.processes import find_program, process_tree

from bench.measure import Comparison, command_cpu_time, print_table, pss, save
from relevo.daemon.config.compile_file import compile_file
from relevo.lab.backends import choose_backend
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, plan_topology
from relevo.model.snapshot import Snapshot

TIMEOUT_S = 60
RELEVO = str(Path(sys.executable).with_name("relevo"))
EXAMPLE = Path(__file__).parents[1] / "examples" / "two-node-nat" / "master.conf"


def rss(pid: int) -> int:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0


def main(rounds: int = 11) -> None:
    topology = plan_topology([(str(EXAMPLE), compile_file(str(EXAMPLE)).configuration)])
    rows = []
    comparisons = []
    with Cluster(topology, choose_backend("auto")) as cluster:
        director = cluster.topology.directors[0]
        cluster.start_servers()
        cluster.start_director(director)
        snapshot, pids = _wait_for_steady_state(cluster, director)
        ours = sum(map(pss, pids))
        parts = ", ".join(f"{w.role} {pss(w.pid) / 1e6:.1f}" for w in snapshot.workers)
        rows.append(["Relevo, proportional (PSS)", f"{ours / 1e6:.1f} MB", f"supervisor {pss(snapshot.pid) / 1e6:.1f}, {parts}"])
        rows.append(
            [
                "Relevo, resident (RSS, shared pages counted in each)",
                f"{sum(map(rss, pids)) / 1e6:.1f} MB",
                f"{len(pids)} processes",
            ]
        )
        keepalived = find_program("keepalived")
        if keepalived is not None and cluster.backend.name == "namespaces":
            theirs = _keepalived_pss(cluster, keepalived)
            rows.append(["keepalived, proportional (PSS)", f"{theirs / 1e6:.1f} MB", f"ratio {ours / theirs:.1f}"])
        directory = str(cluster.run_dir(director))
        for arguments in (["status", "--run-dir", directory], ["events", "--run-dir", directory], ["check", str(EXAMPLE)]):
            comparison = Comparison(f"relevo {arguments[0]}", "ms", "python -c pass", "160 ms")
            for _ in range(rounds):
                seconds, status = command_cpu_time([RELEVO, *arguments])
                assert status != 1, f"relevo {arguments[0]}: the daemon does not respond"
                comparison.ours.values.append(seconds * 1000)
                comparison.theirs.values.append(command_cpu_time([sys.executable, "-c", "pass"])[0] * 1000)
            overhead = comparison.ours.median - comparison.theirs.median
            note = f"{overhead:.0f} ms more than {comparison.peer}; target: {comparison.target}"
            rows.append([f"{comparison.name}, CPU time", comparison.ours.text("ms"), note])
            comparisons.append(comparison)
    print_table("Footprint of one director of the two-node NAT example", rows, ["metric", "measured", "note"])
    save("footprint", comparisons)


def _wait_for_steady_state(cluster: Cluster, director: Host) -> tuple[Snapshot, list[int]]:
    """Wait until the director is master and its mail process has exited; return its snapshot and PIDs."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(1)
        snapshot = cluster.snapshot(director)
        pids = process_tree(snapshot.pid)
        if len(pids) == 1 + len(snapshot.workers) and all(instance.state == "MASTER" for instance in snapshot.vrrp.instances):
            return snapshot, pids
    raise SystemExit(f"the director did not reach a steady state within {TIMEOUT_S} s")


def _keepalived_pss(cluster: Cluster, binary: str) -> int:
    """Return keepalived's PSS with the same file, in another namespace: parent and VRRP only, as the checker needs ip_vs."""
    host = cluster.topology.client
    with tempfile.TemporaryDirectory() as directory:
        argv = [binary, "-n", "-l", "-P", "-f", str(EXAMPLE), "-p", f"{directory}/p", "-r", f"{directory}/r"]
        cluster.run_in(host, "keepalived", argv, Path(directory) / "log")
        time.sleep(2)
        memory = sum(map(pss, process_tree(cluster._processes["keepalived"])))
        cluster.terminate("keepalived")
    return memory


if __name__ == "__main__":
    sys.exit(main() or os.EX_OK)
