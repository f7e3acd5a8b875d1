"""Finds the source address and port that a server sees for an ended connection. Only connection tracking has them."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from relevo.host.network import conntrack
from relevo.model import Endpoint, Forwarding, Protocol
from relevo.model.ended_connections import EndedConnection, EndedServers
from relevo.planes.ipvs.end_connections import Target
from relevo.wire.conntrack import Direction

Sources = Mapping[Direction, Endpoint]


def find(clients: Mapping[Target, Sequence[Endpoint]], ended: EndedServers) -> Sources:
    """Return the sources that differ from their client. Call this before IPVS deletes its entries, and theirs with them.

    This includes NAT servers, because the host may have its own rule for source NAT.
    """
    addresses = {entry.endpoint.address for entry in ended.values() if entry.forwarding in (Forwarding.NAT, Forwarding.FULLNAT)}
    directions = (
        Direction(socket.IPPROTO_TCP, client, target.virtual)
        for target in clients
        if target.protocol is Protocol.TCP and target.server.address in addresses
        for client in clients[target]
    )
    try:
        entries = conntrack.find(directions)
    except OSError:  # the kernel has no ctnetlink; the sender of the resets reports the servers that do not respond
        return {}
    return {original: reply.destination for original, reply, _ in entries if reply.destination != original.source}


def release(connections: Sequence[EndedConnection], sources: Sources) -> list[EndedConnection]:
    """Return the connections with their sources, and delete their entries: the kernel would give a reset another port."""
    by_direction = {Direction(socket.IPPROTO_TCP, each.client, each.virtual): each for each in connections}
    remaining = [direction for direction, each in by_direction.items() if each.drops_client and direction in sources]
    if remaining:
        with contextlib.suppress(OSError):  # as in ``find``
            conntrack.delete(remaining)
    return [replace(each, source=sources.get(direction, each.source)) for direction, each in by_direction.items()]
