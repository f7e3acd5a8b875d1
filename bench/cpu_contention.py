"""False state transitions at an advert interval of 10 ms while every CPU is busy, compared with keepalived.

One pair of each program runs on its own LAN, at the same time as two busy-loop processes per CPU.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import time
from pathlib import Path

from bench.failover import temporary_pair
from bench.measure import print_table
from relevo.host import libc

INTERVAL_S = 0.01
SECONDS = 600.0


def spin() -> int:
    """Fork a process that keeps one CPU busy, and return its PID."""
    pid = os.fork()
    if pid == 0:
        libc.die_with_parent()
        while True:
            pass
    return pid


def steal_time_s() -> float:
    """Return the steal time (proc(5)): the CPU time that the hypervisor gave to other guests."""
    return int(Path("/proc/stat").read_text().split(maxsplit=9)[8]) / os.sysconf("SC_CLK_TCK")


def main(seconds: float = SECONDS) -> None:
    """Run the benchmark and print the number of transitions for each program."""
    keepalived = shutil.which("keepalived", path=os.environ["PATH"] + ":/usr/sbin") or ""
    pairs = {}
    with contextlib.ExitStack() as stack:
        for program in ("relevo", *(["keepalived"] if keepalived else [])):
            pair = pairs[program] = stack.enter_context(temporary_pair(program, INTERVAL_S))
            for node in pair.nodes:
                node.start()
            pair.wait_for_holder(pair.nodes[0], 15)
        time.sleep(1.0)
        before = {program: pair.logs().count("Entering") for program, pair in pairs.items()}
        busy = [spin() for _ in range(2 * (os.cpu_count() or 1))]
        started, stolen = time.monotonic(), steal_time_s()
        while (remaining := seconds - (time.monotonic() - started)) > 0:
            print(f"  {remaining:.0f} s left", file=sys.stderr)
            time.sleep(min(60.0, remaining))
        stolen = steal_time_s() - stolen
        for pid in busy:
            os.kill(pid, 9)
            os.waitpid(pid, 0)
        rows = [
            [program, f"{seconds:g} s", str(pair.logs().count("Entering") - before[program]), "0"]
            for program, pair in pairs.items()
        ]
    print_table(
        f"Adverts every 10 ms with all CPUs busy ({stolen:.1f} s of steal time)",
        rows,
        ["program", "time", "false transitions", "target"],
    )


if __name__ == "__main__":
    main(float(sys.argv[1]) if len(sys.argv) > 1 else SECONDS)
