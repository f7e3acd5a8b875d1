"""Runs the mistakes of several sites in parallel, because they mostly wait, and summarises their results."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.deployments.deployments import DEPLOYMENTS
from tests.deployments.mistakes.judge import Result, Selection, Trial
from tests.deployments.runner import run
from tests.deployments.scenario import Scenario

SITES: Final = ("init-service", "init-role", "init-servers", "cloud", "haproxy", "web", "nat", "dns", "api", "redis")
MAX_SHARE_REFUSED: Final = 0.02


def scenario_of(site: str, selection: Selection, plane: str = "ebpf", release: str = "") -> Scenario:
    deployment = DEPLOYMENTS[site]
    options = () if site.startswith("init-") else ("heartbeats",)
    return Scenario(site, plane if plane in deployment.planes else "none", (), options, mistakes=selection, release=release)


def run_trials(scenarios: Iterable[Scenario], parallel: int) -> Iterator[Trial]:
    scenarios = list(scenarios)
    with ThreadPoolExecutor(parallel) as pool:
        for scenario, report in zip(scenarios, pool.map(run, scenarios), strict=True):
            yield from (trial._replace(mistake=f"{scenario.deployment}, {trial.mistake}") for trial in report.trials)
            assert not report.error, "\n".join((*report.logs.values(), scenario.deployment, report.error))


def is_acceptable(trials: Sequence[Trial]) -> bool:
    harmless = [trial for trial in trials if not trial.harm]
    if any(trial.is_falsely_verified for trial in trials):
        return False
    return sum(trial.is_needlessly_refused for trial in harmless) <= MAX_SHARE_REFUSED * len(harmless)


def summary(trials: Sequence[Trial]) -> str:
    lines = [f"{len(trials)} mistakes; the longest command took {max(trial.duration_s for trial in trials):.0f} s"]
    for result in Result:
        own = [trial for trial in trials if trial.result is result]
        harmful = sum(bool(trial.harm) for trial in own)
        lines.append(f"{result}: {harmful} harmful, {len(own) - harmful} harmless")
    return "\n".join(lines)
