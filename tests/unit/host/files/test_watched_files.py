"""File watching with symlinks, replaced directories and the inotify limit."""

import contextlib
import errno

import pytest

from relevo.host import libc
from relevo.host.files.watched_files import FileWatcher


def test_sweep_reports_files_when_inotify_is_unavailable(tmp_path, monkeypatch):
    def refuse():
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(libc, "open_inotify", refuse)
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
