"""Helpers shared by the benchmarks: medians and ranges, ratios, result tables and files, and process resource usage."""

from __future__ import annotations

import json
import os
import platform
import resource
import statistics
import subprocess
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

RESULTS = Path(__file__).parent / "results"


@dataclass
class Series:
    """Repeated measurements of one value."""

    values: list[float] = field(default_factory=list)

    @property
    def median(self) -> float:
        return statistics.median(self.values)

    def text(self, unit: str) -> str:
        low, high = min(self.values), max(self.values)
        return f"{self.median:.4g} [{low:.4g}..{high:.4g}] {unit}"


@dataclass
class Comparison:
    """The values of Relevo and of another program, measured alternately in one run. ``target`` is the expected ratio."""

    name: str
    unit: str
    peer: str
    target: str
    ours: Series = field(default_factory=Series)
    theirs: Series = field(default_factory=Series)

    @property
    def ratio(self) -> float:
        return self.ours.median / self.theirs.median

    def ratio_text(self) -> str:
        """Return the ratio of the medians, and the range of the ratios of the single rounds."""
        ratios = [ours / theirs for ours, theirs in zip(self.ours.values, self.theirs.values, strict=False) if theirs]
        return f"{self.ratio:.3f} [{min(ratios):.2f}..{max(ratios):.2f}]"

    def row(self) -> list[str]:
        return [
            self.name,
            self.ours.text(self.unit),
            f"{self.peer}: {self.theirs.text(self.unit)}",
            self.ratio_text(),
            self.target,
            str(len(self.ours.values)),
        ]


def round_order(names: Iterable[str], number: int) -> list[str]:
    """Return the measurement order for a round. Every second round is reversed, so that the order favours no program."""
    return [*names][:: 1 if number % 2 == 0 else -1]


# -- processes --------------------------------------------------------------------------------------------------------


def command_cpu_time(argv: Sequence[str]) -> tuple[float, int]:
    """Run a command and return its CPU time in seconds and its exit status. Other load has little effect on CPU time."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    status = subprocess.run(argv, capture_output=True, check=False).returncode
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, status


def cpu_s(pid: int, *, with_children: bool = False) -> float:
    """Return the CPU time that a process has used so far, in seconds. The children are those that have exited."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()  # the process name may contain spaces
    times = fields[11:15] if with_children else fields[11:13]  # utime, stime, cutime and cstime of proc(5)
    return sum(map(int, times)) / os.sysconf("SC_CLK_TCK")


def pss(pid: int) -> int:
    """Return the proportional set size in bytes, which divides each shared page among the processes that map it."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) * 1024
    return 0


# -- results ----------------------------------------------------------------------------------------------------------


def print_table(title: str, rows: list[list[str]], header: list[str]) -> None:
    """Print a table on standard output."""
    widths = [max(len(row[column]) for row in [header, *rows]) for column in range(len(header))]
    print(f"\n{title}")
    for row in [header, ["-" * width for width in widths], *rows]:
        print("  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


HEADER = ["metric", "Relevo: median [min..max]", "compared with", "ratio [min..max]", "target", "n"]


def save(name: str, comparisons: list[Comparison], **extra: object) -> None:
    """Write the raw values to ``results/NAME.json``."""
    RESULTS.mkdir(exist_ok=True)
    data = {
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "comparisons": [
            {"name": c.name, "unit": c.unit, "peer": c.peer, "ratio": c.ratio, "ours": c.ours.values, "theirs": c.theirs.values}
            for c in comparisons
        ],
        **extra,
    }
    (RESULTS / f"{name}.json").write_text(json.dumps(data, indent=1) + "\n")
