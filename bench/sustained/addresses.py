"""The time per packet for 100,000 connections from as many addresses, and from one address."""

from __future__ import annotations

import ctypes
import os
import re
import time
from pathlib import Path

from tests.netns.master_change.rig import wait_until

from bench.measure import HEADER, Comparison, print_table, round_order
from bench.sustained.pair import Pair
from bench.sustained.traffic import CLIENTS, DATA, OPEN, Group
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


def run(pair: Pair) -> None:
    pair.start("a")
    pair.send_to("a")
    traffic = pair.traffic
    sets = {"ours": traffic.open(CLIENTS, Group.IDLE, OPEN), "theirs": traffic.open(CLIENTS, Group.IDLE, OPEN, clients=1)}
    traffic.finish()
    wait_until(lambda: not pair.sync("a").problem, "connection sync is idle")
    program = pair.enter_context(syscall.opened(next(pin_directory(pair.directory / "a").glob("programs-*/relevo_xdp"))))
    pair.callback(os.close, syscall.bpf(ENABLE_STATS, _StatsAttr(), "enable statistics"))
    rows = [Comparison(name, "ns", "one address", "≤ 1.2") for name in ("with drivers and endpoints", "XDP program")]
    for number in range(ROUNDS):
        for side in round_order(sets, number):
            before = _counters(program)
            traffic.repeat(sets[side], Group.PROBE, DATA)
            *times, packets = (new - old for new, old in zip(_counters(program), before, strict=True))
            for row, nanoseconds in zip(rows, times, strict=True):
                getattr(row, side).values.append(nanoseconds / packets)
    print_table(f"Time per packet; {traffic.lost(Group.PROBE)} packets were lost", [row.row() for row in rows], HEADER)
