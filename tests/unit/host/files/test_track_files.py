"""Reading and creating the file of a ``track_file``."""

import os

import pytest

from relevo.errors import HostError
from relevo.host.files.track_files import read_number, write_initial_value
from relevo.model import TrackFile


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
