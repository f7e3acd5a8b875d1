"""The stored result of each stage. A result is valid while the inputs of its stage are unchanged."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import Final

import msgspec

DIRECTORY: Final = Path("build/proof")


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    """Every test of the stage was skipped."""


class KnownDifferences(msgspec.Struct):
    """How often each known difference applied in one test, as the fixture ``check_usage`` reports it."""

    comparison: str
    cases: int
    counts: dict[str, int]


class Result(msgspec.Struct):
    fingerprint: str
    """Identifies the inputs that were tested."""
    seed: int
    earlier_failures: int = 0
    """The number of times that the stage failed with these inputs before."""
    outcome: Outcome = Outcome.FAILED
    reason: str = "interrupted"
    seconds: float = 0.0
    passed: int = 0
    expected_failures: int = 0
    failed: list[str] = []
    skipped: dict[str, int] = {}
    """The number of tests for each file and reason."""
    known_differences: list[KnownDifferences] = []
    notes: list[str] = []
    """The figures that tests have reported in the property ``note``."""


def load(stage: str, fingerprint: str) -> Result | None:
    """Return the result of a stage, unless it is missing, unreadable or for other inputs."""
    try:
        result = msgspec.json.decode((DIRECTORY / f"{stage}.json").read_bytes(), type=Result)
    except (FileNotFoundError, msgspec.DecodeError):
        return None
    return result if result.fingerprint == fingerprint else None


def store(stage: str, result: Result) -> None:
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    (DIRECTORY / f"{stage}.json").write_bytes(msgspec.json.encode(result))
