"""Starts scenarios that run in parallel."""

import time
from collections.abc import Iterable, Iterator
from typing import TypeVar

T = TypeVar("T")


def staggered(scenarios: Iterable[T], parallel: int, delay_s: float) -> Iterator[T]:
    """Yield the first ``parallel`` scenarios with a delay between them, because starting daemons is the CPU-intensive phase."""
    for number, scenario in enumerate(scenarios):
        if 0 < number < parallel:
            time.sleep(delay_s)
        yield scenario
