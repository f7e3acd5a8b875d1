"""Active-active directors (ECMP): a simulation of 64 directors, and measurements of the hash table that they share."""

from __future__ import annotations

import os
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from bench.measure import show
from relevo.schedulers import maglev
from relevo.sim.ecmp_flows import Event, Fabric, Outcome, run

DIRECTORS, SERVERS, FLOWS = 64, 10_000, 10_000_000
SIZE = 655_373
"""Slots of the table (``mh_table_size``): 65 for each server."""
EVERY_S, DURATION_S = 60.0, 90.0


def story() -> list[Event]:
    """Return a scenario in which directors and servers fail and recover, with one event per minute."""
    everybody = tuple(range(DIRECTORS))
    without = tuple(number for number in everybody if number != 17)
    few = frozenset(range(100))
    return [
        Event(at * EVERY_S, what, directors, down)
        for at, (what, directors, down) in enumerate(
            (
                ("start", everybody, frozenset()),
                ("a director fails", without, frozenset()),
                ("the director recovers", everybody, frozenset()),
                ("a server fails", everybody, frozenset((5000,))),
                ("a director fails as well", without, frozenset((5000,))),
                ("both recover", everybody, frozenset()),
                ("a rack of 100 servers fails", everybody, few),
                ("8 directors are drained", everybody[8:], few),
                ("all recover", everybody, frozenset()),
            )
        )
    ]


def _part(flows: int, seed: int) -> Outcome:
    return run(Fabric(SERVERS, SIZE), story(), flows, DURATION_S, seed)


def simulate(flows: int = FLOWS) -> None:
    parts = os.cpu_count() or 1
    begun = time.monotonic()
    with ProcessPoolExecutor(parts) as pool:
        outcomes = list(pool.map(partial(_part, flows // parts), range(parts)))
    total = {
        name: sum((getattr(outcome, name) for outcome in outcomes), Counter())
        for name in ("crossings", "moved", "broken", "broken_synced")
    }
    rows = []
    for event in story()[1:]:
        open_then = total["crossings"][event.what]
        shares = (f"{100 * total[name][event.what] / open_then:.4f} %" for name in ("moved", "broken", "broken_synced"))
        rows.append([event.what, str(open_then), *shares])
    title = (
        f"{flows} connections through {DIRECTORS} directors to {SERVERS} servers, simulated in {time.monotonic() - begun:.0f} s"
    )
    header = ["event", "open connections", "moved to another director", "broken without sync", "broken with sync"]
    show(title, rows, header)


def table() -> None:
    """Measure the hash table: its build time, how even it is, and how many slots move when one server is removed."""
    rows = []
    for servers, size in ((100, maglev.DEFAULT_SIZE), (10_000, maglev.DEFAULT_SIZE), (10_000, SIZE)):
        places = [((10 << 24) + number + 1, 80) for number in range(servers)]
        begun = time.perf_counter()
        full = maglev.fill(places, [1] * servers, size)
        took_s = time.perf_counter() - begun
        rest = [place for number, place in enumerate(places) if number != servers // 2]
        again = [rest[index] for index in maglev.fill(rest, [1] * (servers - 1), size)]
        anew = sum(places[before] not in (after, places[servers // 2]) for before, after in zip(full, again, strict=True)) / size
        fabric, down = Fabric(servers, size), frozenset((servers // 2,))
        clients = range(20_000)
        kept = sum(fabric.server_of(c, frozenset()) not in (fabric.server_of(c, down), servers // 2) for c in clients) / len(
            clients
        )
        slots = Counter(full).values()
        uneven = max(slots) * servers / size - 1  # excess of the largest share over an equal share
        rows.append(
            [str(servers), str(size), f"{took_s:.2f} s", f"{100 * uneven:.2f} %", f"{100 * anew:.3f} %", f"{100 * kept:.3f} %"]
        )
    header = [
        "servers",
        "slots",
        "build time",
        "largest share above the mean",
        "needless moves, rebuilt table (Maglev, Katran)",
        "needless moves, announced services",
    ]
    show("Hash table (mh), one server removed", rows, header)


def main(flows: int = FLOWS) -> None:
    table()
    simulate(flows)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else FLOWS)
