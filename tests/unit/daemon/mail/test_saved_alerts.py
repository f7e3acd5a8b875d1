"""The supervisor saves the alerts and the changes to the queue that the mail process has not written."""

import asyncio
from unittest.mock import Mock, call

import msgspec
import pytest

from relevo.daemon.mail import pending_alerts
from relevo.daemon.mail.ipc_messages import QueueAlert, Stored, UnsavedChanges
from relevo.daemon.state_store import StateStore
from relevo.host.files.state_file import StateName
from tests.unit.virtual_time import on_virtual_clock

LINE = msgspec.json.encode(QueueAlert(1, "subject", "body", 7.0)) + b"\n"


@pytest.fixture
def process(monkeypatch):
    process = Mock()
    monkeypatch.setattr(pending_alerts, "Process", lambda *_: process)
    monkeypatch.setattr(pending_alerts, "start_background_task", lambda work, _: work.close())
    return process


@pytest.fixture
def state(tmp_path):
    return Mock(StateStore, directory=tmp_path, **{"load.return_value": None, "load_lines.return_value": []})


@pytest.fixture
def alerts(state, process):
    return pending_alerts.PendingAlerts(state, Mock())


@pytest.mark.parametrize("intact", [[LINE], []])
def test_invalid_saved_alerts_are_removed_and_counted(state, alerts, intact):
    state.load_lines.return_value = [b"1", *intact, b"{}"]
    alerts.recover()
    state.replace_damaged.assert_called_once_with(
        StateName.PENDING_ALERTS, LINE if intact else None, "2 of its alerts are invalid"
    )
    assert alerts.mail_snapshot().waiting == len(intact)


@pytest.mark.parametrize(("files", "starts"), [(["1.tmp"], False), (["1.tmp", "2.webhook"], True)])
def test_process_starts_only_for_a_queued_alert(tmp_path, alerts, process, files, starts):
    (tmp_path / "mail").mkdir()
    for name in files:
        (tmp_path / "mail" / name).touch()
    alerts.recover()
    assert process.channel.send.called is starts


def test_process_first_receives_the_unsaved_changes_of_the_previous_daemon(state, alerts, process):
    state.load.return_value = {"a": "alert"}
    alerts.recover()
    assert process.channel.send.call_args_list[0] == call(UnsavedChanges({"a": "alert"}))


@on_virtual_clock
async def test_unsaved_changes_are_limited_and_written_together(state, alerts, process, monkeypatch):
    monkeypatch.setattr(pending_alerts, "MAX_UNSAVED", 2)
    for changes in ({"a": "1", "b": "2", "c": "3"}, {"a": None}):
        assert not state.write.called
        alerts._handle_message(process, UnsavedChanges(changes))
        await asyncio.sleep(0.3)
    state.write.assert_called_once_with(StateName.UNSAVED_QUEUE, b'{"b":"2"}')
    alerts._handle_message(process, UnsavedChanges({"b": None}))
    for _ in range(2):
        await alerts.flush(1)
    assert state.write.call_args_list[1:] == [call(StateName.UNSAVED_QUEUE, None)]


async def test_saved_alert_is_removed_only_after_its_queue_entry_is_written(state, alerts, process):
    state.load_lines.return_value = [LINE]
    alerts.recover()
    alerts._handle_message(process, UnsavedChanges({"a": "1"}))
    alerts._handle_message(process, Stored(1))
    assert not state.replace_damaged.called
    assert state.write.call_args_list == [
        call(StateName.UNSAVED_QUEUE, b'{"a":"1"}'),
        call(StateName.PENDING_ALERTS, None, invalidates=False),
    ]


async def test_stop_saves_the_waiting_alerts_once(state, alerts):
    alerts._enqueue([msgspec.json.decode(LINE, type=QueueAlert)])
    for _ in range(2):
        await alerts.flush(1)
    state.write.assert_called_once_with(StateName.PENDING_ALERTS, LINE, invalidates=False)
