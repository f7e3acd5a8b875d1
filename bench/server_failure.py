"""Time until a failed server is removed, and the client connections that fail meanwhile, compared with keepalived and HAProxy.

Each round has its own service, with NAT, round robin, two servers, and the check timers of the two-node NAT example. One server
fails at a random moment: it either refuses connections or becomes silent. The load balancer's log gives the time of its removal.
Rounds overlap, and the programs run at the same time in separate namespaces, because the rounds mostly wait. On a host without
IPVS, the programs that need it run in a user-mode kernel.

    python -m bench.server_failure [--rounds N] [--seed N] [PROGRAM ...]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import random
import re
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import IO

import msgspec
from tests.support.kernel import ROOT, run_with_ipvs
from tests.support.processes import find_program

from bench.forwarding import enable_ip_forwarding
from bench.forwarding_paths import has_ipvs
from bench.measure import print_table, save
from bench.rig import SERVERS, VIP, RoutedNetwork
from bench.steady_load import TIMEOUT_S, Server, connecting
from relevo.host.processes.privileges import raise_descriptor_limit
from relevo.lab.namespaces import mount_private_bpffs
from relevo.model import Endpoint

PROGRAMS = ("keepalived", "ebpf", "proxy", "haproxy", "ipvs")
"""The other programs, and Relevo's data planes."""
FAULTS = {"refusing": Server.close, "silent": Server.silence}
RATE = 100
DELAY_LOOP_S = 30
CONNECT_TIMEOUT_S = 3
"""Timeout of the checks. A client connection that takes longer also counts as failed."""
FIRST_PORT = 10_000
STARTUP_S = 35.0
"""Time for a program to start and to run every check once."""
SPACING_S = 5.0
"""Interval between the starts of rounds. It keeps the total load within the capacity of a user-mode kernel."""
MARGIN_S = 2.0
"""Duration of the load before the failure and after the removal."""
REMOVAL_TIMEOUT_S = 60.0
REMOVAL = re.compile(rf"Removing service \[{SERVERS[0]}\]:tcp:(\d+) |Server port-(\d+)/first is DOWN")
"""The log line of keepalived and Relevo, or that of HAProxy."""
HAPROXY_DEFAULTS = f"""
global
  maxconn 4000
  nbthread 1
defaults
  mode tcp
  balance roundrobin
  option redispatch 1
  timeout connect {CONNECT_TIMEOUT_S}s
  timeout check {CONNECT_TIMEOUT_S}s
  timeout client 60s
  timeout server 60s
  default-server check inter {DELAY_LOOP_S}s fastinter 1s fall 2 observe layer4
"""
"""``fastinter`` and ``fall`` equal the defaults of TCP_CHECK: one retry after one second."""


class Round(msgspec.Struct):
    """The result of one failure."""

    fault: str
    removed_s: float
    failed: int
    served_late: int
    """The failed connections that were served after the timeout."""
    opened: int


def keepalived_conf(ports: Sequence[int]) -> str:
    check = f"TCP_CHECK {{\n connect_timeout {CONNECT_TIMEOUT_S}\n }}"
    return "".join(
        f"virtual_server {VIP} {port} {{\n delay_loop {DELAY_LOOP_S}\n lb_algo rr\n lb_kind NAT\n protocol TCP\n"
        + "".join(f"real_server {address} {port} {{\n {check}\n }}\n" for address in SERVERS)
        + "}\n"
        for port in ports
    )


def haproxy_conf(ports: Sequence[int]) -> str:
    return HAPROXY_DEFAULTS + "".join(
        f"listen port-{port}\n  bind {VIP}:{port}\n  server first {SERVERS[0]}:{port}\n  server second {SERVERS[1]}:{port}\n"
        for port in ports
    )


def start(rig: RoutedNetwork, name: str, ports: Sequence[int]) -> IO[bytes]:
    """Start a program with one service on each port, and return its log."""
    here, file = rig.directory, rig.directory / "conf"
    if name == "haproxy":
        file.write_text(haproxy_conf(ports))
        argv = [find_program(name), "-db", "-f", file]
    elif name == "keepalived":
        file.write_text(keepalived_conf(ports))
        argv = [find_program(name), "-C", "-n", "-l", "-G", "-f", file, "-p", here / "pid", "-c", here / "checker.pid"]
    else:
        file.write_text(f"global_defs {{\n data_plane {name}\n}}\n" + keepalived_conf(ports))
        argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", file, "--run-dir", here / "run", "--state-dir", here / "state"]
    log = rig.start("director", [*map(str, argv)], output=subprocess.PIPE).stdout
    assert log is not None
    return log


async def watch_removals(log: IO[bytes], removed: dict[int, asyncio.Event]) -> None:
    """Set the event of a port when the log reports the removal of its first server."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), log)
    async for line in reader:
        if match := REMOVAL.search(line.decode()):
            removed[int(match[1] or match[2])].set()


async def run_round(rig: RoutedNetwork, port: int, fault: str, delay_s: float, removed: asyncio.Event) -> Round:
    first, _ = (Server(partial(rig.inside, f"server-{n}"), Endpoint(address, port)) for n, address in enumerate(SERVERS, 1))
    await asyncio.sleep(delay_s)
    async with connecting(partial(rig.inside, "client"), Endpoint(VIP, port), RATE) as outcomes:
        await asyncio.sleep(MARGIN_S)
        assert outcomes.served_s and not outcomes.unserved and not removed.is_set(), f"port {port} failed before its round"
        FAULTS[fault](first)
        failed_at = time.monotonic()
        await asyncio.wait_for(removed.wait(), REMOVAL_TIMEOUT_S)
        removed_s = time.monotonic() - failed_at
        await asyncio.sleep(MARGIN_S)
    late = sum(seconds > CONNECT_TIMEOUT_S for seconds in outcomes.served_s)
    return Round(fault, removed_s, outcomes.unserved + late, late, outcomes.opened)


async def run_rounds(rig: RoutedNetwork, name: str, rounds: int, seed: int) -> list[Round]:
    faults = dict(enumerate([*FAULTS] * rounds, FIRST_PORT))
    removed: dict[int, asyncio.Event] = defaultdict(asyncio.Event)
    moments = random.Random(seed)
    tasks = []
    for number, (port, fault) in enumerate(faults.items()):
        delay_s = STARTUP_S + number * SPACING_S + moments.uniform(0, DELAY_LOOP_S)
        tasks.append(asyncio.create_task(run_round(rig, port, fault, delay_s, removed[port])))
    await asyncio.sleep(0)  # the servers listen before the first check
    watcher = asyncio.create_task(watch_removals(start(rig, name, [*faults]), removed))
    results = await asyncio.gather(*tasks)
    watcher.cancel()
    return results


def measure_here(name: str, rounds: int, seed: int) -> list[Round]:
    raise_descriptor_limit()
    mount_private_bpffs()
    with contextlib.closing(RoutedNetwork(big=False)) as rig:
        enable_ip_forwarding(rig)
        return asyncio.run(run_rounds(rig, name, rounds, seed))


def measure(name: str, rounds: int, seed: int) -> list[Round]:
    """Measure a program in another process, or in a user-mode kernel if it needs IPVS and the host has none."""
    argv = [sys.executable, "-m", "bench.server_failure", "--child", f"--rounds={rounds}", f"--seed={seed}", name]
    if name in ("keepalived", "ipvs") and not has_ipvs():
        result = run_with_ipvs(argv)
        assert result.status == 0, result.output
        output = result.output
    else:
        output = subprocess.run(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    return msgspec.json.decode(output.splitlines()[-1], type=list[Round])


def rows_of(results: dict[str, list[Round]], fault: str) -> list[list[str]]:
    selected = {name: [each for each in rounds if each.fault == fault] for name, rounds in results.items()}
    baseline = sum(each.failed for each in selected.get("keepalived", ()))
    rows = []
    for name, rounds in selected.items():
        times, failed = [each.removed_s for each in rounds], sum(each.failed for each in rounds)
        rows.append(
            [
                name,
                f"{statistics.median(times):.2f} s",
                f"{max(times):.2f} s",
                f"{failed:,} of {sum(each.opened for each in rounds):,}",
                f"{failed / baseline:.3f}" if baseline else "-",
                f"{sum(each.served_late for each in rounds):,}",
            ]
        )
    return rows


def main(rounds: int = 20, seed: int = 1, names: Sequence[str] = PROGRAMS) -> None:
    with ThreadPoolExecutor(len(names)) as pool:
        results = dict(zip(names, pool.map(partial(measure, rounds=rounds, seed=seed), names), strict=True))
    header = ["program", "removed: median", "longest", "failed connections", "÷ keepalived", f"served within {TIMEOUT_S:g} s"]
    for fault in FAULTS:
        print_table(f"A {fault} server, {rounds} rounds", rows_of(results, fault), header)
    save("server-failure", [], seed=seed, rounds=msgspec.to_builtins(results))


def _command_line() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="PROGRAM", help=f"any of {', '.join(PROGRAMS)}; default: all")
    parser.add_argument("--rounds", type=int, default=20, help="rounds for each kind of failure")
    parser.add_argument("--seed", type=int, default=1, help="seed for the moments of the failures")
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.names) - set(PROGRAMS):
        parser.error(f"unknown program: {', '.join(unknown)}")
    if options.child:
        print(msgspec.json.encode(measure_here(options.names[0], options.rounds, options.seed)).decode())
    else:
        main(options.rounds, options.seed, options.names or PROGRAMS)


if __name__ == "__main__":
    _command_line()
