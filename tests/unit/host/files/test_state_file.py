"""The permissions, the durability and the pending changes of one file in the state directory."""

import errno
import os
from unittest.mock import Mock, patch

import pytest

from relevo.host.files import state_file
from relevo.host.files.state_file import Change, StateFile, unsaved_names

FULL = OSError(errno.ENOSPC, "disk full")


def full_disk():
    return patch.object(StateFile, "_write", side_effect=FULL)


@pytest.fixture
def fsync(monkeypatch):
    monkeypatch.setattr(os, "fsync", fsync := Mock())
    return fsync


def write(file, change):
    file.change = change
    file.flush()


def test_rejected_change_leaves_private_records_until_it_is_written(tmp_path, fsync):
    def modes():
        return {path.name: path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")}

    file = StateFile(tmp_path, tmp_path, "mail/a")
    write(file, Change(b"1"))
    assert fsync.called
    fsync.reset_mock()
    with full_disk():
        write(file, Change(b"2"))
    assert (file.error, file.read(), file.is_stale(), fsync.called) == (f"{file.path}: disk full", b"2", False, False)
    assert modes() == {"mail": 0o700, "a": 0o600, "a.stale": 0o600, "unsaved-state": 0o700, "mail%a": 0o600}
    assert StateFile(tmp_path, tmp_path, "mail/a").is_stale()
    file.flush()
    assert (file.error, file.was_modified(), set(modes())) == ("", False, {"mail", "a", "unsaved-state"})
    file.path.write_bytes(b"other")
    file.flush()
    assert (file.read(3), file.was_modified()) == (b"oth", True)


def test_names_of_unsaved_files_omit_temporary_ones(tmp_path):
    (tmp_path / "unsaved-state").mkdir()
    for name in (".temporary", "mail%a%b"):
        (tmp_path / "unsaved-state" / name).touch()
    assert unsaved_names(tmp_path) == ["mail/a%b"]


@pytest.mark.parametrize(("before", "after"), [(b"", b"2\n3\n"), (b"1", b"1\n2\n3\n"), (b"1\n", b"1\n2\n3\n")])
def test_appended_lines_begin_on_a_new_line_also_while_they_are_pending(tmp_path, before, after):
    file = StateFile(tmp_path, tmp_path, "events")
    file.path.write_bytes(before)
    file.stage(Change(b"2\n", append=True))
    file.stage(Change(b"3\n", append=True))
    assert file.read() == after
    file.flush()
    assert file.read_disk() == after


def test_oldest_whole_lines_are_dropped_only_while_writes_fail(tmp_path, monkeypatch):
    monkeypatch.setattr(state_file, "MAX_PENDING_LINES_BYTES", 8)
    file = StateFile(tmp_path, tmp_path, "events")
    file.stage(Change(b"11\n22\n33\n", append=True))
    assert file.read() == b"11\n22\n33\n"
    with full_disk():
        file.flush()
    file.stage(Change(b"44\n", append=True))
    file.stage(Change(b"5\n", append=True))
    assert file.read() == b"33\n44\n5\n"


def test_append_does_not_follow_a_symbolic_link(tmp_path):
    file = StateFile(tmp_path, tmp_path, "events")
    file.path.symlink_to("target")
    write(file, Change(b"1\n", append=True))
    assert (bool(file.error), file.path.exists()) == (True, False)
