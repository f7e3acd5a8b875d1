"""python -m tests.interop.failover_differential SEEDS: run these seeds, such as 0-99, with Relevo and with keepalived."""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import sys
from collections.abc import Iterator

from tests.conftest import PATH
from tests.interop.config_differential.__main__ import seeds
from tests.interop.failover_differential import side_by_side
from tests.interop.failover_differential.pair_scenarios import scenario_of
from tests.interop.failover_differential.run_seeds import (
    Trial,
    describe_simulations,
    run_trials,
    shrink_trial,
    trial_of,
    usage_of,
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=seeds, metavar="SEEDS")
    parser.add_argument("--at-once", type=int, default=8, help="number of clusters to run in parallel (default: 8)")
    parser.add_argument("--whole", action="store_true", help="do not shrink differing scenarios, which takes minutes")
    parser.add_argument("--side-by-side", action="store_true", help="compare with keepalived directly, not with the simulator")
    parser.add_argument("--relevo", default="", metavar="PATH", help="with --side-by-side: test this relevo command")
    options = parser.parse_args()
    keepalived = shutil.which("keepalived", path=PATH)
    if os.geteuid() != 0 or keepalived is None:
        parser.error("root and keepalived are required")
    if options.side_by_side:
        worse = 0
        scenarios = map(scenario_of, options.seeds)
        for scenario, regressions in side_by_side.compare_scenarios(scenarios, keepalived, options.relevo, options.at_once):
            worse += bool(regressions)
            if regressions:
                print(f"{scenario}: {'; '.join(regressions)}", flush=True)  # noqa: T201
        print(f"Relevo is worse than keepalived in {worse} of {len(options.seeds)} seeds")  # noqa: T201
        return 1 if worse else 0
    trials = []
    for trial in run_trials((trial_of(seed, program) for seed in options.seeds for program in ("", keepalived)), options.at_once):
        trials.append(trial)
        if trial.result.differences:
            print(trial if options.whole else shrink_trial(trial), flush=True)  # noqa: T201
    print(*_summary(trials), describe_simulations(trials), usage_of(trials), sep="\n")  # noqa: T201
    return 1 if any(trial.result.differences for trial in trials) else 0


def _summary(trials: list[Trial]) -> Iterator[str]:
    for program in dict.fromkeys(trial.keepalived for trial in trials):
        own = [trial for trial in trials if trial.keepalived == program]
        yield (
            f"{program or 'Relevo'}: {sum(len(trial.events) for trial in own)} events; "
            f"{sum(bool(trial.result.differences) for trial in own)} of {len(own)} seeds differ; "
            "time without replies while a reachable node held the VIP: "
            f"{sum(trial.result.avoidable_outage_s for trial in own):.0f} s"
        )
    if gaps := [gap for trial in trials if not trial.result.differences for gap in trial.result.gaps]:
        errors, worst = [_relative_error(gap) for gap in gaps], max(gaps, key=_relative_error)
        yield (
            f"{len(gaps)} failover gaps: median simulation error {statistics.median(errors):.1%}, "
            f"{sum(error > 0.05 for error in errors)} above 5 %; "
            f"worst case {worst[0]:.3f} s simulated and {worst[1]:.3f} s measured"
        )


def _relative_error(gap: tuple[float, float]) -> float:
    return abs(gap[0] - gap[1]) / gap[1]


if __name__ == "__main__":
    sys.exit(main())
