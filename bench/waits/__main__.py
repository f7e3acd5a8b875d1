"""python -m bench.waits [--size pair|100|10000]... [--build REVISION]... [--ipvs] [--only PATTERN] [--rounds N] [--reloads N]

The first build is compared with the other columns. With --ipvs, the run takes place in a user-mode kernel, where everything is
several times slower.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import secrets
import sys
import time
from collections import defaultdict
from collections.abc import Sequence

from tests.releases.builds import RELEASE
from tests.support.kernel import run_with_ipvs

from bench.measure import Series, cpu_s, print_table, pss, round_order, save
from bench.waits.builds import Build, build_of
from bench.waits.peers import Haproxy, Keepalived
from bench.waits.relevo_pair import RelevoPair
from bench.waits.subject import Rows, Subject
from bench.waits.workload import SIZES, Workload

ROUND_S = 0.5
MAX_ROUNDS = 41
"""A row whose rounds are shorter than ``ROUND_S`` gets more of them, because a short command varies by a third."""
IDLE_S = 10.0
RETURN_S = 3.0
"""Seconds for which a daemon may keep the memory of a request."""


class Run:
    """The measurements of one size."""

    def __init__(self, subjects: Sequence[Subject], options: argparse.Namespace) -> None:
        self.cells: dict[str, dict[str, Series]] = defaultdict(lambda: defaultdict(Series))
        self._subjects = subjects
        self._options = options

    def measure(self) -> None:
        if self._is_selected("idle"):
            self._measure_idle()
        if self._is_selected("growth"):
            self._measure_growth()
        self._time({subject.name: subject.rows() for subject in self._subjects})
        if self._is_selected("page GET POST"):
            self._time({subject.name: subject.web_rows() for subject in self._subjects})

    def _is_selected(self, name: str) -> bool:
        return re.search(self._options.only, name) is not None

    def _time(self, rows: dict[str, Rows]) -> None:
        for row in filter(self._is_selected, rows[self._subjects[0].name]):
            ends_at = time.monotonic() + self._options.rounds * ROUND_S
            for number in range(MAX_ROUNDS):
                if number >= self._options.rounds and time.monotonic() >= ends_at:
                    break
                for name in round_order((name for name in rows if row in rows[name]), number):
                    self.cells[f"{row}, ms"][name].values.append(1000 * rows[name][row]())
            medians = ", ".join(f"{series.median:.0f}" for series in self.cells[f"{row}, ms"].values())
            print(f"  {row}: {medians}", file=sys.stderr, flush=True)

    def _measure_idle(self) -> None:
        time.sleep(RETURN_S)
        before = {subject.name: _cpu_time_s(subject) for subject in self._subjects}
        time.sleep(IDLE_S)
        for subject in self._subjects:
            self.cells["idle CPU, %"][subject.name].values.append(100 * (_cpu_time_s(subject) - before[subject.name]) / IDLE_S)
        self._measure_memory("idle memory (PSS), MB", self._subjects)

    def _measure_growth(self) -> None:
        """Only the first build is measured, because this takes minutes."""
        pair = self._subjects[0]
        assert isinstance(pair, RelevoPair)
        for _ in range(self._options.reloads):
            pair.reload_and_query()
        pair.query_everything()
        time.sleep(RETURN_S)
        self._measure_memory(f"memory after {self._options.reloads} reloads and commands, MB", [pair])

    def _measure_memory(self, row: str, subjects: Sequence[Subject]) -> None:
        for subject in subjects:
            parts = [pss(pid) / 1e6 for pid in subject.pids()]
            self.cells[row][subject.name].values.append(sum(parts))
            print(f"  {row}: {subject.name}: {' + '.join(f'{part:.1f}' for part in parts)}", file=sys.stderr, flush=True)

    def table(self) -> tuple[list[list[str]], list[str]]:
        first, *others = (subject.name for subject in self._subjects)
        rows = []
        for name, cells in self.cells.items():
            medians = {subject: series.median for subject, series in cells.items()}
            row = [name, *(f"{medians[subject]:.1f}" if subject in medians else "" for subject in (first, *others))]
            rows.append(row + [f"{medians[first] / medians[other]:.2f}" if medians.get(other) else "" for other in others])
        return rows, ["median", first, *others, *(f"÷ {other}" for other in others)]


def _cpu_time_s(subject: Subject) -> float:
    return sum(cpu_s(pid, with_children=True) for pid in subject.pids())


def run_size(size: str, builds: Sequence[Build], options: argparse.Namespace) -> None:
    plane = "ipvs" if options.in_kernel else "ebpf"
    workload = Workload(SIZES[size], options.seed)
    with contextlib.ExitStack() as stack:
        subjects: list[Subject] = [stack.enter_context(RelevoPair(build, workload, plane)) for build in builds]
        peer = Haproxy if workload.size.servers and plane != "ipvs" else Keepalived
        subjects.append(stack.enter_context(peer(workload)))
        for subject in subjects:
            subject.start()
        run = Run(subjects, options)
        run.measure()
    print_table(f"Size {size}{f', {plane}' if workload.size.servers else ''}, seed {options.seed}", *run.table())
    values = {row: {name: series.values for name, series in cells.items()} for row, cells in run.cells.items()}
    save(f"waits-{size}-{plane}", [], seed=options.seed, rows=values)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--size", choices=SIZES, action="append")
    parser.add_argument("--build", action="append", help=f"default: HEAD and {RELEASE}")
    parser.add_argument("--ipvs", action="store_true")
    parser.add_argument("--in-kernel", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--only", default="", help="a regular expression for the rows; also idle and growth")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--reloads", type=int, default=100)
    parser.add_argument("--seed", type=int, default=secrets.randbits(30))
    options = parser.parse_args(arguments)
    builds = [build_of(revision) for revision in options.build or ("HEAD", RELEASE)]
    if options.ipvs and not options.in_kernel:
        result = run_with_ipvs([sys.executable, "-m", "bench.waits", *arguments, "--in-kernel"])
        print(result.output, end="")
        return result.status
    for size in options.size or SIZES:
        run_size(size, builds, options)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
