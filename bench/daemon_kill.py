"""The eBPF data plane while all Relevo processes are killed, and under a SYN flood.

``kill``: the daemon is killed with SIGKILL and restarted during a wrk run and a 1 GB transfer. No request may fail, the transfer
must be byte-identical, and the counters must not reset. ``flood``: one CPU core sends SYNs as fast as it can while requests run
on 1 000 established connections.
"""

from __future__ import annotations

import hashlib
import os
import re
import signal
import socket
import statistics
import sys
import threading
import time

from bench.forwarding import CONF, allow_forwarding, start_relevo
from bench.measure import pids_of, save
from bench.rig import BIG, VIP, Rig
from bench.syns import FLOODED, Flood
from relevo.api import schema
from relevo.api.client import ask
from relevo.host.processes.privileges import raise_descriptor_limit
from relevo.lab.namespaces import netlink
from relevo.model import Endpoint
from relevo.planes.ebpf.pins import remove_pins
from relevo.planes.registry import pin_folder

HELD = 1000
FLOOD_S = 6.0


def connections_of(rig: Rig) -> int:
    return sum(service.connections for service in ask(rig.folder / "run", schema.Status(), 5.0).balancer.services)


def kill(rig: Rig, relevo: object) -> dict[str, object]:
    """Kill all processes of the daemon under load, then restart it."""
    pid: int = relevo.pid  # type: ignore[attr-defined]
    original = hashlib.sha256((rig.folder / "big").read_bytes()).hexdigest()
    before = connections_of(rig)
    printed: list[str] = []
    fetched: list[tuple[int, str]] = []
    load = threading.Thread(
        target=lambda: printed.append(
            rig.ask("client", ["wrk", "-t1", "-c32", "-d12", "-H", "Connection: close", f"http://{VIP}/"])
        )
    )
    fetch = threading.Thread(target=lambda: fetched.append(slow_digest(rig)))
    load.start()
    fetch.start()
    time.sleep(3)
    for process in pids_of(pid):
        os.kill(process, signal.SIGKILL)
    killed = time.monotonic()
    time.sleep(3)
    again = start_relevo(rig)
    back = time.monotonic() - killed
    load.join()
    fetch.join()
    errors = re.findall(r"Socket errors:.*|Non-2xx.*", printed[0])
    total = int(re.search(r"(\d+) requests in", printed[0]).group(1))  # type: ignore[union-attr]
    after = connections_of(rig)
    length, digest = fetched[0]
    result = {
        "requests": total,
        "errors": errors,
        "transfer": length,
        "identical": length == BIG and digest == original,
        "connections before": before,
        "connections after": after,
        "counters go on": after - before >= total,
        "back after s": round(back, 2),
    }
    print(f"\nkill -9 of all processes, restarted after {back:.1f} s")
    print(f"  {total} requests, each on its own connection; errors: {errors or 'none'}")
    print(f"  concurrent 1 GB transfer: {length} bytes, {'byte-identical' if result['identical'] else 'DIFFERENT'}")
    print(f"  connections counted: {before} before, {after} after ({after - before} for {total} requests)")
    rig.end(again)
    return result


def slow_digest(rig: Rig) -> tuple[int, str]:
    """Download the large file slowly enough that the transfer lasts as long as the load."""
    with rig.inside("client"):
        sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
    sock.settimeout(30)
    sock.connect((VIP, 80))
    sock.sendall(b"GET /big HTTP/1.0\r\n\r\n")
    sha, length, head, begun = hashlib.sha256(), 0, b"", time.monotonic()
    while b"\r\n\r\n" not in head:
        head += sock.recv(65536)
    body = head.partition(b"\r\n\r\n")[2]
    while body:
        sha.update(body)
        length += len(body)
        ahead = length / (BIG / 9) - (time.monotonic() - begun)  # pace the transfer to nine seconds
        if ahead > 0:
            time.sleep(ahead)
        body = sock.recv(1 << 20)
    return length, sha.hexdigest()


def latencies(held: list[socket.socket], seconds: float) -> tuple[list[float], int]:
    """Send requests on each connection in turn; return the latencies in milliseconds and the number of lost responses."""
    times, lost, ends = [], 0, time.monotonic() + seconds
    while time.monotonic() < ends:
        for sock in held:
            if time.monotonic() > ends:
                break
            begun = time.perf_counter()
            try:
                sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
                lost += b"200 OK" not in sock.recv(4096)
            except OSError:
                lost += 1
            times.append((time.perf_counter() - begun) * 1000)
    return times, lost


def flood(rig: Rig) -> dict[str, object]:
    """Send SYNs from one CPU core and measure the latency of established connections."""
    for server in ("server-1", "server-2"):  # drop the servers' replies to the spoofed source addresses
        with rig.inside(server), netlink() as ip:
            ip.route("add", dst=FLOODED, type="blackhole")
    held = []
    for _ in range(HELD):
        with rig.inside("client"):
            sock = socket.socket()
        sock.settimeout(10)
        sock.connect((VIP, 80))
        held.append(sock)
    unloaded, lost_before = latencies(held, 3)
    sending = Flood(rig.inside, ("client", "c0"), ("director", "c0d"), Endpoint(VIP, 80))
    os.sched_setaffinity(0, {0})
    with sending.on():
        loaded, lost = latencies(held, FLOOD_S)
    rate = sending.sent / sending.seconds
    alive = latencies(held, 0.0)[1] == 0 and sum(answers(sock) for sock in held)
    os.sched_setaffinity(0, {0, 1})
    before, during = statistics.median(unloaded), statistics.median(loaded)
    balancer = ask(rig.folder / "run", schema.Status(), 10.0).balancer
    opened = sum(service.connections for service in balancer.services)
    print(f"\nSYN flood from one core: {rate:,.0f} SYN/s")
    print(f"  connections opened: {opened:,}; packet counters: {balancer.packets}")
    print(
        f"  {alive} of {HELD} established connections respond afterwards; responses lost during the flood: {lost}, "
        f"before: {lost_before}"
    )
    print(f"  median latency {before:.3f} ms unloaded, {during:.3f} ms under the flood: ratio {during / before:.2f}")
    return {"rate": rate, "alive": alive, "lost": lost, "unloaded ms": before, "loaded ms": during, "ratio": during / before}


def answers(sock: socket.socket) -> bool:
    try:
        sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        return b"200 OK" in sock.recv(4096)
    except OSError:
        return False


def main() -> None:
    raise_descriptor_limit()
    rig = Rig()
    try:
        allow_forwarding(rig)
        rig.start_nginx()
        killed = kill(rig, start_relevo(rig))
        start_relevo(rig, CONF)
        flooded = flood(rig)
        save("survival", [], kill=killed, flood=flooded)
    finally:
        rig.close()
        remove_pins(pin_folder(rig.folder / "run"))


if __name__ == "__main__":
    sys.exit(main())
