"""A file is replaced completely or not at all."""

import os
from unittest.mock import Mock, patch

import pytest

from relevo.host.files.atomic_write import write_atomically


@pytest.mark.parametrize(("options", "expected"), [({}, [(3, b"before")]), ({"sync": False}, [])])
def test_content_is_on_the_disk_before_the_file_is_replaced(tmp_path, options, expected):
    path, synced = tmp_path / "file", []
    path.write_bytes(b"before")
    (tmp_path / f".file.{os.getpid()}").write_bytes(b"left by a killed process")
    with patch("os.fsync", lambda descriptor: synced.append((os.fstat(descriptor).st_size, path.read_bytes()))):
        write_atomically(path, b"new", 0o640, **options)
    assert synced == expected
    assert (list(tmp_path.iterdir()), path.read_bytes(), path.stat().st_mode & 0o777) == ([path], b"new", 0o640)


def test_failure_keeps_the_old_file_and_removes_the_new_one(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"before")
    with pytest.raises(OSError, match="full"):
        write_atomically(path, b"new", 0o600, sync=False, before_rename=Mock(side_effect=OSError("full")))
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], b"before")
