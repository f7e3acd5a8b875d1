"""python -m tests.interop.heartbeat_differential --seeds 0-99: compare heartbeats with plain VRRP, with real daemons."""

from __future__ import annotations

import argparse
import os
import sys
from collections import Counter
from pathlib import Path

from tests.interop.config_differential.__main__ import seeds
from tests.interop.heartbeat_differential.run_seeds import SOURCE, Trial, run_trials
from tests.support.heartbeat_trade_offs.rules import TradeOff


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=seeds, nargs="+", required=True, metavar="A-B")
    parser.add_argument("--source", type=Path, default=SOURCE, help="directory that contains the relevo package under test")
    parser.add_argument("--at-once", type=int, default=6, help="number of seeds to run in parallel (default: 6)")
    parser.add_argument("--timelines", action="store_true", help="also print the timelines of seeds that are not worse")
    options = parser.parse_args()
    if os.geteuid() != 0 or not (options.source / "relevo").is_dir():
        parser.error("root is required, and --source must contain the relevo package")
    trials = []
    for trial in run_trials((seed for group in options.seeds for seed in group), options.source.resolve(), options.at_once):
        trials.append(trial)
        print(trial.report(timeline=options.timelines or bool(trial.result.differences)), flush=True)  # noqa: T201
    print(_summary(trials))  # noqa: T201
    return 1 if any(trial.result.differences for trial in trials) else 0


def _summary(trials: list[Trial]) -> str:
    trade_offs = Counter(name for trial in trials for name in trial.result.trade_offs)
    return (
        f"{sum(bool(trial.result.differences) for trial in trials)} of {len(trials)} seeds failed"
        + f"; {sum(trial.discarded for trial in trials)} runs were repeated because of host load"
        + "".join(f"\n{trade_offs[name]:6} {name}" for name in TradeOff)
    )


if __name__ == "__main__":
    sys.exit(main())
