"""Two nodes with heartbeats (``directors``) compared with keepalived: split brain, crashes, false takeovers, CPU and memory.

    client 1 ─┬─ switch 1 ── trunk ── switch 2 ─┬─ client 2
              a (priority 150)   ┄┄ link ┄┄┄    b (100)

The timers have their defaults. Heartbeats use the LAN unless a row mentions the dedicated link. Every 10 ms, both clients query
the VIP for the node's name and both kernels are polled for the VIP. ``python -m bench.split_brain crashes`` runs one part.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import shutil
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.support.processes import process_tree

from bench.measure import print_table, pss
from relevo.host.network.addresses import AddressTable
from relevo.host.network.netlink import ROUTE, NetlinkSocket
from relevo.lab.namespaces import NetworkNamespaces
from relevo.wire.netlink import ACKED_REQUEST, attribute, message

PROGRAMS = ("relevo", "keepalived")
VIP = "10.71.0.9"
PATH = os.environ["PATH"] + ":/usr/sbin"
POLL_INTERVAL_S = 0.01
FAULT_S = 12.0
DURATION_S = 3600.0
PORTS = {"a": ("s1", 1), "b": ("s2", 2), "c1": ("s1", 51), "c2": ("s2", 52)}
FILE = """global_defs {{
    {directors}
}}
vrrp_instance V {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    virtual_ipaddress {{
        10.71.0.9/24
    }}
}}
"""
FAST = FILE.replace("    priority", "    version 3\n    advert_int 0.1\n    priority")
INSIDE = """vrrp_instance INSIDE {{
    interface eth1
    virtual_router_id 52
    priority {priority}
    virtual_ipaddress {{
        10.72.0.9/24
    }}
}}
vrrp_sync_group G {{
    group {{
        V
        INSIDE
    }}
}}
"""
RTM_SETLINK, IFLA_PROTINFO = 19, 12
DISABLED, FORWARDING = 0, 3
"""Bridge port states. The attached host keeps its carrier in both."""


def _program(name: str) -> str:
    return shutil.which(name, path=PATH) or name


@dataclass
class Observation:
    """The split-brain duration and, for each client, the sequence of nodes that replied and the longest gap."""

    split_brain_s: float = 0.0
    responders: dict[str, str] = field(default_factory=lambda: {"c1": "", "c2": ""})
    gap_s: dict[str, float] = field(default_factory=lambda: {"c1": 0.0, "c2": 0.0})

    @property
    def moves(self) -> int:
        return max(len(responders.removeprefix("a")) for responders in self.responders.values())


class Rig:
    """The network, with ``program`` on both nodes. ``heartbeats`` selects the heartbeat path: ``lan``, ``cable`` or none."""

    def __init__(self, program: str, heartbeats: str = "lan", extra_config: str = "", file: str = FILE) -> None:
        self.program, self.namespaces, self.daemons = program, NetworkNamespaces(), dict[str, subprocess.Popen]()
        self.directory = Path(tempfile.mkdtemp(prefix="splits-"))
        self.directory.chmod(0o755)
        self._early_takeovers = 0
        self._build_network()
        key = self.directory / "key"
        key.touch(0o600)
        key.write_text(os.urandom(32).hex())
        net = "10.72.0" if heartbeats == "cable" else "10.71.0"
        directors = (
            f"directors {net}.1 {net}.2\ndirectors_key file:{key}\n{extra_config}" if heartbeats and program == "relevo" else ""
        )
        for name, priority in (("a", 150), ("b", 100)):
            (self.directory / f"{name}.conf").write_text(file.format(directors=directors, priority=priority))
        self.tables, self.sockets, self.switches = {}, {}, {}
        for name in (*PORTS, "s1", "s2"):
            with self.namespaces.inside(name):
                if name not in PORTS:
                    self.switches[name] = NetlinkSocket(ROUTE)
                    continue
                self.tables[name] = AddressTable()
                self.sockets[name] = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
                self.sockets[name].bind(("", 80))

    def _build_network(self) -> None:
        for name in (*PORTS, "s1", "s2"):
            self.namespaces.create(name)
        path = {name: f"/proc/{os.getpid()}/fd/{self.namespaces.descriptor(name)}" for name in (*PORTS, "s2")}
        for switch in ("s1", "s2"):
            self.ip(switch, "link add br0 up type bridge mcast_snooping 0")
        self.ip("s1", f"link add trunk type veth peer name trunk netns {path['s2']}")
        for switch in ("s1", "s2"):
            self.ip(switch, "link set trunk master br0 up")
        for name, (switch, number) in PORTS.items():
            self.ip(switch, f"link add to-{name} master br0 up type veth peer name eth0 netns {path[name]}")
            self.ip(name, "link set lo up", f"address add 10.71.0.{number}/24 dev eth0", "link set eth0 up")
        self.ip("a", f"link add eth1 type veth peer name eth1 netns {path['b']}")
        for number, name in enumerate("ab", 1):
            self.ip(name, f"address add 10.72.0.{number}/24 dev eth1", "link set eth1 up")

    def ip(self, namespace: str, *commands: str) -> None:
        with self.namespaces.inside(namespace):
            subprocess.run([_program("ip"), "-batch", "-"], input="\n".join(commands), text=True, check=True)

    def nft(self, namespace: str, rules: str) -> None:
        with self.namespaces.inside(namespace):
            subprocess.run([_program("nft"), "-f", "-"], input=rules, text=True, check=True)

    @contextlib.contextmanager
    def dropping(self, namespaces: str, match: str) -> Iterator[None]:
        """Drop matching packets: on a switch those that leave by the trunk, on a node the incoming ones."""
        for namespace in namespaces.split():
            family, hook, direction = (
                ("bridge", "forward", 'oifname "trunk"') if namespace in self.switches else ("inet", "input", "")
            )
            self.nft(
                namespace, f"table {family} f {{ chain c {{ type filter hook {hook} priority 0; {direction} {match} drop; }}; }}"
            )
        yield
        for namespace in namespaces.split():
            self.nft(namespace, "flush ruleset")

    @contextlib.contextmanager
    def unplugged(self, name: str) -> Iterator[None]:
        self._set_port(name, DISABLED)
        yield
        self._set_port(name, FORWARDING)

    def _set_port(self, name: str, state: int) -> None:
        """Set the port state like ``bridge link set … state``, but without the delay of starting a program."""
        with self.namespaces.inside(PORTS[name][0]):
            link = struct.pack("=BxHiII", socket.AF_BRIDGE, 0, socket.if_nametoindex(f"to-{name}"), 0, 0)
        self.switches[PORTS[name][0]].exchange(
            message(RTM_SETLINK, ACKED_REQUEST, 1, link + attribute(IFLA_PROTINFO, bytes((state,)))), 1
        )

    @contextlib.contextmanager
    def stalled(self, name: str) -> Iterator[None]:
        os.killpg(self.daemons[name].pid, signal.SIGSTOP)
        yield
        os.killpg(self.daemons[name].pid, signal.SIGCONT)

    @contextlib.contextmanager
    def paused(self, name: str) -> Iterator[None]:
        with self.stalled(name), self.unplugged(name):
            yield

    def start(self, name: str) -> None:
        stem = self.directory / name
        if self.program == "relevo":
            argv = [sys.executable, "-m", "relevo", "run", "--run-dir", f"{stem}.run", "--state-dir", f"{stem}.state"]
        else:  # a killed keepalived leaves its PID files behind and does not start while they exist
            argv = [_program("keepalived"), "-nP", "-p", f"{stem}{time.time()}.pid", "-r", f"{stem}{time.time()}.vrrp"]
        with self.namespaces.inside(name), open(f"{stem}.log", "a") as log:
            self.daemons[name] = subprocess.Popen([*argv, "-l", "-f", f"{stem}.conf"], stdout=log, stderr=log, process_group=0)

    def kill(self, name: str) -> None:
        daemon = self.daemons.pop(name)
        os.killpg(daemon.pid, signal.SIGKILL)  # one call, so that no worker shuts down gracefully or is only paused for a while
        daemon.wait()

    def holders(self) -> str:
        return "".join(name for name in "ab" if any(a.set.address == VIP for a in self.tables[name].addresses({})))

    def takeovers(self) -> int:
        """Return b's takeovers since the pair settled. Earlier ones are excluded, because b may start first on a busy host."""
        return (self.directory / "b.log").read_text().count("(V) Entering MASTER STATE") - self._early_takeovers

    def _logs(self) -> str:
        return "\n".join(log.read_text()[-3000:] for log in sorted(self.directory.glob("*.log")))

    def problems(self, name: str) -> str:
        argv = [sys.executable, "-m", "relevo", "status", "--problems", "--run-dir", f"{self.directory / name}.run"]
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout

    def watch(self, seconds: float) -> Observation:
        observation, started = Observation(), time.monotonic()
        last_at, now = dict.fromkeys(observation.responders, started), started
        while now < started + seconds:
            for name in ("c1", "c2", "a", "b", "c1", "c2"):
                with contextlib.suppress(OSError):  # no datagram is pending, or no node holds the VIP
                    self._poll_socket(name, observation, last_at, now)
            time.sleep(POLL_INTERVAL_S)
            before, now = now, time.monotonic()
            observation.split_brain_s += (now - before) * (self.holders() == "ab")
            observation.gap_s = {name: max(gap_s, before - last_at[name]) for name, gap_s in observation.gap_s.items()}
        return observation

    def _poll_socket(self, name: str, observation: Observation, last_at: dict[str, float], now: float) -> None:
        sock = self.sockets[name]
        if name in observation.responders:
            sock.sendto(b"?", (VIP, 80))
        while True:
            data, source = sock.recvfrom(8)
            if name in observation.responders:
                last_at[name] = now
                observation.responders[name] += data.decode() * (not observation.responders[name].endswith(data.decode()))
            else:
                sock.sendto(name.encode(), source)

    def settle(self, wait_s: float = 6.0) -> None:
        """Wait until only a holds the VIP and, by default, until its second burst of gratuitous ARP is over."""
        deadline = time.monotonic() + 60
        while self.holders() != "a" or len(self.daemons) < 2 or "Entering" not in (self.directory / "b.log").read_text():
            assert time.monotonic() < deadline, f"{self.program}: the VIP is held by '{self.holders()}'\n{self._logs()}"
            time.sleep(0.05)
        for client in ("c1", "c2"):
            self.ip(client, "neighbour flush all")
        self.watch(wait_s + random.random())
        self._early_takeovers += self.takeovers()

    def __enter__(self) -> Rig:
        for name in "ab":
            self.start(name)
        return self

    def __exit__(self, *_: object) -> None:
        for name in list(self.daemons):
            self.kill(name)
        for opened in (*self.tables.values(), *self.sockets.values(), *self.switches.values(), self.namespaces):
            opened.close()
        shutil.rmtree(self.directory)


YIELD = "witness 10.71.0.52\nno_quorum_policy yield"
VRRP = "ip protocol 112"
ONE_IN_THREE = "numgen random mod 3 0"
Fault = Callable[[Rig], contextlib.AbstractContextManager[None]]
SPLITS: dict[tuple[str, ...], dict[str, Fault]] = {
    ("lan", ""): {
        "only multicast is lost": lambda rig: rig.dropping("s1 s2", "ip daddr 224.0.0.0/4"),
        "a firewall at b drops VRRP": lambda rig: rig.dropping("b", VRRP),
        "firewalls at both nodes drop VRRP": lambda rig: rig.dropping("a b", VRRP),
        "a firewall at b drops all packets": lambda rig: rig.dropping("b", ""),
        "firewalls at both nodes drop heartbeats": lambda rig: rig.dropping("a b", "udp dport 8850"),
        "packets from a's switch to b's are lost": lambda rig: rig.dropping("s1", ""),
        "packets from b's switch to a's are lost": lambda rig: rig.dropping("s2", ""),
        "one third of all packets is lost": lambda rig: rig.dropping("s1 s2", ONE_IN_THREE),
        "b's host is paused": lambda rig: rig.paused("b"),
        "a's host is paused": lambda rig: rig.paused("a"),
        "a's daemon is paused": lambda rig: rig.stalled("a"),
        "the trunk fails": lambda rig: rig.dropping("s1 s2", ""),
    },
    ("lan", "", FAST): {"one third is lost; advert_int 0.1": lambda rig: rig.dropping("s1 s2", ONE_IN_THREE)},
    ("lan", YIELD): {
        "the trunk fails; yield, client 2 as witness": lambda rig: rig.dropping("s1 s2", ""),
        "a's host is paused; yield": lambda rig: rig.paused("a"),
        "a's daemon is paused; yield": lambda rig: rig.stalled("a"),
    },
    ("cable", ""): {
        "the trunk fails; dedicated link": lambda rig: rig.dropping("s1 s2", ""),
        "a's switch port fails; dedicated link": lambda rig: rig.unplugged("a"),
        "b's switch port fails; dedicated link": lambda rig: rig.unplugged("b"),
    },
    ("cable", "witness 10.71.0.52", FILE + INSIDE): {
        "a's switch port fails; dedicated link, sync group, witness": lambda rig: rig.unplugged("a")
    },
}


def splits(program: str) -> dict[str, str]:
    rows = {}
    for settings, faults in SPLITS.items():
        with Rig(program, *settings) as rig:
            for name, fault in faults.items():
                rig.settle()
                with fault(rig):
                    observation = rig.watch(FAULT_S)
                rows[name] = (
                    f"split brain {observation.split_brain_s:.2f} s + {rig.watch(2).split_brain_s:.2f} s after, "
                    f"{observation.moves} moves"
                )
                print(f"  {program}, {name}: {rows[name]}; {observation}", file=sys.stderr)
    return rows


def crashes(program: str, rounds: int = 30) -> dict[str, str]:
    gaps = []
    with Rig(program) as rig:
        for _ in range(rounds):
            rig.settle()
            with rig.unplugged("a"):
                started = time.monotonic()
                rig.kill("a")
                gaps.append(time.monotonic() - started + max(rig.watch(4.5).gap_s.values()) + POLL_INTERVAL_S)
                rig.ip("a", f"address delete {VIP}/24 dev eth0")
            rig.start("a")
    return {f"failover time, {rounds} crashes": f"{statistics.median(gaps):.3f} [{min(gaps):.3f}..{max(gaps):.3f}] s"}


def loss(program: str, seconds: float) -> dict[str, str]:
    with Rig(program) as rig:
        rig.settle()
        with rig.dropping("s1 s2", "numgen random mod 100 < 30"):
            time.sleep(seconds)
        return {f"takeovers in {seconds:g} s at 30 % loss": str(rig.takeovers())}


def pauses(program: str, seconds: float) -> dict[str, str]:
    with Rig(program) as rig:
        rig.settle()
        count = round(seconds)
        for number in range(count):
            with rig.paused("ab"[number % 2]):
                time.sleep(0.25)
            time.sleep(random.uniform(0.5, 1.0))
        return {f"takeovers in {count} pauses of 250 ms, alternating between a and b": str(rig.takeovers())}


def busy(program: str, seconds: float) -> dict[str, str]:
    with Rig(program) as rig, contextlib.ExitStack() as burners:
        rig.settle()
        for _ in range(os.cpu_count() or 1):
            burners.callback(burners.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"])).kill)
        time.sleep(seconds)
        return {f"takeovers in {seconds:g} s with all CPUs busy": str(rig.takeovers())}


def cost(program: str, seconds: float = 60.0) -> dict[str, str]:
    def spent_s(pids: list[int]) -> float:
        return sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in pids) / 1e9

    rows = {}
    for heartbeats in ("lan", ""):
        with Rig(program, heartbeats) as rig:
            rig.settle()
            nodes = [process_tree(daemon.pid) for daemon in rig.daemons.values()]
            before = [spent_s(pids) for pids in nodes]
            time.sleep(seconds)
            shares = [f"{100 * (spent_s(pids) - spent) / seconds:.2f} %" for pids, spent in zip(nodes, before, strict=True)]
            megabytes = max(sum(map(pss, pids)) for pids in nodes) / 1e6
            rows[f"CPU of master and backup, PSS; {'with' if heartbeats else 'without'} heartbeats"] = (
                f"{', '.join(shares)}, {megabytes:.0f} MB"
            )
    return rows


def _set_realtime_priority() -> None:
    """Use real-time priority, so that scheduling delays do not count as a gap. The daemons do not inherit it."""
    with contextlib.suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(1))


def main(duration_s: float = DURATION_S, rounds: int = 30, only: tuple[str, ...] = ()) -> None:
    parts = {"splits": splits, "crashes": partial(crashes, rounds=rounds), "cost": cost}
    parts |= {part.__name__: partial(part, seconds=duration_s) for part in (loss, pauses, busy)}
    programs = PROGRAMS if shutil.which("keepalived", path=PATH) else PROGRAMS[:1]
    with ProcessPoolExecutor(len(programs), initializer=_set_realtime_priority) as pool:
        for name in only or parts:
            results = list(pool.map(parts[name], programs))
            print_table(name, [[row, *(result[row] for result in results)] for row in results[0]], ["", *programs])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", nargs="*", help="splits, crashes, cost, loss, pauses or busy")
    parser.add_argument("--seconds", type=float, default=DURATION_S, help="duration of each of loss, pauses and busy")
    arguments = parser.parse_args()
    main(arguments.seconds, only=tuple(arguments.part))
