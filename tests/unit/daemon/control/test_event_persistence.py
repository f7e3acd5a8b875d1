"""Events survive a restart, and the next daemon reports how the previous one ended."""

import asyncio
import time

import pytest

from relevo.api import schema
from relevo.daemon.control import event_files
from relevo.daemon.control.event_persistence import EventPersistence
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.observe.event_history import EventKind
from tests.unit.daemon.fake_daemon import FakeDaemon


def run_daemon(directory, activity=lambda record: None, request=None):
    """Run a daemon, and return it with the events that it lists at the end."""

    async def work():
        daemon = FakeDaemon(directory)
        daemon.history_store.add(EventKind.DAEMON, "relevo", "started")
        EventPersistence(daemon).start()
        activity(daemon.history_store)
        await asyncio.sleep(0)
        return daemon, (await daemon.history_store.query(request or schema.Events(limit=0, since_at=0.0))).events

    return asyncio.run(work())


def record_sample_events(record):
    record.add(EventKind.INSTANCE, "VI_1", "MASTER", text_reason("silent"))
    record.add(EventKind.SERVER, "web", "DOWN")
    record.amend("VI_1", text_reason("silent"), text_reason("cut off"))
    record.add(EventKind.DAEMON, "relevo", "stopping")


def test_period_query_includes_previous_events_with_amended_reasons(tmp_path):
    run_daemon(tmp_path, record_sample_events)
    _, events = run_daemon(tmp_path)
    assert [(event.number, event.state, event.reason) for event in events] == [
        (0, "started", ""),
        (0, "MASTER", "cut off"),
        (0, "DOWN", ""),
        (0, "stopping", ""),
        (1, "started", ""),
    ]
    assert run_daemon(tmp_path, request=schema.Events(since_at=events[1].at, until_at=events[2].at))[1] == events[1:3]


def test_query_by_number_excludes_previous_daemons(tmp_path):
    run_daemon(tmp_path, record_sample_events)
    assert [event.number for event in run_daemon(tmp_path, request=schema.Events())[1]] == [1]


@pytest.mark.parametrize(("boot", "cause"), [("first", ReasonKind.DAEMON_DIED), ("second", ReasonKind.HOST_CRASHED)])
def test_daemon_that_did_not_stop_is_reported_as_crashed(tmp_path, monkeypatch, boot, cause):
    monkeypatch.setattr(event_files, "BOOT_ID", tmp_path / "boot_id")
    event_files.BOOT_ID.write_text("first")
    run_daemon(tmp_path)
    event_files.BOOT_ID.write_text(boot)
    daemon, events = run_daemon(tmp_path)
    assert (events[-1].state, events[-1].reason, daemon.news[0].crash_reason.kind) == ("had crashed", str(Reason(cause)), cause)


def test_truncated_line_does_not_affect_other_events(tmp_path):
    run_daemon(tmp_path, record_sample_events)
    with (tmp_path / "events.jsonl").open("ab") as file:
        file.write(b'\xff\n{"run": 1, "bo')
    run_daemon(tmp_path, record_sample_events)
    assert [event.state for event in run_daemon(tmp_path)[1]].count("started") == 3


def test_server_events_rotate_without_displacing_takeovers(tmp_path, monkeypatch):
    monkeypatch.setattr(event_files, "MAX_FILE", 4000)
    run_daemon(tmp_path, record_sample_events)
    for _ in range(3):
        run_daemon(tmp_path, lambda record: [record.add(EventKind.SERVER, "web", "UP") for _ in range(40)])
    states = [event.state for event in run_daemon(tmp_path)[1]]
    assert ("MASTER" in states, states.count("UP")) == (True, 40)


def test_unwritable_directory_raises_a_problem(tmp_path):
    daemon, events = run_daemon(tmp_path / "gone")
    assert [condition.kind for condition in daemon.problems.active()] == ["state_not_saved"]
    assert [event.state for event in events] == ["started"]


def test_clock_step_back_is_an_event_and_hides_no_events(tmp_path, monkeypatch):
    real = time.time

    def activity(record):
        monkeypatch.setattr(time, "time", lambda: real() - 3600.5)
        record.add(EventKind.INSTANCE, "VI_1", "MASTER")

    _, events = run_daemon(tmp_path, activity)
    assert [(event.state, event.reason[:17]) for event in events] == [
        ("started", ""),
        ("set", "back by 1 h 0 min"),
        ("MASTER", ""),
    ]
