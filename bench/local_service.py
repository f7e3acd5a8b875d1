"""A VIP in front of HAProxy with the guide's file, compared with keepalived and curl.

outages   the time without service when the master's HAProxy is killed or hangs, its host crashes or its daemon stops, with the
          file of ``relevo init``; also a crash with synced real servers. Both programs run at the same time, at random phases.
cost      the memory and CPU time of a master, with its scripts; the programs run at the same time, with the same interval
load      whether the VIP moves while one CPU, on which everything runs, is saturated, and HAProxy reloads every 10 s

keepalived before 2.3 reads the interval 0.2 as 1 s, so give a newer one for ``cost`` with ``--keepalived``.

    python -m bench.local_service [--rounds N] [--minutes N] [--keepalived PATH] [outages|cost|load ...]
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.interop.recommended_differential import catalogue
from tests.interop.recommended_differential.rules import describe, violations
from tests.interop.recommended_differential.run import Trial, run_trials
from tests.netns.local_service_rig import LocalServiceSite
from tests.support.site import VIP, Node

from bench.measure import print_table, pss

KEEPALIVED = """
global_defs {{
    script_user root
    enable_script_security
}}
vrrp_script haproxy {{
    script "/usr/bin/curl -sf --noproxy * -m {timeout_s} -o /dev/null http://127.0.0.1/health"
    interval {interval_s}
    timeout {timeout_s}
    fall {fall}
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    nopreempt
    virtual_ipaddress {{
        {vip}/24
    }}
    track_script {{
        haproxy
    }}
}}
"""
SAME_TIMERS = "keepalived, 0.2 s"
PROGRAMS = {
    "Relevo": None,
    "keepalived, 2 s": {"interval_s": 2, "timeout_s": 2, "fall": 2},
    SAME_TIMERS: {"interval_s": 0.2, "timeout_s": 0.7, "fall": 3},
}
FAULTS = {
    "HAProxy is killed": catalogue.killed_service(catalogue.PAIR),
    "HAProxy hangs": catalogue.paused_service(catalogue.PAIR, catalogue.PERMANENT),
    "the host crashes": catalogue.crash(catalogue.PAIR),
    "the daemon stops": catalogue.stopped_daemon(catalogue.PAIR),
}
SYNCED_CRASH = catalogue.crash(catalogue.SYNCED)
ARRIVAL_INTERVAL_S = 0.025
SETTLE_S = 5.0
"""Longer than the time that any of the programs needs to notice a working HAProxy."""
COST_S = 60.0
RELOAD_INTERVAL_S = 10.0
BUSY_PROCESSES = 4


@contextlib.contextmanager
def running(name: str, keepalived: str) -> Iterator[LocalServiceSite]:
    with tempfile.TemporaryDirectory() as directory, LocalServiceSite(Path(directory)) as site:
        for node in site.nodes:
            node.start_haproxy()
        timers = PROGRAMS[name]
        if timers is None:
            site.start()
        for node, priority in zip(site.nodes, (150, 100), strict=True) if timers else ():
            node.file.write_text(KEEPALIVED.format(priority=priority, vip=VIP, **timers))
            pid_files = ("-p", node.directory / "main.pid", "-r", node.directory / "vrrp.pid")
            node.start_program([keepalived, "-n", "-l", "-G", "-P", "-f", node.file, *pid_files])
        site.wait_for_holder()
        yield site


def outages(rounds: int) -> None:
    trials = list(run_trials([*FAULTS.values(), SYNCED_CRASH] * rounds, arrival_interval_s=ARRIVAL_INTERVAL_S))
    rows, sums = [], [0.0, 0.0]
    for fault, scenario in FAULTS.items():
        selected = [trial for trial in trials if trial.scenario == scenario]
        rows.append(outage_row(fault, selected))
        sums = [total + mean for total, mean in zip(sums, mean_waits_s(selected), strict=True)]
    rows.append(["sum of these means", f"{sums[0]:.2f}", f"{sums[1]:.2f}", f"{sums[0] / sums[1]:.2f}", "", ""])
    rows.append(outage_row("crash with synced real servers", [trial for trial in trials if trial.scenario == SYNCED_CRASH]))
    header = ["event", "Relevo", "keepalived", "ratio", "Relevo: reconnect of waiting clients", "Relevo: ended sessions"]
    print_table(f"Seconds without service for new clients: mean and maximum of {rounds} rounds", rows, header)
    for trial in filter(violations, trials):
        print(describe(trial, with_logs=True))


def mean_waits_s(trials: list[Trial]) -> tuple[float, float]:
    return statistics.mean(each.relevo.longest_wait_s for each in trials), statistics.mean(
        each.keepalived.longest_wait_s for each in trials
    )


def outage_row(event: str, trials: list[Trial]) -> list[str]:
    def summary(values: list[float]) -> str:
        return f"{statistics.mean(values):.2f}, {max(values):.2f}" if values else "-"

    ours, theirs = mean_waits_s(trials)
    return [
        event,
        summary([each.relevo.longest_wait_s for each in trials]),
        summary([each.keepalived.longest_wait_s for each in trials]),
        f"{ours / theirs:.2f}",
        summary([each.relevo.reconnect_s for each in trials if each.relevo.reconnect_s is not None]),
        str(sum(each.relevo.ended for each in trials)),
    ]


def processes_of(node: Node) -> list[int]:
    """Return the main process and its lasting children."""
    assert node.process is not None
    pid = node.process.pid
    return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]


def cpu_time_s(pids: list[int]) -> float:
    """Return the CPU time of processes, with that of the children that they have waited for."""
    ticks = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15] for pid in pids)
    return sum(int(each) for fields in ticks for each in fields) / os.sysconf("SC_CLK_TCK")


def cost(keepalived: str) -> None:
    with contextlib.ExitStack() as stack:
        sites = {name: stack.enter_context(running(name, keepalived)) for name in ("Relevo", SAME_TIMERS)}
        time.sleep(SETTLE_S)
        pids = {name: processes_of(site.wait_for_holder()) for name, site in sites.items()}
        before = {name: cpu_time_s(each) for name, each in pids.items()}
        time.sleep(COST_S)
        rows = [
            [name, f"{cpu_time_s(each) - before[name]:.2f}", f"{sum(map(pss, each)) / 2**20:.1f}"] for name, each in pids.items()
        ]
    print_table("Cost of the master", rows, ["program", f"CPU seconds in {COST_S:g} s", "PSS, MiB"])


def load(minutes: float) -> None:
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})  # all programs inherit it
    with running("Relevo", "") as site:
        for _ in range(BUSY_PROCESSES):
            site.client.start([sys.executable, "-c", "while True: pass"])
        reloads = round(minutes * 60 / RELOAD_INTERVAL_S)
        for _ in range(reloads):
            for node in site.nodes:
                node.reload_haproxy()
            time.sleep(RELOAD_INTERVAL_S)
        moves = sum(node.snapshot().vrrp.instances[0].became_master for node in site.nodes) - 1
        failures = sum(node.log().count("VRRP_Script(haproxy) failed") for node in site.nodes)
    row = [f"{minutes:g}", str(reloads), str(failures), str(moves)]
    print_table("With a saturated CPU", [row], ["minutes", "reloads of each HAProxy", "failed trackers", "moves of the VIP"])


def main(parts: tuple[str, ...] = (), rounds: int = 20, minutes: float = 30.0, keepalived: str = "keepalived") -> None:
    if "outages" in parts or not parts:
        outages(rounds)
    if "cost" in parts or not parts:
        cost(keepalived)
    if "load" in parts or not parts:
        cpus = os.sched_getaffinity(0)
        try:
            load(minutes)
        finally:
            os.sched_setaffinity(0, cpus)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--keepalived", default="keepalived")
    arguments = parser.parse_args()
    main(tuple(arguments.parts), arguments.rounds, arguments.minutes, arguments.keepalived)
