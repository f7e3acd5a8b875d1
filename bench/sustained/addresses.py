"""The time per packet for 100,000 connections from as many addresses, and from one address."""

from __future__ import annotations

import ctypes
import os
import re
import time
from pathlib import Path

from tests.support.daemon import LIMIT_S
from tests.support.waiting import wait_until

from bench.measure import HEADER, Comparison, print_table, round_order
from bench.sustained.pair import Pair
from bench.sustained.traffic import CLIENTS, DATA, OPEN, Connections, Group, Traffic
from relevo.planes.ebpf import syscall
from relevo.planes.registry import pin_directory

ROUNDS = 15
ENABLE_STATS = 32
"""BPF_ENABLE_STATS: the kernel times every program while the returned descriptor is open."""


class _StatsAttr(ctypes.Structure):
    _fields_ = [("type", ctypes.c_uint32)]


def _counters(program: int) -> list[int]:
    """Return the CPU time of this thread, and the run time and run count of a program."""
    text = Path(f"/proc/self/fdinfo/{program}").read_text()
    return [time.thread_time_ns(), *map(int, re.findall(r"run_(?:time_ns|cnt):\s+(\d+)", text))]


def _prepare(pair: Pair, clients: int) -> tuple[Traffic, Connections, int]:
    """Open the connections from ``clients`` addresses. The last result is the descriptor of the XDP program."""
    pair.start("a")
    pair.send_to("a")
    connections = pair.traffic.open(CLIENTS, Group.IDLE, OPEN, clients)
    pair.traffic.finish()
    wait_until(lambda: not pair.sync("a").problem, LIMIT_S, "connection sync is idle")
    (pin,) = pin_directory(pair.daemons["a"].run_dir).glob("programs-*/relevo_xdp")
    return pair.traffic, connections, pair.enter_context(syscall.opened(pin))


def run(forwarding: str) -> None:
    """Each side has its own node, because entries take longer to find if the table has grown after their insertion."""
    rows = [Comparison(name, "ns", "one address", "≤ 1.2") for name in ("with drivers and endpoints", "XDP program")]
    with Pair("ebpf", forwarding) as many, Pair("ebpf", forwarding) as one:
        sides = {"ours": _prepare(many, CLIENTS), "theirs": _prepare(one, 1)}
        one.callback(os.close, syscall.bpf(ENABLE_STATS, _StatsAttr(), "enable statistics"))
        for number in range(ROUNDS):
            for side in round_order(sides, number):
                traffic, connections, program = sides[side]
                before = _counters(program)
                traffic.repeat(connections, Group.PROBE, DATA)
                *times, packets = (new - old for new, old in zip(_counters(program), before, strict=True))
                for row, nanoseconds in zip(rows, times, strict=True):
                    getattr(row, side).values.append(nanoseconds / packets)
        lost = many.traffic.lost(Group.PROBE) + one.traffic.lost(Group.PROBE)
    print_table(f"Time per packet with {forwarding}; {lost} packets were lost", [row.row() for row in rows], HEADER)
