"""Passive health detection under SYNs from forged addresses, on the eBPF data plane with NAT and with DR.

The forged handshakes never complete, so they can trigger health checks. Both servers are healthy and also serve a real client.
The benchmark reports removed servers, problems, failed client connections, and the checks that arrive at the servers.

    python -m bench.forged_syns [--seconds N] [--rate N]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.ebpf.rig import PORT, VIRTUAL, DirectorNetwork
from tests.support.daemon import count_servers_in_plane
from tests.support.waiting import wait_until

from bench.measure import print_table, save
from bench.steady_load import Server, connecting
from bench.syns import FLOOD_SOURCES, Flood
from bench.xdp_live_frames import compile_native
from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.namespaces import index_of, mount_private_bpffs, netlink
from relevo.model import Endpoint
from relevo.observe.event_history import EventKind
from relevo.observe.health import health_of

SECONDS = 600
SYN_RATE = 2000
"""Forged SYNs per second. Their entries expire after a minute, so they do not fill the connection table."""
CASES = (("NAT", 20.0), ("DR", 20.0), ("DR", 0.1))
"""The forwarding method, and the real connections per second. The last case triggers the most checks: with DR, only the
handshake of a real client shows that a server responds.
"""
SERVERS = ("10.2.0.11", "10.2.0.12")
DIRECTOR = "10.2.0.1"
SERVICE = Endpoint(VIRTUAL, PORT)
START_TIMEOUT_S = 60.0


def configuration(method: str) -> str:
    servers = "".join(f"real_server {address} {PORT} {{\n TCP_CHECK {{\n connect_timeout 3\n }}\n }}\n" for address in SERVERS)
    service = f"virtual_server {VIRTUAL} {PORT} {{\n delay_loop 30\n lb_algo rr\n lb_kind {method}\n protocol TCP\n{servers}}}\n"
    return "global_defs {\n data_plane ebpf\n}\n" + service


def add_routes(network: DirectorNetwork, method: str) -> None:
    """Route the servers' SYN-ACKs to the client's namespace, which drops those for forged addresses."""
    with network.inside("director"), netlink() as ip:
        ip.route("add", dst=FLOOD_SOURCES, gateway="10.1.0.2")
    if method == "DR":
        with network.inside("servers"), netlink() as ip:
            Path("/proc/sys/net/ipv4/conf/all/arp_ignore").write_text("1")
            Path("/proc/sys/net/ipv4/conf/all/arp_announce").write_text("2")
            ip.addr("add", index=index_of(ip, "lo"), address=VIRTUAL, prefixlen=32)
            ip.route("replace", dst="default", gateway="10.3.0.1")


@contextlib.contextmanager
def daemon(network: DirectorNetwork, method: str) -> Iterator[Path]:
    """Run Relevo on the director, and yield its run directory."""
    with tempfile.TemporaryDirectory(prefix="relevo-bench-") as here:
        Path(here, "conf").write_text(configuration(method))
        argv = ["relevo", "run", "-l", "-f", f"{here}/conf", "--run-dir", f"{here}/run", "--state-dir", f"{here}/state"]
        with network.inside("director"):
            process = subprocess.Popen([sys.executable, "-m", *argv], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            yield Path(here, "run")
        finally:
            process.terminate()
            process.wait()


def wait_for_servers(run_dir: Path) -> None:
    wait_until(lambda: count_servers_in_plane(run_dir) == len(SERVERS), START_TIMEOUT_S, "the data plane has the servers")


def watch_health(run_dir: Path, seconds: int) -> set[str]:
    """Return all problems that the status shows in this time."""
    problems: set[str] = set()
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        health = health_of(send_request(run_dir, schema.Status()))
        problems.update(f"{problem.kind} ({problem.reason})" for problem in health.problems)
        time.sleep(1)
    return problems


async def measure(network: DirectorNetwork, flood: Flood, method: str, client_rate: float, seconds: int, rate: int) -> list[str]:
    listen = partial(Server, partial(network.inside, "servers"), checker=DIRECTOR)
    servers = [listen(Endpoint(address, PORT)) for address in SERVERS]
    if method == "DR":
        listen(SERVICE)
    with daemon(network, method) as run_dir:
        await asyncio.to_thread(wait_for_servers, run_dir)
        started_at = time.time()
        with flood.running(rate):
            async with connecting(partial(network.inside, "client"), SERVICE, client_rate) as outcomes:
                problems = await asyncio.to_thread(watch_health, run_dir, seconds)
        events = send_request(run_dir, schema.Events(since_at=started_at)).events
    problems.update(f"{event.name} {event.state}" for event in events if event.kind is EventKind.PROBLEM)  # shorter than a poll
    intervals = [later - earlier for server in servers for earlier, later in itertools.pairwise(server.checked_at)]
    return [
        f"{method}, {client_rate:g} clients/s",
        f"{flood.sent:,}",
        str(sum(event.kind is EventKind.SERVER and event.state == "DOWN" for event in events)),
        ", ".join(sorted(problems)) or "none",
        f"{outcomes.unserved:,} of {outcomes.opened:,}",
        ", ".join(str(len(server.checked_at)) for server in servers),
        f"{min(intervals):.2f} s" if intervals else "-",
    ]


def main(seconds: int = SECONDS, rate: int = SYN_RATE) -> None:
    def run(case: tuple[str, float]) -> list[str]:
        method, client_rate = case
        with contextlib.closing(DirectorNetwork()) as network:
            add_routes(network, method)
            flood = Flood(network.inside, ("client", "eth0"), ("director", "outside"), SERVICE)
            return asyncio.run(measure(network, flood, method, client_rate, seconds, rate))

    mount_private_bpffs()
    compile_native("syns")  # once, before the threads need it
    with ThreadPoolExecutor() as pool:
        rows = [*pool.map(run, CASES)]
    header = ["case", "forged SYNs", "servers removed", "problems", "failed clients", "checks per server", "shortest interval"]
    print_table(f"Forged SYNs for {seconds} s", rows, header)
    save("forged-syns", [], rows=rows)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=SECONDS)
    parser.add_argument("--rate", type=int, default=SYN_RATE, help="forged SYNs per second, in each case")
    main(**vars(parser.parse_args()))
