"""Clients that only wait on a VIP in front of HAProxy, with the guide's file and ``reset_connections``.

reconnect   the time until 1,000 clients have reconnected, half of them behind a stateful firewall; compared with keepalived
crowd       the time from the takeover after a crash until 10,000 such clients have reconnected
cost        the CPU time that sharing 10,000 idle connections adds to the master and to the backup
limit       a planned failover with 100,000 connections: the longest pause of the old master's heartbeats, and the ended ones

    python -m bench.waiting_clients [--rounds N] [reconnect|crowd|cost|limit ...]
"""

from __future__ import annotations

import argparse
import contextlib
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

from tests.netns.local_service_rig import STRICT_FIREWALL, LocalServiceSite, WaitingClients
from tests.support.daemon import LIMIT_S
from tests.support.network import Network
from tests.support.site import VIP, Node
from tests.support.waiting import wait_until

from bench.local_service import SETTLE_S, cpu_time_s, processes_of, running
from bench.measure import print_table
from relevo.wire.heartbeat import PORT as HEARTBEAT_PORT

CLIENTS = 1000
CROWD = 10_000
AGE_S = 2.0
SHARED_PER_S = 4000
"""The documented rate at which a backup learns a burst of new connections."""
OBSERVED_S = 20.0
COST_S = 60.0
PER_PROCESS = 10_000
SERVER = """
import resource, socket, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (11_000, 11_000))
listener, sockets = socket.create_server(("", int(sys.argv[1])), backlog=4096), []
print(flush=True)
while True:
    sockets.append(listener.accept()[0])
"""
CLIENT = """
import resource, signal, socket, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (11_000, 11_000))
sockets = [socket.create_connection((sys.argv[1], int(sys.argv[2]))) for _ in range(int(sys.argv[3]))]
print(flush=True)
signal.pause()
"""


def reconnection(name: str, event: str, count: int = CLIENTS, *, from_takeover: bool = False) -> tuple[int, float]:
    """Return how many clients have reconnected, and the seconds from the event or the takeover until the last one did."""
    with running(name, "keepalived") as site:
        protected = site.add_host("protected")
        site.connect(protected, "lan", "192.0.2.51/24")
        protected.run("nft", "-f", "-", stdin=STRICT_FIREWALL)
        time.sleep(SETTLE_S)
        master = site.wait_for_holder()
        (backup,) = (node for node in site.nodes if node is not master)
        groups = [WaitingClients(host, site.directory, count // 2) for host in (site.client, protected)]
        age_s = AGE_S + (count - CLIENTS) / SHARED_PER_S
        time.sleep(max(clients.await_node(master) for clients in groups) + age_s - time.monotonic())
        started_at = time.monotonic()
        if event == "crash":
            site.crash(master)
        elif name == "Relevo":
            assert master.command("failover", "VI_1").returncode == 0
        else:
            master.stop()
        times: list[float] = []
        while len(times) < count and time.monotonic() < started_at + OBSERVED_S:
            time.sleep(1.0)  # reading the responses takes CPU time from the node
            times = [at - started_at for clients in groups for at in clients.served_by(backup)]
        assert site.request() == backup.name
        seconds = max(times, default=OBSERVED_S)
        if from_takeover:
            (instance,) = backup.snapshot().vrrp.instances
            seconds -= instance.since_at - (time.time() - time.monotonic()) - started_at
        return len(times), seconds


def reconnect(rounds: int) -> None:
    rows = []
    for event in ("planned", "crash"):
        for name, count in (("Relevo", rounds), ("keepalived, 2 s", 1)):
            clients, seconds = zip(*(reconnection(name, event) for _ in range(count)), strict=True)
            rows.append([event, name, str(min(clients)), f"{statistics.median(seconds):.2f}", f"{max(seconds):.2f}"])
    title = f"Seconds until the last of {CLIENTS} clients has reconnected, observed for {OBSERVED_S:g} s"
    print_table(title, rows, ["event", "program", "fewest clients", "median", "max"])


def crowd(rounds: int) -> None:
    clients, seconds = zip(*(reconnection("Relevo", "crash", CROWD, from_takeover=True) for _ in range(rounds)), strict=True)
    row = [str(min(clients)), f"{statistics.median(seconds):.2f}", f"{max(seconds):.2f}"]
    title = f"Seconds from the takeover until the last of {CROWD} clients has reconnected"
    print_table(title, [row], ["fewest clients", "median", "max"])


def open_idle_connections(site: LocalServiceSite, master: Node, count: int) -> None:
    for port in range(9000, 9000 + count // PER_PROCESS):
        for host, program in ((master.host, [SERVER, port]), (site.client, [CLIENT, VIP, port, PER_PROCESS])):
            process = host.start([sys.executable, "-c", *map(str, program)], stdout=subprocess.PIPE)
            assert process.stdout is not None
            assert process.stdout.readline()


@contextlib.contextmanager
def idle_site(count: int, *, with_keyword: bool = True) -> Iterator[tuple[LocalServiceSite, Node, Node]]:
    with tempfile.TemporaryDirectory() as directory, LocalServiceSite(Path(directory)) as site:
        for node in site.nodes:
            node.start_haproxy()
            text = site.configuration(node)
            node.file.write_text(text if with_keyword else text.replace("reset_connections", ""))
            node.start()
        master = site.wait_for_holder()
        open_idle_connections(site, master, count)
        yield site, master, next(node for node in site.nodes if node is not master)


def cost() -> None:
    """Give each host a hash table of its own (Linux 6.1). A listing would otherwise visit the sockets of all namespaces."""
    buckets = Path("/proc/sys/net/ipv4/tcp_ehash_entries").read_text().strip().lstrip("-")
    with Network() as network:
        parent = network.add_host("parent", {"ipv4/tcp_child_ehash_entries": buckets})
        program = "from bench.waiting_clients import measure_cost; measure_cost()"
        print(parent.run(sys.executable, "-c", program, limit_s=10 * COST_S), end="")


def measure_cost() -> None:
    with idle_site(PER_PROCESS) as (_, *sharing), idle_site(PER_PROCESS, with_keyword=False) as (_, *plain):
        wait_until(lambda: sharing[1].snapshot().shared_connections.get(VIP, 0) >= PER_PROCESS, LIMIT_S, sharing[0].log)
        time.sleep(20)  # until all sequence numbers are measured
        pids = [processes_of(node) for node in (*sharing, *plain)]
        before = list(map(cpu_time_s, pids))
        time.sleep(COST_S)
        shares = [100 * (cpu_time_s(each) - earlier) / COST_S for each, earlier in zip(pids, before, strict=True)]
    rows = [
        [role, f"{shares[number]:.2f}", f"{shares[number + 2]:.2f}", f"{shares[number] - shares[number + 2]:.2f}"]
        for number, role in enumerate(("master", "backup"))
    ]
    print_table(f"Percent of one CPU with {PER_PROCESS} idle connections", rows, ["node", "with", "without", "difference"])


def limit() -> None:
    count = 10 * PER_PROCESS
    with idle_site(count) as (site, master, backup):
        wait_until(lambda: backup.snapshot().shared_connections.get(VIP, 0) >= count // 10, LIMIT_S, master.log)
        with backup.host.inside():
            capture = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP)
        with capture:
            master.host.start([*master.program, "failover", "VI_1", "--run-dir", master.run_dir])
            times, ends_at = [], time.monotonic() + OBSERVED_S
            while time.monotonic() < ends_at:
                if int.from_bytes(capture.recv(24)[22:]) == HEARTBEAT_PORT:
                    times.append(time.monotonic())
        hosts = master.host, site.client
        remaining = [len(host.run("ss", "-Htn", "state", "established").splitlines()) for host in hosts]
    row = [f"{max(later - earlier for earlier, later in pairwise(times)):.2f}", *map(str, remaining)]
    header = ["longest pause of heartbeats, s", "sockets left on the old master", "sockets left on the client"]
    print_table(f"{OBSERVED_S:g} s after a planned failover with {count} connections", [row], header)


def main(parts: tuple[str, ...] = (), rounds: int = 5) -> None:
    if "reconnect" in parts or not parts:
        reconnect(rounds)
    if "crowd" in parts or not parts:
        crowd(rounds)
    if "cost" in parts or not parts:
        cost()
    if "limit" in parts or not parts:
        limit()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    main(tuple(arguments.parts), arguments.rounds)
