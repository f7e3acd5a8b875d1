"""The mail worker, run in the test's process: batching of alerts."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from relevo.alerts.alert_texts import StoredAlert
from relevo.daemon.mail.ipc_messages import Finish, QueueAlert, QueueCounters, Settings, Stored
from relevo.daemon.mail.worker import Mailer
from relevo.host.processes.hostname import DefaultSender
from relevo.model import Endpoint, Mail
from tests.unit.alerts.smtp import ADDRESS, settings


class FakeChannel:
    """Delivers a batch of messages. Records the responses, and the queue files that exist before each message."""

    def __init__(self, *messages: Any) -> None:
        self.sent: list[Any] = []
        self.files: list[list[str]] = []
        self._messages = messages
        self._closed = asyncio.Event()

    async def open(self) -> None:
        pass

    async def drain(self) -> None:
        pass

    def send(self, message: Any) -> None:
        self.sent.append(message)

    async def messages(self) -> AsyncIterator[Any]:
        for message in self._messages:
            self.files.append(os.listdir())
            yield message
        self.files.append(os.listdir())
        if isinstance(self._messages[-1], Finish):
            await self._closed.wait()

    def close(self) -> None:
        self.sent.append("closed")
        self._closed.set()


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run_worker(*messages: Any) -> FakeChannel:
    """Run a worker with these messages. Its mail server is a local port without a listener."""

    async def run(server: Endpoint) -> FakeChannel:
        channel = FakeChannel(Settings(settings(server), "LVS_1"), *messages)
        await Mailer(cast(Any, channel), DefaultSender()).run()
        return channel

    with socket.socket() as closed:
        closed.bind((ADDRESS, 0))
        return asyncio.run(run(Endpoint(*closed.getsockname())))


def post(number: int) -> QueueAlert:
    return QueueAlert(number, "subject", "body", 0.0)


def test_batch_of_alerts_is_one_file_and_one_acknowledgement() -> None:
    channel = run_worker(*map(post, (1, 2, 3)))
    assert [each for each in channel.sent if isinstance(each, Stored)] == [Stored(3)]
    assert os.listdir() == ["000000000001-000000000003.mail"]


def test_alert_uses_the_settings_in_effect_when_it_arrived() -> None:
    channel = run_worker(post(1), Settings(Mail(), "LVS_1"))
    assert channel.files == [[], [], [], ["000000000001.mail"]]


def test_alert_keeps_its_time_and_a_webhook_only_alert_is_not_emailed(tmp_path: Path) -> None:
    run_worker(QueueAlert(1, "subject", "body", 7.0), QueueAlert(2, "subject", "body", 8.0, mail=False))
    (file,) = tmp_path.iterdir()
    assert msgspec.json.decode(file.read_bytes(), type=StoredAlert).at == 7.0


def test_counters_are_the_last_message() -> None:
    *_, count, end = run_worker(post(1), Finish(0.0)).sent
    assert isinstance(count, QueueCounters)
    assert (count.mail.waiting, end) == (1, "closed")
