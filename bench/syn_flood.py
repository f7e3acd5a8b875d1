"""A spoofed SYN flood from one CPU core against a service with SYN flood protection, for each forwarding method.

The benchmark first measures the latency and losses of established connections, alternating rounds with and without the flood. It
then times the first and second connection of unverified clients. Finally it counts the flood's entries in the connection table
and its packets that reached the servers.

``--crowd``: open real connections from 100 sources as fast as one core can, with and without per-source limits.
``--off``: disable the protection.
"""

from __future__ import annotations

import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace
from tests.ebpf.rig import PORT, VIRTUAL, DirectorNetwork, Plane, Servers, running

from bench.measure import print_table, save
from bench.syns import FLOOD_SOURCES, Flood
from bench.xdp_live_frames import compile_bpf, compile_native
from relevo.host.processes.privileges import raise_descriptor_limit
from relevo.lab.namespaces import index_of, netlink
from relevo.model import Endpoint, FloodProtectionSettings, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import (
    AddServer,
    AddService,
    ConnectionFilter,
    DeleteService,
    EditService,
    ServerEntry,
    ServiceEntry,
)
from relevo.planes.ebpf.attach import add_filter
from relevo.planes.ebpf.loader.libbpf import Object
from relevo.planes.ebpf.loader.map_sizes import Sizes

ESTABLISHED = 200
ROUNDS = 4
ROUND_S = 1.5
NEW_CLIENTS = 20
SOURCES = 100
FLOODED_PORT = 9000
COUNTER = f"""
table ip seen {{
    chain first {{
        type filter hook prerouting priority raw;
        ip saddr {FLOOD_SOURCES} counter
    }}
}}
"""


def connect(network: DirectorNetwork, to: Endpoint, source: str = "") -> socket.socket:
    sock = network.socket("client")
    if source:
        sock.bind((source, 0))
    sock.connect((to.address, to.port))
    assert sock.recv(100)
    return sock


def exchanges(held: list[socket.socket], seconds: float) -> tuple[list[float], int]:
    """Exchange a message on each connection in turn; return the latencies in milliseconds and the number of lost replies."""
    times, lost, deadline = [], 0, time.monotonic() + seconds
    while time.monotonic() < deadline:
        for sock in held:
            started = time.perf_counter()
            try:
                sock.sendall(b"test msg")
                lost += sock.recv(100) != b"test msg"
            except OSError:
                lost += 1
            times.append((time.perf_counter() - started) * 1000)
    return times, lost


def packets_at_servers(network: DirectorNetwork) -> int:
    """Return the number of flood packets that reached the servers."""
    with network.inside("servers"):
        listed = subprocess.run(["nft", "list", "table", "ip", "seen"], check=True, capture_output=True, text=True).stdout
    return int(listed.partition("counter packets ")[2].split()[0])


def measure(network: DirectorNetwork, plane: Plane, method: Forwarding, flood_protection: FloodProtectionSettings) -> list[str]:
    key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, PORT))
    server = "10.2.0.14" if method in (Forwarding.DR, Forwarding.TUN) else "10.2.0.11"
    entry = ServerEntry(endpoint=Endpoint(server, PORT), forwarding=method)
    assert plane.apply(AddService(ServiceEntry(key=key, flood_protection=flood_protection)), AddServer(key, entry)) == []
    instance, _ = plane.plane.open()
    for verified in [*instance.maps["proofs"].keys()]:  # forget the clients that were verified for the previous method
        instance.maps["proofs"].delete(verified)
    held = [connect(network, key.endpoint) for _ in range(ESTABLISHED)]
    before = packets_at_servers(network)
    flood = Flood(network.inside, ("client", "eth0"), ("director", "outside"), key.endpoint)
    baseline, loaded, lost, first, second = [], [], 0, [], []
    for _ in range(ROUNDS):
        baseline += exchanges(held, ROUND_S)[0]
        with flood.running():
            times, missing = exchanges(held, ROUND_S)
        loaded += times
        lost += missing
    with flood.running():
        for number in range(NEW_CLIENTS):
            for times in (first, second):
                started = time.monotonic()
                try:
                    connect(network, key.endpoint, f"10.7.{len(method.value)}.{number + 1}").close()
                    times.append(time.monotonic() - started)
                except OSError:
                    times.append(float("inf"))
    clients = [connection.client.address for connection in plane.connections()]
    entries = sum(address.startswith("11.") for address in clients)
    opened = plane.observe()[0].traffic.connections - ESTABLISHED - 2 * NEW_CLIENTS
    ratio = statistics.median(loaded) / statistics.median(baseline)
    tail = statistics.quantiles(loaded, n=100)[98] / statistics.quantiles(baseline, n=100)[98]
    row = [
        method.value,
        f"{flood.sent / flood.seconds:,.0f}/s",
        f"{lost} of {len(loaded):,}",
        f"{statistics.median(baseline):.3f} ms",
        f"{ratio:.2f}, {tail:.2f}",
        f"{statistics.median(first):.3f}, {max(first):.2f} s",
        f"{statistics.median(second):.4f}, {max(second):.2f} s",
        f"{entries:,}",
        f"{opened:,}",
        f"{packets_at_servers(network) - before:,}" if method is not Forwarding.FULLNAT else "-",  # the source is the director
    ]
    for sock in held:
        sock.close()
    plane.apply(DeleteService(key))
    plane.drop(ConnectionFilter())
    return row


def measure_connection_flood(network: DirectorNetwork, plane: Plane, flood_protection: FloodProtectionSettings) -> list[str]:
    """Open connections from 100 sources; return a row with their success rate and the effect on other clients."""
    idle, busy = (ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, port)) for port in (PORT, FLOODED_PORT))
    for key in (idle, busy):
        entry = ServerEntry(endpoint=Endpoint("10.2.0.11", key.endpoint.port))
        assert (
            plane.apply(
                AddService(
                    ServiceEntry(key=key, flood_protection=flood_protection if key is busy else FloodProtectionSettings())
                ),
                AddServer(key, entry),
            )
            == []
        )
    plane.observe()
    held = [connect(network, idle.endpoint) for _ in range(ESTABLISHED)]
    baseline = exchanges(held, ROUND_S)[0]
    before = plane.reasons().get("drop_source_rate", 0)
    with connection_flood(network) as counted:
        loaded, lost = exchanges(held, 2 * ROUND_S)
        new_clients = [time_connection(network, busy.endpoint, f"10.7.99.{number + 1}") for number in range(NEW_CLIENTS)]
    attempted, served, seconds = counted
    for sock in held:
        sock.close()
    refused = plane.reasons().get("drop_source_rate", 0) - before
    with connection_flood(network):
        changes_s = time_limit_changes(plane, busy, flood_protection)
    plane.apply(DeleteService(idle), DeleteService(busy))
    plane.drop(ConnectionFilter())
    return [
        str(flood_protection.src_conn_rate or "none"),
        f"{attempted / seconds:,.0f}/s",
        f"{served / seconds:,.0f}/s",
        f"{refused:,}",
        f"{lost} of {len(loaded):,}",
        f"{statistics.median(loaded) / statistics.median(baseline):.2f}",
        f"{1000 * statistics.median(new_clients):.2f}, {1000 * max(new_clients):.1f} ms",
        f"{changes_s:.2f} s",
    ]


@contextmanager
def connection_flood(network: DirectorNetwork) -> Iterator[list[float]]:
    """Run the connection flood in the context. Afterwards the list holds its attempts, its successes and the seconds."""
    argv = ["taskset", "-c", "1", str(compile_native("connection_flood")), VIRTUAL, str(FLOODED_PORT), "10.7.100.1", str(SOURCES)]
    with network.inside("client"):
        process = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)
    counted: list[float] = []
    try:
        yield counted
    finally:
        process.terminate()
        counted += map(float, process.communicate()[0].split())


def time_limit_changes(plane: Plane, key: ServiceKey, flood_protection: FloodProtectionSettings) -> float:
    """Change the limits of a service 1 000 times, restore them, and return the elapsed seconds."""
    started = time.monotonic()
    for number in range(1, 1001):
        other = replace(flood_protection, src_conn_rate=number, src_conn_burst=number)
        assert plane.apply(EditService(ServiceEntry(key=key, flood_protection=other))) == []
    plane.apply(EditService(ServiceEntry(key=key, flood_protection=flood_protection)))
    return time.monotonic() - started


def time_connection(network: DirectorNetwork, to: Endpoint, source: str) -> float:
    """Exchange one byte on a new connection and return the elapsed seconds."""
    started = time.monotonic()
    with network.socket("client") as sock:
        sock.bind((source, 0))
        sock.connect((to.address, to.port))
        sock.sendall(b"x")
        assert sock.recv(1)
    return time.monotonic() - started


def decapsulate() -> None:
    """Decapsulate tunnelled packets in this namespace with an eBPF program, because the kernel may have no tunnel device."""
    opened = Object(compile_bpf("decap"))
    opened.load()
    add_filter(socket.if_nametoindex("eth0"), opened.program_descriptors()["unwrap"])
    opened.close()


def prepare(network: DirectorNetwork) -> None:
    """Configure the servers to accept packets for the VIP and to count the flood packets."""
    with network.inside("servers"):
        subprocess.run(["nft", "-f", "-"], input=COUNTER, text=True, check=True)
        decapsulate()
        with netlink() as ip:
            ip.addr("add", index=index_of(ip, "lo"), address=VIRTUAL, prefixlen=32)
            ip.route("add", dst=FLOOD_SOURCES, type="blackhole")
        for name, value in (("arp_ignore", "1"), ("arp_announce", "2"), ("rp_filter", "0")):
            for interface in ("all", "eth0"):
                with open(f"/proc/sys/net/ipv4/conf/{interface}/{name}", "w") as file:
                    file.write(value)


def main(*options: str) -> None:
    raise_descriptor_limit()
    os.sched_setaffinity(0, {0})
    network = DirectorNetwork()
    flood_protection = FloodProtectionSettings() if "--off" in options else FloodProtectionSettings(syn_challenge=0)
    rows = []
    try:
        prepare(network)
        servers = Servers(network)
        servers.serve("D", Endpoint(VIRTUAL, PORT))
        with running(network, "bench-shield", Sizes(connections=524_288, clients=65_536)) as plane:
            if "--crowd" in options:
                with network.inside("servers"):
                    server = subprocess.Popen(["taskset", "-c", "0", str(compile_native("crr")), "serve", str(FLOODED_PORT)])
                for _ in range(ROUNDS // 2):
                    for limits in (
                        FloodProtectionSettings(),
                        FloodProtectionSettings(src_conn_rate=5, src_conn_burst=5, src_conn_cur=1000),
                    ):
                        rows.append(measure_connection_flood(network, plane, limits))
                header = [
                    "limit per source and second",
                    "attempted",
                    "served",
                    "refused",
                    "established lost",
                    "their latency ÷ baseline",
                    "other clients: median, worst",
                    "1000 limit changes",
                ]
                server.terminate()
                print_table("Connection flood from 100 sources", rows, header)
                return
            for method in Forwarding:
                direct = method in (Forwarding.DR, Forwarding.TUN)
                with network.inside("servers"), netlink() as ip:
                    for clients in ("10.1.0.2/32", "10.7.0.0/16"):
                        if direct:
                            ip.route("replace", dst=clients, gateway="10.3.0.1")
                print(f"  {method.value}", file=sys.stderr)
                rows.append(measure(network, plane, method, flood_protection))
                with network.inside("servers"), netlink() as ip:
                    for clients in ("10.1.0.2/32", "10.7.0.0/16"):
                        if direct:
                            ip.route("del", dst=clients, gateway="10.3.0.1")
        servers.close()
    finally:
        network.close()
    header = [
        "method",
        "flood",
        "lost",
        "baseline latency",
        "latency ÷ baseline: median, p99",
        "first connection: median, worst",
        "second connection",
        "table entries",
        "opened",
        "packets at servers",
    ]
    print_table(
        "SYN flood with SYN challenge" if flood_protection.syn_challenge is not None else "SYN flood without protection",
        rows,
        header,
    )
    save("shield", [], rows=rows)


if __name__ == "__main__":
    main(*sys.argv[1:])
