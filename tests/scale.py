"""Test sizes: full under ``make proof``, which sets RELEVO_FULL, and otherwise a representative subset."""

from __future__ import annotations

import os
import random
from typing import Final, TypeVar

import pytest

T = TypeVar("T")

FULL: Final = os.environ.get("RELEVO_FULL") == "1"
FRESH: Final = int(os.environ.get("RELEVO_FRESH") or random.SystemRandom().randrange(10**6, 10**9))
"""The seed of this run, from which all random test input derives. The first process draws it, and the others inherit it."""
os.environ["RELEVO_FRESH"] = str(FRESH)


def sized(small: T, full: T) -> T:
    """Return ``full`` under ``make proof``, otherwise ``small``."""
    return full if FULL else small


def seeds(small: int, full: int) -> list[int]:
    """Return ``small`` fixed seeds and as many new ones or, in a full run, ``full`` fixed seeds and a tenth as many new ones."""
    count, fresh = sized((small, small), (full, full // 10))
    return [*range(count), *range(FRESH, FRESH + fresh)]


def cell(row: int, column: int) -> tuple[pytest.MarkDecorator, ...]:
    """Return the marks for one cell of a test matrix. A small run has every other cell."""
    return () if (row + column) % 2 == 0 else (pytest.mark.full,)
