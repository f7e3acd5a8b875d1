"""Turns the moments of a replay into events, so that ``relevo replay`` prints them as ``relevo events`` does of a running node.

A new type in ``Decision`` needs a case in ``_decided``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from msgspec import UNSET

from relevo.machines.events import QuorumChanged, ServerChanged
from relevo.model.plan import Do
from relevo.model.reason import Reason, Why
from relevo.model.table import AddServer, AddService, DeleteServer, DeleteService, EditServer, EditService, Operation
from relevo.node.balancer.bgp import RouteChanged
from relevo.node.director.effects import DirectorChanged, GroupChanged, InstanceChanged, SessionChanged
from relevo.node.recorder.calls import Decision
from relevo.node.recorder.notes import Gap
from relevo.node.recorder.replay import Ended, Moment
from relevo.observe.history import Event, EventKind


class Described(NamedTuple):
    """An ``Event`` without its number and its time."""

    kind: EventKind
    name: str
    state: str
    reason: str | Reason = ""
    server: str = ""


def events_of(moments: Iterable[Moment]) -> list[Event]:
    """Return events, numbered in their order."""
    return [_event(moment, number) for number, moment in enumerate(moments, 1)]


def _event(moment: Moment, number: int) -> Event:
    kind, name, state, reason, server = _described(moment)
    why = reason if isinstance(reason, Reason) else UNSET
    return Event(number=number, at=moment.clock, kind=kind, name=name, state=state, reason=str(reason), server=server, why=why)


def _described(moment: Moment) -> Described:
    match moment.what:
        case AddService() | EditService() | DeleteService() | AddServer() | EditServer() | DeleteServer() as operation:
            return _ordered(operation)
        case Gap() as gap:
            reason = f"{gap.inputs} inputs within {gap.until - gap.since:.3g} s: {gap.reason}" if gap.until else gap.reason
            return Described(EventKind.WORKER, moment.process, "not recorded", reason)
        case Ended(error=error):
            return Described(EventKind.WORKER, moment.process, "ended", error)
        case decision:
            return _decided(decision)


def _decided(decision: Decision) -> Described:
    """Describe a decision in the words of ``alerts.dispatch``, so that a replay can be compared with the node's own events."""
    match decision:
        case InstanceChanged(name=name, state=state, reason=reason):
            return Described(EventKind.INSTANCE, name, state, reason)
        case GroupChanged(name=name, state=state):
            return Described(EventKind.GROUP, name, state)
        case SessionChanged(name=name, up=up):
            return Described(EventKind.BFD, name, "UP" if up else "DOWN")
        case DirectorChanged(address=address, name=name, heard=heard, reason=reason):
            director = f"{name} ({address})" if name else address
            return Described(EventKind.DIRECTOR, director, "HEARD" if heard else "SILENT", reason or "")
        case ServerChanged(service=name, server=server, up=up, check=check, reason=reason):
            state = "UP" if up else "DOWN"
            if not decision.transition:  # one check has changed, and the server is in or out as before
                state = f"check {state.lower()}"
            return Described(EventKind.SERVER, name, state, check if reason is None else Reason(Why.OF, (check, reason)), server)
        case QuorumChanged(service=name, up=up, weight=weight):
            return Described(EventKind.SERVICE, name, "UP" if up else "DOWN", f"weight {weight}")
        case RouteChanged(prefix=prefix, route=route, text=text):
            return Described(EventKind.ROUTE, prefix, "WITHDRAWN" if route is None else "ANNOUNCED", text)
    raise AssertionError(decision)


def _ordered(operation: Operation) -> Described:
    """Describe an operation on the table of the data plane in the words of ``relevo plan``."""
    match operation:
        case AddService(service=service):
            return Described(EventKind.SERVICE, str(service.key), Do.ADD_SERVICE.value, service.scheduler)
        case EditService(service=service):
            return Described(EventKind.SERVICE, str(service.key), Do.EDIT_SERVICE.value, service.scheduler)
        case DeleteService(key=key):
            return Described(EventKind.SERVICE, str(key), Do.DELETE_SERVICE.value)
        case AddServer(key=key, server=server):
            return Described(EventKind.SERVER, str(key), Do.ADD_SERVER.value, f"weight {server.weight}", str(server.endpoint))
        case EditServer(key=key, server=server):
            return Described(EventKind.SERVER, str(key), Do.EDIT_SERVER.value, f"weight {server.weight}", str(server.endpoint))
        case DeleteServer(key=key, endpoint=endpoint):
            return Described(EventKind.SERVER, str(key), Do.DELETE_SERVER.value, server=str(endpoint))
