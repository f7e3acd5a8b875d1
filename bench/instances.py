"""1 000 VRRP instances on one interface, compared with keepalived: CPU time as master and as backup, and takeover time.

Instances on one interface can share a VRID if their multicast groups differ.
"""

from __future__ import annotations

import sys
import time

from tests.interop.pair import VrrpNode, VrrpPair
from tests.support.processes import find_program
from tests.support.waiting import wait_until

from bench.advert_flood import director_cpu_s
from bench.failover import temporary_pair
from bench.measure import HEADER, Comparison, print_table, save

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


def vip_count(node: VrrpNode) -> int:
    """Return the number of VIPs that a node holds."""
    return node.host.run("ip", "-4", "-o", "address", "show", "dev", "eth0").count(" 10.1")


def wait_for_all(pair: VrrpPair, node: VrrpNode, count: int) -> float:
    def describe() -> str:
        return f"{node.name} has {count} addresses; it has {vip_count(node)}\n{pair.logs()[-2000:]}"

    return wait_until(lambda: vip_count(node) >= count, TIMEOUT_S, describe, interval_s=0.02)


def cpu_ms_per_s(node: VrrpNode) -> float:
    """Return the CPU time in ms per second."""
    before = director_cpu_s(node.process.pid)
    time.sleep(SECONDS)
    return 1000 * (director_cpu_s(node.process.pid) - before) / SECONDS


def measure(name: str, count: int) -> tuple[float, float, float]:
    with temporary_pair(name, 1) as pair:
        for node, priority in zip(pair.nodes, (150, 100), strict=True):
            node.file.write_text(configuration(priority, count))
        high, low = pair.nodes
        high.start()
        wait_for_all(pair, high, count)
        low.start()
        time.sleep(8.0)  # wait for the second burst of gratuitous ARP
        master, backup = cpu_ms_per_s(high), cpu_ms_per_s(low)
        assert vip_count(low) == 0, f"{name}: the backup holds VIPs"
        pair.crash(high)
        return master, backup, wait_for_all(pair, low, count)


def main(rounds: int = 3, count: int = COUNT) -> None:
    keepalived = find_program("keepalived")
    if keepalived is None:
        print("instances: keepalived is not installed; nothing to compare with", file=sys.stderr)
        return
    cases = (("master", "ms/s", "≤ 2.0"), ("backup", "ms/s", "≤ 2.0"), ("takeover time", "s", "≤ 1.5"))
    comparisons = [Comparison(f"{count} instances: {metric}", unit, "keepalived", target) for metric, unit, target in cases]
    for _ in range(rounds):
        for name in ("relevo", "keepalived"):
            for comparison, value in zip(comparisons, measure(name, count), strict=True):
                (comparison.ours if name == "relevo" else comparison.theirs).values.append(value)
    print_table("Many instances on one interface", [comparison.row() for comparison in comparisons], HEADER)
    save("instances", comparisons)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
