"""Runs scenarios in parallel because they mostly sleep, each with and without heartbeats side by side.

The test process forwards all packets. A run in which the host has delayed it is replaced, without a look at its result.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass
from multiprocessing import get_context
from pathlib import Path

import relevo
from tests.interop.heartbeat_differential.compare import Result, compare
from tests.interop.heartbeat_differential.real_pair import run
from tests.interop.heartbeat_differential.scenario import generate
from tests.interop.parallel import staggered

SOURCE = Path(relevo.__file__).parents[1]
MAX_RUNS = 4
MAX_DELAY_S = 0.3
"""A longer scheduling delay can be an outage by itself. A hypervisor causes shorter ones too often to discard those runs."""
STAGGER_S = 3.0


@dataclass
class Trial:
    """The result of the first valid run of a seed, and the number of runs before it."""

    seed: int
    result: Result
    discarded: int

    def report(self, *, timeline: bool) -> str:
        title = f"seed {self.seed}: {'failed' if self.result.differences else 'not worse'}; {generate(self.seed)}"
        return "\n".join([title, *(f"  {text}" for _, text in self.result.differences)] + [self.result.timeline] * timeline)


def run_trials(seeds: Iterable[int], source: Path = SOURCE, parallel: int = 6) -> Iterator[Trial]:
    """Run the seeds and yield their trials as they finish."""
    with ProcessPoolExecutor(parallel, get_context("fork")) as pool:
        futures = [pool.submit(_run_trial, seed, source) for seed in staggered(seeds, parallel, STAGGER_S)]
        yield from (future.result() for future in as_completed(futures))


def _run_trial(seed: int, source: Path) -> Trial:
    scenario = generate(seed)
    for discarded in range(MAX_RUNS):
        with ProcessPoolExecutor(2, get_context("fork")) as pool:
            plain, ours = pool.map(run, [scenario] * 2, (False, True), [source] * 2)
        if max(plain.max_delay_s, ours.max_delay_s) < MAX_DELAY_S:
            return Trial(seed, compare(scenario, plain, ours), discarded)
    return Trial(seed, Result([("host", "this host is too busy to time a takeover")]), MAX_RUNS)
