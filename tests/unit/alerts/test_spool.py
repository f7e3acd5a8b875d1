"""The on-disk queue: writes are atomic, even after errors."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relevo.alerts.alert_texts import StoredAlert
from relevo.alerts.spool import Spool, Unsaved
from relevo.migrations.eml_alerts import SUFFIX, convert_eml
from tests.unit.file_system import full_disk


def spool(directory: Path) -> tuple[Spool, list[int]]:
    made = Spool(directory)
    return made, made.recover()


def test_added_alert_is_written_immediately_with_private_permissions(tmp_path: Path) -> None:
    queue, found = spool(tmp_path / "deep" / "mail")
    assert found == []
    number = queue.add(b"first\r\n")
    (path,) = queue.directory.iterdir()
    assert path.name == "000000000001.mail"
    assert path.read_bytes() == b"first\r\n"
    assert path.stat().st_mode & 0o777 == 0o600
    assert queue.directory.stat().st_mode & 0o777 == 0o700
    assert queue.read(number) == b"first\r\n"
    queue.remove(number)
    assert list(queue.directory.iterdir()) == []
    assert queue.errors == 0


def test_restart_recovers_alerts_in_order_and_continues_numbering(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    numbers = [queue.add(b"%d" % n) for n in range(12)]
    for number in numbers[3:6]:
        queue.remove(number)
    again, found = spool(tmp_path)
    assert found == [1, 2, 3, 7, 8, 9, 10, 11, 12]
    assert [again.read(n) for n in found] == [b"%d" % (n - 1) for n in found]
    assert again.add(b"new") == 13


def test_batch_file_name_tracks_remaining_alerts(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    assert queue.add(b"before") == 1
    mails = [b"%d" % number for number in range(2, 2502)]
    assert queue.add_all(mails) == list(range(2, 2502))
    assert sorted(p.name for p in tmp_path.iterdir()) == [
        "000000000001.mail",
        "000000000002-000000001001.mail",
        "000000001002-000000002001.mail",
        "000000002002-000000002501.mail",
    ]
    queue.remove(*range(1, 1500))
    assert sorted(p.name for p in tmp_path.iterdir()) == ["000000001500-000000002001.mail", "000000002002-000000002501.mail"]
    again, found = spool(tmp_path)
    assert found == list(range(1500, 2502))
    assert [again.read(number) for number in found] == [b"%d" % number for number in found]
    assert again.read(1499) is None
    assert [again.contains(number) for number in (1499, 1501)] == [False, True]
    assert again.add_all([b"one"]) == [2502]
    again.remove(*found, 2502)
    assert list(tmp_path.iterdir()) == []
    assert again.errors == 1  # from the failed read


def test_batch_is_kept_in_memory_when_disk_is_full(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    with full_disk(100):
        numbers = queue.add_all([b"x" * 60, b"y" * 60])
    assert list(tmp_path.iterdir()) == []
    assert [queue.read(number) for number in numbers] == [b"x" * 60, b"y" * 60]
    queue.remove(*numbers)
    assert not any(queue.contains(number) for number in numbers)


def test_renamed_batch_is_synced(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    queue.add_all([b"a", b"b", b"c"])
    assert [queue.sync(), queue.sync()] == [True, False]
    queue.remove(1)
    assert queue.sync()


def test_failed_rename_keeps_batch_readable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    queue, _ = spool(tmp_path)
    queue.add_all([b"a", b"b", b"c"])

    monkeypatch.setattr(os, "rename", Mock(side_effect=OSError(30, "Read-only file system")))
    queue.remove(1)
    assert [queue.read(2), queue.read(3)] == [b"b", b"c"]


def test_alerts_missing_from_truncated_batch_read_as_empty(tmp_path: Path) -> None:
    (tmp_path / "000000000001-000000000003.mail").write_bytes(b"whole")
    queue, found = spool(tmp_path)
    assert [queue.read(number) for number in found] == [b"", b"", b"whole"]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (b"\nthree\nfour", b"", [b"two", b"", b""]),
        (b"three", b"thr\nee", [b"two", b"", b"four"]),
        (b"one\n", b"one ", [b"", b"three", b"four"]),
        (b"crc32", b"\0\0\0", [b"two", b"three", b"four"]),
    ],
)
def test_damaged_batch_repeats_no_sent_alert_and_is_kept(tmp_path: Path, old: bytes, new: bytes, expected: list[bytes]) -> None:
    queue, _ = spool(tmp_path)
    queue.remove(queue.add_all([b"one", b"two", b"three", b"four"])[0])
    (path,) = tmp_path.iterdir()
    path.write_bytes(damaged := path.read_bytes().replace(old, new))
    again, found = spool(tmp_path)
    assert [again.read(number) for number in found] == expected
    assert [again.mark_damaged(3), again.mark_damaged(4)] == [path.name, ""]
    again.remove(*found)
    assert [(path.suffix, path.read_bytes()) for path in tmp_path.iterdir()] == [(".damaged", damaged)]


def test_next_process_completes_the_changes_that_the_disk_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **_options: object) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    def next_process() -> list[bytes | None]:
        again = Spool(tmp_path, unsaved=unsaved)
        return [again.read(number) for number in again.recover()]

    queue = Spool(tmp_path, unsaved=(unsaved := Unsaved()))
    numbers = [queue.add(b"sent"), *queue.add_all([b"sent too", b"waiting"])]
    with monkeypatch.context() as read_only:
        read_only.setattr(os, "open", refuse)
        read_only.setattr(os, "rename", refuse)
        read_only.setattr(os, "unlink", refuse)
        queue.add(b"unwritten")
        queue.remove(*numbers[:2])
        assert next_process() == next_process() == [b"waiting", b"unwritten"]
    assert next_process() == [b"waiting", b"unwritten"]
    assert (unsaved.entries, spool(tmp_path)[1]) == ({}, [3, 4])


def test_crash_during_write_leaves_no_partial_alert(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    queue, _ = spool(tmp_path)
    queue.add(b"whole")

    monkeypatch.setattr(os, "rename", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        queue.add(b"half")
    monkeypatch.undo()
    assert sorted(p.name for p in tmp_path.iterdir()) == ["000000000001.mail", "000000000002.mail.part"]
    again, found = spool(tmp_path)
    assert found == [1]
    assert [p.name for p in tmp_path.iterdir()] == ["000000000001.mail"]
    assert again.add(b"next") == 2


def test_foreign_files_are_not_touched(tmp_path: Path) -> None:
    others = ["README", "note.mail", "a1.mail", "-1.mail", "7-9000.mail", "1.mail.bak", ".mail", "1.txt"]
    for name in others:
        (tmp_path / name).write_text(name)
    (tmp_path / "000000000004.mail").write_bytes(b"ours")
    queue, found = spool(tmp_path)
    assert found == [4]
    queue.remove(queue.add(b"x"))
    assert sorted(p.name for p in tmp_path.iterdir()) == sorted([*others, "000000000004.mail"])
    assert [(tmp_path / name).read_text() for name in others] == others


def test_directory_named_like_partial_file_does_not_abort_recovery(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "000000000000.part").mkdir()
    (tmp_path / "000000000001.mail").write_bytes(b"waiting")
    listed = Path.iterdir
    monkeypatch.setattr(Path, "iterdir", lambda self: iter(sorted(listed(self))))
    queue, found = spool(tmp_path)
    assert found == [1]
    queue.add(b"new")
    assert (tmp_path / "000000000001.mail").read_bytes() == b"waiting"


def test_reading_missing_file_or_directory_returns_none_and_records_error(tmp_path: Path) -> None:
    (tmp_path / "000000000009.mail").mkdir()
    queue, found = spool(tmp_path)
    assert found == [9]
    assert queue.read(9) is None
    assert queue.read(10) is None
    assert queue.errors == 2
    assert queue.last_error == f"{tmp_path}/000000000010.mail: No such file or directory"
    queue.remove(9)  # records an error, does not raise
    assert queue.errors == 3


def test_alerts_are_kept_in_memory_without_queue_directory(tmp_path: Path) -> None:
    (tmp_path / "mail").write_text("a file instead of the directory")
    queue, found = spool(tmp_path / "mail")
    assert found == []
    assert queue.last_error.endswith(("File exists", "Not a directory"))
    numbers = [queue.add(b"%d" % n) for n in range(3)]
    assert queue.errors == 4
    assert [queue.read(n) for n in numbers] == [b"0", b"1", b"2"]
    for number in numbers:
        queue.remove(number)
    assert queue.read(numbers[0]) is None
    assert (tmp_path / "mail").read_text() == "a file instead of the directory"


def test_alerts_are_kept_in_memory_if_directory_is_not_writable(tmp_path: Path) -> None:
    if os.geteuid() == 0:
        pytest.skip("root may write everywhere")
    tmp_path.chmod(0o500)
    queue, _ = spool(tmp_path)
    assert queue.read(queue.add(b"kept")) == b"kept"
    assert queue.last_error.endswith("Permission denied")
    tmp_path.chmod(0o700)


def test_full_disk_keeps_alert_in_memory_and_leaves_no_partial_file(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    with full_disk(100):
        number = queue.add(b"x" * 1000)
    assert list(tmp_path.iterdir()) == []
    assert queue.errors == 1
    assert "File too large" in queue.last_error
    assert queue.read(number) == b"x" * 1000
    assert queue.add(b"fits again") == number + 1
    assert [p.name for p in tmp_path.iterdir()] == ["000000000002.mail"]
    queue.remove(number)
    assert queue.read(number) is None
    assert queue.errors == 2  # the removal was not an error, but the read was


def test_fsync_error_is_recorded_and_alert_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    queue, _ = spool(tmp_path)
    number = queue.add(b"kept")
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, os.strerror(errno.EIO))))
    assert queue.sync()
    assert queue.last_error.endswith("Input/output error")
    assert queue.read(number) == b"kept"


def test_oversized_file_is_read_only_up_to_the_limit(tmp_path: Path) -> None:
    with open(tmp_path / "000000000001.mail", "wb") as file:
        file.truncate(1 << 30)
    queue, found = spool(tmp_path)
    assert found == [1]
    assert len(queue.read(1) or b"") == 1 << 20


@settings(max_examples=30)
@given(st.lists(st.one_of(st.binary(max_size=50), st.integers(0, 20), st.none()), max_size=40))
def test_disk_matches_model_after_random_adds_removes_and_restarts(steps: list[bytes | int | None]) -> None:
    import tempfile

    with tempfile.TemporaryDirectory() as directory:
        queue, _ = spool(Path(directory))
        left: dict[int, bytes] = {}
        for step in steps:
            if step is None:
                queue, found = spool(Path(directory))
                assert found == sorted(left)
            elif isinstance(step, bytes):
                number = queue.add(step)
                assert number not in left
                assert number > max(left, default=0)
                left[number] = step
            else:
                queue.remove(step)
                left.pop(step, None)
        assert {n: queue.read(n) for n in left} == left


def test_legacy_eml_files_are_recovered_first_and_once(tmp_path: Path) -> None:
    for number in (1, 2):
        (tmp_path / f"{number:012d}.eml").write_bytes(
            b"Date: Mon, 21 Dec 2026 03:13:04 +0000\nSubject: [LB 1] VRRP Instance V - Entering MASTER state\n"
            b"Message-ID: <%d@vm>\nContent-Type: text/plain; charset=utf-8\n\n=> is now owning VRRP VIPs <=\n\nReason: x\n"
            % number
        )
    (tmp_path / f"{1:012d}.mail").write_bytes(b"present")
    spool = Spool(tmp_path, legacy_format=(SUFFIX, convert_eml))
    numbers = spool.recover()
    first, second, last = map(spool.read, numbers)
    assert last == b"present"
    assert first is not None
    assert second is not None
    found = msgspec.json.decode(first, type=StoredAlert)
    assert found == StoredAlert(
        1797822784.0, "VRRP Instance V - Entering MASTER state", "=> is now owning VRRP VIPs <=\n\nReason: x", "<1@vm>"
    )
    assert msgspec.json.decode(second, type=StoredAlert).identification == "<2@vm>"
    spool.remove(numbers[0])
    assert [path.name for path in sorted(tmp_path.iterdir())] == ["000000000001.mail", "000000000002.eml"]
    assert not spool.contains(numbers[0])
