"""python -m tests.deployments.node_faults SEEDS…: compare the verdict with the clients for these seeds, such as 0-99."""

from __future__ import annotations

import argparse
import sys

from tests.deployments.node_faults.run_seeds import run_trials, summary
from tests.deployments.node_faults.scenario import (
    COMBINATIONS,
    IPVS_COMBINATIONS,
    generate,
    generate_healthy,
    generate_outage,
    generate_slow_outage,
)
from tests.deployments.node_faults.site import RELEVO
from tests.interop.config_differential.__main__ import seeds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=seeds, nargs="+", metavar="SEEDS")
    parser.add_argument("--ipvs", action="store_true", help="use the ipvs data plane instead of ebpf and proxy")
    parser.set_defaults(scenario_of=generate)
    for option, scenario_of, text in (
        ("--outages", generate_outage, "use only faults that stop all clients; odd seeds have one client"),
        ("--slow", generate_slow_outage, "use those faults with one client that waits 30 s for each attempt"),
        ("--healthy", generate_healthy, "use no fault, but forged SYNs, a scan or a reload"),
    ):
        parser.add_argument(option, dest="scenario_of", action="store_const", const=scenario_of, help=text)
    parser.add_argument("--relevo", nargs=1, default=RELEVO, metavar="PATH", help="test this relevo command")
    parser.add_argument("--at-once", type=int, default=6, help="number of scenarios to run in parallel (default: 6)")
    parser.add_argument("--logs", action="store_true", help="print the timeline and the daemon's log of every scenario")
    options = parser.parse_args()
    combinations = IPVS_COMBINATIONS if options.ipvs else COMBINATIONS
    scenarios = [options.scenario_of(seed, combinations) for group in options.seeds for seed in group]
    trials = []
    for trial in run_trials(scenarios, options.relevo, options.at_once):
        trials.append(trial)
        if trial.judgement.errors or False in (trial.judgement.names_cause, trial.judgement.names_party) or options.logs:
            print(trial, trial.record.log * options.logs, sep="\n", flush=True)  # noqa: T201
    print(summary(trials))  # noqa: T201
    return 1 if any(trial.judgement.errors for trial in trials) else 0


if __name__ == "__main__":
    sys.exit(main())
