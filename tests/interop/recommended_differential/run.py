"""Runs scenarios with Relevo and with keepalived. Each run has its own process and network, and mostly waits."""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, replace
from multiprocessing import get_context
from pathlib import Path
from typing import Final

from tests.interop.parallel import staggered
from tests.interop.recommended_differential import keepalived
from tests.interop.recommended_differential.clients import Kind, use_real_time_priority
from tests.interop.recommended_differential.scenario import Batch, Role, Scenario
from tests.interop.recommended_differential.sites import PREVIOUS_RELEASE, SITES
from tests.releases.builds import WORKING_TREE, built_release
from tests.scale import FRESH

SETTLE_S: Final = 2.5
"""The pause before the clients start, and again before the first step. The backups receive the connections in the second
one, and have then worked for longer than any tolerated failure."""
OBSERVED_S: Final = 10.0
"""The time after the last step. It includes the slowest failover of keepalived."""
ARRIVAL_INTERVAL_S: Final = 0.05
PARALLEL: Final = 4
STAGGER_S: Final = 3.0
MAX_DELAY_S: Final = 0.3
"""A run in which the host has delayed the clients or a step for longer is replaced, without a look at its result."""
MAX_RUNS: Final = 4
WAITING_ACTIONS: Final = ("crash", "stop_daemon", "restart_daemon", "fail_over", "begin_maintenance", "read_status")
"""These wait for other programs, so their duration is no delay of the host."""


@dataclass(frozen=True)
class Result:
    """The result of one scenario with one program."""

    ended_active: int
    ended_idle: int
    dead: int
    """The ended sessions whose clients have not noticed it."""
    wait_s: float
    longest_wait_s: float
    reconnect_s: float | None
    is_served_at_end: bool
    outdated_responses: int
    takeovers: int
    holders: tuple[Role, ...]
    reported_problems: frozenset[str]
    max_delay_s: float
    logs: str
    replaced_runs: int = 0

    @property
    def ended(self) -> int:
        return self.ended_active + self.ended_idle


@dataclass(frozen=True)
class Trial:
    scenario: Scenario
    relevo: Result
    keepalived: Result


def run_trials(
    scenarios: Sequence[Scenario],
    source: Path = WORKING_TREE,
    parallel: int = PARALLEL,
    arrival_interval_s: float = ARRIVAL_INTERVAL_S,
) -> Iterator[Trial]:
    """Yield the trials as they finish."""
    if any(scenario.layout.previous_release for scenario in scenarios):
        built_release(PREVIOUS_RELEASE)
    phases = random.Random(FRESH)
    for batch in Batch:
        selected = [scenario for scenario in scenarios if scenario.batch is batch]
        with ProcessPoolExecutor(parallel, get_context("fork")) as pool:
            futures = []
            for scenario in staggered(sorted(selected, key=lambda each: -each.steps[-1].at_s), parallel, STAGGER_S):
                phase_s = phases.uniform(0, keepalived.CHECK_S)
                futures.append(pool.submit(_run_trial, scenario, source, phase_s, arrival_interval_s))
            try:
                yield from (future.result() for future in as_completed(futures))
            finally:
                pool.shutdown(cancel_futures=True)


def _run_trial(scenario: Scenario, source: Path, phase_s: float, arrival_interval_s: float) -> Trial:
    with ProcessPoolExecutor(2, get_context("fork")) as pool:
        futures = [pool.submit(_run_undisturbed, scenario, program, phase_s, arrival_interval_s) for program in (source, None)]
        return Trial(scenario, *(future.result() for future in futures))


def _run_undisturbed(scenario: Scenario, relevo: Path | None, phase_s: float, arrival_interval_s: float) -> Result:
    """Return the first run that the host has not disturbed, or else the last one."""
    for replaced_runs in range(MAX_RUNS):
        with ProcessPoolExecutor(1, get_context("fork")) as pool:  # an eBPF data plane lasts as long as this process
            result = pool.submit(_run, scenario, relevo, phase_s, arrival_interval_s).result()
        result = replace(result, replaced_runs=replaced_runs)
        if result.max_delay_s <= MAX_DELAY_S:
            break
    return result


def _run(scenario: Scenario, relevo: Path | None, phase_s: float, arrival_interval_s: float) -> Result:
    with (
        tempfile.TemporaryDirectory(prefix="relevo-") as directory,
        SITES[scenario.layout.service](Path(directory), scenario.layout, relevo) as site,
    ):
        site.bring_up()
        time.sleep(SETTLE_S)
        site.start_clients(arrival_interval_s)
        use_real_time_priority()
        time.sleep(SETTLE_S + phase_s)
        began_at = time.monotonic()
        step_delay_s = 0.0
        for step in scenario.steps:
            due_at = max(began_at + step.at_s, time.monotonic())
            time.sleep(max(0.0, due_at - time.monotonic()))
            node = site.node_with(step.role)
            with node.log_file.open("a") as log:
                log.write(f"== {step.at_s:g} s: {step.action}\n")
            getattr(site, step.action)(node)
            if step.action not in WAITING_ACTIONS:
                step_delay_s = max(step_delay_s, time.monotonic() - due_at)
        time.sleep(OBSERVED_S)
        record = site.clients.finish()
        measured_from = began_at + scenario.measured_from_s
        return Result(
            ended_active=record.ended(Kind.ACTIVE),
            ended_idle=record.ended(Kind.IDLE),
            dead=record.dead(),
            wait_s=record.wait_s(measured_from),
            longest_wait_s=max(record.gaps_s(measured_from)),
            reconnect_s=record.reconnect_s(measured_from) if scenario.layout.service.is_local else None,
            is_served_at_end=record.is_served_at_end(),
            outdated_responses=record.outdated_responses,
            takeovers=site.takeovers(),
            holders=tuple(role for role, node in site.roles.items() if node.has_vip()),
            reported_problems=frozenset(site.reported_problems),
            max_delay_s=max(step_delay_s, record.max_delay_s),
            logs=site.logs(),
        )
