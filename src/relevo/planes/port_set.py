"""Sets of TCP or UDP ports, as integers with one bit for each port. Set operations are then fast for any number of ports."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from relevo.model import ServiceKey

ALL_PORTS: Final = range(1, 65_536)


def of_range(ports: range) -> int:
    return ((1 << len(ports)) - 1) << ports.start


def of_keys(keys: Iterable[ServiceKey]) -> int:
    """Return the ports that these services serve. Port 0 serves all ports."""
    ports = 0
    for key in keys:
        ports |= of_range(key.ports if key.endpoint.port else ALL_PORTS)
    return ports


def to_ranges(ports: int) -> list[range]:
    """Return the ranges of consecutive ports, in ascending order."""
    return [range(*run.span()) for run in re.finditer("1+", f"{ports:b}"[::-1])]


def parse(text: str) -> int:
    """Read a list in the kernel's format, such as ``8080,9148-9150``."""
    ports = 0
    for item in filter(None, text.split(",")):
        first, _, last = item.partition("-")
        ports |= of_range(range(int(first), int(last or first) + 1))
    return ports


def to_text(ports: int) -> str:
    """Return a list in the kernel's format."""
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in to_ranges(ports))
