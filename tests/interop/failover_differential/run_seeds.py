"""Runs the scenarios of many seeds, in parallel because they mostly sleep."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from multiprocessing import get_context

from relevo.sim.fault_events import Event, Fault, random_events
from relevo.sim.scenario import shrink
from tests.difference_usage import DifferenceUsage
from tests.interop.failover_differential.compare import RunResult, compare_run
from tests.interop.failover_differential.known_differences import LIMITS
from tests.interop.failover_differential.real_cluster import run
from tests.interop.parallel import staggered
from tests.sim.random_clusters import random_cluster, random_files

SCENARIO_S = 20.0
STAGGER_S = 1.0


@dataclass(frozen=True)
class Trial:
    """Events for the cluster of a seed, run with Relevo or the given ``keepalived``, and the result of their run."""

    seed: int
    events: tuple[Event, ...]
    keepalived: str = ""
    result: RunResult = field(default_factory=lambda: RunResult([]))

    def __str__(self) -> str:
        lines = [f"seed {self.seed} with {self.keepalived or 'Relevo'} differs"]
        lines += (f"{difference.at:7.3f} {difference.text}" for difference in self.result.differences)
        return "\n".join((*lines, random_files(self.seed)["lb1"], self.result.timeline))


def trial_of(seed: int, keepalived: str = "") -> Trial:
    """Return the trial for a seed. Namespaces cannot step their wall clock, and keepalived has no planned failover."""
    events = random_events(random_cluster(seed), seed, seconds=SCENARIO_S, incidents=2, faults=set(Fault) - {Fault.CLOCK})
    return Trial(seed, tuple(event for event in events if not keepalived or event.fault is not Fault.HAND_OVER), keepalived)


def usage_of(trials: Iterable[Trial]) -> DifferenceUsage:
    usage = DifferenceUsage("failover", LIMITS)
    for trial in trials:
        if trial.keepalived:
            usage.add_case(trial.result.applied)
    return usage


def describe_simulations(trials: Iterable[Trial]) -> str:
    """Return the number of simulations that each matching run needed, highest first."""
    counts: dict[str, list[int]] = {}
    for trial in trials:
        if trial.result.simulations:
            counts.setdefault("keepalived" if trial.keepalived else "Relevo", []).append(trial.result.simulations)
    return "simulations until a match: " + "; ".join(f"{name} {sorted(each, reverse=True)}" for name, each in counts.items())


def run_trials(trials: Iterable[Trial], parallel: int = 8) -> Iterator[Trial]:
    """Run the trials and yield them with their results."""
    with ProcessPoolExecutor(parallel, get_context("fork")) as pool:
        futures = [pool.submit(_run_trial, trial) for trial in staggered(trials, parallel, STAGGER_S)]
        yield from (future.result() for future in futures)


def shrink_trial(trial: Trial) -> Trial:
    """Return a trial that still differs with as few events as possible."""
    smallest = [trial]

    def differs(events: tuple[Event, ...]) -> bool:
        (smaller,) = run_trials([Trial(trial.seed, events, trial.keepalived)], parallel=1)
        smallest.extend([smaller] if smaller.result.differences else [])
        return bool(smaller.result.differences)

    shrink(trial.events, differs)
    return smallest[-1]


def _run_trial(trial: Trial) -> Trial:
    record = run(trial.seed, trial.events, trial.keepalived)
    return replace(trial, result=compare_run(random_cluster(trial.seed), record, bool(trial.keepalived)))
