"""The state store and the log file while a write blocks. ``test_frozen_disk`` tests them in a daemon."""

import threading
from unittest.mock import Mock

import pytest

from relevo.alerts import log_output
from relevo.alerts.log_output import Journal
from relevo.daemon.state_store import StateStore
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.host.files import disk_thread, state_file
from relevo.host.files.disk_thread import STALLED
from relevo.host.files.state_file import StateFile, StateName
from relevo.model.problem_kinds import Kind

DOCUMENT, LINES = StateName.DISCOVERED, StateName.EVENTS


class Disk:
    """Blocks the state files and the log file until ``resume``. ``written`` has the names of the state files in order."""

    def __init__(self, monkeypatch):
        self.written, self.responds, self._monkeypatch = [], threading.Event(), monkeypatch

        def write(file, change, real=StateFile._write):
            assert self.responds.wait(10)
            self.written.append(file.path.name)
            real(file, change)

        def append_lines(path, lines, real=log_output.append_lines):
            assert self.responds.wait(10)
            return real(path, lines)

        monkeypatch.setattr(StateFile, "_write", write)
        monkeypatch.setattr(log_output, "append_lines", append_lines)
        monkeypatch.setattr(disk_thread, "STALL_S", 0.01)

    async def resume(self, thread):
        self._monkeypatch.setattr(disk_thread, "STALL_S", 30)
        self.responds.set()
        await thread._task


@pytest.fixture
def disk(monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)
    disk = Disk(monkeypatch)
    yield disk
    disk.responds.set()


@pytest.fixture
def reports():
    return []


@pytest.fixture
def store(tmp_path, disk, reports):
    store = StateStore(tmp_path, tmp_path, reports.append, Mock())
    store.start()
    return store


async def test_stalled_change_is_readable_and_reported_until_it_is_written(store, disk, reports, tmp_path):
    for content in (b"1", b"2"):
        store.write(DOCUMENT, content)
        await store.wait()
        assert (store.read(DOCUMENT), store.write_error(DOCUMENT)) == (content, f"{tmp_path / DOCUMENT}: {STALLED}")
    assert reports == [RaiseProblem(Kind.STATE_NOT_SAVED, "state directory", f"{tmp_path}: {STALLED}")]
    await disk.resume(store._writer)
    assert ((tmp_path / DOCUMENT).read_bytes(), store.write_error(DOCUMENT)) == (b"2", "")
    assert reports[1:] == [ClearProblem(Kind.STATE_NOT_SAVED, "state directory")]


async def test_merged_changes_add_files_before_their_index_and_remove_them_after_it(store, disk):
    store.write("first", b"")
    await store.wait()
    for name, content in (("index", b"1"), ("old", None), ("new", b""), ("index", b"2")):
        store.write(name, content)
    await disk.resume(store._writer)
    assert disk.written == ["first", "new", "index", "old"]


async def test_only_the_latest_lines_wait_for_a_stalled_disk(store, disk, tmp_path, monkeypatch):
    monkeypatch.setattr(state_file, "MAX_PENDING_LINES_BYTES", 5)
    for number in range(9):
        store.append(LINES, b"%d\n" % number)
        await store.wait()
    await disk.resume(store._writer)
    assert (tmp_path / LINES).read_bytes() == b"0\n7\n8\n"


async def test_change_is_written_when_no_thread_can_start(store, disk, tmp_path, monkeypatch):
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
    disk.responds.set()
    store.write(DOCUMENT, b"1")
    await store.wait()
    assert (tmp_path / DOCUMENT).read_bytes() == b"1"


async def test_stalled_log_file_is_reported_and_counts_the_dropped_lines(disk, reports, tmp_path, monkeypatch):
    monkeypatch.setattr(log_output, "MAX_FILE_BACKLOG", 1)
    monkeypatch.setattr(Journal, "_put", lambda *_: True)
    path = tmp_path / "log"
    journal = Journal(console=True, file=str(path), report_error=lambda _, error: reports.append(error))
    journal.start()
    for text in ("one", "two", "three", "four"):
        journal.write(text)
        assert not await journal.wait()
    await disk.resume(journal._copy.thread)
    lines = [line.partition("Relevo: ")[2] for line in path.read_text().splitlines()]
    assert lines == ["one", "two", "warning: 2 log lines were dropped: the log destination was not accepting them"]
    assert reports == [STALLED, ""]
