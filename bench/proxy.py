"""The proxy data plane compared with HAProxy (mode tcp), one thread each: keep-alive requests, new connections, bulk.

The programs are measured alternately in one run. Relevo runs as a complete daemon with health checks, and the load goes through
its VIP. The benchmark also verifies that a 1 GB transfer is byte-identical and that 10 000 idle connections stay open, if the
file descriptor limit allows that many.

``python -m bench.proxy --instructions`` measures only requests, in short rounds. Use it with a clock that counts instructions.
"""

from __future__ import annotations

import hashlib
import resource
import socket
import subprocess
import sys
import time
from functools import partial

from tests.support.processes import find_program, process_tree
from tests.support.waiting import wait_until

from bench.measure import HEADER, Comparison, print_table, pss, round_order, save
from bench.rig import BIG_FILE_SIZE, SERVERS, VIP, RoutedNetwork
from relevo.host.processes.privileges import raise_descriptor_limit

SECONDS = 4
IDLE = 10_000
RELEVO_PORT, HAPROXY_PORT = 80, 81
PORTS = {"Relevo": RELEVO_PORT, "HAProxy": HAPROXY_PORT}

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
HAPROXY = f"""
global
  maxconn @MAXCONN@
  nbthread 1
defaults
  mode tcp
  timeout connect 5s
  timeout client 900s
  timeout server 900s
listen web
  bind {VIP}:{HAPROXY_PORT}
  balance roundrobin
  server s1 {SERVERS[0]}:80 check
  server s2 {SERVERS[1]}:80 check
"""


def start_relevo(rig: RoutedNetwork) -> subprocess.Popen[bytes]:
    (rig.directory / "relevo.conf").write_text(CONF)
    argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(rig.directory / "relevo.conf")]
    process = rig.start("director", [*argv, "--run-dir", str(rig.directory / "run"), "--state-dir", str(rig.directory / "state")])
    wait_for(rig, RELEVO_PORT)
    return process


def start_haproxy(rig: RoutedNetwork) -> subprocess.Popen[bytes]:
    binary = find_program("haproxy")
    assert binary is not None
    # HAProxy refuses to start if the file descriptor limit is too low for maxconn.
    (rig.directory / "haproxy.cfg").write_text(HAPROXY.replace("@MAXCONN@", str(min(15_000, max_connections()))))
    process = rig.start("director", [binary, "-db", "-f", str(rig.directory / "haproxy.cfg")])
    wait_for(rig, HAPROXY_PORT)
    return process


def max_connections() -> int:
    """Return how many connections a proxy can hold on this host, at two file descriptors each."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 2 - 500


def wait_for(rig: RoutedNetwork, port: int) -> None:
    def connects() -> bool:
        with rig.inside("client"), socket.socket() as sock:
            return sock.connect_ex((VIP, port)) == 0

    wait_until(connects, 60, f"a server listens on port {port}", interval_s=0.05)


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
    haproxy = start_haproxy(rig)
    keep = Comparison("keep-alive requests", "/s", "HAProxy", "≥ 1.05")
    close = Comparison("one connection per request", "/s", "HAProxy", "≥ 1.05")
    big = Comparison("bulk", "GB/s", "HAProxy", "≥ 1.9")
    loads = [
        (keep, partial(rig.requests_per_s, seconds=seconds, close=False)),
        (close, partial(rig.requests_per_s, seconds=seconds, close=True)),
        *([(big, rig.download_gb_per_s)] if bulk else []),
    ]
    for number in range(rounds):
        for name in round_order(PORTS, number):
            print(f"  round {number + 1} of {rounds}, {name}", file=sys.stderr)
            for comparison, load in loads:
                series = comparison.ours if name == "Relevo" else comparison.theirs
                series.values.append(load(f"http://{VIP}:{PORTS[name]}"))
    rig.terminate(haproxy)
    print_table("Proxy data plane compared with HAProxy, mode tcp", [comparison.row() for comparison, _ in loads], HEADER)
    return [comparison for comparison, _ in loads]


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
        held = min(IDLE, max_connections())
        alive, median, worst = hold_idle(rig, held)
        memory = sum(pss(pid) for pid in process_tree(relevo.pid)) / 1e6
        print(f"  {held} idle connections: {alive} responded afterwards, median {median:.2f} ms, worst {worst:.1f} ms")
        print(f"  PSS of all processes afterwards: {memory:.0f} MB")
        save("proxy", comparisons, identical=identical, idle=alive)
    finally:
        rig.close()


if __name__ == "__main__":
    main(instructions="--instructions" in sys.argv)
