"""Active-active directors (ECMP): a simulation of 64 directors, and measurements of the hash table that they share."""

from __future__ import annotations

import os
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.sim.ecmp_flows import Event, Fabric, FlowCounts, run

from bench.measure import print_table
from relevo.schedulers import maglev

DIRECTORS, SERVERS, FLOWS = 64, 10_000, 10_000_000
SIZE = 655_373
"""Slots of the table (``mh_table_size``): 65 for each server."""
EVENT_INTERVAL_S, DURATION_S = 60.0, 90.0


def scenario() -> list[Event]:
    """Return a scenario in which directors and servers fail and recover, with one event per minute."""
    all_directors = tuple(range(DIRECTORS))
    all_but_one = tuple(number for number in all_directors if number != 17)
    rack = frozenset(range(100))
    return [
        Event(at * EVENT_INTERVAL_S, description, directors, down)
        for at, (description, directors, down) in enumerate(
            (
                ("start", all_directors, frozenset()),
                ("a director fails", all_but_one, frozenset()),
                ("the director recovers", all_directors, frozenset()),
                ("a server fails", all_directors, frozenset((5000,))),
                ("a director fails as well", all_but_one, frozenset((5000,))),
                ("both recover", all_directors, frozenset()),
                ("a rack of 100 servers fails", all_directors, rack),
                ("8 directors are drained", all_directors[8:], rack),
                ("all recover", all_directors, frozenset()),
            )
        )
    ]


def _simulate_share(flows: int, seed: int) -> FlowCounts:
    return run(Fabric(SERVERS, SIZE), scenario(), flows, DURATION_S, seed)


def simulate(flows: int = FLOWS) -> None:
    workers = os.cpu_count() or 1
    started = time.monotonic()
    with ProcessPoolExecutor(workers) as pool:
        outcomes = list(pool.map(partial(_simulate_share, flows // workers), range(workers)))
    total = {
        name: sum((getattr(outcome, name) for outcome in outcomes), Counter())
        for name in ("open_at_event", "moved", "broken", "broken_synced")
    }
    rows = []
    for event in scenario()[1:]:
        open_connections = total["open_at_event"][event.name]
        shares = (f"{100 * total[name][event.name] / open_connections:.4f} %" for name in ("moved", "broken", "broken_synced"))
        rows.append([event.name, str(open_connections), *shares])
    title = (
        f"{flows} connections through {DIRECTORS} directors to {SERVERS} servers, simulated in {time.monotonic() - started:.0f} s"
    )
    header = ["event", "open connections", "moved to another director", "broken without sync", "broken with sync"]
    print_table(title, rows, header)


def table() -> None:
    """Measure the hash table: its build time, how even it is, and how many slots move when one server is removed."""
    rows = []
    for servers, size in ((100, maglev.DEFAULT_SIZE), (10_000, maglev.DEFAULT_SIZE), (10_000, SIZE)):
        endpoints = [((10 << 24) + number + 1, 80) for number in range(servers)]
        started = time.perf_counter()
        full = maglev.fill(endpoints, [1] * servers, size)
        elapsed_s = time.perf_counter() - started
        rest = [endpoint for number, endpoint in enumerate(endpoints) if number != servers // 2]
        rebuilt = [rest[index] for index in maglev.fill(rest, [1] * (servers - 1), size)]
        moved_rebuilt = (
            sum(endpoints[before] not in (after, endpoints[servers // 2]) for before, after in zip(full, rebuilt, strict=True))
            / size
        )
        fabric, down = Fabric(servers, size), frozenset((servers // 2,))
        clients = range(20_000)
        moved_announced = sum(
            fabric.server_of(c, frozenset()) not in (fabric.server_of(c, down), servers // 2) for c in clients
        ) / len(clients)
        slots = Counter(full).values()
        imbalance = max(slots) * servers / size - 1  # excess of the largest share over an equal share
        rows.append(
            [
                str(servers),
                str(size),
                f"{elapsed_s:.2f} s",
                f"{100 * imbalance:.2f} %",
                f"{100 * moved_rebuilt:.3f} %",
                f"{100 * moved_announced:.3f} %",
            ]
        )
    header = [
        "servers",
        "slots",
        "build time",
        "largest share above the mean",
        "needless moves, rebuilt table (Maglev, Katran)",
        "needless moves, announced services",
    ]
    print_table("Hash table (mh), one server removed", rows, header)


def main(flows: int = FLOWS) -> None:
    table()
    simulate(flows)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else FLOWS)
