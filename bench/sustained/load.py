"""The phases of one run: steady load, peak load, a stall of sync, a crash of the master, and its return as a backup."""

from __future__ import annotations

import math
import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.daemon import LIMIT_S
from tests.support.processes import process_tree
from tests.support.waiting import wait_until

from bench.measure import Series, cpu_s, pss
from bench.port_ranges import map_bytes
from bench.sustained.pair import Pair
from bench.sustained.traffic import DATA, FIN, OPEN, Connections, Group
from relevo.model.service_table import TraceDecision

IDLE = 10_000
PEAK_S = 3.0
STALL_S = 1.0
AFTER_FAILOVER_S = 5.0
MAX_SYNC_S = 300.0
MAX_LAG_S = 3.0
"""Less than the lifetime of a kept-alive connection, after which the backup would never show it."""


def show(name: str, value: object) -> None:
    print(f"  {name}: {value}", flush=True)


def run(pair: Pair, rate: int, seconds: float) -> None:
    traffic = pair.traffic
    pair.start("a")
    pair.send_to("a")
    if pair.daemons:
        pair.start("b")
        wait_until(lambda: pair.is_in_sync("a", "b"), LIMIT_S, "the backup is in sync")
    idle = {"idle connections": _open_idle(pair, rate), "idle connections with a forged FIN": _open_idle(pair, rate)}
    traffic.repeat(idle["idle connections with a forged FIN"], Group.FORGED, FIN, offset=1 << 30)
    _steady(pair, rate, seconds)
    _peak(pair, rate)
    if pair.path == "ebpf":
        idle["idle connections from the stall"] = _stall(pair, rate)
    _show_loss(pair, Group.PEAK, "from the peak on")
    _probe(pair, idle, "on the master")
    if not pair.daemons:
        return
    pair.crash("a")
    pair.send_to("b")
    traffic.load(Group.AFTER_FAILOVER, rate, AFTER_FAILOVER_S)
    _show_loss(pair, Group.AFTER_FAILOVER, "after the failover")
    _probe(pair, idle, "after the failover")
    if pair.has_key:
        pair.start("a")
        elapsed = _load_until(pair, Group.AFTER_FAILOVER, rate, lambda: pair.is_in_sync("b", "a"))
        show("start and full sync of a backup under load", f"{elapsed:.0f} s")
        _show_loss(pair, Group.AFTER_FAILOVER, "until then")
        show("node b", pair.balancer("b").packets)


def _open_idle(pair: Pair, rate: int) -> Connections:
    connections = pair.traffic.open(min(IDLE, rate), Group.IDLE, OPEN)
    pair.traffic.finish()
    return connections


def _steady(pair: Pair, rate: int, seconds: float) -> None:
    processes = {node: process_tree(daemon.process.pid) for node, daemon in pair.daemons.items()}
    used = {node: sum(map(cpu_s, pids)) for node, pids in processes.items()}
    with ThreadPoolExecutor() as pool:
        lag = pool.submit(_sync_lag, pair, seconds) if pair.path == "ebpf" else None
        route = pool.submit(_change_route, pair, seconds / 2) if pair.forwarding == "NAT" else None
        show("new connections", f"{pair.traffic.load(Group.STEADY, rate, seconds):.0f}/s for {seconds:g} s")
        _show_loss(pair, Group.STEADY, "under steady load")
    for node, pids in processes.items():
        balancer = pair.balancer(node)
        usage = f"{(sum(map(cpu_s, pids)) - used[node]) / seconds:.0%} of a CPU, processes {sum(map(pss, pids)) / 1e6:.0f} MB"
        if pair.path == "ebpf":
            usage += f", maps {map_bytes(pair.daemons[node].run_dir) / 1e6:.0f} MB, {balancer.packets}, {pair.sync(node).refused}"
        show(f"node {node}", f"{balancer.usage['connections'].used} entries, {usage}")
    if not processes:
        show("node a", f"{int(pair.hosts['a'].run('sysctl', '-n', 'net.netfilter.nf_conntrack_count'))} entries")
    if route:
        show("last reply to the old router after a route change", f"{route.result():.2f} s")
    if lag:
        show("sync lag", lag.result().text("ms"))
        show("requests in XDP", f"{pair.xdp_share('front'):.2%}")
        if route:
            show("replies in XDP", f"{pair.xdp_share('back'):.2%}")


def _sync_lag(pair: Pair, seconds: float) -> Series:
    """Once a second, measure the time from a connection's first request until the backup has the connection."""
    lags, until = Series(), time.monotonic() + seconds - 2
    while time.monotonic() < until:
        time.sleep(1)
        client, since = pair.traffic.await_established()
        while pair.trace("b", client) is not TraceDecision.CONNECTION and time.monotonic() < since + MAX_LAG_S:
            time.sleep(0.01)
        lag = time.monotonic() - since
        lags.values.append(1000 * lag if lag < MAX_LAG_S else math.inf)
    return lags


def _change_route(pair: Pair, delay_s: float) -> float:
    """Change the default route after a delay; return for how long replies still go to the old router, up to two seconds."""
    time.sleep(delay_s)
    pair.use_router("a", 1)
    changed_at = last_at = time.monotonic()
    while time.monotonic() < changed_at + 2:
        before = pair.traffic.plan.by_router[0]
        time.sleep(0.005)
        if pair.traffic.plan.by_router[0] != before:
            last_at = time.monotonic()
    return last_at - changed_at


def _peak(pair: Pair, rate: int) -> None:
    """Saturate one CPU, which runs the clients, the forwarding and the servers."""
    started, cpu = time.monotonic(), time.thread_time()
    opened = pair.traffic.saturate(rate // 10, PEAK_S)
    show("peak", f"{opened / (time.monotonic() - started):.0f}/s, {opened / (time.thread_time() - cpu):.0f} per CPU second")
    show("sync problems", [pair.sync(node).problem for node in pair.daemons])


def _stall(pair: Pair, rate: int) -> Connections:
    """Stop the master's balancer process until its sync ring overflows. Return idle connections that were opened then."""
    (balancer,) = (
        pid for pid in process_tree(pair.daemons["a"].process.pid) if "balancer" in Path(f"/proc/{pid}/comm").read_text()
    )
    os.kill(balancer, signal.SIGSTOP)
    pair.traffic.load(Group.PEAK, rate, STALL_S)
    idle = pair.traffic.open(min(IDLE, rate), Group.IDLE, OPEN)
    pair.traffic.load(Group.PEAK, rate, STALL_S)
    os.kill(balancer, signal.SIGCONT)
    with ThreadPoolExecutor() as pool:
        state = pool.submit(pair.sync, "a")
        pair.traffic.load(Group.PEAK, rate, STALL_S)
    show("sync problem after a stall", state.result().problem or "none")
    show("in sync again after", f"{STALL_S + _load_until(pair, Group.PEAK, rate, lambda: pair.is_in_sync('a', 'b')):.0f} s")
    return idle


def _load_until(pair: Pair, group: Group, rate: int, condition: Callable[[], bool]) -> float:
    """Return the seconds until the condition holds. Another thread polls it, because the clients must not pause."""
    started = time.monotonic()

    def poll() -> float:
        while time.monotonic() < started + MAX_SYNC_S:
            time.sleep(1)
            if condition():
                return time.monotonic() - started
        return math.inf

    with ThreadPoolExecutor() as pool:
        elapsed = pool.submit(poll)
        pair.traffic.load(group, rate, math.inf, elapsed.done)
    return elapsed.result()


def _show_loss(pair: Pair, group: Group, when: str) -> None:
    pair.traffic.finish()
    show(f"segments lost {when}", f"{pair.traffic.lost(group)} of {pair.traffic.sent[group]}")


def _probe(pair: Pair, idle: dict[str, Connections], when: str) -> None:
    for name, connections in idle.items():
        before = pair.traffic.lost(Group.PROBE)
        pair.traffic.repeat(connections, Group.PROBE, DATA)
        show(f"{name} lost {when}", f"{pair.traffic.lost(Group.PROBE) - before} of {len(connections.numbers)}")
