"""Limits on the web process's requests, which hold even if it is compromised."""

from __future__ import annotations

import asyncio
import os
import socket
from pathlib import Path
from typing import Any

import pytest

from relevo.api import schema
from relevo.daemon.web import component as module
from relevo.daemon.web.component import MAX_CALLS, WebPart, refusal
from relevo.daemon.web.messages import ApiCall, Shown
from relevo.model import Configuration, PlaneTimeouts, ServerMode
from relevo.model.certificate import Certificate
from relevo.model.web import Web
from tests.unit.daemon.fake_daemon import House, Told, until

LOOKS = (schema.Status(), schema.Events(), schema.Rates(), schema.Connections(), schema.Sync(), schema.Plan())
CHANGES = (
    schema.Reload(),
    schema.Failover("VI_1"),
    schema.Server("all", "10.0.0.1", ServerMode.DRAIN),
    schema.TestAlert(),
    schema.Connections(drop=True),
)
NEVER = (schema.Stop(), schema.Plan("/etc/shadow"), schema.Table(), schema.Table(timeouts=PlaneTimeouts(1)), schema.Plane())


@pytest.mark.parametrize("request_", [*LOOKS, *CHANGES, *NEVER], ids=lambda each: type(each).__name__.lower())
def test_only_requests_that_the_web_block_permits_are_allowed(request_: schema.Request) -> None:
    for web, allowed in ((Web(), LOOKS), (Web(write_token="/t"), (*LOOKS, *CHANGES)), (Web(sockets=("/s",)), (*LOOKS, *CHANGES))):
        assert (refusal(request_, web) == "") is (request_ in allowed)


def part_with(folder: Path, monkeypatch: pytest.MonkeyPatch, handle: Any) -> tuple[WebPart, Told]:
    """Return a web component that uses this request handler, and its fake worker."""
    monkeypatch.setattr(module, "handle", handle)
    part, told = WebPart(House(folder)), Told()
    part._declared, part.process = Web(write_token="/t"), told.as_process()
    return part, told


def test_concurrent_requests_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def never(*_: Any) -> None:
        await asyncio.Event().wait()

    async def ask() -> list[int]:
        part, told = part_with(tmp_path, monkeypatch, never)
        for number in range(MAX_CALLS + 3):
            part.take(ApiCall(number, schema.Status()))
        return [each.number for each in told.sent]

    assert asyncio.run(ask()) == [MAX_CALLS, MAX_CALLS + 1, MAX_CALLS + 2]


def test_request_is_attributed_to_the_web_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[schema.Request] = []

    async def handle(_: Any, request: schema.Request) -> schema.Done:
        asked.append(request)
        return schema.Done()

    async def ask() -> None:
        part, told = part_with(tmp_path, monkeypatch, handle)
        part.take(ApiCall(1, schema.Reload(by="from 10.1.1.1")))
        await until(lambda: told.sent != [])

    asyncio.run(ask())
    assert [each.by for each in asked] == ["web, from 10.1.1.1"]


@pytest.mark.parametrize("name", ["certificate", "key", "read_token", "write_token"])
def test_reload_replaces_the_worker_only_if_a_token_certificate_or_socket_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """Its clients lose their connections, and one of them may have asked for the reload."""
    file = tmp_path / name
    file.write_text("one")
    part, _ = part_with(tmp_path, monkeypatch, None)
    part._declared = Web(**{name: str(file)})  # type: ignore[arg-type]
    part.daemon.configuration = Configuration(web=part._declared)
    part._depends_on = part.depends_on()
    stopped: list[str] = []
    monkeypatch.setattr(part, "stop", lambda _: None)
    monkeypatch.setattr(part.daemon, "begin", lambda _, what: stopped.append(what))
    part.reloaded()
    assert stopped == []
    file.write_text("two")
    os.utime(file, (0, 0))
    part.reloaded()
    assert stopped == ["renew web"]
    part._depends_on = part.depends_on()
    with socket.socket() as opened:
        part._sockets.present = {"/run/web": opened}  # it could not be opened before
        part.reloaded()
    assert stopped == ["renew web"] * 2


def test_snapshot_has_the_certificate_in_use_not_the_one_on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    part, _ = part_with(tmp_path, monkeypatch, None)
    shown = Certificate(name="/etc/relevo/web.pem", fingerprint_sha256="ab", begins_at=0.0, ends_at=1.0)
    part._handle(Shown(shown))
    assert asyncio.run(part.snapshot())["web_certificate"] is shown
    part._handle(Shown(None))
    assert asyncio.run(part.snapshot())["web_certificate"] is None
