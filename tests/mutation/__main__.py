"""``make mutate``: inject small faults into a copy of the working tree, and list those that no test detects."""

import contextlib
import difflib
import fcntl
import importlib.util
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from functools import partial
from pathlib import Path
from statistics import fmean

import click
import pytest
from hypothesis import Phase, settings

from tests.forked import in_child
from tests.mutation.line_coverage import Recorder, line_keys, read_record, record_path
from tests.mutation.mutants import mutants_of
from tests.mutation.runner import INVALID, Runner, file_of, forget_modules, run_pytest
from tests.run_changed import git

PACKAGES = {  # the sources below src/relevo, and the related tests below tests; the nearest tests are first
    "fsm": ("fsm node/balancer/service_pools.py", "unit/fsm unit/node sim/test_single_writer.py"),
    "schedulers": ("schedulers", "unit/schedulers unit/node unit/planes/test_user_space_table.py conformance/test_memory.py"),
    "observe": ("observe", "unit/observe unit/web unit/cli unit/node"),
    "cli": ("cli/status.py cli/status_summary.py cli/nagios_plugin.py", "unit/cli unit/observe"),
    "web": ("web/metrics.py web/rows.py web/api_lists.py", "unit/web unit/observe"),
    "ebpf": (
        "planes/ebpf/connections.py planes/ebpf/bpf/bucket.h planes/ebpf/bpf/connection.h planes/ebpf/bpf/connection_create.h",
        "ebpf",
    ),
}
PROGRAMS = ("control", "tc", "xdp")
"""The eBPF programs that are compiled with a mutant. The other two use the connection table only through the same functions."""
COPY = Path("build/mutation/tree").absolute()
report = partial(print, file=os.fdopen(os.dup(1), "w"), flush=True)


def files_in(directory, names, pattern):
    paths = [Path(directory, name) for name in names.split()]
    return [str(file) for path in paths for file in (sorted(path.rglob(pattern)) if path.is_dir() else [path])]


PACKAGE_OF = {file: name for name, (sources, _) in PACKAGES.items() for file in files_in("src/relevo", sources, "*.py")}
TEST_FILES = {name: files_in("tests", tests, "test_*.py") for name, (_, tests) in PACKAGES.items()}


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
    sys.path[:0] = [str(COPY / "src"), str(COPY)]
    sys.dont_write_bytecode = False
    forget_modules()
    os.environ.update(PYTHONPATH=str(COPY / "src"), RELEVO_FULL="0", RELEVO_FRESH="1000000")  # seeds are part of test names
    if os.geteuid() == 0:
        os.environ["PYTEST_XDIST_WORKER"] = "mutation"  # gives the tests their own network namespace
    settings.register_profile("mutation", deadline=None, database=None, phases=[Phase.explicit, Phase.generate])
    with (COPY.parent / "pytest.log").open("w") as log:
        os.dup2(log.fileno(), 1)


@contextlib.contextmanager
def applied(mutant):
    """Write a mutant into the copy. Yield whether it compiles."""
    from relevo.planes.ebpf import build

    path, source = Path(mutant.path), mutant.source()
    programs = PROGRAMS if path.suffix == ".h" else ()
    originals = {file: (file.read_bytes(), file.stat().st_mtime_ns) for file in (path, *map(build.object_file, programs))}
    bytecode = Path(importlib.util.cache_from_source(path))  # its timestamp is too coarse to distinguish two mutants
    try:
        bytecode.unlink(missing_ok=True)
        path.write_text(source)
        command = [*build.compiler(), *build.FLAGS, "-w", "-c"]
        yield all(subprocess.call([*command, build.source_file(name), "-o", build.object_file(name)]) == 0 for name in programs)
    finally:
        bytecode.unlink(missing_ok=True)
        for file, (content, modified) in originals.items():
            file.write_bytes(content)
            os.utime(file, ns=(modified, modified))


class Campaign:
    """Selects the tests for each mutant, runs them and counts the results."""

    def __init__(self, test_files, limit_s):
        self._records, self._limit_s = {file: read_record(file) for file in test_files}, limit_s
        self._imported = set().union(*(record.pop(file, (0, ()))[1] for file, record in self._records.items()))
        self._passes = {"": True}  # whether a test passes without a mutant
        self.caught, self.total = Counter(), Counter()

    def runs_on_import(self, mutant):
        if not mutant.path.endswith(".py"):
            return False
        return not mutant.function or not self._imported.isdisjoint(line_keys(mutant.path)[n] for n in mutant.function)

    def tests_for(self, mutant):
        """Return the tests that execute the statement or, if that is unknown, the function, the file or the package."""
        files, keys = TEST_FILES[PACKAGE_OF[mutant.path]], line_keys(mutant.path)
        scopes = [] if self.runs_on_import(mutant) else [mutant.statement, mutant.function]
        for lines in (*scopes, range(len(keys)), None):
            wanted = lines is not None and {keys[line] for line in lines}
            tests = {
                test: seconds
                for file in files
                for test, (seconds, executed) in self._records[file].items()
                if self._passes.get(test, True) and (lines is None or not wanted.isdisjoint(executed))
            }
            if tests:
                break
        limit_s, spent, by_file = self._limit_s * (1 if mutant.path.endswith(".py") else 4), 0, defaultdict(dict)
        topic = Path(mutant.path).stem.split("_")[0]  # test files with this word in their name are preferred
        for test in sorted(tests, key=lambda test: tests[test] * (0.1 if topic in file_of(test) else 1)):
            if (spent := spent + tests[test]) <= limit_s or not by_file:
                by_file[file_of(test)][test] = tests[test]
        # The tests of one file run together, because they share fixtures.
        ordered = sorted(by_file.items(), key=lambda pair: (topic not in pair[0], fmean(pair[1].values())))
        selected = {test: seconds for _, of_file in ordered for test, seconds in of_file.items()}
        return selected, len(tests) - len(selected)

    def test(self, runner, name, mutant):
        begun, run = time.monotonic(), partial(runner.first_failure, import_again=self.runs_on_import(mutant))
        while True:
            tests, omitted = self.tests_for(mutant)
            with applied(mutant) as compiles:
                failed = run(tests, mutant) if compiles else INVALID
            if failed == INVALID:
                report(f"invalid   {name} cannot be compiled, imported or loaded, and is not counted")
                return
            if failed not in self._passes:
                self._passes[failed] = not runner.first_failure({failed: tests[failed]})
            if self._passes[failed]:
                break
            report(f"fails without a mutant, and is not used: {failed}")
        self.total[PACKAGE_OF[mutant.path]] += 1
        self.caught[PACKAGE_OF[mutant.path]] += bool(failed)
        result = f"by {failed[:150]}" if failed else f"{len(tests)} tests" + f", {omitted} slower ones not run" * bool(omitted)
        report(f"{'caught  ' if failed else 'SURVIVED'}  {name} {result} ({time.monotonic() - begun:.1f} s)")
        if not failed:
            diff = difflib.unified_diff(Path(mutant.path).read_text().splitlines(), mutant.source().splitlines(), n=0)
            report(*(f"    {line[0]} {line[1:].strip()}" for line in list(diff)[3:]), sep="\n")


def select(targets):
    """Return the mutants in directories, files, FILE:LINE, FILE:FIRST-LAST or FILE:LINE:NUMBER."""
    selected = {}
    for target in targets:
        path, lines, number = [*target.split(":"), "", ""][:3]
        first, _, last = lines.partition("-")
        if not f"0{first}{last}{number}".isdecimal():
            raise click.BadParameter(f"{target}: the line and the number must be integers")
        found = {
            name: mutant
            for file in PACKAGE_OF
            if Path(file).absolute().is_relative_to(Path(path).absolute())
            for name, mutant in mutants_of(file).items()
            if (not first or int(first) <= mutant.line <= int(last or first)) and (not number or name.endswith(f":{number}"))
        }
        if not found:
            raise click.BadParameter(f"{target} has no mutants; PACKAGES in tests/mutation/__main__.py lists the sources")
        selected |= found
    return selected


@click.command()
@click.argument("targets", nargs=-1)
@click.option("-n", "--count", default=100, show_default=True, help="Number of mutants to draw.")
@click.option("--seed", default=random.randrange(10**6), help="Seed of the sample.  [default: random]")
@click.option("--skip", default=0, help="Skip this many mutants of the sample, to continue an interrupted run.")
@click.option("--limit", default=15.0, show_default=True, help="Seconds of tests per mutant; four times as many for C.")
def main(targets, count, seed, skip, limit):
    """Test a random sample of the mutants in TARGETS: directories, files, FILE:FIRST-LAST, or FILE:LINE:NUMBER for one mutant."""
    mutants = select(targets or ["src"])
    names = random.Random(seed).sample(sorted(mutants), len(mutants))
    report(f"seed {seed}: {min(count, len(names))} of {len(names)} mutants")
    COPY.mkdir(parents=True, exist_ok=True)
    with (COPY.parent / "lock").open("w") as lock, tempfile.TemporaryDirectory() as temporary:
        fcntl.flock(lock, fcntl.LOCK_EX)  # two runs cannot share the copy
        enter_copy()
        os.environ["PYTEST_ADDOPTS"] = f"--basetemp={temporary}/tests"
        names, sample = names[skip:], [mutants[name] for name in names[skip : skip + count]]
        test_files = sorted({file for mutant in sample for file in TEST_FILES[PACKAGE_OF[mutant.path]]})
        if changed := [file for file in test_files if not record_path(file).exists()]:
            in_child(lambda: int(run_pytest(changed, Recorder(PACKAGE_OF, report))))
        campaign = Campaign(test_files, limit)

        def test_sample(runner):
            for name in names:
                if campaign.total.total() < count and set(test_files) >= set(TEST_FILES[PACKAGE_OF[mutants[name].path]]):
                    campaign.test(runner, name, mutants[name])

        needed = {file_of(test) for mutant in sample for test in campaign.tests_for(mutant)[0]}
        status = run_pytest(sorted(needed), Runner(test_sample)) if needed else "no related test can run"
    campaign.caught["total"], campaign.total["total"] = campaign.caught.total(), campaign.total.total()
    for package in (*PACKAGES, "total"):
        if total := campaign.total[package]:
            report(f"{package:10} {campaign.caught[package]:4} of {total:4} caught, {campaign.caught[package] / total:.0%}")
    if status not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        raise click.ClickException(f"the run is incomplete (pytest status: {status}); see {COPY.parent / 'pytest.log'}")


if __name__ == "__main__":
    main()
