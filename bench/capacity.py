"""Capacity of the whole daemon: a DNS service at 20 000 queries per second, and more connections than the table can hold.

python -m bench.capacity queries [SECONDS [METHOD…]]     ten minutes for each of NAT, FULLNAT and proxy
python -m bench.capacity held [METHOD…]
"""

from __future__ import annotations

import contextlib
import multiprocessing
import select
import socket
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_address
from multiprocessing.connection import Connection
from pathlib import Path

from bench.mass_server_failure import wait
from bench.measure import cpu_s, pids_of, show
from bench.rig import SERVERS, VIP, Rig
from bench.xdp_live_frames import native
from relevo.host.processes.privileges import raise_descriptor_limit
from relevo.lab.namespaces import netlink
from relevo.planes.ebpf.pins import remove_pins
from relevo.planes.registry import pin_folder

WAYS = ("NAT", "FULLNAT", "proxy")
CLIENTS = "10.64.0.0"
"""The client owns every address of this /10."""
RATE, SECONDS = 20_000, 600
HELD, ROOM = 100_000, 60_000
MQTT = 1883
EACH = 10_000
"""Connections per client or server process, because raising the usual hard limit on file descriptors may not be permitted."""
AT_ONCE = 250
PATIENCE_S = 2.5
"""Timeout for one connection. It allows for the SYN retransmission after one second."""
HOLD_S = 12.0
"""Longer than the daemon needs to poll its data plane twice."""
SERVED = "served"


@contextlib.contextmanager
def director(way: str, protocol: str, port: int) -> Iterator[tuple[Rig, int]]:
    """Run a daemon whose connection table and source ports suffice for ``ROOM`` connections; yield the rig and the PID."""
    rig = Rig(big=False)
    try:
        with rig.inside("client"), netlink() as ip:
            ip.route("add", dst=f"{CLIENTS}/10", oif=1, table=255, type="local", scope=254)
        with rig.inside("director"), netlink() as ip:
            ip.route("add", dst=f"{CLIENTS}/10", gateway="10.1.0.2")
            first = 1024 + ROOM // len(SERVERS)  # FULLNAT uses the ports below the ephemeral range; the proxy uses that range
            Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"{first} {2 * first - 1025}")
        plane, kind = ("proxy", "FULLNAT") if way == "proxy" else ("ebpf", way)
        servers = "".join(f"real_server {address} {port} {{\n}}\n" for address in SERVERS)
        (rig.folder / "conf").write_text(
            f"global_defs {{\ndata_plane {plane}\nconnection_table_size {ROOM}\n}}\n"
            f"virtual_server {VIP} {port} {{\nprotocol {protocol}\nlb_algo rr\nlb_kind {kind}\n{servers}}}\n"
        )
        daemon = rig.start(
            "director", relevo(rig, "run", "-f", str(rig.folder / "conf"), "--state-dir", str(rig.folder / "state"))
        )
        wait(
            "all real servers are in service",
            lambda: f"(weight {len(SERVERS)}, quorum" in rig.ask("director", relevo(rig, "status")),
            1.0,
        )
        yield rig, daemon.pid
    finally:
        rig.close()
        remove_pins(pin_folder(rig.folder / "run"))  # the eBPF data plane stays attached after the daemon exits


def relevo(rig: Rig, *words: str) -> list[str]:
    return [sys.executable, "-m", "relevo", *words, "--run-dir", str(rig.folder / "run")]


def problems(rig: Rig) -> str:
    return rig.ask("director", relevo(rig, "status", "--problems")).strip()


def queries(seconds: int = SECONDS, ways: Sequence[str] = WAYS) -> None:
    """Send queries at a constant rate and print how many were lost."""
    program, rows = str(native("queries")), []
    for way in ways:
        with director(way, "UDP", 53) as (rig, daemon):
            for number in (1, 2):
                rig.start(f"server-{number}", [program, "serve", "53"])
            rig.ask("client", [program, "ask", VIP, "53", CLIENTS, "10", "1"])  # warm-up: the servers start and ARP resolves
            before = sum(map(cpu_s, pids_of(daemon)))
            argv = [program, "ask", VIP, "53", CLIENTS, str(RATE), str(seconds)]
            asked, answered, taken_s = map(float, rig.ask("client", argv, timeout=3 * seconds + 10).split())
            daemon_s = sum(map(cpu_s, pids_of(daemon))) - before
            rows.append([way, f"{asked:.0f}", f"{taken_s:g} s", f"{asked - answered:.0f}", f"{daemon_s / taken_s:.0%} of a core"])
            print(f"{way}: {problems(rig)}")
            print(rig.ask("director", relevo(rig, "events", "--kind", "problem")), end="")  # includes problems already cleared
    title = f"{RATE} queries per second, each on a new flow"
    show(title, rows, ["method", "sent", "duration", "lost", "daemon CPU"])


def echo() -> None:
    """Accept connections, keep them open, and echo the data received."""
    listener, poll, peers = socket.create_server(("", MQTT), backlog=4096, reuse_port=True), select.epoll(), {}
    poll.register(listener, select.EPOLLIN)
    while True:
        for descriptor, _ in poll.poll():
            if descriptor == listener.fileno():
                peer, _ = listener.accept()
                peers[peer.fileno()] = peer
                poll.register(peer, select.EPOLLIN)
                continue
            with contextlib.suppress(OSError):
                if peers[descriptor].send(peers[descriptor].recv(9)):
                    continue
            peers.pop(descriptor).close()


def exchange(clients: Sequence[socket.socket]) -> dict[socket.socket, str]:
    """Send one byte on each connection once it is established, and return the outcome for each connection."""
    fates, waiting = dict.fromkeys(clients, "no answer"), {client.fileno(): client for client in clients}
    ends = time.monotonic() + PATIENCE_S
    with select.epoll() as poll:
        for client in clients:
            poll.register(client, select.EPOLLOUT)
        while waiting and (events := poll.poll(max(0.0, ends - time.monotonic()))):
            for descriptor, mask in events:
                client = waiting[descriptor]
                try:
                    if mask == select.EPOLLOUT:
                        client.send(b"x")
                        poll.modify(client, select.EPOLLIN)
                        continue
                    fates[client] = SERVED if client.recv(9) else "closed"
                except OSError as error:
                    fates[client] = str(error.strerror).lower()
                poll.unregister(waiting.pop(descriptor))
    return fates


def devices(number: int, leader: Connection) -> None:
    """Open ``EACH`` connections and send their outcomes to the parent. On request, retest the ones that were served."""
    fates: dict[socket.socket, str] = {}
    for first in range(number * EACH, (number + 1) * EACH, AT_ONCE):
        clients = [socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) for _ in range(AT_ONCE)]
        for offset, client in enumerate(clients, first + 1):
            client.bind((str(ip_address(CLIENTS) + offset), 0))
            client.connect_ex((VIP, MQTT))
        fates |= exchange(clients)
        for client in clients:
            if fates[client] != SERVED:
                client.close()
    leader.send(Counter(fates.values()))
    leader.recv()
    served, again = [client for client, fate in fates.items() if fate == SERVED], Counter[str]()
    for first in range(0, len(served), AT_ONCE):
        again.update(exchange(served[first : first + AT_ONCE]).values())
    leader.send(again)
    leader.recv()  # exiting now would free table entries


def overfill(way: str) -> list[str]:
    """Exceed the connection capacity and print the problems reported; return the numbers served, refused and lost."""
    with director(way, "TCP", MQTT) as (rig, _), contextlib.ExitStack() as ends:

        def fork(space: str, work: Callable[..., None], *arguments: object) -> None:
            with rig.inside(space):
                process = multiprocessing.get_context("fork").Process(target=work, args=arguments)
                process.start()
            ends.callback(process.kill)

        pipes = [multiprocessing.Pipe() for _ in range(HELD // EACH)]
        for number in range(len(pipes)):
            fork(f"server-{number % 2 + 1}", echo)
        wait("the servers are listening", lambda: rig.ask("server-2", ["ss", "-Hlt"]).count("\n") == len(pipes) // 2)
        for number, (_, theirs) in enumerate(pipes):
            fork("client", devices, number, theirs)
        fates = sum((ours.recv() for ours, _ in pipes), Counter[str]())
        time.sleep(HOLD_S)
        print(f"{way}: {problems(rig)}")
        for ours, _ in pipes:
            ours.send(None)
        again = sum((ours.recv() for ours, _ in pipes), Counter[str]())
    served = fates.pop(SERVED, 0)
    return [way, str(served), ", ".join(f"{count}: {fate}" for fate, count in fates.items()) or "0", str(served - again[SERVED])]


def held(ways: Sequence[str] = WAYS) -> None:
    """Print how many connections are served and refused when the capacity is exceeded."""
    title = f"{HELD} connections; table and ports for {ROOM}, proxy file descriptors for {raise_descriptor_limit() // 2}"
    show(title, [overfill(way) for way in ways], ["method", "served", "refused", f"lost {HOLD_S:g} s later"])


if __name__ == "__main__":
    if sys.argv[1:2] == ["held"]:
        held(sys.argv[2:] or WAYS)
    else:
        queries(int(sys.argv[2]) if sys.argv[2:] else SECONDS, sys.argv[3:] or WAYS)
