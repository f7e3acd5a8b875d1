"""The mail process, without one: what it does with the alerts that come together."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from relevo.alerts.mail import Origin
from relevo.alerts.message import StoredAlert
from relevo.daemon.mail.messages import Count, Finish, Post, Settings, Stored
from relevo.daemon.mail.worker import Mailer
from relevo.model import Endpoint, Mail
from tests.unit.alerts.smtp import ADDRESS, settings


class Channel:
    """Has messages that come together, and notes the answers, and the files that are there before each message."""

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
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def take(*messages: Any) -> Channel:
    """Have a process take these messages; its mail server is a port of our own where nobody listens."""

    async def run(server: Endpoint) -> Channel:
        channel = Channel(Settings(settings(server), "LVS_1"), *messages)
        await Mailer(cast(Any, channel), Origin()).run()
        return channel

    with socket.socket() as closed:
        closed.bind((ADDRESS, 0))
        return asyncio.run(run(Endpoint(*closed.getsockname())))


def post(number: int) -> Post:
    return Post(number, "subject", "body", 0.0)


def test_alerts_that_come_together_are_one_file_and_one_answer() -> None:
    channel = take(*map(post, (1, 2, 3)))
    assert [each for each in channel.sent if isinstance(each, Stored)] == [Stored(3)]
    assert os.listdir() == ["000000000001-000000000003.mail"]


def test_an_alert_goes_where_the_file_said_when_it_came() -> None:
    channel = take(post(1), Settings(Mail(), "LVS_1"))
    assert channel.files == [[], [], [], ["000000000001.mail"]]


def test_an_alert_has_the_time_at_which_it_was_sent_and_one_for_the_webhook_is_no_mail(tmp_path: Path) -> None:
    take(Post(1, "subject", "body", 7.0), Post(2, "subject", "body", 8.0, mail=False))
    (file,) = tmp_path.iterdir()
    assert msgspec.json.decode(file.read_bytes(), type=StoredAlert).at == 7.0


def test_what_became_of_the_alerts_is_the_last_word() -> None:
    *_, count, end = take(post(1), Finish(0.0)).sent
    assert isinstance(count, Count)
    assert (count.mail.waiting, end) == (1, "closed")
