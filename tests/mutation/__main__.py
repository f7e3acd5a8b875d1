"""``make mutate``: inject small faults into a copy of the working tree, and list those that no test detects."""

import contextlib
import difflib
import fcntl
import importlib.util
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path

import click
import pytest
from hypothesis import Phase, settings

from tests.forked import in_child
from tests.mutation.line_coverage import Record, Recorder, instrumented, remove_instrumentation
from tests.mutation.mutants import mutants_of
from tests.mutation.runner import INVALID, Runner, file_of, forget_modules, run_pytest
from tests.mutation.select_mutants import select_mutants
from tests.mutation.select_tests import Selector, all_test_files
from tests.run_changed import git

COPY = Path("build/mutation/tree").absolute()
report = partial(print, file=os.fdopen(os.dup(1), "w"), flush=True)


def enter_pid_namespace():
    """Start this program again in a PID namespace, because a mutant may send a signal to the wrong process."""
    if os.environ.get("RELEVO_MUTATION_ISOLATED"):
        return
    unshare = ["unshare", "--pid", "--kill-child", "--mount-proc"]
    if not shutil.which("unshare") or subprocess.call([*unshare, "true"], stderr=subprocess.DEVNULL):
        report("warning: cannot create a PID namespace, so a mutant can send signals to other processes of this user")
        return
    os.environ["RELEVO_MUTATION_ISOLATED"] = "1"
    os.execvp("unshare", [*unshare, "bash", "-c", '"$@"; exit $?', "init", *sys.orig_argv])  # the shell reaps orphans


def enter_copy():
    """Bring the copy of the working tree up to date, and use it from now on. Its bytecode is kept between runs."""
    objects = map(str, Path("src/relevo/planes").glob("*/objects/*"))
    files = {file for file in (*git("ls-files", "--cached", "--others", "--exclude-standard"), *objects) if Path(file).is_file()}
    for old in COPY.rglob("*"):
        if old.is_file() and old.suffix != ".pyc" and str(old.relative_to(COPY)) not in files:
            old.unlink()
    for file in files:
        (COPY / file).parent.mkdir(parents=True, exist_ok=True)
        if not (COPY / file).exists() or (COPY / file).stat().st_mtime_ns != Path(file).stat().st_mtime_ns:
            shutil.copy2(file, COPY / file)
    os.chdir(COPY)
    remove_instrumentation()  # of a run that was killed
    sys.path[:0] = [str(COPY / "src"), str(COPY)]
    sys.dont_write_bytecode = False
    forget_modules()
    os.environ.update(PYTHONPATH=str(COPY / "src"), RELEVO_FULL="0", RELEVO_FRESH="1000000")  # seeds are part of test names
    if os.geteuid() == 0:
        os.environ["PYTEST_XDIST_WORKER"] = "mutation"  # gives the tests their own network namespace
    settings.register_profile("mutation", deadline=None, database=None, phases=[Phase.explicit, Phase.generate])
    with (COPY.parent / "pytest.log").open("w") as log:
        os.dup2(log.fileno(), 1)


def includes(source, path):
    """Return whether a C source is the given file or includes it."""
    headers = re.findall(r'(?m)^#include "(.+)"', source.read_text())
    return source.samefile(path) or any(includes(source.with_name(header), path) for header in headers)


def build_commands(path):
    """Return the commands for each object that depends on a source file. They ignore warnings, which many mutants cause."""
    from relevo.planes.ebpf import build as ebpf

    if path.suffix == ".py":
        return {}
    targets = {name: ebpf.object_file(name) for name in ebpf.ALL_OBJECTS if includes(ebpf.source_file(name), path)}
    return {target: [[*ebpf.compile_command(name, target), "-w"]] for name, target in targets.items()}


@contextlib.contextmanager
def applied(mutant):
    """Write a mutant into the copy. Yield whether it compiles."""
    path, source = Path(mutant.path), mutant.source()
    objects = build_commands(path)
    originals = {file: (file.read_bytes(), file.stat().st_mtime_ns) for file in (path, *objects)}
    bytecode = Path(importlib.util.cache_from_source(path))  # its timestamp is too coarse to distinguish two mutants
    try:
        bytecode.unlink(missing_ok=True)
        path.write_text(source)
        yield all(subprocess.call(command) == 0 for commands in objects.values() for command in commands)
    finally:
        bytecode.unlink(missing_ok=True)
        for file, (content, modified) in originals.items():
            file.write_bytes(content)
            os.utime(file, ns=(modified, modified))


class Campaign:
    """Selects the tests for each mutant, runs them and counts the results."""

    def __init__(self, selector):
        self._selector = selector
        self._passing = set()  # the tests that are known to pass without a mutant
        self.caught, self.total = Counter(), Counter()

    def test(self, runner, name, mutant):
        begun = time.monotonic()
        run = partial(runner.first_failure, import_again=self._selector.runs_on_import(mutant))
        while True:
            tests, omitted = self._selector.tests_for(mutant)
            with applied(mutant) as compiles:
                failed = run(tests, mutant, limit_s=self._selector.limit_s(mutant)) if compiles else INVALID
            if failed == INVALID:
                report(f"invalid   {name} cannot be compiled, imported or loaded, and is not counted")
                return
            if not failed or failed in self._passing or not run({failed: tests[failed]}):
                break
            self._selector.unusable.add(failed)
            report(f"fails without a mutant, and is not used: {failed}")
        self._passing.add(failed)
        package = Path(mutant.path).parts[2]
        self.total[package] += 1
        self.caught[package] += bool(failed)
        result = (
            f"by {failed[:150]}" if failed else f"up to {len(tests)} tests" + f", {omitted} slower ones not run" * bool(omitted)
        )
        report(f"{'caught  ' if failed else 'SURVIVED'}  {name} {result} ({time.monotonic() - begun:.1f} s)")
        if not failed:
            diff = difflib.unified_diff(Path(mutant.path).read_text().splitlines(), mutant.source().splitlines(), n=0)
            report(*(f"    {line[0]} {line[1:].strip()}" for line in list(diff)[3:]), sep="\n")


def update_records():
    if changed := [file for file in all_test_files() if not Record(file).is_current]:
        with instrumented() as keys:
            in_child(lambda: int(run_pytest(changed, Recorder(keys, report))))


@click.command()
@click.argument("targets", nargs=-1)
@click.option("--since", metavar="COMMIT", help="Use only the lines that have changed since this commit.")
@click.option("-n", "--count", default=100, show_default=True, help="Number of mutants to draw.")
@click.option("--seed", default=random.randrange(10**6), help="Seed of the sample.  [default: random]")
@click.option("--skip", default=0, help="Skip this many mutants of the sample, to continue an interrupted run.")
@click.option("--limit", default=15.0, show_default=True, help="Seconds of tests per mutant; four times as many for C.")
def main(targets, since, count, seed, skip, limit):
    """Test a random sample of the mutants in TARGETS: directories, files, FILE:FIRST-LAST, or FILE:LINE:NUMBER for one mutant."""
    enter_pid_namespace()
    mutants = select_mutants(targets or ["src"], since, mutants_of)
    names = random.Random(seed).sample(sorted(mutants), len(mutants))
    report(f"seed {seed}: {min(count, len(names))} of {len(names)} mutants")
    COPY.mkdir(parents=True, exist_ok=True)
    with (COPY.parent / "lock").open("w") as lock, tempfile.TemporaryDirectory() as temporary:
        fcntl.flock(lock, fcntl.LOCK_EX)  # two runs cannot share the copy
        enter_copy()
        os.environ["PYTEST_ADDOPTS"] = f"--basetemp={temporary}/tests"
        names, sample = names[skip:], [mutants[name] for name in names[skip : skip + count]]
        update_records()
        selector = Selector(limit)
        campaign = Campaign(selector)

        def test_sample(runner):
            for name in names:
                if campaign.total.total() < count:
                    campaign.test(runner, name, mutants[name])

        needed = {file_of(test) for mutant in sample for test in selector.tests_for(mutant)[0]}
        status = run_pytest(sorted(needed), Runner(test_sample)) if needed else "no related test can run"
    campaign.caught["total"], campaign.total["total"] = campaign.caught.total(), campaign.total.total()
    for package in sorted(campaign.total, key=lambda package: (package == "total", package)):
        if total := campaign.total[package]:
            report(f"{package:10} {campaign.caught[package]:4} of {total:4} caught, {campaign.caught[package] / total:.0%}")
    if status not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        raise click.ClickException(f"the run is incomplete (pytest status: {status}); see {COPY.parent / 'pytest.log'}")


if __name__ == "__main__":
    main()
