"""The handling of disk faults that all files of the state directory share. ``test_state_faults`` tests it in a daemon."""

from __future__ import annotations

import os
import re
from pathlib import Path

import msgspec
import pytest

import relevo
from relevo.daemon.state_store import StateStore
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.host.files import state_file
from relevo.host.files.state_file import StateName
from relevo.model.problem_kinds import Kind
from tests.unit.file_system import full_disk

NAME = StateName.DISCOVERED


class Run:
    """The state store of one run of the daemon, and its problems."""

    def __init__(self, directory: Path, runtime: str = "run") -> None:
        (directory / runtime).mkdir(exist_ok=True)
        self.problems: dict[Kind, str] = {}
        self.store = StateStore(directory, directory / runtime, self._receive, lambda *_: None)
        self.store.open("")
        self.loaded = self.store.load(NAME, msgspec.json.decode)

    def _receive(self, report: object) -> None:
        if isinstance(report, RaiseProblem):
            self.problems[report.kind] = str(report.reason)
        elif isinstance(report, ClearProblem):
            del self.problems[report.kind]


def fail_to_write(directory: Path, monkeypatch: pytest.MonkeyPatch, *, invalidates: bool = True) -> None:
    """Store [1], then [2], which only the run directory accepts."""

    def write(path: Path, *arguments, real=state_file.write_atomically, **options) -> None:
        if path.parent == directory:
            raise OSError(28, "No space left on device")
        real(path, *arguments, **options)

    run = Run(directory)
    run.store.write(NAME, b"[1]")
    with monkeypatch.context() as fault:
        fault.setattr(state_file, "write_atomically", write)
        run.store.write(NAME, b"[2]", invalidates=invalidates)
    assert list(run.problems) == [Kind.STATE_NOT_SAVED]


def test_next_daemon_writes_the_rejected_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fail_to_write(tmp_path, monkeypatch)
    assert (Run(tmp_path).loaded, Run(tmp_path, "run after reboot").loaded) == ([2], [2])


@pytest.mark.parametrize(("invalidates", "loaded"), [(True, None), (False, [1])])
def test_file_is_used_after_a_reboot_only_if_it_is_still_correct(tmp_path, monkeypatch, invalidates, loaded) -> None:
    fail_to_write(tmp_path, monkeypatch, invalidates=invalidates)
    assert Run(tmp_path, "run after reboot").loaded == loaded


def test_rejected_change_does_not_replace_a_newer_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fail_to_write(tmp_path, monkeypatch)
    (tmp_path / NAME).write_bytes(b"[3]")
    os.utime(tmp_path / NAME, (1, 1))  # as after a restore from a backup
    assert Run(tmp_path).loaded == [3]


def test_partial_append_is_undone_and_repeated_once(tmp_path: Path) -> None:
    run = Run(tmp_path)
    run.store.append(StateName.EVENTS, b"[1]\n")
    with full_disk(10):
        run.store.append(StateName.EVENTS, b"[2]\n[3]\n")
    assert run.store.load_lines(StateName.EVENTS) == [b"[1]", b"[2]", b"[3]"]
    run.store.flush()
    assert ((tmp_path / StateName.EVENTS).read_bytes(), run.problems) == (b"[1]\n[2]\n[3]\n", {})


def test_each_damaged_version_is_kept_and_reported_until_it_is_deleted(tmp_path: Path) -> None:
    run = Run(tmp_path)
    run.store.write(NAME, b"[1]")
    for content, kept in ((b"[", f"{NAME}.damaged"), (b"", f"{NAME}.damaged.1")):
        (tmp_path / NAME).write_bytes(content)
        run.store.check()
        assert ((tmp_path / NAME).read_bytes(), (tmp_path / kept).read_bytes()) == (b"[1]", content)
        assert run.problems[Kind.STATE_NOT_READ].endswith(f"is kept as {kept}")
    for path in tmp_path.glob("*.damaged*"):
        path.unlink()
    run.store.check()
    assert run.problems == {}


def test_valid_file_that_replaces_a_loaded_one_is_left_for_the_next_daemon(tmp_path: Path) -> None:
    run = Run(tmp_path)
    run.store.write(NAME, b"[1]")
    (tmp_path / NAME).write_bytes(b"[1, 2]")
    run.store.close()
    assert (run.problems, Run(tmp_path).loaded) == ({}, [1, 2])


def test_only_the_state_store_is_given_the_state_directory() -> None:
    """Other code could create a kind of file that is not a ``StateName``, and that the fault tests therefore do not cover."""
    sources = (Path(relevo.__file__).parent / "daemon").rglob("*.py")
    users = [path.name for path in sources for _ in re.findall(r"options\.state\b", path.read_text())]
    assert sorted(users) == ["component.py", "host_setup.py", "options.py", "rejected_file.py", "supervisor.py"]


@pytest.mark.parametrize("is_changed", [False, True])
def test_file_of_another_user_is_not_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_changed: bool) -> None:
    def open_regular(path: str, real=state_file.open_regular):
        if Path(path).name in (StateName.EVENTS, NAME):
            raise PermissionError(13, "Permission denied")
        return real(path)

    (tmp_path / NAME).write_text("[1]")
    (tmp_path / StateName.EVENTS).write_text("{}\n")
    with monkeypatch.context() as fault:
        fault.setattr(state_file, "open_regular", open_regular)
        run = Run(tmp_path)
        assert run.problems == {Kind.STATE_NOT_READ: f"{tmp_path / NAME}: Permission denied"}
        assert run.store.load_lines(StateName.EVENTS) == []
        if is_changed:
            run.store.write(NAME, b"[2]")
        run.store.close()
    corrected = Run(tmp_path)
    assert corrected.loaded == ([2] if is_changed else [1])
    assert corrected.store.load_lines(StateName.EVENTS) == [b"{}"]
    assert [kept.read_text() for kept in tmp_path.glob("*.damaged")] == (["[1]"] if is_changed else [])
