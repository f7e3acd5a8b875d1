"""``make test`` and ``make proof`` report success only if nothing failed. They run here on a project with a few tiny tests."""

import os
import re
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.proof import record
from tests.proof.__main__ import describe_commit, main
from tests.proof.inputs import WorkingTree, git
from tests.proof.record import Outcome, Result
from tests.proof.run_stage import run_stage
from tests.proof.stages import GROUPS, Group, list_stages

ROOT = Path(__file__).parents[1]
PASSES = "def test_passes(): pass\n"
ALONE = "import pytest\n@pytest.mark." + "alone\ndef test_alone(): pass\n"  # this file must not look as if it had the marker


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Return a function that adds test files to a git clone, and returns a group for each."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTEST_XDIST_WORKER", raising=False)
    monkeypatch.delenv("PYTEST_XDIST_WORKER_COUNT", raising=False)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # for speed
    Path("tests").mkdir()
    Path("tests/conftest.py").write_text("def pytest_addoption(parser): parser.addoption('--part')")
    Path(".gitignore").write_text("build\n__pycache__\n")
    git("init", "-q")
    git("-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-q", "--allow-empty", "-m", "Begin")

    def add(**files):
        for name, text in files.items():
            Path(f"tests/test_{name}.py").write_text(text)
        return [Group(name, (f"tests/test_{name}.py",)) for name in files]

    return add


def test_every_test_file_is_in_the_stages_of_exactly_one_group(monkeypatch):
    monkeypatch.chdir(ROOT)
    first_parts = [stage.runs[0] for stage in list_stages([replace(group, parts=1) for group in GROUPS])]
    files = [Path(argument) for run in first_parts for argument in run if argument.endswith(".py")]
    assert sorted(files) == sorted(Path("tests").rglob("test_*.py"))
    assert [path for group in GROUPS for path in group.paths if not Path(path).exists()] == []


def test_proof_repeats_a_stage_only_if_it_has_not_passed_and_keeps_the_seed_of_a_failure(project, capsys, monkeypatch):
    groups = project(good=f"import pytest\n{PASSES}def test_skips(): pytest.skip('no IPVS')", bad="def test_fails(): assert 0")
    monkeypatch.setattr("tests.proof.__main__.FRESH", 11)
    assert main(groups, []) == 1
    capsys.readouterr()
    monkeypatch.setattr("tests.proof.__main__.FRESH", 22)
    assert main(groups, []) == 1
    assert re.sub(r" +\d+:\d\d ", "", capsys.readouterr().out).splitlines() == [
        "proof: stage bad with seed 11",
        "good: skipped 1: tests/test_good.py: no IPVS",
        "bad: failed: tests/test_bad.py::test_fails",
        "",
        f"proof of commit {describe_commit()}",
        "stage                   seed  duration  result",
        "good                      11 passed: 1 tests, 1 skipped",
        "bad                       11 failed: 1 of 1 tests (earlier failed runs: 1)",
    ]
    Path("tests/test_bad.py").write_text(PASSES)
    assert main(groups, ["bad"]) == 0
    assert re.search(r"good +11 .* passed: 1 tests, 1 skipped\nbad +22 .* passed: 1 tests\n", capsys.readouterr().out)


@pytest.mark.parametrize(
    ("text", "limit_s", "outcome", "reason"),
    [
        ("", 60, Outcome.FAILED, "no test was collected"),
        ("import pytest\npytest.skip('no IPVS', allow_module_level=True)", 60, Outcome.SKIPPED, "no test ran"),
        (f"{PASSES}def test_crashes(): import os; os.abort()", 60, Outcome.FAILED, "pytest exited with status -6"),
        ("def test_hangs(): import signal; signal.pause()", 0.5, Outcome.FAILED, "not finished after 0 minutes"),
        ("def test_edits(): open('new', 'w').close()", 60, Outcome.FAILED, "the product or the tests changed during the stage"),
    ],
)
def test_incomplete_stage_is_not_recorded_as_passed(project, text, limit_s, outcome, reason):
    (stage,) = list_stages(project(one=text))
    fingerprint = WorkingTree().fingerprint(stage)
    run_stage(stage, Result(fingerprint, 1), limit_s)
    result = record.load("one", fingerprint)
    assert (result.outcome, result.reason) == (outcome, reason)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root runs tests side by side")
def test_tests_beside_the_others_run_at_the_same_time_and_timed_tests_afterwards(project):
    meets = "def test_{0}():\n    os.mkdir('build/{0}')\n    while not os.path.exists('build/{1}'): time.sleep(0.01)\n"
    text = "import os, time\n" + meets.format("first", "second") + meets.format("second", "first")
    (group,) = project(one=ALONE.replace("pass", "os.rmdir('build/first'); os.rmdir('build/second')") + text)
    (stage,) = list_stages([replace(group, beside="second")])
    result = Result(WorkingTree().fingerprint(stage), 1)
    run_stage(stage, result, 60)
    assert (result.outcome, result.reason) == (Outcome.PASSED, "3 tests")


def test_background_stage_runs_beside_the_others_with_the_lowest_priority(project, capsys):
    text = """
import os, time
def test_it():
    os.makedirs('build/{own}')
    deadline = time.monotonic() + 60
    while not os.path.exists('build/{other}'):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    assert os.sched_getscheduler(0) == {policy}
"""
    busy, timed = project(
        busy=text.format(own="busy", other="timed", policy=os.SCHED_IDLE),
        timed=text.format(own="timed", other="busy", policy=os.sched_getscheduler(0)),
    )
    assert main([replace(busy, in_background=True), timed], []) == 0
    assert re.search(r"busy .* passed: 1 tests\ntimed .* passed: 1 tests\n", capsys.readouterr().out)


def test_result_depends_on_the_product_and_on_the_files_that_the_stage_uses(project):
    used = {
        "src/product.py": "",
        "pyproject.toml": "",
        "tests/conftest.py": "",
        "tests/test_one.py": 'from tests.support import network\nrun("python -m tests.site")',
        "tests/support/__init__.py": "",
        "tests/support/network.py": '"""See docs/design.md for the reason."""\ndef build(): from . import links',
        "tests/support/links.py": 'TESTS / "corpus", f"docs/es/pair-{name}"',
        "tests/support/data/rules.nft": "",
        "tests/site/__main__.py": 'ROOT / "docs" / "guides", ROOT / "README.md", "pytest tests/nested"',
        "tests/nested/test_nested.py": "",
        "tests/corpus/a.conf": "",
        "docs/es/pair-a.md": "",
        "examples/pair-a/master.conf": "",
        "docs/guides/dns.md": "",
        "docs/declared.md": "",
        "README.md": "",
    }
    unused = dict.fromkeys(("tests/test_two.py", "tests/support/other.py", "docs/design.md", "bench/run.py", "CHANGELOG.md"), "")
    (stage,) = list_stages([replace(*project(one=""), reads=("docs/declared.md",))])
    for name, text in (used | unused).items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)

    def invalidates(action, *arguments):
        before = WorkingTree().fingerprint(stage)
        action(*arguments)
        return WorkingTree().fingerprint(stage) != before

    assert [name for name, text in (used | unused).items() if invalidates(Path(name).write_text, f"{text}\n")] == list(used)
    assert not invalidates(git, "add", ".")
    assert not invalidates(git, "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-q", "-m", "Add")
    assert invalidates(Path("docs/guides/new.md").touch)
    assert invalidates(Path("src/product.py").chmod, 0o755)
    assert invalidates(Path("src/product.py").unlink)


@pytest.mark.full
def test_stage_of_this_project_does_not_depend_on_the_tests_of_other_stages(monkeypatch):
    monkeypatch.chdir(ROOT)
    if not Path(".git").exists():
        pytest.skip("this is not a git clone")
    (stage,) = (stage for stage in list_stages() if stage.name == "failover")
    tests = {name for name in WorkingTree().inputs(stage) if name.startswith("tests/") and Path(name).name.startswith("test_")}
    assert tests == {"tests/interop/test_failover_vs_keepalived.py"}


def test_expected_failure_is_not_listed_as_skipped_and_notes_are_printed(project, capsys):
    text = "import pytest\n@pytest.mark.xfail\ndef test_it(record_property): record_property('note', '3 simulations'); assert 0"
    assert main(project(one=text), []) == 0
    output = capsys.readouterr().out
    assert "one: test_it: 3 simulations\n" in output
    assert output.endswith("passed: 0 tests, 1 failed as expected\n")


def test_interrupted_stage_is_recorded_as_failed_and_ends_the_proof(project, capsys, monkeypatch):
    groups = project(one=PASSES, two=PASSES)
    fingerprint = WorkingTree().fingerprint(list_stages(groups)[0])

    def interrupt(*_):
        assert record.load("one", fingerprint).outcome is Outcome.FAILED, "SIGKILL must leave a failure too"
        raise KeyboardInterrupt

    monkeypatch.setattr("tests.proof.run_stage.running_pytest", interrupt)
    assert main(groups, []) == 1
    assert re.search(r"one .* failed: interrupted\ntwo .* not run\n", capsys.readouterr().out)


def test_proof_fails_if_a_known_difference_never_applied(project, capsys):
    counts = '{"comparison": "packets", "cases": 5, "counts": {"used": 2, "unused": 0}}'
    assert main(project(one=f"def test_it(record_property): record_property('known_differences', '{counts}')"), []) == 1
    output = capsys.readouterr().out
    assert "known difference in 2 of 5 cases: packets: used\n" in output
    assert output.endswith(
        "passed: 1 tests\nfailed: a known difference never applied, so remove it or add a case for it: packets: unused\n"
    )


def test_unknown_stage_gets_the_list_of_stages(project, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(project(one=PASSES, two=PASSES), ["three"])
    assert "invalid choice: three (choose from one, two)" in capsys.readouterr().err.replace("'", "")


@pytest.mark.usefixtures("project")
def test_make_test_uses_one_seed_and_fails_if_a_test_fails_only_once(monkeypatch):
    fails_once = "import os\ndef test_once():\n    if not os.path.exists('ran'):\n        os.mkdir('ran')\n        assert 0\n"
    skips = "import pytest\ndef test_skips(): pytest.skip('no IPv6')\n"
    for directory in ("bin", "scripts", "tests/sim"):
        Path(directory).mkdir()
    Path("tests/test_a.py").write_text(fails_once + skips)
    Path("tests/sim/test_b.py").write_text(skips + "import os\ndef test_seed(): os.mkdir(os.environ['RELEVO_FRESH'])")
    copy_test_setup()
    shutil.copy(ROOT / "scripts/test", "scripts")
    # With one CPU and without namespaces, the script starts no xdist workers, which is faster here.
    programs = {"python": f'exec {sys.executable} "$@"', "unshare": "exit 1", "nproc": "echo 1"}
    programs |= dict.fromkeys(("ruff", "mypy", "lint-imports"), "")
    monkeypatch.setenv("PYTEST_PLUGINS", "xdist.plugin")
    for name, line in programs.items():
        Path("bin", name).write_text(f"#!/bin/sh\n{line}\n")
        Path("bin", name).chmod(0o755)
    monkeypatch.delenv("RELEVO_FRESH")
    monkeypatch.delenv("RELEVO_FULL", raising=False)
    monkeypatch.setenv("PATH", f"{Path('bin').absolute()}:{os.environ['PATH']}")
    done = subprocess.run(["scripts/test", "bin", "test"], capture_output=True, text=True, check=False)
    (seed,) = re.findall(r"^seed: (.*)", done.stdout, re.MULTILINE)
    assert done.returncode == 1, done.stdout + done.stderr
    assert Path(seed.partition("=")[2]).exists()
    assert "\nnot run:\n     2  no IPv6\n" in done.stdout
    assert done.stdout.splitlines()[-4:] == [
        "failed: host",
        "failure: tests/test_a.py:5: 'assert 0'",
        f"replay: {seed} {os.path.relpath(sys.executable)} -m pytest tests/test_a.py::test_once",
        f"replay all tests: {seed} make test",
    ]


def copy_test_setup():
    for name in ("__init__.py", "conftest.py", "scale.py", "difference_usage.py", "suites.py"):
        shutil.copy(ROOT / "tests" / name, "tests")
    shutil.copytree(ROOT / "tests/support", "tests/support")


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize(("ci", "result"), [("true", "1 failed"), ("", "1 skipped")])
def test_missing_program_fails_only_in_ci(monkeypatch, ci, result):
    copy_test_setup()
    Path("tests/test_a.py").write_text("from tests.conftest import program\ndef test_a(): program('no-such-program')")
    monkeypatch.setenv("CI", ci)
    done = subprocess.run([sys.executable, "-m", "pytest", "-q"], capture_output=True, text=True, check=False)
    assert done.stdout.splitlines()[-1].startswith(result), done.stdout
