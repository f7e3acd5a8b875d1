"""Runs scenarios in parallel because they mostly sleep, each with and without heartbeats side by side.

To tolerate a busy host, a run is discarded if the test process itself was delayed, and a kind of difference must occur twice.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field
from multiprocessing import get_context
from pathlib import Path

import relevo
from tests.interop.heartbeat_differential.compare import Result, compare
from tests.interop.heartbeat_differential.real_pair import run
from tests.interop.heartbeat_differential.scenario import generate

SOURCE = Path(relevo.__file__).parents[1]
MAX_RUNS = 4
MAX_DELAY_S = 0.3
"""A longer scheduling delay can be an outage by itself. A hypervisor causes shorter ones too often to discard those runs."""
STAGGER_S = 3.0
"""Delay between the first trials, because starting the daemons is the CPU-intensive phase."""


@dataclass
class Trial:
    """The results of the valid runs of a seed, and the number of the other runs."""

    seed: int
    results: list[Result] = field(default_factory=list)
    discarded: int = 0

    @property
    def verdict(self) -> str:
        kinds = [{kind for kind, _ in result.differences} for result in self.results]
        if kinds and not kinds[0]:
            return "not worse"
        if len(kinds) < 2:
            return "inconclusive"
        return "worse" if kinds[0] & kinds[1] else "not confirmed"

    def report(self, *, timeline: bool) -> str:
        lines = [f"seed {self.seed}: {self.verdict}; {generate(self.seed)}"]
        for result in self.results[:1]:
            lines += [f"  {text}" for _, text in result.differences] + [result.timeline] * timeline
        return "\n".join(lines)


def run_trials(seeds: Iterable[int], source: Path = SOURCE, parallel: int = 6) -> Iterator[Trial]:
    """Run the seeds and yield their trials as they finish."""
    with ProcessPoolExecutor(parallel, get_context("fork")) as pool:
        futures = []
        for seed in seeds:
            time.sleep(STAGGER_S * (0 < len(futures) < parallel))
            futures.append(pool.submit(_run_trial, seed, source))
        yield from (future.result() for future in as_completed(futures))


def _run_trial(seed: int, source: Path) -> Trial:
    trial, scenario = Trial(seed), generate(seed)
    for _ in range(MAX_RUNS):
        with ProcessPoolExecutor(2, get_context("fork")) as pool:
            plain, ours = pool.map(run, [scenario] * 2, (False, True), [source] * 2)
        if max(plain.max_delay_s, ours.max_delay_s) < MAX_DELAY_S:
            trial.results.append(compare(scenario, plain, ours))
        else:
            trial.discarded += 1
        if trial.verdict != "inconclusive":
            break
    return trial
