"""1 000 VRRP instances on one interface, compared with keepalived: CPU time as master and as backup, and takeover time.

Instances on one interface can share a VRID if their multicast groups differ.
"""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

from tests.interop.pair import Node, Pair
from tests.support.processes import find_program
from tests.support.waiting import wait_until

from bench.advert_flood import director_cpu_s
from bench.measure import HEADER, Comparison, print_table, save
from relevo.config import compile_text

COUNT = 1000
VRIDS_PER_GROUP = 250
"""Instances per multicast group, because a ``virtual_router_id`` is one byte."""
SECONDS = 10.0
TIMEOUT_S = 120.0
INSTANCE = """
vrrp_instance VI_{number} {{
    state BACKUP
    interface eth0
    virtual_router_id {vrid}
    priority {priority}
    version 3
    advert_int 1
    mcast_dst_ip 224.0.1.{group}
    virtual_ipaddress {{
        10.{high}.{low}.1/32
    }}
}}
"""


def configuration(priority: int, count: int) -> str:
    return "".join(
        INSTANCE.format(
            number=number,
            vrid=number % VRIDS_PER_GROUP + 1,
            group=100 + number // VRIDS_PER_GROUP,
            priority=priority,
            high=100 + number // 250,
            low=number % 250,
        )
        for number in range(count)
    )


def vip_count(pair: Pair, node: Node) -> int:
    """Return the number of VIPs that a node holds."""
    with pair.cluster.backend.inside(node.host):
        listed = subprocess.run(["ip", "-4", "-o", "address", "show", "dev", "eth0"], capture_output=True, text=True, check=True)
    return listed.stdout.count(" 10.1")


def wait_for_all(pair: Pair, node: Node, count: int) -> float:
    def describe() -> str:
        return f"{node.program} has {count} addresses; it has {vip_count(pair, node)}\n{pair.logs()[-2000:]}"

    return wait_until(lambda: vip_count(pair, node) >= count, TIMEOUT_S, describe, interval_s=0.02)


def cpu_ms_per_s(pair: Pair, node: Node) -> float:
    """Return the CPU time in ms per second."""
    before = director_cpu_s(pair.cluster, node.host)
    time.sleep(SECONDS)
    return 1000 * (director_cpu_s(pair.cluster, node.host) - before) / SECONDS


def measure(name: str, keepalived: str, count: int) -> tuple[float, float, float]:
    pair = Pair((name, name), version=3, interval=1, keepalived=keepalived)
    try:
        for node, priority in zip(pair.nodes, (150, 100), strict=True):
            text = configuration(priority, count)
            Path(node.conf).write_text(text)
            node.host.configuration = compile_text(text, node.conf).configuration
        high, low = pair.nodes
        pair.start(high)
        wait_for_all(pair, high, count)
        pair.start(low)
        time.sleep(8.0)  # wait for the second burst of gratuitous ARP
        master, backup = cpu_ms_per_s(pair, high), cpu_ms_per_s(pair, low)
        assert vip_count(pair, low) == 0, f"{name}: the backup holds VIPs"
        pair.crash(high)
        return master, backup, wait_for_all(pair, low, count)
    finally:
        pair.close()


def main(rounds: int = 3, count: int = COUNT) -> None:
    keepalived = find_program("keepalived")
    if keepalived is None:
        print("instances: keepalived is not installed; nothing to compare with", file=sys.stderr)
        return
    cases = (("master", "ms/s", "≤ 2.0"), ("backup", "ms/s", "≤ 2.0"), ("takeover time", "s", "≤ 1.5"))
    comparisons = [Comparison(f"{count} instances: {metric}", unit, "keepalived", target) for metric, unit, target in cases]
    for _ in range(rounds):
        for name in ("relevo", "keepalived"):
            for comparison, value in zip(comparisons, measure(name, keepalived, count), strict=True):
                (comparison.ours if name == "relevo" else comparison.theirs).values.append(value)
    print_table("Many instances on one interface", [comparison.row() for comparison in comparisons], HEADER)
    save("instances", comparisons)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
