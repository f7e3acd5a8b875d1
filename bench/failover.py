"""Failover time compared with keepalived, in alternating runs with the same namespaces and the same client.

The client pings the VIP every 0.5 ms. The kernel replies, so only VRRP is measured. The failover time is the longest gap between
two replies around the event. The event immediately follows an advert, which is the worst case and the same for both programs.
"""

from __future__ import annotations

import contextlib
import os
import select
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.interop.pair import CLIENT, NODE_NUMBERS, VrrpNode, VrrpPair
from tests.support.daemon import Daemon, count_servers_in_plane
from tests.support.waiting import wait_until

from bench.measure import HEADER, Comparison, print_table, save
from relevo.wire.ip import internet_checksum

PING_INTERVAL_S = 0.0005
INTERVALS = (1.0, 0.1, 0.01)
"""Advert intervals in seconds."""
ETH_P_ALL = 3
VRRP = 112
"""IP protocol number."""


@contextlib.contextmanager
def temporary_pair(program: str, interval: float, *, ipv6: bool = False) -> Iterator[VrrpPair]:
    """Yield a VRRPv3 pair whose nodes both run "relevo" or "keepalived"."""
    with (
        tempfile.TemporaryDirectory(prefix="relevo-") as directory,
        VrrpPair(Path(directory), (program, program), version=3, interval=interval, ipv6=ipv6) as pair,
    ):
        yield pair


def ping_gap(pair: VrrpPair, event, seconds: float) -> float:
    """Run ``event`` and return the longest gap between echo replies, in seconds."""
    target = pair.vip
    kind = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if ":" in target else (socket.AF_INET, socket.IPPROTO_ICMP)
    with pair.client.inside():
        sock = socket.socket(kind[0], socket.SOCK_RAW, kind[1])
    reader, writer = os.pipe()
    pid = os.fork()  # a thread would compete for the GIL while `event` runs
    if pid == 0:
        try:
            os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(2))  # otherwise scheduling delays would count as a gap
        except OSError:
            pass
        gap = _ping(sock, target, seconds)
        os.write(writer, struct.pack("d", gap))
        os._exit(0)
    sock.close()
    os.close(writer)
    time.sleep(0.2)
    event()
    (gap,) = struct.unpack("d", os.read(reader, 8))
    os.close(reader)
    os.waitpid(pid, 0)
    return gap


def _ping(sock: socket.socket, target: str, seconds: float) -> float:
    """Ping and return the longest gap. For ICMPv6, the kernel sets the checksum and strips the IPv6 header from replies."""
    request, reply, type_at = (128, 129, 0) if ":" in target else (8, 0, 20)  # RFC 4443, RFC 792
    sock.setblocking(False)
    deadline = time.monotonic() + seconds
    last, gap, number = None, 0.0, 0
    while (now := time.monotonic()) < deadline:
        number = (number + 1) & 0xFFFF
        body = struct.pack("!BBHHH", request, 0, 0, os.getpid() & 0xFFFF, number)
        packet = body[:2] + struct.pack("!H", internet_checksum(body)) + body[4:]
        try:
            sock.sendto(packet, (target, 0))
        except OSError:  # no node answers ARP for the VIP during the gap
            pass
        due = now + PING_INTERVAL_S
        while (remaining := due - time.monotonic()) > 0:
            if select.select([sock], [], [], remaining)[0]:
                data = sock.recv(256)
                if data[type_at] == reply:
                    at = time.monotonic()
                    if last is not None:
                        gap = max(gap, at - last)
                    last = at
    return gap


def measure(rounds: int, intervals: tuple[float, ...], loaded: bool = False, ipv6: bool = False) -> list[Comparison]:
    keepalived = shutil.which("keepalived", path=os.environ["PATH"] + ":/usr/sbin")
    if keepalived is None:
        print("failover: keepalived is not installed; nothing to compare with", file=sys.stderr)
        return []
    comparisons = []
    for interval in intervals:
        suffix = (", backup under load" if loaded else "") + (", IPv6" if ipv6 else "")
        crash = Comparison(f"crash, adverts every {interval * 1000:g} ms{suffix}", "ms", "keepalived", "≤ 1.05")
        graceful = Comparison(f"graceful stop, adverts every {interval * 1000:g} ms{suffix}", "ms", "keepalived", "≤ 1.05")
        for number in range(rounds):
            for program in ("relevo", "keepalived"):
                print(f"  {interval:g} s, round {number + 1} of {rounds}, {program}", file=sys.stderr)
                results = _round(program, interval, loaded, ipv6)
                for comparison, value in zip((crash, graceful), results, strict=True):
                    (comparison.ours if program == "relevo" else comparison.theirs).values.append(value * 1000)
        comparisons += [crash, graceful]
    return comparisons


def _round(program: str, interval: float, loaded: bool, ipv6: bool) -> tuple[float, float]:
    with temporary_pair(program, interval, ipv6=ipv6) as pair:
        high, low = pair.nodes
        if loaded:
            _add_load(pair, low)
        for node in pair.nodes:
            node.start()
        pair.wait_for_holder(high, 15)
        time.sleep(0.5)
        if loaded:
            _drive_load(pair)
        wait = 4.7 * interval + 1.0  # master down interval (RFC 9568 §6.1: three intervals plus skew time) and a margin
        crash = ping_gap(pair, lambda: _after_next_advert(pair, pair.crash, high), wait)
        pair.revive(high)
        pair.wait_for_holder(high, 15)
        time.sleep(0.5)
        graceful = ping_gap(pair, lambda: _after_next_advert(pair, VrrpNode.stop, high), wait)
        return crash, graceful


def _after_next_advert(pair: VrrpPair, event: Callable[[VrrpNode], None], node: VrrpNode) -> None:
    """Trigger the event as soon as the client's interface receives the next advert."""
    with pair.client.inside():
        sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))
    with sock:
        sock.settimeout(10)
        while True:
            packet = sock.recv(256)
            if (packet[0] >> 4 == 4 and packet[9] == VRRP) or (packet[0] >> 4 == 6 and packet[6] == VRRP):
                return event(node)


LOAD_PORT = 8080
CHECKED_SERVERS = 100
WEB_SERVER = f"""
import pathlib, sys
from relevo.lab import servers, topology
servers.serve(topology.Service("http", {LOAD_PORT}), "client", sys.argv[1], pathlib.Path(sys.argv[2]))
"""
SERVICE = """
virtual_server {address} {port} {{
    delay_loop 0.1
    warmup 0
    protocol TCP
    lb_algo rr
{servers}}}
"""
SERVER = """    real_server {server} {port} {{
        TCP_CHECK {{
            connect_port {checked}
        }}
    }}
"""


def _add_load(pair: VrrpPair, backup: VrrpNode) -> None:
    """Put load on the backup: proxied traffic, and 100 servers that are checked ten times per second.

    With Relevo, the balancer and the proxy of the same daemon carry the load. keepalived has no proxy, so a separate Relevo
    daemon on the same host carries it.
    """
    pair.client.start([sys.executable, "-c", WEB_SERVER, CLIENT, pair.directory])
    wait_until(lambda: f":{LOAD_PORT} " in pair.client.run("ss", "-ltn"), 60, "the web server listens")
    checked = "".join(SERVER.format(server=CLIENT, port=LOAD_PORT + n, checked=LOAD_PORT) for n in range(CHECKED_SERVERS))
    text = SERVICE.format(
        address=pair.address(NODE_NUMBERS[1]), port=80, servers=SERVER.format(server=CLIENT, port=LOAD_PORT, checked=LOAD_PORT)
    )
    text += SERVICE.format(address=pair.address(NODE_NUMBERS[1]), port=81, servers=checked)
    if backup.runs_keepalived:
        daemon = Daemon(backup.host, pair.directory / "load")
        daemon.file.write_text(text)
        daemon.start()
        wait_until(lambda: count_servers_in_plane(daemon.run_dir), 60, "the load's daemon has started")
    else:
        backup.file.write_text(backup.file.read_text() + text)


def _drive_load(pair: VrrpPair) -> None:
    """Request pages through the backup's proxy at the maximum rate, from before the event until the end of the round."""
    wrk = shutil.which("wrk")
    assert wrk is not None, "wrk is not installed"
    argv = [wrk, "-t1", "-c32", "-d30", f"http://{pair.address(NODE_NUMBERS[1])}:80/"]
    pair.client.start(argv, stdout=subprocess.DEVNULL)
    time.sleep(1.0)


def main(rounds: int = 5, intervals: tuple[float, ...] = INTERVALS, loaded: bool = False, ipv6: bool = False) -> None:
    comparisons = measure(rounds, intervals, loaded, ipv6)
    if comparisons:
        print_table("Failover time, VRRPv3, priorities 150 and 100", [c.row() for c in comparisons], HEADER)
        save("failover" + "-loaded" * loaded + "-ipv6" * ipv6, comparisons)


if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parents[1]))
    main()
