"""``make quick`` in a small project: its output for a failing test, an uncovered change and no change."""

from __future__ import annotations

import os
import subprocess
import sys
from importlib.util import module_from_spec
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from relevo.host.processes.fork import fork
from tests import run_changed

ROOT = Path(__file__).parents[3]
PORTS = """\
def following(port: int) -> int:
    return port + 1


def preceding(port: int) -> int:
    return port - 1
"""
TEST = """\
from relevo.wire.ports import following


def test_the_next_one() -> None:
    assert following(80) == 81
"""
SETTINGS = """
[tool.mypy]
packages = ["relevo"]
mypy_path = "src"

[tool.pytest.ini_options]
addopts = "-p no:schemathesis"
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for file in ("src/relevo/__init__.py", "src/relevo/wire/__init__.py", "tests/__init__.py", "tests/unit/__init__.py"):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).touch()
    (tmp_path / "src/relevo/wire/ports.py").write_text(PORTS)
    (tmp_path / "tests/unit/test_ports.py").write_text(TEST)
    (tmp_path / "tests/run_changed.py").write_text((ROOT / "tests/run_changed.py").read_text())
    (tmp_path / "pyproject.toml").write_text(SETTINGS)
    (tmp_path / ".gitignore").write_text("__pycache__\n.*_cache\n")
    for command in ("init -q -b main", "add -A", "-c user.name=a -c user.email=a@b commit -q -m first"):
        subprocess.run(["git", *command.split()], cwd=tmp_path, check=True)
    return tmp_path


@pytest.mark.parametrize(
    ("old", "new", "status", "expected"),
    [
        ("port + 1", "port + 2", 1, "test_ports.py::test_the_next_one"),
        ("port - 1", "port - 2", run_changed.NOT_COVERED, "no test executed the changes in src/relevo/wire/ports.py"),
        ("port + 1", "1 + port", 0, "quick: passed"),
        ("port + 1", "port +", 1, "quick: src/relevo/wire/ports.py:2: "),
        ("", "", run_changed.NOT_COVERED, "quick: nothing has changed"),
    ],
)
def test_exit_status_and_message(project: Path, old: str, new: str, status: int, expected: str) -> None:
    (project / "src/relevo/wire/ports.py").write_text(PORTS.replace(old, new))
    environment = {**os.environ, "PYTHONPATH": str(project / "src"), "PYTEST_ADDOPTS": ""}
    command = [sys.executable, "-m", "tests.run_changed"]
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, expected in done.stdout) == (status, True), done.stdout + done.stderr


def test_direct_tests_rank_before_indirect_ones() -> None:
    nearest = run_changed.nearest_tests({"src/relevo/wire/vrrp.py": {1}}, {})
    assert nearest[0] == "tests/unit/wire/test_vrrp.py"


def test_lazily_imported_module_has_tests() -> None:
    assert "tests/unit/daemon/test_running.py" in run_changed.nearest_tests({"src/relevo/cli/run.py": {1}}, {})


def test_that_shares_words_with_the_change_is_most_similar(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(project)
    Path("tests/unit/test_ports.py").write_text(f"{TEST}\n\ndef test_the_one_before() -> None:\n    assert preceding(81) == 80\n")
    for line, test in ((2, "test_the_next_one"), (6, "test_the_one_before")):
        assert run_changed.similarity_of({"src/relevo/wire/ports.py": {line}}) == {"tests/unit/test_ports.py": {test: 1.0}}


MODULE = """\
LIMIT = 3


def sign(number):
    "Say which."
    if number > LIMIT:
        return "large"
    elif number < 0:
        return str(
            "negative"
        )
    return "small"
"""


@pytest.mark.parametrize(("line", "running"), [(1, [9, -1, 1]), (5, [9, -1, 1]), (7, [9]), (8, [-1, 1]), (10, [-1]), (12, [1])])
def test_changed_line_is_detected_in_a_forked_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: int, running: list[int]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("src").mkdir()
    Path("src/signs.py").write_text(MODULE)
    coverage = run_changed.ChangeCoverage({"src/signs.py": {line}})
    spec: Any = coverage.find_spec("signs", [str(tmp_path / "src")])
    signs = module_from_spec(spec)
    spec.loader.exec_module(signs)

    def runs_it(number: int) -> bool:
        os.waitpid(fork(lambda: signs.sign(number), "sign", []), 0)
        return coverage.has_run()

    assert [number for number in (9, -1, 1) if runs_it(number)] == running
    assert (signs.sign.__doc__, signs.sign(-1)) == ("Say which.", "negative")


def test_tests_that_execute_the_change_get_more_time_than_nearer_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    ran: list[str] = []
    hook = SimpleNamespace(pytest_runtest_protocol=lambda item, nextitem: ran.append(item.path))
    items = [
        SimpleNamespace(path=file, nodeid=f"{file}::test[{case}]", config=SimpleNamespace(hook=hook))
        for file in ("near", "far")
        for case in range(100)
    ]
    coverage: Any = SimpleNamespace(has_run=lambda: ran[-1:] == ["far"])
    session: Any = SimpleNamespace(items=items, testsfailed=0, shouldfail=False)
    monkeypatch.setattr(run_changed, "time", SimpleNamespace(monotonic=lambda: len(ran) / 10))
    runner = run_changed.TimeSlicedRunner(coverage, {}, ends_at=6.0)
    runner.pytest_runtestloop(session)
    assert (ran[0], len(ran), runner.not_run) == ("near", 60, 140)
    assert ran.count("far") > 2 * ran.count("near")
