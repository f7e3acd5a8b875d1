"""Simulates millions of connections through many active directors, and counts those that break when directors or servers change.

    events = [Event(0, "start", directors=(0, 1, 2, 3)), Event(60, "director 1 dies", directors=(0, 2, 3))]
    run(Fabric(servers=100), events, flows=1_000_000, duration_s=30, seed=1).broken["director 1 dies"]

The Maglev table and its fallback are those of production; the router is simulated. It divides the hash space into ranges, as
Linux does (net/ipv4/fib_semantics.c, "hash-threshold"), so the loss of one director moves connections of the others too::

    four directors    |---0----|---1----|---2----|---3----|
    without 1         |-----0-----|-----2-----|-----3-----|

A moved connection breaks if the new director's table gives it another server, unless connection sync has already replicated it
there.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from typing import Final

import msgspec

from relevo.schedulers import maglev

CLIENTS: Final = 1 << 18
"""The number of distinct clients. The hash of each is computed once."""
SYNC_S: Final = 1.0
"""Seconds until a connection has been synchronised to the other directors."""


class Event(msgspec.Struct, frozen=True):
    """From ``at`` on, these ``directors`` are active and these servers are ``down``. ``name`` names the event in the outcome."""

    at: float
    name: str
    directors: tuple[int, ...]
    down: frozenset[int] = frozenset()


class FlowCounts(msgspec.Struct):
    """Connection counts by event name. Connections whose own server fails are not counted."""

    flows: int = 0
    open_at_event: Counter[str] = msgspec.field(default_factory=Counter)
    """Connections that were open at the event."""
    moved: Counter[str] = msgspec.field(default_factory=Counter)
    """Connections that moved to another director."""
    broken: Counter[str] = msgspec.field(default_factory=Counter)
    """Connections that reach a different server, without connection sync."""
    broken_synced: Counter[str] = msgspec.field(default_factory=Counter)
    """Connections that reach a different server, with connection sync."""


class Fabric:
    """A service with ``servers`` servers. All directors have the same Maglev table."""

    def __init__(self, servers: int, size: int = maglev.DEFAULT_SIZE) -> None:
        endpoints = [((10 << 24) + number + 1, 80) for number in range(servers)]  # 10.0.0.1:80 and so on
        self.size = size
        self.table = maglev.fill(endpoints, [1] * servers, size)
        self._first = [maglev.kernel_hash(maglev.KEY_1, client) % size for client in range(CLIENTS)]  # each client's slot

    def server_of(self, client: int, down: frozenset[int]) -> int:
        """Return a client's server. If that is down, further slots are tried (``mh-fallback``)."""
        first = self._first[client]
        server = self.table[first]
        offset = 0
        while server in down:  # as ip_vs_mh_get_fallback: hash again, so that one server's clients spread over all others
            server = self.table[maglev.kernel_hash(maglev.KEY_1, client + (offset + first) % self.size) % self.size]
            offset += 1
        return server


def run(fabric: Fabric, events: Sequence[Event], flows: int, duration_s: float, seed: int) -> FlowCounts:
    """Open ``flows`` connections at random times, with a mean length of ``duration_s``; return their counts.

    The first event is the initial state. The same ``seed`` gives the same connections.
    """
    rng, outcome = random.Random(seed), FlowCounts(flows=flows)
    begin, end = events[0].at, events[-1].at + duration_s
    for _ in range(flows):
        opened = rng.uniform(begin, end)
        closed = opened + rng.expovariate(1 / duration_s)
        router_hash, client = rng.random(), rng.randrange(CLIENTS)  # the router's hash is independent of the table's
        present = next(event for event in reversed(events) if event.at <= opened)
        director = _director(present, router_hash)
        server = fabric.server_of(client, present.down)
        for event in events:
            if not opened < event.at < closed:
                continue
            if server in event.down:
                break  # its own server has failed
            outcome.open_at_event[event.name] += 1
            previous, director = director, _director(event, router_hash)
            if director == previous:
                continue  # the director has it in its connection table
            outcome.moved[event.name] += 1
            if fabric.server_of(client, event.down) != server:
                outcome.broken[event.name] += 1
                outcome.broken_synced[event.name] += event.at - opened < SYNC_S  # too young to have been synchronised
                break
    return outcome


def _director(event: Event, router_hash: float) -> int:
    """Return the director to which the router sends a connection with a hash in [0, 1)."""
    return event.directors[int(router_hash * len(event.directors))]
