"""The state store repairs damaged files, and retries failed writes."""

import errno
from unittest.mock import Mock, patch

import msgspec
import pytest

from relevo.daemon.state_store import StateStore
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem
from relevo.host.files import state_file
from relevo.host.files.state_file import StateFile, StateName
from relevo.model.problem_kinds import IncidentKind, Kind

DOCUMENT, LINES, OLDER = StateName.DISCOVERED, StateName.EVENTS, StateName.OLDER_EVENTS


@pytest.fixture
def reports():
    return []


@pytest.fixture
def timers():
    return []


@pytest.fixture
def store(tmp_path, reports, timers, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)
    (tmp_path / "run").mkdir()
    return StateStore(tmp_path, tmp_path / "run", reports.append, lambda *timer: timers.append(timer))


def failing_writes():
    return patch.object(state_file, "write_atomically", side_effect=OSError(errno.ENOSPC, "No space left on device"))


def damage_reports(path, cause):
    text = f"{path} is damaged ({cause}), and is kept as {path.name}.damaged"
    return [Incident(text, kind=IncidentKind.IGNORED), RaiseProblem(Kind.STATE_NOT_READ, "state directory", text)]


@pytest.mark.parametrize(("content", "intact", "count"), [(b"1\n{\n2\n", b"1\n2\n", "1 of its 3"), (b"{\n", None, "1 of its 1")])
def test_invalid_lines_are_removed_and_counted(store, tmp_path, reports, content, intact, count):
    (tmp_path / LINES).write_bytes(content)
    assert store.load_lines(LINES) == (intact or b"").split()
    assert store.read(LINES) == intact
    assert reports == damage_reports(tmp_path / LINES, f"{count} lines are not valid JSON")


@pytest.mark.parametrize(("number", "is_damage"), [(errno.EIO, True), (errno.EMFILE, False), (errno.ENOMEM, False)])
@pytest.mark.parametrize("name", [DOCUMENT, LINES])
def test_read_error_is_damage_unless_the_process_lacks_resources(store, tmp_path, reports, name, number, is_damage):
    store.load(DOCUMENT, msgspec.json.decode)
    store.load_lines(LINES)
    (tmp_path / name).write_bytes(b"1\n")
    with patch.object(StateFile, "read_disk", side_effect=OSError(number, "read error")):
        store.check()
    assert reports == (damage_reports(tmp_path / name, "read error") if is_damage else [])


def test_check_reads_each_version_of_a_file_once(store, tmp_path):
    decode = Mock()
    (tmp_path / DOCUMENT).write_bytes(b"1")
    store.load(DOCUMENT, decode)
    store.check()
    (tmp_path / DOCUMENT).write_bytes(b"22")
    store.check()
    store.check()
    assert [call.args for call in decode.call_args_list] == [(b"1",), (b"22",)]


def test_close_restores_the_latest_content_of_a_damaged_document(store, tmp_path):
    path = tmp_path / DOCUMENT
    path.write_bytes(b"[1]")
    store.load(DOCUMENT, msgspec.json.decode)
    for expected in (b"[1]", b"[2]"):
        path.write_bytes(b"{")
        store.close()
        assert path.read_bytes() == expected
        store.write(DOCUMENT, b"[2]")


@pytest.mark.parametrize(("salvaged", "content"), [([1], b"[1]"), ([], None)])
def test_owner_can_salvage_a_document_and_report_the_loss_itself(store, tmp_path, reports, salvaged, content):
    (tmp_path / DOCUMENT).write_bytes(b"[1,")
    losses = []
    assert store.load(DOCUMENT, Mock(side_effect=ValueError("cut")), {b"[1,": salvaged}.get, losses.append) == salvaged
    assert (store.read(DOCUMENT), reports) == (content, [])
    assert losses == [damage_reports(tmp_path / DOCUMENT, "cut")[0].text]


@pytest.mark.parametrize("operation", ["write", "append", "rotate"])
def test_damage_is_found_before_a_change_hides_it(store, tmp_path, operation):
    store.write(LINES, b"1\n")
    store.load_lines(OLDER)
    (tmp_path / OLDER).write_bytes(b"{")
    getattr(store, operation)(*((LINES, OLDER, 1) if operation == "rotate" else (OLDER, b"1\n")))
    assert [(tmp_path / name).read_bytes() for name in (OLDER, f"{OLDER}.damaged")] == [b"1\n", b"{"]


@pytest.mark.parametrize(("limit", "rotates"), [(2, True), (3, False)])
def test_file_is_rotated_at_its_limit(store, tmp_path, limit, rotates):
    store.append(LINES, b"1\n")
    store.rotate(LINES, OLDER, limit)
    assert (tmp_path / OLDER).exists() is rotates


@pytest.mark.parametrize("pending", [LINES, OLDER])
def test_files_are_not_rotated_while_a_change_is_pending(store, tmp_path, pending):
    store.write(LINES, b"1\n")
    with failing_writes():
        store.write(pending, b"2\n", invalidates=False)
    store.rotate(LINES, OLDER, 1)
    assert not (tmp_path / OLDER).exists()
    store.close()
    assert (tmp_path / pending).read_bytes() == b"2\n"


def test_failed_writes_share_one_problem_and_one_timer(store, tmp_path, reports, timers):
    with failing_writes():
        store.write(DOCUMENT, b"1")
        assert reports == [RaiseProblem(Kind.STATE_NOT_SAVED, "state directory", store.write_error(DOCUMENT))]
        store.write(LINES, b"2\n")
        ((delay_s, retry),) = timers
        retry()
    assert (delay_s, len(timers), len(reports)) == (5, 2, 1)
    with patch("os.fsync") as fsync:
        retry()
    assert (reports[1:], fsync.called) == ([ClearProblem(Kind.STATE_NOT_SAVED, "state directory")], True)
    assert [(tmp_path / name).read_bytes() for name in (DOCUMENT, LINES)] == [b"1", b"2\n"]


def test_failed_write_does_not_invalidate_the_marker_or_a_repaired_file(store, tmp_path):
    store.open("first")
    (tmp_path / LINES).write_bytes(b"1\n{\n")
    store.write(DOCUMENT, b"1")
    with failing_writes():
        store.open("second")
        store.load_lines(LINES)
        store.write(DOCUMENT, b"2")
    later = StateStore(tmp_path, tmp_path / "run", Mock())
    assert [later.is_stale(name) for name in (StateName.MARKER, LINES, DOCUMENT)] == [False, False, True]
