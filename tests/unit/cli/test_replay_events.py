"""Conversion of recorded decisions to events."""

from __future__ import annotations

from typing import Any

import pytest

from relevo.cli.events import format_event
from relevo.cli.replay import events_of
from relevo.fsm.events import FailoverChanged, QuorumChanged, ServerChanged, WriterChanged
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.bgp import BgpRoute
from relevo.model.reason import text_reason
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    ServerEntry,
    ServiceEntry,
)
from relevo.node.balancer.select_bgp_routes import RouteChanged
from relevo.node.recorder.records import Gap
from relevo.node.recorder.replay import Crashed, ReplayEvent
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged, PeerChanged, SessionChanged
from relevo.observe.event_history import Event, EventKind

REASON = text_reason("why")
KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", 80))
SERVICE, SERVER = ServiceEntry(key=KEY, scheduler="rr"), ServerEntry(endpoint=Endpoint("10.0.0.1", 80), weight=3)


@pytest.mark.parametrize(
    ("what", "event"),
    [
        (InstanceChanged("V", "MASTER", 150, REASON), "instance | V | MASTER | why"),
        (GroupChanged("G", "FAULT"), "group | G | FAULT"),
        (InstanceChanged("V", "FUTURE", 150, REASON), "instance | V | FUTURE | why"),
        (GroupChanged("G", "FUTURE"), "group | G | FUTURE"),
        (SessionChanged("B", up=True), "bfd | B | UP"),
        (PeerChanged("10.0.0.2", "lb2", heard=True), "director | lb2 (10.0.0.2) | REACHABLE"),
        (PeerChanged("10.0.0.2", "", heard=False, reason=REASON), "director | 10.0.0.2 | UNREACHABLE | why"),
        (ServerChanged("web", "a", up=False, transition=True, check="TCP", reason=REASON), "server | web | a | DOWN | TCP: why"),
        (ServerChanged("web", "a", up=True, transition=False, check="TCP", reason=None), "server | web | a | check up | TCP"),
        (ServerChanged("web", "a", up=False, transition=False, check="T", reason=None), "server | web | a | check down | T"),
        (FailoverChanged("web", uses_backups=True, has_quorum=False), "service | web | FAILOVER"),
        (FailoverChanged("web", uses_backups=False, has_quorum=True), "service | web | FAILBACK"),
        (WriterChanged("web", SERVER.endpoint), "service | web | WRITER | 10.0.0.1:80"),
        (QuorumChanged("web", up=False, weight=1), "service | web | DOWN | weight 1"),
        (RouteChanged("192.0.2.80/32", None, text="no quorum"), "route | 192.0.2.80/32 | WITHDRAWN | no quorum"),
        (RouteChanged("192.0.2.80/32", BgpRoute(prefix="192.0.2.80/32")), "route | 192.0.2.80/32 | ANNOUNCED"),
        (AddService(SERVICE), f"service | {KEY} | add service | rr"),
        (EditService(SERVICE), f"service | {KEY} | edit service | rr"),
        (DeleteService(KEY), f"service | {KEY} | delete service"),
        (AddServer(KEY, SERVER), f"server | {KEY} | 10.0.0.1:80 | add server | weight 3"),
        (EditServer(KEY, SERVER), f"server | {KEY} | 10.0.0.1:80 | edit server | weight 3"),
        (DeleteServer(KEY, SERVER.endpoint), f"server | {KEY} | 10.0.0.1:80 | delete server"),
        (Gap("a flood", 1.0, 3.5, 70), "worker | balancer | not recorded | 70 inputs within 2.5 s: a flood"),
        (Gap("too large", 1.0), "worker | balancer | not recorded | too large"),
        (Crashed("KeyError"), "worker | balancer | ended | KeyError"),
    ],
)
def test_decision_is_converted_to_an_event(what: Any, event: str) -> None:
    first, second = events_of([ReplayEvent("balancer", 7.0, what)] * 2)
    assert " | ".join(filter(None, (first.kind, first.name, first.server, first.state, first.reason))) == event
    assert (first.number, second.number, first.at, bool(first.why)) == (1, 2, 7.0, "why" in event)


def test_stored_state_is_printed_with_its_label() -> None:
    assert format_event(Event(number=1, at=0.0, kind=EventKind.DIRECTOR, name="lb2", state="UNREACHABLE")).endswith(
        "lb2  UNREACHABLE"
    )
