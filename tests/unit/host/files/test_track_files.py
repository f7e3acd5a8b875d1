"""``track_file`` on a real file system with real inotify."""

import os
import select

import pytest

from relevo.errors import HostError
from relevo.host.files.track_files import read_number, write_initial_value
from relevo.host.files.watched_files import FileWatcher
from relevo.model import TrackFile


@pytest.fixture
def watcher():
    watcher = FileWatcher()
    yield watcher
    watcher.close()


def names(found):
    return [os.path.basename(file) for file in found]


def wait_for_events(watcher):
    readable, _, _ = select.select([watcher.fileno()], [], [], 10.0)
    assert readable, "no event"


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("7", 7),
        (" \t-20\n", -20),
        ("+5 and more", 5),
        ("0x1f", 31),
        ("017", 15),
        ("08", 0),
        ("", 0),
        ("many", 0),
        ("- 3", 0),
        ("9" * 500, int("9" * 127)),
    ],
)
def test_number_is_parsed_like_strtol(tmp_path, text, number):
    path = tmp_path / "n"
    path.write_text(text)
    assert read_number(str(path)) == number


def test_non_regular_file_reads_as_0_without_blocking(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    assert [read_number(str(tmp_path / name)) for name in ("pipe", "missing", ".")] == [0, 0, 0]
    assert read_number("/dev/zero") == 0
    assert read_number("with\0nul") == 0


def test_write_rename_and_removal_are_reported(watcher, tmp_path):
    a, b = str(tmp_path / "a"), str(tmp_path / "b")
    watcher.watch((a, b))
    assert watcher.changed() == []
    (tmp_path / "a").write_text("1")
    wait_for_events(watcher)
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


# -- init_file --------------------------------------------------------------------------------------------------------


def track_file(path, value=5, **changes):
    return TrackFile(name="a", path=str(path), init_value=value, **changes)


def test_init_file_creates_missing_file(tmp_path):
    write_initial_value(track_file(tmp_path / "a"), starting=False)
    assert (tmp_path / "a").read_text() == "5\n"
    assert (tmp_path / "a").stat().st_mode & 0o777 == 0o600


def test_existing_file_is_overwritten_only_at_startup_with_init_overwrite(tmp_path):
    path = tmp_path / "a"
    path.write_text("1234567\n")
    write_initial_value(track_file(path), starting=True)
    write_initial_value(track_file(path, init_overwrite=True), starting=False)
    assert path.read_text() == "1234567\n"
    write_initial_value(track_file(path, init_overwrite=True), starting=True)
    assert path.read_text() == "5\n"


def test_init_file_fails_for_symlink_and_missing_directory(tmp_path):
    (tmp_path / "victim").write_text("precious")
    (tmp_path / "link").symlink_to(tmp_path / "victim")
    with pytest.raises(HostError, match="cannot write"):
        write_initial_value(track_file(tmp_path / "link", init_overwrite=True), starting=True)
    assert (tmp_path / "victim").read_text() == "precious"
    with pytest.raises(HostError, match="cannot write"):
        write_initial_value(track_file(tmp_path / "no" / "directory"), starting=True)
