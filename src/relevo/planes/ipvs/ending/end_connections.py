"""Finds the connections of ended servers in the kernel's table, and deletes their entries where that affects no other server.

IPVS keeps the entries of a removed server, and drops their packets until the server returns. It has no command to delete an
entry. With ``expire_nodest_conn``, the removal of any server deletes the entries of all removed servers (since Linux 5.9).

Invariant: that deletion happens only after the entries have been listed, and only if no other removed server has an open
connection, unless the administrator has set the sysctl. Entries that stay expire after their timeout.
"""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import product
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.host.network import conntrack
from relevo.host.running_kernel import kernel_version
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.ended_connections import ANY_CLIENT, EndedConnection, EndedServers
from relevo.model.service_table import TRANSLATING, Connection, ServerEntry, ServerKey, ServiceEntry, ServiceState
from relevo.planes.ipvs import convert
from relevo.planes.ipvs.kernel import KernelIpvs, read_sysctl
from relevo.planes.ipvs.sysctls import IpvsSysctls, Purpose
from relevo.wire.netlink import ipvs_netlink as wire
from relevo.wire.netlink.conntrack import Direction
from relevo.wire.netlink.ipvs_netlink import Command

STATES_WITHOUT_CONNECTION: Final = frozenset(("TIME_WAIT", "CLOSE", "CLOSED", "UDP"))
"""Deleting such an entry ends no connection. A UDP flow moves to another server."""
DELETION_S: Final = 0.05
"""The wait for the kernel's deletion, which starts after one timer tick. No other server may be removed meanwhile."""
DELETES_SINCE: Final = (5, 9)
_TEMPORARY: Final = Endpoint("198.19.255.254", 9)
"""The service and server whose removal starts the deletion. No host has this address (RFC 2544)."""


class Target(NamedTuple):
    """The part of a connection that identifies its service and its server."""

    protocol: Protocol
    virtual: Endpoint
    server: Endpoint


class Clients(NamedTuple):
    open: dict[Target, list[Endpoint]]
    after_reset: dict[Target, list[Endpoint]]
    """Those of entries in the state CLOSE. With DR and TUN, such a connection may still be open.

    With ``backup_only``, a new master ignores its entries until its backup daemon has stopped, so the host responds with resets.
    The reset filter drops them, but IPVS may have seen them by then, and no later packet reopens the entry.
    """


def clients_by_target(connections: Iterable[Connection]) -> Clients:
    clients = Clients({}, {})
    for each in connections:
        if each.template:
            continue
        target = Target(each.protocol, each.virtual, each.server)
        if each.state not in STATES_WITHOUT_CONNECTION:
            clients.open.setdefault(target, []).append(each.client)
        elif each.state == "CLOSE":
            clients.after_reset.setdefault(target, []).append(each.client)
    return clients


class Selection(NamedTuple):
    """The targets whose connections end, each with its server's entry."""

    targets: dict[Target, ServerEntry]
    affects_others: bool
    """Whether a removed server that has not ended has open connections, which a deletion of entries would end too."""


def select_targets(
    listed: Iterable[Target], table: Sequence[ServiceState], ended: EndedServers, ended_earlier: Collection[ServerKey]
) -> Selection:
    """Select the targets of ``ended``. A target that may belong to a server in the table is never selected."""
    possible = Owners(table)
    targets: dict[Target, ServerEntry] = {}
    affects_others = False
    for target in listed:
        owners = possible.of(target)
        if owners & possible.present:
            continue
        if servers := owners & ended.keys():
            if target.protocol is Protocol.TCP:
                targets[target] = ended[servers.pop()]
        elif owners.isdisjoint(ended_earlier):
            affects_others = True
    return Selection(targets, affects_others)


def connection_patterns(ended: EndedServers) -> list[EndedConnection]:
    """Return a pattern for each server whose service has an address and a port."""
    return [
        ended_connection(ANY_CLIENT, Target(key.protocol, key.endpoint, server), entry, is_deleted=True)
        for (key, server), entry in ended.items()
        if key.endpoint.port
    ]


class Owners:
    """Finds the servers to which a connection may belong, in the services of a table and in ``deleted`` ones."""

    def __init__(self, table: Sequence[ServiceState], deleted: Iterable[ServiceKey] = ()) -> None:
        self.present = {(state.service.key, each.server.endpoint) for state in table for each in state.servers}
        self._services = {state.service.key for state in table}.union(deleted)
        self._marks = [key for key in self._services if key.mark]

    def of(self, target: Target) -> set[ServerKey]:
        """The kernel does not list the firewall mark of a connection."""
        exact = ServiceKey(target.protocol, target.virtual)
        any_port = ServiceKey(target.protocol, Endpoint(target.virtual.address, 0))
        if exact in self._services:
            keys = [exact]
        elif any_port in self._services:
            keys = [any_port]
        else:
            keys = self._marks
        return set(product(keys, (target.server, Endpoint(target.server.address, 0))))


def ended_connection(client: Endpoint, target: Target, entry: ServerEntry, *, is_deleted: bool) -> EndedConnection:
    return EndedConnection(
        client=client,
        virtual=target.virtual,
        source=client,
        destination=target.server if entry.forwarding in TRANSLATING else target.virtual,
        server=target.server.address,
        forwarding=entry.forwarding,
        tunnel=entry.tunnel,
        drops_client=not is_deleted,
    )


def delete_entries(kernel: KernelIpvs, sysctls: IpvsSysctls) -> bool:
    """Delete the entries of all removed servers; return whether the kernel can do that. This needs the lock of the table."""
    if kernel_version() < DELETES_SINCE:
        return False
    service = convert.service_of(ServiceEntry(key=ServiceKey(Protocol.TCP, _TEMPORARY), scheduler="none"))
    server = convert.destination_of(ServerEntry(endpoint=_TEMPORARY, weight=0, forwarding=Forwarding.DR))
    commands = [
        (Command.NEW_SERVICE, wire.encode_service(service)),
        (Command.NEW_DEST, wire.encode_destination(service.identity, server)),
        (Command.DEL_SERVICE, wire.encode_service_key(service.identity)),
    ]
    if not sysctls.select_nodest(Purpose.DELETE_ENTRIES):
        return False
    try:
        errors = kernel.netlink.change(commands)
    finally:
        sysctls.select_nodest(None)
    time.sleep(DELETION_S)
    return not any(errors)


class TranslatedSources:
    """Finds the source address and port that a server sees for an ended connection. Only connection tracking has them.

    Create this before the listing of IPVS: its entries may expire during a slow listing, and the tracked ones with them.
    NAT servers are included, because the host may have its own rule for source NAT. All calls block.
    """

    def __init__(self, ended: EndedServers) -> None:
        self._ended = ended
        self._replies: dict[Direction, Direction] = {}  # by the client's direction
        is_translated = any(entry.forwarding in TRANSLATING for entry in ended.values())
        if is_translated and read_sysctl("conntrack") == "1":
            # Without ctnetlink in the kernel, the sender of the resets reports the servers that do not respond.
            with contextlib.suppress(OSError):
                self._replies = dict(each for each in conntrack.open_with_snat() if each.original.protocol == socket.IPPROTO_TCP)

    def complete(self, connections: list[EndedConnection], listed: Mapping[Target, Sequence[Endpoint]]) -> list[EndedConnection]:
        """Return the connections with their sources, and those that have expired before they could be ``listed``."""
        if not self._replies:
            return connections
        # IPVS deletes its entries in the background, so their tracked connections may still exist too.
        remaining = {_direction(each) for each in connections} & self._replies.keys()
        conntrack.delete(remaining)  # the kernel would give a reset another source port, because its own is in use
        return [*map(self.with_source, connections), *self._expired(listed)]

    def with_source(self, connection: EndedConnection) -> EndedConnection:
        reply = self._replies.get(_direction(connection))
        return connection if reply is None else replace(connection, source=reply.destination)

    def _expired(self, listed: Mapping[Target, Sequence[Endpoint]]) -> Iterator[EndedConnection]:
        present = {(client, target) for target, clients in listed.items() for client in clients}
        for (_, client, virtual), (_, server, source) in self._replies.items():
            entry = self._ended.get((ServiceKey(Protocol.TCP, virtual), server))
            if entry is not None and (client, Target(Protocol.TCP, virtual, server)) not in present:
                yield EndedConnection(
                    client=client,
                    virtual=virtual,
                    source=source,
                    destination=server,
                    server=server.address,
                    forwarding=entry.forwarding,
                )


def _direction(connection: EndedConnection) -> Direction:
    return Direction(socket.IPPROTO_TCP, connection.client, connection.virtual)
