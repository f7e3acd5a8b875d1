"""The web process with 10 000 servers: scrape time, first paint of the dashboard, CPU and memory.

The benchmark also measures the effect on VRRP: the failover time at an advert interval of 10 ms, with the dashboard open, ten
scrapes per second and 1 000 idle event streams.
"""

from __future__ import annotations

import os
import resource
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from tests.interop.pair import VrrpPair
from tests.netns.browser import chromium

from bench.checks import BASE, configuration, serve
from bench.failover import _after_next_advert, ping_gap, temporary_pair
from bench.measure import HEADER, Comparison, cpu_s, print_table, pss
from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.host import libc
from relevo.lab.namespaces import NetworkNamespaces, bring_up, netlink

SERVERS, STREAMS, SCRAPES = 10_000, 1_000, 10
ADDRESS = ("127.0.0.1", 9165)
MEASURED_S = 20.0
WEB = "web {\n    listen 127.0.0.1\n}\n"


def get(path: str) -> tuple[float, int]:
    """Request a path and return the response time in seconds and the size in bytes."""
    started = time.perf_counter()
    with urllib.request.urlopen(f"http://{ADDRESS[0]}:{ADDRESS[1]}{path}", timeout=30) as response:
        size = len(response.read())
    return time.perf_counter() - started, size


def pages() -> list[list[str]]:
    """Measure the web process with 10 000 servers."""
    namespaces = NetworkNamespaces()
    with tempfile.TemporaryDirectory(prefix="r-") as temporary:
        directory = Path(temporary)
        (directory / "conf").write_text(configuration("TCP_CHECK", SERVERS, "") + WEB)
        namespaces.create("here")
        with namespaces.inside("here"), netlink() as ip:
            bring_up(ip, "lo")
            ip.route("add", dst=f"{BASE}.0.0/16", oif=1, table=255, type="local", scope=254)
            pid = os.fork()
            if pid == 0:
                serve(False)
            argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(directory / "conf")]
            argv += ["--run-dir", str(directory / "run"), "--state-dir", str(directory / "state")]
            with (directory / "log").open("w") as log:
                daemon = subprocess.Popen(argv, stdout=log, stderr=log)
        try:
            workers = _wait_for_workers(directory / "run")
            with namespaces.inside("here"):
                scrapes = []
                for _ in range(7):
                    time.sleep(1.5)  # let the cached response expire
                    seconds, size = get("/metrics")
                    scrapes.append(seconds)
            before = {role: cpu_s(worker) for role, worker in workers.items()}
            time.sleep(MEASURED_S)
            idle = {role: (cpu_s(worker) - before[role]) / MEASURED_S for role, worker in workers.items()}
            with namespaces.inside("here"), chromium() as driver:
                driver.get(f"http://{ADDRESS[0]}:{ADDRESS[1]}/")
                time.sleep(2)
                painted = driver.execute_script("return performance.getEntriesByName('first-contentful-paint')[0].startTime")
                before = {role: cpu_s(worker) for role, worker in workers.items()}
                time.sleep(MEASURED_S)
                busy = {role: (cpu_s(worker) - before[role]) / MEASURED_S for role, worker in workers.items()}
            memory = pss(workers["web"]) / 1e6
        finally:
            daemon.terminate()
            daemon.wait(60)
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            namespaces.close()
    parts = ", ".join(f"{role} {100 * idle[role]:.0f} → {100 * share:.0f} %" for role, share in busy.items())
    return [
        [
            "scrape, median and maximum of 7",
            f"{statistics.median(scrapes):.2f}, {max(scrapes):.2f} s, {size / 1e6:.1f} MB",
            "1 s",
        ],
        ["first paint of the dashboard", f"{painted / 1000:.2f} s", "2 s"],
        ["CPU without and with the dashboard open", parts, ""],
        ["memory of the web process (PSS)", f"{memory:.0f} MB", ""],
    ]


def _wait_for_workers(run_dir: Path) -> dict[str, int]:
    """Wait until every server has been checked, and return the PIDs by role."""
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        time.sleep(1)
        try:
            snapshot = send_request(run_dir, schema.Status())
        except ControlError:
            continue
        servers = [server for service in snapshot.balancer.services for server in service.servers]
        if len(servers) == SERVERS and all(check.last_at for server in servers for check in server.checks):
            return {worker.role: worker.pid for worker in snapshot.workers} | {"supervisor": snapshot.pid}
    raise SystemExit("timed out waiting until every server has been checked")


# -- effect on VRRP ---------------------------------------------------------------------------------------------------


def _start_web_load(pair: VrrpPair) -> int:
    """Fork a process that puts load on the backup's web server until it is killed."""
    with pair.nodes[1].host.inside():
        pid = os.fork()
        if pid == 0:
            try:
                _open_and_scrape()
            finally:
                os._exit(1)
    return pid


def _open_and_scrape() -> None:
    libc.die_with_parent()
    resource.setrlimit(resource.RLIMIT_NOFILE, (8192, 8192))
    streams = []
    for _ in range(STREAMS):
        stream = socket.create_connection(ADDRESS)
        stream.sendall(b"GET /api/v1/events/stream HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        streams.append(stream)
    while True:
        get("/metrics")
        time.sleep(1 / SCRAPES)


def _round(loaded: bool) -> float:
    with temporary_pair("relevo", 0.01) as pair:
        for node in pair.nodes:
            node.file.write_text(node.file.read_text() + WEB)
            node.start()
        high, _ = pair.nodes
        pair.wait_for_holder(high, 15)
        load_pid = _start_web_load(pair) if loaded else 0
        time.sleep(4.0)
        gap = ping_gap(pair, lambda: _after_next_advert(pair, pair.crash, high), 1.5)
        if load_pid:
            os.kill(load_pid, signal.SIGKILL)
            os.waitpid(load_pid, 0)
        return gap * 1000


def main(rounds: int = 7) -> None:
    """Run the benchmark and print the tables."""
    print_table(f"Web process with {SERVERS} servers", pages(), ["metric", "measured", "target"])
    gaps = Comparison(f"crash, adverts every 10 ms, {STREAMS} streams", "ms", "no load", "≤ 1.05")
    for number in range(rounds):
        for loaded in (True, False):
            print(f"    failover, round {number + 1} of {rounds}, {'with load' if loaded else 'no load'}", file=sys.stderr)
            (gaps.ours if loaded else gaps.theirs).values.append(_round(loaded))
    print_table("Failover time with the dashboard under load", [gaps.row()], HEADER)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 7)
