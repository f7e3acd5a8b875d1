"""Apply generated mistakes to some sites: python -m tests.deployments.mistakes init-role web --only 'role|real_server'"""

from __future__ import annotations

import argparse
import sys

from tests.deployments.mistakes.judge import Selection
from tests.deployments.mistakes.run_sites import SITES, is_acceptable, run_trials, scenario_of, summary


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sites", nargs="*", default=SITES, metavar="SITE", help=f"default: {' '.join(SITES)}")
    parser.add_argument("--only", default="", metavar="REGEX", help="select the mistakes by their description")
    parser.add_argument("--count", type=int, default=0, help="use a sample of this size for each site")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the samples")
    parser.add_argument("--plane", default="ebpf", help="the data plane of the sites that need one (default: ebpf)")
    parser.add_argument("--release", default="", metavar="COMMIT", help="test this commit instead of the working tree")
    parser.add_argument("--at-once", type=int, default=5, help="number of sites to run in parallel (default: 5)")
    options = parser.parse_args()
    selection = Selection(options.only, options.count, options.seed)
    scenarios = [scenario_of(site, selection, options.plane, options.release) for site in options.sites]
    trials = []
    for trial in run_trials(scenarios, options.at_once):
        trials.append(trial)
        print(trial, flush=True)  # noqa: T201
    print(summary(trials))  # noqa: T201
    return 0 if is_acceptable(trials) else 1


if __name__ == "__main__":
    sys.exit(main())
