"""How much of a test runs: all of it in ``make proof``, which sets RELEVO_FULL, and the telling part in ``make test``."""

from __future__ import annotations

import os
from typing import Final, TypeVar

import pytest

T = TypeVar("T")

FULL: Final = os.environ.get("RELEVO_FULL") == "1"
FRESH: Final = int(os.environ.get("RELEVO_FRESH", "0"))
"""Where the seeds of this run begin that no other run had; the head of the report says it."""


def sized(small: T, full: T) -> T:
    """Return the value for the size that runs."""
    return full if FULL else small


def seeds(small: int, full: int) -> list[int]:
    """Return the seeds of random tests: half of them always the same ones, half fresh; of ``full`` a tenth is fresh."""
    count, fresh = sized((small, small), (full, full // 10))
    return [*range(count), *range(FRESH, FRESH + fresh)]


def cell(row: int, column: int) -> tuple[pytest.MarkDecorator, ...]:
    """Return the marks of a cell in a matrix of which ``make test`` runs every other one."""
    return () if (row + column) % 2 == 0 else (pytest.mark.full,)
