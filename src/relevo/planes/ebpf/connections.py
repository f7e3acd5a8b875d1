"""Counts, lists and deletes entries of the eBPF connection table. A million entries take seconds: call these in a thread."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address
from typing import Final

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import Connection, ConnectionFilter
from relevo.planes.ebpf.layout import Connection as Entry
from relevo.planes.ebpf.layout import ConnectionFlag, TcpState, address_text, port_from_network, signed
from relevo.planes.ebpf.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import PROTOCOL_OF, template_key
from relevo.planes.ebpf.table import Table

STATES: Final[dict[int, str]] = {state: state.name for state in TcpState}
"""The names of TCP states. A peer may send an unknown state."""


def count_connections(instance: Instance) -> tuple[int, int]:
    """Return the numbers of local entries and of entries received by connection sync."""
    counts = instance.connection_table.count_by_flags(instance.jiffies())
    foreign = sum(count for flags, count in counts.items() if flags & ConnectionFlag.FOREIGN)
    return counts.total() - foreign, foreign


def list_connections(instance: Instance, table: Table) -> list[Connection]:
    """Return connections and templates, except those of removed servers."""
    return [connection for _, _, connection in _in_use(instance, table)]


def drop_connections(instance: Instance, table: Table, selection: ConnectionFilter) -> int:
    """Delete the connections and templates that match; return how many."""
    matches = selection.predicate()
    return sum(instance.delete(slot, port) for slot, port, connection in _in_use(instance, table) if matches(connection))


def _in_use(instance: Instance, table: Table) -> Iterator[tuple[int, int, Connection]]:
    """Yield slot, client port (network order) and connection of every entry in use, except those of removed servers."""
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
        if key and server and (remaining > 0 or (entry.flags & ConnectionFlag.TEMPLATE and entry.master)):
            yield slot, entry.client_port, _to_connection(entry, key, server.endpoint, max(0, remaining) / hz)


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
