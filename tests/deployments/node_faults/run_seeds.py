"""Runs scenarios in parallel because they mostly wait, and summarises their results."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from multiprocessing import get_context
from typing import Final, NamedTuple

from tests.deployments.node_faults.judge import Judgement, Record, judge
from tests.deployments.node_faults.scenario import Scenario
from tests.deployments.node_faults.site import RELEVO, run
from tests.interop.parallel import staggered

STAGGER_S: Final = 3.0


class Trial(NamedTuple):
    scenario: Scenario
    record: Record
    judgement: Judgement

    def __str__(self) -> str:
        return "\n".join((str(self.scenario), *self.judgement.errors, self.record.timeline()))


def run_trials(scenarios: Iterable[Scenario], relevo: Sequence[str] = RELEVO, parallel: int = 6) -> Iterator[Trial]:
    with get_context("fork").Pool(parallel, maxtasksperchild=1) as pool:
        pending = [(each, pool.apply_async(run, (each, relevo))) for each in staggered(scenarios, parallel, STAGGER_S)]
        for scenario, result in pending:
            record = result.get()
            yield Trial(scenario, record, judge(scenario, record))


def summary(trials: Sequence[Trial]) -> str:
    outages = [trial.judgement for trial in trials if trial.judgement.delay_s is not None]
    parties = [trial.judgement.names_party for trial in trials if trial.judgement.names_party is not None]
    return (
        f"{len(trials)} scenarios, {sum(bool(trial.judgement.errors) for trial in trials)} with a wrong verdict; "
        f"{len(outages)} total outages were reported after at most {max((each.delay_s for each in outages), default=0):.1f} s, "
        f"{sum(each.names_cause for each in outages)} of them with the injected cause; "
        f"{sum(parties)} of {len(parties)} outages name the right party"
    )
