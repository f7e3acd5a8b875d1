"""The proxy data plane compared with a tuned HAProxy (mode tcp): keep-alive requests, new connections, bulk.

The programs are measured alternately in one run. Relevo runs as a complete daemon with health checks, and the load goes through
its VIP. The benchmark also verifies that a 1 GB transfer is byte-identical and that 10 000 idle connections stay open, if the
file descriptor limit allows that many.

``python -m bench.proxy --instructions`` measures only requests, in short rounds. Use it with a clock that counts instructions.
"""

from __future__ import annotations

import hashlib
import socket
import subprocess
import sys
import time
from collections import defaultdict

from tests.support.processes import find_program, process_tree

from bench import haproxy
from bench.measure import HEADER, Comparison, Series, print_table, pss, round_order, save
from bench.rig import BIG_FILE_SIZE, SERVERS, VIP, RoutedNetwork, Urls
from relevo.host.processes.privileges import raise_descriptor_limit

SECONDS = 4
IDLE = 10_000
RELEVO_PORT = 80
KINDS = {"keep": ("keep-alive requests", "/s"), "close": ("one connection per request", "/s"), "bulk": ("bulk", "GB/s")}
TARGETS = {"keep": "≥ 0.9", "close": "≥ 0.85", "bulk": "≥ 0.9"}
"""Against HAProxy with one thread."""

CONF = f"""
global_defs {{
    data_plane proxy
}}
virtual_server {VIP} {RELEVO_PORT} {{
    delay_loop 5
    lb_algo rr
    protocol TCP
    real_server {SERVERS[0]} 80 {{
        TCP_CHECK {{
        }}
    }}
    real_server {SERVERS[1]} 80 {{
        TCP_CHECK {{
        }}
    }}
}}
"""


def start_relevo(rig: RoutedNetwork) -> subprocess.Popen[bytes]:
    (rig.directory / "relevo.conf").write_text(CONF)
    argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(rig.directory / "relevo.conf")]
    process = rig.start("director", [*argv, "--run-dir", str(rig.directory / "run"), "--state-dir", str(rig.directory / "state")])
    rig.wait_for_port(RELEVO_PORT)
    return process


def digest_through(rig: RoutedNetwork, port: int) -> tuple[int, str]:
    """Download the large file and return its length and SHA-256 digest."""
    with rig.inside("client"):
        sock = socket.socket()
    sock.connect((VIP, port))
    sock.sendall(b"GET /big HTTP/1.0\r\n\r\n")
    sha, length, head = hashlib.sha256(), 0, b""
    while b"\r\n\r\n" not in head:
        head += sock.recv(65536)
    body = head.partition(b"\r\n\r\n")[2]
    while body:
        sha.update(body)
        length += len(body)
        body = sock.recv(1 << 20)
    return length, sha.hexdigest()


def hold_idle(rig: RoutedNetwork, count: int) -> tuple[int, float, float]:
    """Open ``count`` connections, leave them idle, then use each; return the number alive and the median and maximum ms."""
    held = []
    for _ in range(count):
        with rig.inside("client"):
            sock = socket.socket()
        sock.settimeout(10)
        sock.connect((VIP, RELEVO_PORT))
        held.append(sock)
    time.sleep(3)
    alive, times = 0, []
    for sock in held:
        started = time.perf_counter()
        sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        alive += b"200 OK" in sock.recv(4096)
        times.append(time.perf_counter() - started)
    for sock in held:
        sock.close()
    times.sort()
    return alive, times[len(times) // 2] * 1000, times[-1] * 1000


def compare(rig: RoutedNetwork, rounds: int, seconds: int, *, bulk: bool) -> list[Comparison]:
    """Measure the running Relevo and HAProxy alternately, and print the ratios."""
    paths = {"Relevo": Urls.of(VIP, RELEVO_PORT), **haproxy.start(rig)}
    series: dict[tuple[str, str], Series] = defaultdict(Series)
    for number in range(rounds):
        for name in round_order(paths, number):
            print(f"  round {number + 1} of {rounds}, {name}", file=sys.stderr)
            series[name, "keep"].values.append(rig.requests_per_s(paths[name].requests, seconds, close=False))
            series[name, "close"].values.append(rig.requests_per_s(paths[name].requests, seconds, close=True))
            if bulk:
                series[name, "bulk"].values.append(rig.download_gb_per_s(paths[name].bulk))
    comparisons = [
        Comparison(*KINDS[kind], peer, TARGETS[kind] if peer == haproxy.ONE_THREAD else "none", series["Relevo", kind], theirs)
        for (peer, kind), theirs in series.items()
        if peer != "Relevo"
    ]
    print_table("Proxy data plane compared with HAProxy, mode tcp", [comparison.row() for comparison in comparisons], HEADER)
    return comparisons


def main(rounds: int = 7, *, instructions: bool = False) -> None:
    missing = [name for name in ("haproxy", "nginx", "wrk", "curl") if find_program(name) is None]
    if missing:
        print(f"proxy: not installed: {', '.join(missing)}; nothing to compare with", file=sys.stderr)
        return
    raise_descriptor_limit()
    rig = RoutedNetwork(big=not instructions)
    try:
        rig.start_nginx()
        relevo = start_relevo(rig)
        comparisons = compare(rig, rounds, 1 if instructions else SECONDS, bulk=not instructions)
        if instructions:
            return
        original = hashlib.sha256((rig.directory / "big").read_bytes()).hexdigest()
        length, digest = digest_through(rig, RELEVO_PORT)
        identical = length == BIG_FILE_SIZE and digest == original
        outcome = "byte-identical" if identical else "DIFFERENT"
        print(f"\n  1 GB through the proxy: {length} bytes, {outcome} (sha256 {digest[:16]}…)")
        held = min(IDLE, haproxy.max_connections())
        alive, median, worst = hold_idle(rig, held)
        memory = sum(pss(pid) for pid in process_tree(relevo.pid)) / 1e6
        print(f"  {held} idle connections: {alive} responded afterwards, median {median:.2f} ms, worst {worst:.1f} ms")
        print(f"  PSS of all processes afterwards: {memory:.0f} MB")
        save("proxy", comparisons, identical=identical, idle=alive)
    finally:
        rig.close()


if __name__ == "__main__":
    main(instructions="--instructions" in sys.argv)
