"""Connection sync on the eBPF data plane: lost connections and gap in a planned failover and a crash; time of a full sync.

There is no program to compare with, because IPVS has no full sync and keepalived has no planned failover. The benchmark runs the
two-node NAT example in network namespaces, with real connections to nginx and real datagrams.
"""

from __future__ import annotations

import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.waiting import wait_until

from relevo.api import schema
from relevo.api.client import send_request
from relevo.daemon.config.compile_file import compile_file
from relevo.lab.backends import NamespaceBackend
from relevo.lab.client import Client, Prober, still_alive
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, plan_topology
from relevo.model import Endpoint
from relevo.model.plane_state import SyncState

EXAMPLE = Path(__file__).parents[1] / "examples" / "two-node-nat"
WEB = Endpoint("192.168.6.240", 80)
DATAGRAMS = Endpoint("192.168.6.240", 5353)
UDP_SERVICE = """
virtual_server 192.168.6.240 5353 {
    lb_algo rr
    lb_kind NAT
    protocol UDP
    real_server 192.168.6.4 5353 {
        weight 1
    }
}
"""
PORTS = 1000
"""Source ports per client address."""


def write_configs(directory: Path) -> list[str]:
    key = directory / "key"
    key.write_text("a sync key for this benchmark and nothing else")
    key.chmod(0o600)
    written = []
    for name in ("master.conf", "backup.conf"):
        text = (EXAMPLE / name).read_text()
        text = text.replace("global_defs {", f"global_defs {{\n    data_plane ebpf\n    lvs_sync_key file:{key}", 1)
        text = text.replace("    advert_int 1\n", "    advert_int 1\n    preempt_when_synced 60\n")
        (directory / name).write_text(text + UDP_SERVICE)
        written.append(str(directory / name))
    return written


class Bench:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.client = Client(cluster.backend, cluster.topology.client)
        self.first, self.second = cluster.topology.directors

    def state(self, director: Host) -> str:
        instances = self.cluster.snapshot(director).vrrp.instances
        return instances[0].state if instances else ""

    def sync(self, director: Host) -> SyncState | None:
        return send_request(self.cluster.run_dir(director), schema.Sync(), 30.0).state

    def in_sync(self, director: Host) -> bool:
        snapshot = self.cluster.snapshot(director)
        return bool(snapshot.balancer and snapshot.balancer.sync and snapshot.balancer.sync.in_sync)

    def settle(self, master: Host, backup: Host) -> None:
        wait_until(
            lambda: self.state(master) == "MASTER" and self.state(backup) == "BACKUP", 60, "there is one master and one backup"
        )
        wait_until(lambda: self.in_sync(backup), 60, "the backup is in sync", interval_s=0.02)

    def relevo(self, director: Host, *arguments: str) -> None:
        command = [sys.executable, "-m", "relevo", *arguments, "--run-dir", str(self.cluster.run_dir(director))]
        subprocess.run(command, check=True, capture_output=True, timeout=60)

    @contextmanager
    def holding_connections(self, number: int, description: str) -> Iterator[None]:
        """Keep connections open during the context; print how many were lost and the longest gap between responses."""
        sockets = self.client.open_connections(WEB, number)
        prober = Prober(self.client, WEB, 0.002)
        with prober.running():
            time.sleep(1.0)
            yield
            time.sleep(1.0)
        for sock in sockets:
            sock.settimeout(10.0)
        alive = sum(still_alive(sock, WEB) for sock in sockets)
        for sock in sockets:
            sock.close()
        gap = prober.probes.longest_gap_s() * 1000
        print(f"{description}: {len(sockets) - alive} of {len(sockets)} connections lost, gap {gap:.1f} ms", flush=True)

    def planned_failover(self, number: int) -> None:
        with self.holding_connections(number, "planned failover"):
            self.relevo(self.first, "failover", "VI_1")
        self.settle(self.second, self.first)
        with self.holding_connections(number, "failback"):
            self.relevo(self.first, "failover", "--back", "VI_1")
            wait_until(lambda: self.state(self.first) == "MASTER", 30, "the first node is master again", interval_s=0.02)
        self.settle(self.first, self.second)

    def crash(self, number: int) -> None:
        with self.holding_connections(number, "crash (3 advert intervals of 1 s)"):
            self.cluster.crash_director(self.first)
            wait_until(lambda: self.state(self.second) == "MASTER", 30, "the backup takes over", interval_s=0.02)
        self.cluster.revive_director(self.first)
        self.settle(self.first, self.second)

    def open_flows(self, number: int) -> None:
        """Send three datagrams from each of ``number`` client ports, which creates entries with a timeout of five minutes."""
        with self.cluster.backend.inside(self.cluster.topology.client):
            raw = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
        target = socket.inet_aton(DATAGRAMS.address)
        for index in range(number // PORTS):
            source = socket.inet_aton(self.cluster.backend.client_address(4000 + index))
            for port in range(10_000, 10_000 + PORTS):
                udp = struct.pack("!HHHH", port, DATAGRAMS.port, 12, 0) + b"flow"
                packet = struct.pack("!BBHHHBBH4s4s", 0x45, 0, 32, 0, 0, 64, 17, 0, source, target) + udp
                for _ in range(3):  # a connection is synced at its third packet (sync_threshold)
                    raw.sendto(packet, (DATAGRAMS.address, 0))
        raw.close()

    def resync(self, number: int) -> None:
        started = time.monotonic()
        self.open_flows(number)
        state = self.sync(self.first)
        assert state is not None
        print(f"{state.local} connections on the master, created in {time.monotonic() - started:.1f} s", flush=True)
        wait_until(lambda: self.in_sync(self.second), 30, "the backup is in sync", interval_s=0.02)
        self._show("incremental sync", self.second)
        self.cluster.stop_director(self.second)
        started = time.monotonic()
        self.cluster.start_director(self.second)
        responded_after = time.monotonic() - started
        wait_until(lambda: self.in_sync(self.second), 60, "the backup is in sync", interval_s=0.02)
        elapsed = time.monotonic() - started
        print(
            f"backup restarted with an empty table: in sync {elapsed:.2f} s after its start ({responded_after:.2f} s "
            "until it responded)"
        )
        self._show("resync", self.second)

    def preempt(self) -> None:
        self.cluster.stop_director(self.first)
        wait_until(lambda: self.state(self.second) == "MASTER", 30, "the backup takes over", interval_s=0.02)
        started = time.monotonic()
        self.cluster.start_director(self.first)
        wait_until(
            lambda: self.in_sync(self.first) or self.state(self.first) == "MASTER",
            60,
            "the first node is in sync",
            interval_s=0.02,
        )
        synced, state_when_synced = time.monotonic() - started, self.state(self.first)
        wait_until(lambda: self.state(self.first) == "MASTER", 60, "the first node takes over", interval_s=0.02)
        elapsed = time.monotonic() - started
        print(
            f"preferred master restarted: in sync after {synced:.2f} s in state {state_when_synced}; took over after "
            f"{elapsed:.2f} s"
        )
        self._show("preempt_when_synced", self.first)

    def _show(self, description: str, director: Host) -> None:
        state = self.sync(director)
        assert state is not None
        summary = f"{state.received} connections from the peer, {state.entries_received} entries, refused {state.refused}"
        print(f"  {description}: {summary}")


def main(held: int, flows: int) -> None:
    """Keep ``held`` connections open through a planned failover and a crash, and time a full sync of ``flows`` connections."""
    with tempfile.TemporaryDirectory() as directory:
        paths = write_configs(Path(directory))
        with Cluster(plan_topology([(file, compile_file(file).configuration) for file in paths]), NamespaceBackend()) as cluster:
            bench = Bench(cluster)
            cluster.start_servers()
            for director in cluster.topology.directors:
                cluster.start_director(director)
            bench.settle(bench.first, bench.second)
            bench.planned_failover(held)
            bench.crash(held)
            bench.resync(flows)
            bench.preempt()
