"""Requests of the balancer to the proxy's process, and its replies: frames of MessagePack."""

from __future__ import annotations

import msgspec

from relevo.model import Endpoint, PlaneTimeouts
from relevo.model.service_table import Connection, ConnectionFilter, Flow, Operation, ServiceState, Spared, Trace
from relevo.planes.errors import Refusal
from relevo.planes.interface import PlaneEvent
from relevo.wire.framing import decoder, frame


class Apply(msgspec.Struct, frozen=True, tag=True):
    """Carry operations out."""

    operations: tuple[Operation, ...]
    spared: Spared | None = None


class Observe(msgspec.Struct, frozen=True, tag=True):
    """Return the table, and what was lacking since the last time."""


class ListConnections(msgspec.Struct, frozen=True, tag=True):
    """Return connections, datagram sessions and templates."""


class DropConnections(msgspec.Struct, frozen=True, tag=True):
    """Drop the connections and templates that match ``wanted``."""

    wanted: ConnectionFilter


class TraceFlow(msgspec.Struct, frozen=True, tag=True):
    """Return where a connection would go."""

    flow: Flow


class SetLocal(msgspec.Struct, frozen=True, tag=True):
    """Set the virtual addresses that are on this node now, and those that VRRP has on another one."""

    addresses: frozenset[str]
    elsewhere: frozenset[str] = frozenset()


class SetTimeouts(msgspec.Struct, frozen=True, tag=True):
    """Set how long connections and sessions may be idle; all three are given."""

    timeouts: PlaneTimeouts


class Reply(msgspec.Struct, frozen=True):
    """Reply to any request, with the field of that request set. ``error`` says why there is none."""

    refused: dict[int, Refusal] = {}
    """Why an operation was refused, by its place among those to apply: a table may have two that are equal."""
    services: list[ServiceState] = []
    events: list[PlaneEvent] = []
    connections: list[Connection] = []
    dropped: int = 0
    trace: Trace | None = None
    error: str = ""


class Unserved(msgspec.Struct, frozen=True, tag=True):
    """To the supervisor: tell a client that its datagram has got no server."""

    client: Endpoint
    virtual: Endpoint


Request = Apply | Observe | ListConnections | DropConnections | TraceFlow | SetLocal | SetTimeouts

encode = msgspec.msgpack.Encoder().encode
decode_request = decoder(Request)
decode_reply = decoder(Reply)


def pack(message: Request | Reply | Unserved) -> bytes:
    """Encode a message as a frame."""
    return frame(encode(message))
