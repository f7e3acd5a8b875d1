"""The stored result of each stage. A result is valid only for the commit and the uncommitted changes that were tested."""

from __future__ import annotations

import hashlib
import os
import subprocess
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
    tree: str
    seed: int
    earlier_failures: int = 0
    """The number of times that the stage failed on this tree before."""
    outcome: Outcome = Outcome.FAILED
    reason: str = "interrupted"
    seconds: float = 0.0
    passed: int = 0
    failed: list[str] = []
    skipped: dict[str, int] = {}
    """The number of tests for each file and reason."""
    known_differences: list[KnownDifferences] = []


def git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], stdout=subprocess.PIPE, check=True).stdout


def current_tree() -> str:
    """Identify the commit, and every change to a file that git does not ignore."""
    commit = git("rev-parse", "--short=12", "HEAD").decode().strip()
    changes = git("diff", "--binary", "--no-ext-diff", "HEAD")
    for name in git("ls-files", "--others", "--exclude-standard", "-z").split(b"\0")[:-1]:
        path = Path(os.fsdecode(name))
        changes += name + hashlib.sha256(path.read_bytes() if path.is_file() else b"").digest()
    return f"{commit} with uncommitted changes {hashlib.sha256(changes).hexdigest()[:12]}" if changes else commit


def load(stage: str, tree: str) -> Result | None:
    """Return the result of a stage, unless it is missing, unreadable or for another tree."""
    try:
        result = msgspec.json.decode((DIRECTORY / f"{stage}.json").read_bytes(), type=Result)
    except (FileNotFoundError, msgspec.DecodeError):
        return None
    return result if result.tree == tree else None


def store(stage: str, result: Result) -> None:
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    (DIRECTORY / f"{stage}.json").write_bytes(msgspec.json.encode(result))
