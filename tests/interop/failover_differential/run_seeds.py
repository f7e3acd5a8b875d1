"""Runs the scenarios of many seeds, in parallel because they mostly sleep.

To tolerate a busy host, a run is discarded if the test process itself was delayed, and a difference must occur twice.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from multiprocessing import get_context

from relevo.sim.fault_events import Event, Fault
from relevo.sim.fault_generator import random_events
from relevo.sim.scenario import shrink
from tests.interop.failover_differential import known_differences
from tests.interop.failover_differential.compare import RunResult, compare_run
from tests.interop.failover_differential.real_cluster import TOLERANCE_S, run
from tests.sim.random_clusters import random_cluster, random_files

SCENARIO_S = 20.0
MAX_RUNS = 4
STAGGER_S = 1.0
"""Delay between the starts of trials, because starting the daemons is the CPU-intensive phase."""


@dataclass(frozen=True)
class Trial:
    """Events for the cluster of a seed, run with Relevo or the given ``keepalived``, and the result of each valid run."""

    seed: int
    events: tuple[Event, ...]
    keepalived: str = ""
    results: list[RunResult] = field(default_factory=list)

    @property
    def agrees(self) -> bool:
        return any(not result.differences for result in self.results)

    @property
    def differs(self) -> bool:
        return len(self.results) > 1 and not self.agrees

    def __str__(self) -> str:
        first = next(result for result in self.results if result.differences)
        lines = [f"seed {self.seed} with {self.keepalived or 'Relevo'} differs {'twice' if self.differs else 'once'}"]
        lines += (f"{difference.at:7.3f} {difference.text}" for difference in first.differences)
        return "\n".join((*lines, random_files(self.seed)["lb1"], first.timeline))


def trial_of(seed: int, keepalived: str = "") -> Trial:
    """Return the trial for a seed. It has no clock steps, because namespaces share the wall clock."""
    cluster = random_cluster(seed)
    events = random_events(cluster, seed, seconds=SCENARIO_S, incidents=2, faults=set(Fault) - {Fault.CLOCK})
    return Trial(
        seed, tuple(event for event in events if not keepalived or known_differences.is_comparable(event, cluster)), keepalived
    )


def run_trials(trials: Iterable[Trial], parallel: int = 8) -> Iterator[Trial]:
    """Run the trials and yield them with their results."""
    with ProcessPoolExecutor(parallel, get_context("fork")) as pool:
        futures = []
        for trial in trials:
            time.sleep(STAGGER_S * (0 < len(futures) < parallel))
            futures.append(pool.submit(_run_trial, trial))
        yield from (future.result() for future in futures)


def shrink_trial(trial: Trial) -> Trial:
    """Return a trial that still differs with as few events as possible."""
    smallest = [trial]

    def differs(events: tuple[Event, ...]) -> bool:
        (smaller,) = run_trials([Trial(trial.seed, events, trial.keepalived)], parallel=1)
        smallest.extend([smaller] * smaller.differs)
        return smaller.differs

    shrink(trial.events, differs)
    return smallest[-1]


def _run_trial(trial: Trial) -> Trial:
    for _ in range(MAX_RUNS):
        record = run(trial.seed, trial.events, trial.keepalived)
        if record.max_delay_s < TOLERANCE_S:
            trial = replace(
                trial, results=[*trial.results, compare_run(random_cluster(trial.seed), record, bool(trial.keepalived))]
            )
        if trial.agrees or trial.differs:
            break
    return trial
