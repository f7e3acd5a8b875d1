"""``python -m tests.proof [STAGE]``: run one stage, or all that have not passed on this working tree, and print the results.

The exit status is 0 if the requested stages passed, 1 if one did not, and 2 for an invalid command line.
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import subprocess
import sys
from collections.abc import Sequence

from tests.proof import record, summary
from tests.proof.record import Outcome, Result
from tests.proof.run_stage import run_stage
from tests.proof.stages import Stage, list_stages
from tests.scale import FRESH


def has_passed(result: Result | None) -> bool:
    return result is not None and result.outcome is Outcome.PASSED


def run(stage: Stage, tree: str) -> None:
    """Run a stage. After a failure it gets the same seed again, because another seed could hide the fault."""
    result, previous = Result(tree, FRESH), record.load(stage.name, tree)
    if previous is not None:
        result.earlier_failures = previous.earlier_failures
        if previous.outcome is Outcome.FAILED:
            result.seed = previous.seed
            result.earlier_failures += 1
    print(f"proof: stage {stage.name} with seed {result.seed}", flush=True)
    run_stage(stage, result)


def print_results(stages: Sequence[Stage], tree: str) -> bool:
    """Print the results; return whether the proof is complete."""
    results = {stage.name: record.load(stage.name, tree) for stage in stages}
    recorded = {name: result for name, result in results.items() if result is not None}
    all_passed = all(map(has_passed, results.values()))
    differences = summary.count_known_differences(recorded.values())
    unused = [key for key, (count, _) in differences.items() if all_passed and not count]
    for (comparison, name), (count, cases) in differences.items():
        print(f"known difference in {count} of {cases} cases: {comparison}: {name}")
    for name, result in recorded.items():
        print("".join(f"{line}\n" for line in summary.details(name, result)), end="")
    print(f"\nproof of commit {tree}", *summary.table(results), sep="\n")
    for comparison, name in unused:
        print(f"failed: a known difference never applied, so remove it or add a case for it: {comparison}: {name}")
    return all_passed and not unused


def main(stages: Sequence[Stage], arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make proof", usage="make proof [STAGE=name]")
    parser.add_argument("stage", metavar="STAGE", nargs="?", choices=[stage.name for stage in stages])
    requested = parser.parse_args(arguments).stage
    try:
        tree = record.current_tree()
    except (OSError, subprocess.CalledProcessError):
        parser.error("cannot identify the commit: run this command in a git clone")
    with contextlib.suppress(KeyboardInterrupt):
        for stage in stages:
            is_due = stage.name == requested if requested else not has_passed(record.load(stage.name, tree))
            if is_due and record.current_tree() == tree:
                run(stage, tree)
    is_complete = print_results(stages, tree)
    if record.current_tree() != tree:
        print("failed: the working tree has changed, so these results do not apply to it")
        return 1
    return 0 if (has_passed(record.load(requested, tree)) if requested else is_complete) else 1


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    sys.exit(main(list_stages(), sys.argv[1:]))
