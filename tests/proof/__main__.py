"""``python -m tests.proof [STAGE]``: run one stage, or all that have not passed with their current inputs, and print the results.

The exit status is 0 if the requested stages passed, 1 if one did not, and 2 for an invalid command line.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence

from tests.proof import record, summary
from tests.proof.inputs import WorkingTree, git
from tests.proof.record import Outcome, Result
from tests.proof.run_stage import LIMIT_S, run_stage
from tests.proof.stages import GROUPS, Group, Stage, list_stages
from tests.scale import FRESH


def has_passed(result: Result | None) -> bool:
    return result is not None and result.outcome is Outcome.PASSED


def run(stage: Stage, limit_s: float) -> None:
    """Run a stage. After a failure it gets the same seed again, because another seed could hide the fault."""
    fingerprint = WorkingTree().fingerprint(stage)
    result = Result(fingerprint, FRESH)
    previous = record.load(stage.name, fingerprint)
    if previous is not None:
        result.earlier_failures = previous.earlier_failures
        if previous.outcome is Outcome.FAILED:
            result.seed = previous.seed
            result.earlier_failures += 1
    print(f"proof: stage {stage.name} with seed {result.seed}", flush=True)
    run_stage(stage, result, limit_s)


def run_in_turn(stages: Sequence[Stage], limit_s: float) -> bool:
    """Return whether all stages have run without an interruption."""
    try:
        for stage in stages:
            run(stage, limit_s)
    except KeyboardInterrupt:
        return False
    return True


def run_all(stages: Sequence[Stage]) -> None:
    """Run the background stages in a second process, beside the others. Their limit includes the wait for those."""
    foreground = [stage for stage in stages if not stage.in_background]
    background = [stage for stage in stages if stage.in_background]
    background_limit_s = LIMIT_S * (1 + len(foreground))
    process = multiprocessing.get_context("fork").Process(target=run_in_turn, args=(background, background_limit_s))
    process.start()
    try:
        if run_in_turn(foreground, LIMIT_S):
            process.join()
    finally:
        process.terminate()
        process.join()


def describe_commit() -> str:
    commit = git("rev-parse", "--short=12", "HEAD").decode().strip()
    return f"{commit} with uncommitted changes" if git("--no-optional-locks", "status", "--porcelain") else commit


def print_results(results: Mapping[str, Result | None]) -> bool:
    """Print the results; return whether the proof is complete."""
    recorded = {name: result for name, result in results.items() if result is not None}
    all_passed = all(map(has_passed, results.values()))
    differences = summary.count_known_differences(recorded.values())
    unused = [key for key, (count, _) in differences.items() if all_passed and not count]
    for (comparison, name), (count, cases) in differences.items():
        print(f"known difference in {count} of {cases} cases: {comparison}: {name}")
    for name, result in recorded.items():
        print("".join(f"{line}\n" for line in summary.details(name, result)), end="")
    print(f"\nproof of commit {describe_commit()}", *summary.table(results), sep="\n")
    for comparison, name in unused:
        print(f"failed: a known difference never applied, so remove it or add a case for it: {comparison}: {name}")
    return all_passed and not unused


def main(groups: Sequence[Group], arguments: Sequence[str]) -> int:
    stages = list_stages(groups)
    parser = argparse.ArgumentParser(prog="make proof", usage="make proof [STAGE=name]")
    parser.add_argument("stage", metavar="STAGE", nargs="?", choices=[stage.name for stage in stages])
    requested = parser.parse_args(arguments).stage
    try:
        describe_commit()
    except (OSError, subprocess.CalledProcessError):
        parser.error("cannot identify the commit: run this command in a git clone")
    tree = WorkingTree()
    with contextlib.suppress(KeyboardInterrupt):
        if requested:
            run_all([stage for stage in stages if stage.name == requested])
        else:
            run_all([stage for stage in stages if not has_passed(record.load(stage.name, tree.fingerprint(stage)))])
    # Files may have changed, and test files may have been added, while the stages ran.
    tree = WorkingTree()
    results = {stage.name: record.load(stage.name, tree.fingerprint(stage)) for stage in list_stages(groups)}
    is_complete = print_results(results)
    return 0 if (has_passed(results[requested]) if requested else is_complete) else 1


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    sys.exit(main(GROUPS, sys.argv[1:]))
