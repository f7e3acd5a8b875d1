"""A fake daemon for testing a component alone. It records the component's output."""

from __future__ import annotations

import asyncio
from itertools import chain, repeat
from pathlib import Path
from typing import Any, cast
from unittest.mock import DEFAULT, Mock

import pytest

from relevo.daemon import child_process
from relevo.daemon.child_process import Process
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.component import Daemon
from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.ipc_channel import PendingRequests
from relevo.daemon.options import Options
from relevo.fsm.reporting import Reportable
from relevo.model import Configuration
from relevo.planes.registry import Choice


class FakeDaemon(Daemon):
    """A fake supervisor. ``find`` returns ``other`` for every component except the keys."""

    def __init__(self, directory: Path, other: Any = None) -> None:
        super().__init__(Options("-", directory, directory), Configuration())
        self.plane = Choice("memory", "")
        self.starting = False
        self.other = other
        self.keys = ClusterKeys(self)
        self.lines: list[str] = []
        self.news: list[Any] = []
        self.reloads = 0
        self.reloaded = asyncio.Event()

    def log(self, text: str, severity: int = 0, process: str = "") -> None:
        self.lines.append(text)

    def broadcast(self, event: object) -> None:
        if not isinstance(event, Reportable):  # reports are in ``lines`` and in the problem registry
            self.news.append(event)

    def find(self, kind: type[Any]) -> Any:
        return self.keys if kind is ClusterKeys else self.other

    def existing(self, entry: ComponentSpec) -> Any:
        return self.other

    def require(self, entry: ComponentSpec) -> Any:
        return self.other

    def reload(self, *, previous: bool = False, with_impact: bool = False, force: bool = False) -> Any:
        self.reloads += 1
        self.reloaded.set()
        return asyncio.sleep(0, "")


class FakeProcess:
    """A fake worker process and channel. It records the messages that are sent to it."""

    def __init__(self, pid: int = 1) -> None:
        self.pid = pid
        self.sent: list[Any] = []
        self.requests: PendingRequests[Any] = PendingRequests()
        self.started = 0.0
        self.closed = False
        self.channel = self

    def send(self, message: Any) -> None:
        self.sent.append(message)

    def as_process(self) -> Process:
        return cast(Process, self)


def fail_first_fork(monkeypatch: pytest.MonkeyPatch) -> None:
    errors = chain([BlockingIOError(11, "Resource temporarily unavailable")], repeat(DEFAULT))
    monkeypatch.setattr(child_process, "fork_connected", Mock(wraps=child_process.fork_connected, side_effect=errors))
