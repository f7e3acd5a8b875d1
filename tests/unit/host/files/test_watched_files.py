"""File watching with real inotify, also with symlinks, replaced directories and the inotify limit."""

import contextlib
import errno
import os
import select
from unittest.mock import Mock

import pytest

from relevo.host import libc
from relevo.host.files.watched_files import FileWatcher


def test_sweep_reports_files_when_inotify_is_unavailable(tmp_path, monkeypatch):
    monkeypatch.setattr(libc, "open_inotify", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
    file = str(tmp_path / "a")
    watcher = FileWatcher()
    watcher.watch([file])
    assert watcher.changed() == []
    assert watcher.sweep() == [file]
    assert watcher.sweep() == [file]
    watcher.close()


@pytest.fixture
def watcher():
    with contextlib.closing(FileWatcher()) as watcher:
        yield watcher


def names(found):
    return [os.path.basename(file) for file in found]


def test_write_rename_and_removal_are_reported(watcher, tmp_path):
    a, b = str(tmp_path / "a"), str(tmp_path / "b")
    watcher.watch((a, b))
    assert watcher.changed() == []
    (tmp_path / "a").write_text("1")
    assert select.select([watcher.fileno()], [], [], 10.0)[0]
    assert names(watcher.changed()) == ["a"]
    (tmp_path / "other").write_text("1")
    assert names(watcher.changed()) == []
    (tmp_path / "other").rename(tmp_path / "b")
    assert names(watcher.changed()) == ["b"]
    (tmp_path / "a").unlink()
    assert names(watcher.changed()) == ["a"]


def test_write_is_reported_only_after_close(watcher, tmp_path):
    watcher.watch((str(tmp_path / "a"),))
    with open(tmp_path / "a", "w") as file:
        file.write("5")
        file.flush()
        assert watcher.changed() == []
    assert names(watcher.changed()) == ["a"]


def test_directory_created_later_is_watched_after_sweep(watcher, tmp_path):
    directory = tmp_path / "later"
    watcher.watch((str(directory / "a"),))
    assert names(watcher.sweep()) == ["a"]
    directory.mkdir()
    assert names(watcher.sweep()) == ["a"]  # it may already contain the file
    assert watcher.sweep() == []
    (directory / "a").write_text("3")
    assert names(watcher.changed()) == ["a"]


def test_removed_directory_reports_its_files(watcher, tmp_path):
    directory = tmp_path / "goes"
    directory.mkdir()
    (directory / "a").write_text("3")
    watcher.watch((str(directory / "a"),))
    (directory / "a").unlink()
    directory.rmdir()
    assert names(watcher.changed()) == ["a"]
    assert names(watcher.sweep()) == ["a"]


def test_watch_replaces_previous_files(watcher, tmp_path):
    watcher.watch((str(tmp_path / "a"),))
    watcher.watch((str(tmp_path / "b"),))
    (tmp_path / "a").write_text("3")
    assert watcher.changed() == []


def test_change_of_symlink_target_is_reported(watcher, tmp_path):
    link, first, second = tmp_path / "link", tmp_path / "first" / "state", tmp_path / "second" / "state"
    for target in (first, second):
        target.parent.mkdir()
        target.write_text("0")
    link.symlink_to(first)
    watcher.watch([str(link)])
    first.write_text("1")
    assert watcher.changed() == [str(link)]
    link.unlink()
    link.symlink_to(second)
    assert watcher.changed() == [str(link)]
    second.write_text("1")
    assert watcher.changed() == [str(link)]


def test_directory_can_be_watched_under_two_paths(watcher, tmp_path):
    (tmp_path / "run").mkdir()
    (tmp_path / "var-run").symlink_to("run")
    files = [tmp_path / "run" / "a", tmp_path / "var-run" / "b"]
    watcher.watch(map(str, files))
    for file in files:
        file.write_text("1")
        assert watcher.changed() == [str(file)]


def test_replaced_directory_is_watched_after_sweep(watcher, tmp_path):
    file = tmp_path / "state" / "a"
    file.parent.mkdir()
    watcher.watch([str(file)])
    file.parent.rename(tmp_path / "state.old")
    file.parent.mkdir()
    assert watcher.sweep() == [str(file)]
    file.write_text("1")
    assert watcher.changed() == [str(file)]
