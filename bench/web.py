"""The web worker with ten thousand servers: a scrape, first paint of the dashboard, processor, memory. And what it costs VRRP:
the failover gap at 10 ms adverts with the dashboard open, ten scrapes a second and a thousand idle event streams.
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
from typing import Any

from tests.interop.pair import Pair
from tests.netns.browser import browser

from bench.checks import BASE, configuration, serve
from bench.failover import _after_an_advert, ping_gap
from bench.measure import HEADER, Comparison, cpu_s, pss, show
from relevo.api import schema
from relevo.api.client import ask
from relevo.errors import ControlError
from relevo.host import libc
from relevo.lab.namespaces import NetworkNamespaces, bring_up, netlink

SERVERS, STREAMS, SCRAPES = 10_000, 1_000, 10
ADDRESS = ("127.0.0.1", 9165)
WATCHED_S = 20.0
WEB = "web {\n    listen 127.0.0.1\n}\n"


def get(path: str) -> tuple[float, int]:
    """Return how long an answer took, in seconds, and its bytes."""
    begun = time.perf_counter()
    with urllib.request.urlopen(f"http://{ADDRESS[0]}:{ADDRESS[1]}{path}", timeout=30) as answer:
        size = len(answer.read())
    return time.perf_counter() - begun, size


class _Stage:
    """What ``browser`` wants of a cluster."""

    def __init__(self, spaces: NetworkNamespaces) -> None:
        self.stage = self
        self._spaces = spaces

    def inside(self, name: Any) -> Any:
        return self._spaces.inside(name)


def pages() -> list[list[str]]:
    """Measure the worker with ten thousand servers."""
    spaces = NetworkNamespaces()
    with tempfile.TemporaryDirectory(prefix="r-") as made:
        folder = Path(made)
        (folder / "conf").write_text(configuration("TCP_CHECK", SERVERS, "") + WEB)
        spaces.make("here")
        with spaces.inside("here"), netlink() as ip:
            bring_up(ip, "lo")
            ip.route("add", dst=f"{BASE}.0.0/16", oif=1, table=255, type="local", scope=254)
            pid = os.fork()
            if pid == 0:
                serve(False)
            argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(folder / "conf")]
            argv += ["--run-dir", str(folder / "run"), "--state-dir", str(folder / "state")]
            with (folder / "log").open("w") as log:
                daemon = subprocess.Popen(argv, stdout=log, stderr=log)
        try:
            workers = _workers(folder / "run")
            with spaces.inside("here"):
                scrapes = []
                for _ in range(7):
                    time.sleep(1.5)  # until the last answer is old
                    seconds, size = get("/metrics")
                    scrapes.append(seconds)
            before = {role: cpu_s(worker) for role, worker in workers.items()}
            time.sleep(WATCHED_S)
            idle = {role: (cpu_s(worker) - before[role]) / WATCHED_S for role, worker in workers.items()}
            with browser(_Stage(spaces), "here") as opened:  # type: ignore[arg-type]
                opened.get(f"http://{ADDRESS[0]}:{ADDRESS[1]}/")
                time.sleep(2)
                painted = opened.execute_script("return performance.getEntriesByName('first-contentful-paint')[0].startTime")
                before = {role: cpu_s(worker) for role, worker in workers.items()}
                time.sleep(WATCHED_S)
                busy = {role: (cpu_s(worker) - before[role]) / WATCHED_S for role, worker in workers.items()}
            memory = pss(workers["web"]) / 1e6
        finally:
            daemon.terminate()
            daemon.wait(60)
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            spaces.close()
    parts = ", ".join(f"{role} {100 * idle[role]:.0f} → {100 * share:.0f} %" for role, share in busy.items())
    return [
        [
            "a scrape, median and longest of 7",
            f"{statistics.median(scrapes):.2f}, {max(scrapes):.2f} s, {size / 1e6:.1f} MB",
            "1 s",
        ],
        ["first paint of the dashboard", f"{painted / 1000:.2f} s", "2 s"],
        ["processor without and with the dashboard open", parts, ""],
        ["memory of the web worker, proportional", f"{memory:.0f} MB", ""],
    ]


def _workers(run_dir: Path) -> dict[str, int]:
    """Wait until every server was checked; return the workers by role."""
    ends = time.monotonic() + 120
    while time.monotonic() < ends:
        time.sleep(1)
        try:
            snapshot = ask(run_dir, schema.Status())
        except ControlError:
            continue
        servers = [server for service in snapshot.balancer.services for server in service.servers]
        if len(servers) == SERVERS and all(check.last_at for server in servers for check in server.checks):
            return {worker.role: worker.pid for worker in snapshot.workers} | {"supervisor": snapshot.pid}
    raise SystemExit("the servers are not checked")


# -- what it costs VRRP -----------------------------------------------------------------------------------------------


def _crowd(pair: Pair) -> int:
    """Crowd the node that takes over, until killed."""
    with pair.cluster.stage.inside(pair.nodes[1].host):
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
    for number in range(STREAMS):
        stream = socket.create_connection(ADDRESS)
        path = "/live?of=%2F" if number == 0 else "/api/v1/events/stream"
        stream.sendall(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
        streams.append(stream)
    while True:
        get("/metrics")
        time.sleep(1 / SCRAPES)


def _round(crowded: bool) -> float:
    pair = Pair(("relevo", "relevo"), version=3, interval=0.01)
    try:
        for node in pair.nodes:
            file = Path(node.conf)
            file.write_text(file.read_text() + WEB)
            pair.start(node)
        high, low = pair.nodes
        pair.wait_for_master(high, 15, low)
        crowd = _crowd(pair) if crowded else 0
        time.sleep(4.0)
        gap = ping_gap(pair, lambda: _after_an_advert(pair, pair.crash, high), 1.5)
        if crowd:
            os.kill(crowd, signal.SIGKILL)
            os.waitpid(crowd, 0)
        return gap * 1000
    finally:
        pair.close()


def main(rounds: int = 7) -> None:
    """Run, and print the tables."""
    show(f"The web worker, {SERVERS} servers", pages(), ["what", "measured", "bar"])
    gaps = Comparison(f"gap of a crash, adverts every 10 ms, {STREAMS} streams", "ms", "without", "≤ 1.05")
    for number in range(rounds):
        for crowded in (True, False):
            print(f"    gap, round {number + 1} of {rounds}, {'crowded' if crowded else 'quiet'}", file=sys.stderr)
            (gaps.ours if crowded else gaps.theirs).values.append(_round(crowded))
    show("VRRP beside a crowded dashboard", [gaps.row()], HEADER)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 7)
