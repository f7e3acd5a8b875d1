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

from bench.measure import pids_of, pss, show
from relevo.host.network.addresses import AddressTable
from relevo.host.network.netlink import ROUTE, NetlinkSocket
from relevo.lab.namespaces import NetworkNamespaces
from relevo.wire.netlink import ASK, attribute, message

PROGRAMS = ("relevo", "keepalived")
VIP = "10.71.0.9"
PATH = os.environ["PATH"] + ":/usr/sbin"
STEP_S = 0.01
FAULT_S = 12.0
CALM_S = 3600.0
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
class Seen:
    """The split-brain duration and, for each client, the sequence of nodes that replied and the longest gap."""

    two_s: float = 0.0
    turns: dict[str, str] = field(default_factory=lambda: {"c1": "", "c2": ""})
    gap_s: dict[str, float] = field(default_factory=lambda: {"c1": 0.0, "c2": 0.0})

    @property
    def moves(self) -> int:
        return max(len(turns.removeprefix("a")) for turns in self.turns.values())


class Rig:
    """The network, with ``program`` on both nodes. ``beats`` selects the heartbeat path: ``lan``, ``cable`` or none."""

    def __init__(self, program: str, beats: str = "lan", more: str = "", file: str = FILE) -> None:
        self.program, self.spaces, self.daemons = program, NetworkNamespaces(), dict[str, subprocess.Popen]()
        self.folder = Path(tempfile.mkdtemp(prefix="splits-"))
        self.folder.chmod(0o755)
        self._early_takeovers = 0
        self._wire()
        key = self.folder / "key"
        key.touch(0o600)
        key.write_text(os.urandom(32).hex())
        net = "10.72.0" if beats == "cable" else "10.71.0"
        directors = f"directors {net}.1 {net}.2\ndirectors_key file:{key}\n{more}" if beats and program == "relevo" else ""
        for name, priority in (("a", 150), ("b", 100)):
            (self.folder / f"{name}.conf").write_text(file.format(directors=directors, priority=priority))
        self.tables, self.sockets, self.switches = {}, {}, {}
        for name in (*PORTS, "s1", "s2"):
            with self.spaces.inside(name):
                if name not in PORTS:
                    self.switches[name] = NetlinkSocket(ROUTE)
                    continue
                self.tables[name] = AddressTable()
                self.sockets[name] = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
                self.sockets[name].bind(("", 80))

    def _wire(self) -> None:
        for name in (*PORTS, "s1", "s2"):
            self.spaces.make(name)
        path = {name: f"/proc/{os.getpid()}/fd/{self.spaces.descriptor(name)}" for name in (*PORTS, "s2")}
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

    def ip(self, space: str, *commands: str) -> None:
        with self.spaces.inside(space):
            subprocess.run([_program("ip"), "-batch", "-"], input="\n".join(commands), text=True, check=True)

    def nft(self, space: str, rules: str) -> None:
        with self.spaces.inside(space):
            subprocess.run([_program("nft"), "-f", "-"], input=rules, text=True, check=True)

    @contextlib.contextmanager
    def dropping(self, spaces: str, match: str) -> Iterator[None]:
        """Drop matching packets: on a switch those that leave by the trunk, on a node the incoming ones."""
        for space in spaces.split():
            family, hook, way = ("bridge", "forward", 'oifname "trunk"') if space in self.switches else ("inet", "input", "")
            self.nft(space, f"table {family} f {{ chain c {{ type filter hook {hook} priority 0; {way} {match} drop; }}; }}")
        yield
        for space in spaces.split():
            self.nft(space, "flush ruleset")

    @contextlib.contextmanager
    def unplugged(self, name: str) -> Iterator[None]:
        self._set_port(name, DISABLED)
        yield
        self._set_port(name, FORWARDING)

    def _set_port(self, name: str, state: int) -> None:
        """Set the port state like ``bridge link set … state``, but without the delay of starting a program."""
        with self.spaces.inside(PORTS[name][0]):
            link = struct.pack("=BxHiII", socket.AF_BRIDGE, 0, socket.if_nametoindex(f"to-{name}"), 0, 0)
        self.switches[PORTS[name][0]].converse(message(RTM_SETLINK, ASK, 1, link + attribute(IFLA_PROTINFO, bytes((state,)))), 1)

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
        stem = self.folder / name
        if self.program == "relevo":
            argv = [sys.executable, "-m", "relevo", "run", "--run-dir", f"{stem}.run", "--state-dir", f"{stem}.state"]
        else:  # a killed keepalived leaves its PID files behind and does not start while they exist
            argv = [_program("keepalived"), "-nP", "-p", f"{stem}{time.time()}.pid", "-r", f"{stem}{time.time()}.vrrp"]
        with self.spaces.inside(name), open(f"{stem}.log", "a") as log:
            self.daemons[name] = subprocess.Popen([*argv, "-l", "-f", f"{stem}.conf"], stdout=log, stderr=log, process_group=0)

    def kill(self, name: str) -> None:
        daemon = self.daemons.pop(name)
        for pid in pids_of(daemon.pid)[::-1]:  # stop all first, the supervisor last, so that no worker shuts down gracefully
            os.kill(pid, signal.SIGSTOP)
        for pid in pids_of(daemon.pid)[::-1]:
            os.kill(pid, signal.SIGKILL)
        daemon.wait()

    def holders(self) -> str:
        return "".join(name for name in "ab" if any(a.set.address == VIP for a in self.tables[name].addresses({})))

    def takeovers(self) -> int:
        """Return b's takeovers since the pair settled. Earlier ones are excluded, because b may start first on a busy host."""
        return (self.folder / "b.log").read_text().count("(V) Entering MASTER STATE") - self._early_takeovers

    def said(self, name: str) -> str:
        argv = [sys.executable, "-m", "relevo", "status", "--problems", "--run-dir", f"{self.folder / name}.run"]
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout

    def watch(self, seconds: float) -> Seen:
        seen, begun = Seen(), time.monotonic()
        last_at, now = dict.fromkeys(seen.turns, begun), begun
        while now < begun + seconds:
            for name in ("c1", "c2", "a", "b", "c1", "c2"):
                with contextlib.suppress(OSError):  # no datagram is pending, or no node holds the VIP
                    self._turn(name, seen, last_at, now)
            time.sleep(STEP_S)
            before, now = now, time.monotonic()
            seen.two_s += (now - before) * (self.holders() == "ab")
            seen.gap_s = {name: max(gap_s, before - last_at[name]) for name, gap_s in seen.gap_s.items()}
        return seen

    def _turn(self, name: str, seen: Seen, last_at: dict[str, float], now: float) -> None:
        sock = self.sockets[name]
        if name in seen.turns:
            sock.sendto(b"?", (VIP, 80))
        while True:
            data, source = sock.recvfrom(8)
            if name in seen.turns:
                last_at[name] = now
                seen.turns[name] += data.decode() * (not seen.turns[name].endswith(data.decode()))
            else:
                sock.sendto(name.encode(), source)

    def settle(self, calm_s: float = 6.0) -> None:
        """Wait until only a holds the VIP and, by default, until its second burst of gratuitous ARP is over."""
        limit = time.monotonic() + 60
        while self.holders() != "a" or len(self.daemons) < 2 or "Entering" not in (self.folder / "b.log").read_text():
            assert time.monotonic() < limit, f"{self.program}: the VIP is held by '{self.holders()}'"
            time.sleep(0.05)
        for client in ("c1", "c2"):
            self.ip(client, "neighbour flush all")
        self.watch(calm_s + random.random())
        self._early_takeovers += self.takeovers()

    def __enter__(self) -> Rig:
        for name in "ab":
            self.start(name)
        return self

    def __exit__(self, *_: object) -> None:
        for name in list(self.daemons):
            self.kill(name)
        for opened in (*self.tables.values(), *self.sockets.values(), *self.switches.values(), self.spaces):
            opened.close()
        shutil.rmtree(self.folder)


YIELD = "witness 10.71.0.52\nno_quorum_policy yield"
VRRP = "ip protocol 112"
THIRD = "numgen random mod 3 0"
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
        "one third of all packets is lost": lambda rig: rig.dropping("s1 s2", THIRD),
        "b's host is paused": lambda rig: rig.paused("b"),
        "a's host is paused": lambda rig: rig.paused("a"),
        "a's daemon is paused": lambda rig: rig.stalled("a"),
        "the trunk fails": lambda rig: rig.dropping("s1 s2", ""),
    },
    ("lan", "", FAST): {"one third is lost; advert_int 0.1": lambda rig: rig.dropping("s1 s2", THIRD)},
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
                    seen = rig.watch(FAULT_S)
                rows[name] = f"split brain {seen.two_s:.2f} s + {rig.watch(2).two_s:.2f} s after, {seen.moves} moves"
                print(f"  {program}, {name}: {rows[name]}; {seen}", file=sys.stderr)
    return rows


def crashes(program: str, rounds: int = 30) -> dict[str, str]:
    gaps = []
    with Rig(program) as rig:
        for _ in range(rounds):
            rig.settle()
            with rig.unplugged("a"):
                begun = time.monotonic()
                rig.kill("a")
                gaps.append(time.monotonic() - begun + max(rig.watch(4.5).gap_s.values()) + STEP_S)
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
    for beats in ("lan", ""):
        with Rig(program, beats) as rig:
            rig.settle()
            nodes = [pids_of(daemon.pid) for daemon in rig.daemons.values()]
            before = [spent_s(pids) for pids in nodes]
            time.sleep(seconds)
            shares = [f"{100 * (spent_s(pids) - spent) / seconds:.2f} %" for pids, spent in zip(nodes, before, strict=True)]
            megabytes = max(sum(map(pss, pids)) for pids in nodes) / 1e6
            rows[f"CPU of master and backup, PSS; {'with' if beats else 'without'} heartbeats"] = (
                f"{', '.join(shares)}, {megabytes:.0f} MB"
            )
    return rows


def _run_first() -> None:
    """Use real-time priority, so that scheduling delays do not count as a gap. The daemons do not inherit it."""
    with contextlib.suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(1))


def main(calm_s: float = CALM_S, rounds: int = 30, only: tuple[str, ...] = ()) -> None:
    parts = {"splits": splits, "crashes": partial(crashes, rounds=rounds), "cost": cost}
    parts |= {part.__name__: partial(part, seconds=calm_s) for part in (loss, pauses, busy)}
    programs = PROGRAMS if shutil.which("keepalived", path=PATH) else PROGRAMS[:1]
    with ProcessPoolExecutor(len(programs), initializer=_run_first) as side_by_side:
        for name in only or parts:
            results = list(side_by_side.map(parts[name], programs))
            show(name, [[row, *(result[row] for result in results)] for row in results[0]], ["", *programs])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", nargs="*", help="splits, crashes, cost, loss, pauses or busy")
    parser.add_argument("--seconds", type=float, default=CALM_S, help="duration of each of loss, pauses and busy")
    arguments = parser.parse_args()
    main(arguments.seconds, only=tuple(arguments.part))
