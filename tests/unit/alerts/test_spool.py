"""The queue on disk: whole mails or none, also after errors."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relevo.alerts.legacy_queue import SUFFIX, as_stored
from relevo.alerts.message import StoredAlert
from relevo.alerts.spool import Spool


def spool(folder: Path) -> tuple[Spool, list[int]]:
    made = Spool(folder)
    return made, made.recover()


def test_a_mail_is_on_disk_as_soon_as_it_is_added_and_for_us_alone(tmp_path: Path) -> None:
    queue, found = spool(tmp_path / "deep" / "mail")
    assert found == []
    number = queue.add(b"first\r\n")
    (path,) = queue.folder.iterdir()
    assert path.name == "000000000001.mail"
    assert path.read_bytes() == b"first\r\n"
    assert path.stat().st_mode & 0o777 == 0o600
    assert queue.folder.stat().st_mode & 0o777 == 0o700
    assert queue.read(number) == b"first\r\n"
    queue.remove(number)
    assert list(queue.folder.iterdir()) == []
    assert queue.errors == 0


def test_a_new_run_finds_what_the_former_one_left_in_its_order_and_numbers_go_on(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    numbers = [queue.add(b"%d" % n) for n in range(12)]
    for number in numbers[3:6]:
        queue.remove(number)
    again, found = spool(tmp_path)
    assert found == [1, 2, 3, 7, 8, 9, 10, 11, 12]
    assert [again.read(n) for n in found] == [b"%d" % (n - 1) for n in found]
    assert again.add(b"new") == 13


def test_mails_that_come_together_are_a_file_that_says_which_are_left(tmp_path: Path) -> None:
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
    assert [again.holds(number) for number in (1499, 1501)] == [False, True]
    assert again.add_all([b"one"]) == [2502]
    again.remove(*found, 2502)
    assert list(tmp_path.iterdir()) == []
    assert again.errors == 1  # that of the read


def test_mails_that_come_together_are_kept_in_memory_when_the_disk_is_full(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    with full_disk(100):
        numbers = queue.add_all([b"x" * 60, b"y" * 60])
    assert list(tmp_path.iterdir()) == []
    assert [queue.read(number) for number in numbers] == [b"x" * 60, b"y" * 60]
    queue.remove(*numbers)
    assert not any(queue.holds(number) for number in numbers)


def test_what_is_left_of_mails_that_came_together_is_on_the_disk_too(tmp_path: Path) -> None:
    queue, _ = spool(tmp_path)
    queue.add_all([b"a", b"b", b"c"])
    assert [queue.sync(), queue.sync()] == [True, False]
    queue.remove(1)
    assert queue.sync()


def test_a_disk_that_cannot_note_what_is_left_keeps_the_mails_readable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    queue, _ = spool(tmp_path)
    queue.add_all([b"a", b"b", b"c"])

    def refuse(source: object, target: object) -> None:
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr(os, "rename", refuse)
    queue.remove(1)
    assert [queue.read(2), queue.read(3)] == [b"b", b"c"]


def test_of_a_file_that_was_cut_short_the_mails_that_lack_are_empty(tmp_path: Path) -> None:
    (tmp_path / "000000000001-000000000003.mail").write_bytes(b"whole")
    queue, found = spool(tmp_path)
    assert [queue.read(number) for number in found] == [b"", b"", b"whole"]


def test_a_crash_amid_writing_leaves_no_half_of_a_mail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    queue, _ = spool(tmp_path)
    queue.add(b"whole")

    def crash(source: object, target: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(os, "rename", crash)
    with pytest.raises(KeyboardInterrupt):
        queue.add(b"half")
    monkeypatch.undo()
    assert sorted(p.name for p in tmp_path.iterdir()) == ["000000000001.mail", "000000000002.mail.part"]
    again, found = spool(tmp_path)
    assert found == [1]
    assert [p.name for p in tmp_path.iterdir()] == ["000000000001.mail"]
    assert again.add(b"next") == 2


def test_files_of_others_are_left_alone(tmp_path: Path) -> None:
    others = ["README", "note.mail", "a1.mail", "-1.mail", "7-9000.mail", "1.mail.bak", ".mail", "1.txt"]
    for name in others:
        (tmp_path / name).write_text(name)
    (tmp_path / "000000000004.mail").write_bytes(b"ours")
    queue, found = spool(tmp_path)
    assert found == [4]
    queue.remove(queue.add(b"x"))
    assert sorted(p.name for p in tmp_path.iterdir()) == sorted([*others, "000000000004.mail"])
    assert [(tmp_path / name).read_text() for name in others] == others


def test_a_folder_that_looks_like_half_a_mail_does_not_hide_the_mails_behind_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "000000000000.part").mkdir()
    (tmp_path / "000000000001.mail").write_bytes(b"waiting")
    listed = Path.iterdir
    monkeypatch.setattr(Path, "iterdir", lambda self: iter(sorted(listed(self))))
    queue, found = spool(tmp_path)
    assert found == [1]
    queue.add(b"new")
    assert (tmp_path / "000000000001.mail").read_bytes() == b"waiting"


def test_a_mail_that_is_gone_or_a_folder_reads_as_none_with_an_error(tmp_path: Path) -> None:
    (tmp_path / "000000000009.mail").mkdir()
    queue, found = spool(tmp_path)
    assert found == [9]
    assert queue.read(9) is None
    assert queue.read(10) is None
    assert queue.errors == 2
    assert queue.last_error == f"{tmp_path}/000000000010.mail: No such file or directory"
    queue.remove(9)  # records an error, does not raise
    assert queue.errors == 3


def test_without_a_folder_mails_are_kept_in_memory_with_an_error(tmp_path: Path) -> None:
    (tmp_path / "mail").write_text("a file in the folder's place")
    queue, found = spool(tmp_path / "mail")
    assert found == []
    assert queue.last_error.endswith(("File exists", "Not a directory"))
    numbers = [queue.add(b"%d" % n) for n in range(3)]
    assert queue.errors == 4
    assert [queue.read(n) for n in numbers] == [b"0", b"1", b"2"]
    for number in numbers:
        queue.remove(number)
    assert queue.read(numbers[0]) is None
    assert (tmp_path / "mail").read_text() == "a file in the folder's place"


def test_a_folder_that_cannot_be_written_keeps_mails_in_memory(tmp_path: Path) -> None:
    if os.geteuid() == 0:
        pytest.skip("root may write everywhere")
    tmp_path.chmod(0o500)
    queue, _ = spool(tmp_path)
    assert queue.read(queue.add(b"kept")) == b"kept"
    assert queue.last_error.endswith("Permission denied")
    tmp_path.chmod(0o700)


@contextmanager
def full_disk(room: int) -> Iterator[None]:
    """No file may grow beyond ``room`` bytes."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (room, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_a_full_disk_keeps_the_mail_in_memory_and_leaves_no_half_of_it(tmp_path: Path) -> None:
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
    assert queue.errors == 2  # nothing on disk to remove was no error, the read of it was


def test_a_disk_that_refuses_to_sync_is_noted_and_the_mail_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_descriptor: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    queue, _ = spool(tmp_path)
    number = queue.add(b"kept")
    monkeypatch.setattr(os, "fsync", refuse)
    assert queue.sync()
    assert queue.last_error.endswith("Input/output error")
    assert queue.read(number) == b"kept"


def test_a_mail_too_large_to_be_ours_is_not_read_whole(tmp_path: Path) -> None:
    with open(tmp_path / "000000000001.mail", "wb") as file:
        file.truncate(1 << 30)
    queue, found = spool(tmp_path)
    assert found == [1]
    assert len(queue.read(1) or b"") == 1 << 20


@settings(max_examples=30)
@given(st.lists(st.one_of(st.binary(max_size=50), st.integers(0, 20), st.none()), max_size=40))
def test_whatever_is_added_removed_and_restarted_the_disk_holds_what_is_left(steps: list[bytes | int | None]) -> None:
    import tempfile

    with tempfile.TemporaryDirectory() as folder:
        queue, _ = spool(Path(folder))
        left: dict[int, bytes] = {}
        for step in steps:
            if step is None:
                queue, found = spool(Path(folder))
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


def test_mails_of_a_former_release_leave_first_and_once(tmp_path: Path) -> None:
    for number in (1, 2):
        (tmp_path / f"{number:012d}.eml").write_bytes(
            b"Date: Mon, 21 Dec 2026 03:13:04 +0000\nSubject: [LB 1] VRRP Instance V - Entering MASTER state\n"
            b"Message-ID: <%d@vm>\nContent-Type: text/plain; charset=utf-8\n\n=> is now owning VRRP VIPs <=\n\nReason: x\n"
            % number
        )
    (tmp_path / f"{1:012d}.mail").write_bytes(b"present")
    spool = Spool(tmp_path, former=(SUFFIX, as_stored))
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
    assert not spool.holds(numbers[0])
