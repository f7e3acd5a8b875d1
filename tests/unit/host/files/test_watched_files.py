"""Files that others write, watched where the system allows it."""

import contextlib
import errno

import pytest

from relevo.host import libc
from relevo.host.files.watched_files import FileWatcher


def test_a_user_who_may_watch_no_more_still_sees_changes_when_it_sweeps(tmp_path, monkeypatch):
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


def test_a_link_changes_with_the_file_that_it_leads_to(watcher, tmp_path):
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


def test_one_directory_may_have_two_names(watcher, tmp_path):
    (tmp_path / "run").mkdir()
    (tmp_path / "var-run").symlink_to("run")
    files = [tmp_path / "run" / "a", tmp_path / "var-run" / "b"]
    watcher.watch(map(str, files))
    for file in files:
        file.write_text("1")
        assert watcher.changed() == [str(file)]


def test_a_directory_that_takes_the_place_of_another_is_watched_after_a_sweep(watcher, tmp_path):
    file = tmp_path / "state" / "a"
    file.parent.mkdir()
    watcher.watch([str(file)])
    file.parent.rename(tmp_path / "state.old")
    file.parent.mkdir()
    assert watcher.sweep() == [str(file)]
    file.write_text("1")
    assert watcher.changed() == [str(file)]
