"""An in-process client for the web application, and a fake daemon behind it."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from relevo.api import schema
from relevo.errors import ControlError
from relevo.model.service_table import Trace, Traced
from relevo.observe.event_history import Event, EventKind
from relevo.observe.snapshot import (
    BalancerSnapshot,
    CheckSnapshot,
    DirectorSnapshot,
    InstanceSnapshot,
    ServerSnapshot,
    ServiceSnapshot,
    Snapshot,
)
from relevo.web.access_control import Access
from relevo.web.app import Application

EVIL = "<script>alert(1)</script>\x1b[31m&\"'"
"""Text that a malicious configuration or server could inject."""
NOW = 1_800_000_000.0
OPEN = Access()
"""No tokens: every client may read, and none may write."""


def snapshot(servers: int = 2, services: int = 1) -> Snapshot:
    """Return a node that is master of one instance, with malicious names and check results."""
    check = CheckSnapshot(kind="TCP_CHECK", target="x", up=False, state="DOWN", failures=3, last_result=EVIL, last_at=NOW)
    real = [
        ServerSnapshot(
            address=f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}",
            port=80,
            up=number > 0,
            in_plane=number > 0,
            weight=int(number > 0),
            declared_weight=1,
            forwarding="NAT",
            since_at=NOW,
            checks=(check,) if number == 0 else (),
        )
        for number in range(servers)
    ]
    virtual = [
        ServiceSnapshot(
            name=f"[192.0.2.{number}]:tcp:80",
            protocol="TCP",
            address=f"192.0.2.{number}",
            port=80,
            scheduler="wlc",
            persistence_timeout_s=0,
            persistence_granularity=32,
            up=True,
            since_at=NOW,
            quorum=1,
            live_weight=servers - 1,
            uses_sorry_server=False,
            servers=tuple(real),
        )
        for number in range(services)
    ]
    router = InstanceSnapshot(
        name=EVIL,
        state="MASTER",
        reason=EVIL,
        since_at=NOW,
        interface="eth0",
        virtual_router_id=51,
        version=2,
        priority=100,
        base_priority=100,
        advert_interval_s=1.0,
        master_down_s=3.6,
        addresses=("192.0.2.0/32",),
        advertised=1,
        own_address="192.0.2.9",
        master_address="192.0.2.9",
        master_priority=100,
        refused={"ttl": 7},
    )
    return Snapshot(
        version="1",
        router_id=EVIL,
        pid=1,
        file="/etc/keepalived/keepalived.conf",
        started_at=NOW,
        taken_at=NOW,
        reloaded_at=NOW,
        director=DirectorSnapshot(instances=(router,)),
        balancer=BalancerSnapshot(plane="memory", services=tuple(virtual)),
    )


class FakeDaemon:
    """Responds like a daemon, and records the requests."""

    def __init__(self, shown: Snapshot | None = None) -> None:
        self.asked: list[schema.Request] = []
        self.shown = shown or snapshot()
        self.refuses: ControlError | None = None

    async def ask(self, request: schema.Request) -> bytes:
        """Respond to a request."""
        self.asked.append(request)
        if self.refuses is not None:
            raise self.refuses
        match request:
            case schema.Status():
                return msgspec.json.encode(self.shown)
            case schema.Events(wait_s=wait_s) if wait_s:
                await asyncio.sleep(3600)
        event = Event(number=1, at=NOW, kind=EventKind.INSTANCE, name=EVIL, state="MASTER", reason=EVIL)
        answers: dict[Any, Any] = {
            schema.Events: schema.EventList(NOW, [event]),
            schema.Sync: schema.SyncReport("memory", NOW),
            schema.Failover: schema.HandedOver(True),
            schema.Trace: schema.TraceReport(Trace(by=Traced.NO_SERVICE)),
            schema.Server: schema.ServersSet([]),
        }
        kind = type(request)
        return msgspec.json.encode(answers[kind] if kind in answers else schema.ANSWERS[kind]())


class Answer(NamedTuple):
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    body: str


class Asker:
    """Sends requests to an application. ``headers`` are added to each request."""

    def __init__(self, daemon: FakeDaemon, access: Access = OPEN, **headers: str) -> None:
        self._daemon = daemon
        self._access = access
        self._headers = {"host": "127.0.0.1:9165"} | {name.replace("_", "-"): value for name, value in headers.items()}

    def __call__(self, path: str, method: str = "GET", body: bytes = b"", **headers: str) -> Answer:
        """Return the response to a request."""
        sent = self._headers | {name.replace("_", "-"): value for name, value in headers.items()}
        return asyncio.run(self._ask(path, method, body, sent))

    async def _ask(self, path: str, method: str, body: bytes, headers: Mapping[str, str]) -> Answer:
        application = Application(self._daemon, keepalived_metrics=True).guarded(self._access)
        path, _, query = path.partition("?")
        scope = {
            "type": "http",
            "asgi": {"version": "3.0"},
            "http_version": "1.1",
            "method": method,
            "scheme": "http",
            "path": path,
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "root_path": "",
            "headers": [(name.lower().encode(), value.encode()) for name, value in headers.items()],
            "client": ("10.1.1.1", 4000),
            "server": ("127.0.0.1", 9165),
        }
        sent: list[Any] = []

        async def receive() -> Any:
            return {"type": "http.request", "body": body, "more_body": False}

        async def send(message: Any) -> None:
            sent.append(message)

        await application(scope, receive, send)
        answered = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
        return Answer(sent[0]["status"], answered, b"".join(part.get("body", b"") for part in sent[1:]).decode(errors="replace"))
