"""Two nodes with heartbeats (``directors``) compared with keepalived: split brain, crashes, false takeovers, CPU and memory.

The timers have their defaults, apart from the shortest ``heartbeat_timeout``. Heartbeats use the LAN unless a row mentions the
dedicated link. Every 10 ms, both clients query the VIP for the node's name and both kernels are polled for the VIP.
``python -m bench.split_brain crashes`` runs one part.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from tests.support.processes import find_program, process_tree
from tests.support.two_switch_pair import FILE, POLL_INTERVAL_S, SHORTEST_DETECTION, VIP, VRRP, YIELD, TwoSwitchPair

from bench.measure import print_table, pss

PROGRAMS = ("relevo", "keepalived")
FAULT_S = 12.0
DURATION_S = 3600.0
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


ONE_IN_THREE = "numgen random mod 3 0"
Fault = Callable[[TwoSwitchPair], contextlib.AbstractContextManager[None]]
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


def pair(program: str, heartbeats: str = "lan", settings: str = "", file: str = FILE) -> TwoSwitchPair:
    return TwoSwitchPair(program, heartbeats, f"{SHORTEST_DETECTION}\n{settings}", file)


def splits(program: str) -> dict[str, str]:
    rows = {}
    for settings, faults in SPLITS.items():
        with pair(program, *settings) as rig:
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
    with pair(program) as rig:
        for _ in range(rounds):
            rig.settle()
            with rig.unplugged("a"):
                started = time.monotonic()
                rig.a.kill()
                gaps.append(time.monotonic() - started + max(rig.watch(4.5).gap_s.values()) + POLL_INTERVAL_S)
                rig.hosts["a"].ip(f"address delete {VIP}/24 dev eth0")
            rig.a.start()
    return {f"failover time, {rounds} crashes": f"{statistics.median(gaps):.3f} [{min(gaps):.3f}..{max(gaps):.3f}] s"}


def loss(program: str, seconds: float) -> dict[str, str]:
    with pair(program) as rig:
        rig.settle()
        with rig.dropping("s1 s2", "numgen random mod 100 < 30"):
            time.sleep(seconds)
        return {f"takeovers in {seconds:g} s at 30 % loss": str(rig.takeovers())}


def pauses(program: str, seconds: float) -> dict[str, str]:
    with pair(program) as rig:
        rig.settle()
        count = round(seconds)
        for number in range(count):
            with rig.paused("ab"[number % 2]):
                time.sleep(0.25)
            time.sleep(random.uniform(0.5, 1.0))
        return {f"takeovers in {count} pauses of 250 ms, alternating between a and b": str(rig.takeovers())}


def busy(program: str, seconds: float) -> dict[str, str]:
    with pair(program) as rig, contextlib.ExitStack() as burners:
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
        with pair(program, heartbeats) as rig:
            rig.settle()
            nodes = [process_tree(daemon.process.pid) for daemon in rig.daemons.values()]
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
    programs = PROGRAMS if find_program("keepalived") else PROGRAMS[:1]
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
