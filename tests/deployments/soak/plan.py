"""Generate the rounds of faults for a seed. They do not depend on timing, so a seed is reproducible on any host."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

BLOCK: Final = 24
"""Rounds per block. In every second block no process is killed or stopped, so that leaks become visible."""
BOTH: Final = (0, 1)


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of fault.

    - ``target``: the target. A round has at most one fault per target or, for ``process``, one per director.
    - ``ends_processes``: the fault terminates processes, so gentle blocks exclude it.
    - ``moves_vips``: a VIP may move. Without it, no VRRP instance may change state.
    - ``loses_table``: a director loses its connection table.
    - ``stops_servers``: real servers stop, which closes their connections.
    """

    name: str
    target: str
    weight: int = 2
    longest_s: float = 3.0
    ends_processes: bool = False
    moves_vips: bool = False
    loses_table: bool = False
    stops_servers: bool = False


KINDS: Final = {
    kind.name: kind
    for kind in (
        Kind("nothing", "nothing", 1),
        Kind("disorder", "cable", 3),
        Kind("reload", "file", 3),
        Kind("server", "servers", 2, stops_servers=True),
        Kind("servers", "servers", 1, stops_servers=True),
        Kind("loss", "cable", moves_vips=True),
        Kind("silence", "cable", moves_vips=True),
        Kind("partition", "cable", moves_vips=True),
        Kind("unplug", "link", moves_vips=True),
        Kind("interface", "link", moves_vips=True),
        Kind("flush", "link", moves_vips=True),
        Kind("steal", "link", moves_vips=True),
        Kind("priority", "file", moves_vips=True),
        Kind("gate", "gate", moves_vips=True),
        Kind("failover", "failover", moves_vips=True),
        Kind("stall", "process", moves_vips=True),
        Kind("stall-worker", "process", moves_vips=True),
        Kind("worker", "process", ends_processes=True, moves_vips=True),
        Kind("kill", "process", ends_processes=True, moves_vips=True),
        Kind("stop", "process", ends_processes=True, moves_vips=True),
        Kind("power", "process", 3, 4.0, ends_processes=True, moves_vips=True, loses_table=True),
    )
}


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault on director 0 or 1. It starts ``at_s`` into the round and is reverted ``lasts_s`` later.

    ``detail`` holds random parameters between 0 and 1, which select the worker or the loss rate, for example.
    """

    kind: Kind
    director: int
    at_s: float
    lasts_s: float
    detail: tuple[float, float]

    def __str__(self) -> str:
        return f"{self.kind.name}({self.director + 1}) at {self.at_s:.1f} s for {self.lasts_s:.1f} s"


@dataclass(frozen=True, slots=True)
class Round:
    """Faults that may overlap."""

    number: int
    faults: tuple[Fault, ...] = ()

    @property
    def gentle(self) -> bool:
        """Whether the round is in a block in which no process is terminated."""
        return self.number // BLOCK % 2 == 1

    @property
    def moves_vips(self) -> bool:
        """Whether a VRRP instance may change state."""
        return any(fault.kind.moves_vips for fault in self.faults)

    @property
    def keeps_connections(self) -> bool:
        """Whether every synced connection must survive.

        Losing one table is harmless if nothing else happens, because the peer has every connection. Two such faults, or one
        during a network partition, may lose connections.
        """
        forgetting = [fault for fault in self.faults if fault.kind.loses_table]
        return not forgetting or len(self.faults) == 1

    def __str__(self) -> str:
        return f"round {self.number}: {', '.join(map(str, self.faults))}"


def rounds(seed: int) -> Iterator[Round]:
    """Yield the rounds of a seed indefinitely."""
    rng = random.Random(seed)
    number = 0
    while True:
        gentle = Round(number).gentle
        kinds = [kind for kind in KINDS.values() if not (gentle and kind.ends_processes)]
        weights = [kind.weight for kind in kinds]
        count = rng.choices((1, 2, 3), (5, 3, 1))[0]
        faults = [_fault(rng, kind) for kind in rng.choices(kinds, weights, k=count)]
        yield Round(number, tuple(sorted(_compatible(faults), key=lambda each: each.at_s)))
        number += 1


def _fault(rng: random.Random, kind: Kind) -> Fault:
    director = rng.choice(BOTH)
    at_s, lasts_s = round(rng.uniform(0.0, 1.5), 2), round(rng.uniform(0.2, kind.longest_s), 2)
    return Fault(kind, director, at_s, lasts_s, (rng.random(), rng.random()))


def _compatible(faults: list[Fault]) -> list[Fault]:
    """Keep only the first fault for each target."""
    found: dict[tuple[str, int], Fault] = {}
    for fault in faults:
        place = fault.kind.target
        found.setdefault((place, fault.director if place == "process" else 0), fault)
    return list(found.values())
