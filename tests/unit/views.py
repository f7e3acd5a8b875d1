"""Renders a snapshot as the status command, a dashboard page or a response of the HTTP API."""

import html
import re
from typing import Any
from unittest.mock import patch

import msgspec
from click.testing import CliRunner

from relevo.cli import status
from relevo.cli.status import status as command
from relevo.model.snapshot import Snapshot
from relevo.web.api.routes import BASE
from tests.unit.observe.snapshots import DOWN, node, server, service
from tests.unit.web.fake_client import ALL, FakeClient, FakeDaemon

TWO = node(
    service(server(1), server(2, **DOWN), server(10)),
    service(server(2), server(3, override="maint"), address="192.0.2.81", group="web"),
)


def text_of(page):
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", page)).split())


def page(state, path="/"):
    return FakeClient(FakeDaemon(state), ALL)(path).body


def status_of(snapshot: Snapshot, *arguments: str) -> str:
    with patch.object(status, "request_daemon", return_value=snapshot):
        return CliRunner().invoke(command, arguments, catch_exceptions=False).stdout


def get_json(path: str, state: Any = TWO) -> Any:
    response = FakeClient(FakeDaemon(state))(BASE + path)
    assert response.status == 200, response.body
    return msgspec.json.decode(response.body)
