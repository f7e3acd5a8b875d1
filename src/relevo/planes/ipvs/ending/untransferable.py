"""Finds the FULLNAT connections that a new master cannot continue. It gets their entries, but uses another source address."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.local_addresses import local_addresses
from relevo.model import Forwarding, Protocol
from relevo.model.ended_connections import EndedConnection
from relevo.model.service_table import ServiceState
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.ending.end_connections import Owners, TranslatedSources, clients_by_target, ended_connection


async def untransferable_connections(
    table: Sequence[ServiceState], vips: Collection[str], floating: Collection[str]
) -> list[EndedConnection]:
    """Return those to ``vips``. ``floating`` are all addresses that VRRP moves, which a new master can use as the source too."""
    servers = {
        (state.service.key, each.server.endpoint): each.server
        for state in table
        for each in state.servers
        if each.server.forwarding is Forwarding.FULLNAT and each.active
    }
    if not servers:
        return []
    possible = Owners(table)
    sources = await in_daemon_thread(lambda: TranslatedSources(servers))
    own_addresses = await in_daemon_thread(local_addresses)
    listed = await listing.read(lambda pages: clients_by_target(listing.connections_of(pages)).open)
    connections = []
    for target, clients in listed.items():
        owners = servers.keys() & possible.of(target)
        if not owners or target.protocol is not Protocol.TCP or target.virtual.address not in vips:
            continue
        entry = servers[owners.pop()]
        for client in clients:
            connection = sources.with_source(ended_connection(client, target, entry, is_deleted=False))
            is_balanced_here = client.address in own_addresses  # IPVS does that on a backup too
            if not is_balanced_here and connection.source.address not in floating:
                connections.append(replace(connection, has_moved=True))
    return connections
