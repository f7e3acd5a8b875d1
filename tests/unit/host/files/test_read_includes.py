"""Include patterns match as in a shell, within limits."""

import glob
import tempfile
from pathlib import Path

import pytest

from relevo.host.files import read_includes
from relevo.host.files.read_includes import read_included


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for name in ("main.conf", "a.conf", "b.conf", ".hidden.conf", "sites/x/web.conf", "sites/y/web.conf", "sites/y/.z/web.conf"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"# {name}\n")
    return tmp_path


def included(directory: Path, pattern: str) -> list[str]:
    return [file.error or file.path for file in read_included(pattern, str(directory / "main.conf"))]


@pytest.mark.parametrize(
    "pattern",
    ["*.conf", "[ab].conf", ".*.conf", "sites/*/*.conf", "s*/./y/*", "**/*/*.conf", "a.conf", "sites/*/../x/*"],
)
def test_pattern_matches_the_same_files_as_glob(directory: Path, pattern: str) -> None:
    paths = [file.path for file in read_included(pattern, str(directory / "main.conf"))]
    assert paths == sorted(glob.glob(f"{directory}/{pattern}"))
    assert paths


@pytest.mark.parametrize(
    ("limit", "most", "pattern", "reason"),
    [
        ("MAX_SCANNED_ENTRIES", 5, "*/*/*", "the pattern requires scanning more than 5 directory entries"),
        ("MAX_ALTERNATIVES", 2, "*.conf", "the pattern matches more than 2 files"),
        ("MAX_CONFIGURATION", 20, "*.conf", "the included files total more than 20 characters"),
    ],
)
def test_include_over_a_limit_is_rejected_entirely(
    directory: Path, monkeypatch: pytest.MonkeyPatch, limit: str, most: int, pattern: str, reason: str
) -> None:
    monkeypatch.setattr(read_includes, limit, most)
    assert included(directory, pattern) == [reason]
    assert included(directory, "a.conf") == [str(directory / "a.conf")]


@pytest.mark.parametrize(("pattern", "names"), [("[^a].conf", "b"), ("[!a].conf", "b"), ("[[:lower:]].conf", "ab")])
def test_bracket_expressions_follow_fnmatch(directory: Path, pattern: str, names: str) -> None:
    assert included(directory, pattern) == [str(directory / f"{name}.conf") for name in names]


@pytest.mark.parametrize("pattern", ["a.conf", "a*"])
def test_wildcards_in_the_including_directory_are_literal(tmp_path: Path, pattern: str) -> None:
    directory = tmp_path / "site[1]"
    directory.mkdir()
    (directory / "a.conf").write_text("")
    assert included(directory, pattern) == [str(directory / "a.conf")]


def test_dev_shm_is_allowed_but_other_dev_files_are_not(directory: Path) -> None:
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as file:
        assert included(directory, file.name) == [file.name]
    assert included(directory, "/dev/null") == [
        "cannot use /dev/null as a configuration file: files in /proc, /sys and /dev (except /dev/shm) are not allowed"
    ]
