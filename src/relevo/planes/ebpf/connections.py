"""Counts, lists and deletes entries of the eBPF connection table. A million entries take seconds: call these in a thread."""

from __future__ import annotations

import functools
import socket
from collections.abc import Collection, Iterator
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.host.network.route_lookup import local_address_towards
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.ended_connections import EndedConnection, EndedServers
from relevo.model.service_table import TRANSLATING, Connection, ConnectionFilter, ServerEntry
from relevo.planes.ebpf.layout import (
    SNAT_FROM_VIP,
    ConnectionFlag,
    ServerValue,
    TcpState,
    address_text,
    port_from_network,
    signed,
)
from relevo.planes.ebpf.layout import Connection as Entry
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import PROTOCOL_OF, template_key
from relevo.planes.ebpf.table import Table

STATES: Final[dict[int, str]] = {state: state.name for state in TcpState}
"""The names of TCP states. A peer may send an unknown state."""


def count_connections(instance: Instance) -> tuple[int, int]:
    """Return the numbers of local entries and of entries received by connection sync."""
    counts = instance.connection_table.count_by_flags(instance.jiffies())
    foreign = sum(count for flags, count in counts.items() if flags & ConnectionFlag.FOREIGN)
    return counts.total() - foreign, foreign


def list_connections(instance: Instance, table: Table) -> Iterator[Connection]:
    """Yield connections and templates, except those of removed servers."""
    return (connection for _, _, _, connection in _in_use(instance, table))


class DropResult(NamedTuple):
    is_deleted: bool = False
    ended: EndedConnection | None = None
    """The connection, if its ends need a reset."""


def drop_connections(instance: Instance, table: Table, selection: ConnectionFilter) -> Iterator[DropResult]:
    """Delete the connections and templates that match. Yield a result for every entry, so that the caller can pause."""
    matches = selection.predicate()
    source_towards = functools.cache(local_address_towards)
    for slot, entry, server, connection in _in_use(instance, table):
        is_deleted = matches(connection) and instance.delete(slot, entry.client_port)
        vip = connection.virtual.address
        ended = None
        if is_deleted and _is_open(entry) and not table.is_closed(vip):
            is_local = source_towards(vip) == vip  # the host responds with a reset only for its own addresses
            ended = _ended_connection(table, entry, server, table.server_value(entry.server), drops_client=not is_local)
        yield DropResult(is_deleted, ended)


def orphaned_connections(
    instance: Instance, table: Table, ended: EndedServers, *, drops_clients: bool
) -> Iterator[EndedConnection]:
    """Return the open TCP connections of removed servers. Their entries are copied now; the slow conversion happens later."""
    servers = {number: server for key, server in ended.items() for number in table.slots.orphaned(key)}
    values = {number: table.server_value(number) for number in servers}
    entries = list(instance.connection_table.entries_of(servers)) if servers else []
    return (
        _ended_connection(table, entry, servers[entry.server], values[entry.server], drops_client=drops_clients)
        for entry in entries
        if entry.generation + 1 == values[entry.server].generation and _is_open(entry)  # the removal has added 1
    )


def untransferable_connections(
    instance: Instance, table: Table, vips: Collection[str], synced_sources: frozenset[str]
) -> Iterator[EndedConnection | None]:
    """Yield the open TCP connections to ``vips`` whose server identifies them by an address that does not move to a peer.

    ``None`` is yielded for the other entries that were examined, so that the caller can pause.
    """
    servers = {
        number: server
        for number, (_, server, _) in table.server_numbers().items()
        if _may_use_other_source(server, table.server_value(number), synced_sources)
    }
    if not servers:
        return
    for entry in instance.connection_table.entries_of(servers):
        value = table.server_value(entry.server)
        if not entry.flags & ConnectionFlag.FULLNAT or not _is_open(entry) or entry.generation != value.generation:
            yield None
            continue
        connection = _ended_connection(table, entry, servers[entry.server], value, drops_client=False)
        is_synced = not entry.flags & ConnectionFlag.OWN_ADDRESS and connection.source.address in synced_sources
        if is_synced or connection.virtual.address not in vips:
            yield None
        else:
            yield replace(connection, has_moved=True)


def _may_use_other_source(server: ServerEntry, value: ServerValue, synced_sources: frozenset[str]) -> bool:
    """A server on this node may see the address of the client or the VIP (``select_local_source`` in ``bpf/local_server.h``)."""
    if value.is_local:
        return server.forwarding in TRANSLATING
    if server.forwarding is not Forwarding.FULLNAT:
        return False
    return not server.local_addresses or not synced_sources.issuperset(server.local_addresses)


def _is_open(entry: Entry) -> bool:
    if entry.protocol != socket.IPPROTO_TCP or entry.flags & ConnectionFlag.TEMPLATE:
        return False
    return entry.state not in (TcpState.TIME_WAIT, TcpState.CLOSE)


def _ended_connection(
    table: Table, entry: Entry, server: ServerEntry, value: ServerValue, *, drops_client: bool
) -> EndedConnection:
    """Return a connection with the addresses that ``to_server`` in ``bpf/balance.h`` gives its packets."""
    client = Endpoint(address_text(bytes(entry.client.bytes)), port_from_network(entry.client_port))
    virtual = Endpoint(address_text(bytes(entry.virtual.bytes)), port_from_network(entry.virtual_port))
    source = client
    destination = virtual
    is_delivered_unchanged = value.is_local and entry.flags & ConnectionFlag.NO_OUTPUT
    if server.forwarding in TRANSLATING and not is_delivered_unchanged:
        keeps_port = not value.port or entry.flags & ConnectionFlag.KEEP_PORT
        destination = Endpoint(server.endpoint.address, virtual.port if keeps_port else port_from_network(value.port))
        if entry.flags & ConnectionFlag.FULLNAT:
            source = Endpoint(_source_address(table, entry), port_from_network(entry.local_port))
    return EndedConnection(
        client=client,
        virtual=virtual,
        source=source,
        destination=destination,
        server=server.endpoint.address,
        forwarding=server.forwarding,
        tunnel=server.tunnel,
        drops_client=drops_client,
    )


def _source_address(table: Table, entry: Entry) -> str:
    if not entry.flags & ConnectionFlag.OWN_ADDRESS:
        return table.snat_addresses.read_range(entry.snat_address, 1)[0]
    address = entry.virtual if entry.snat_address == SNAT_FROM_VIP else entry.client
    return address_text(bytes(address.bytes))


def _in_use(instance: Instance, table: Table) -> Iterator[tuple[int, Entry, ServerEntry, Connection]]:
    """Yield slot, entry, server and connection of every entry in use, except those of removed servers."""
    servers = table.server_numbers()
    now, hz = instance.jiffies(), instance.settings.hz
    groups = {template_key(service): service for service in table.services.values() if service.entry.persistence_group}
    for slot, entry in instance.entries():
        key, server, generation = servers.get(entry.server, (None, None, None))
        if generation != entry.generation:
            member = groups.get((bytes(entry.virtual.bytes), 0, entry.protocol)) if entry.flags & ConnectionFlag.GROUP else None
            key, server = (member.entry.key, table.equivalent_server(member, entry)) if member else (None, None)
        remaining = signed(entry.expires - now)
        # A template does not expire while it controls a connection.
        if key and server and (remaining > 0 or (entry.flags & ConnectionFlag.TEMPLATE and entry.control)):
            yield slot, entry, server, _to_connection(entry, key, server.endpoint, max(0, remaining) / hz)


def _to_connection(entry: Entry, key: ServiceKey, server: Endpoint, remaining_s: float) -> Connection:
    template = bool(entry.flags & ConnectionFlag.TEMPLATE)
    virtual = Endpoint(address_text(bytes(entry.virtual.bytes)), port_from_network(entry.virtual_port))
    if entry.flags & ConnectionFlag.GROUP:  # listed under the member that created it
        virtual = key.endpoint
    if template:
        state = "ASSURED" if entry.flags & ConnectionFlag.ASSURED else "NONE"
    else:
        state = STATES.get(entry.state, str(entry.state))
    port = server.port if server.port and not entry.flags & ConnectionFlag.KEEP_PORT else virtual.port
    return Connection(
        protocol=PROTOCOL_OF.get(entry.protocol, Protocol.TCP),
        client=Endpoint(address_text(bytes(entry.client.bytes)), port_from_network(entry.client_port)),
        virtual=virtual,
        mark=int(IPv4Address(virtual.address)) if template and not entry.protocol else 0,
        server=Endpoint(server.address, port),
        state=state,
        expires_s=remaining_s,
        template=template,
    )
