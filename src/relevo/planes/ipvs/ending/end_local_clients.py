"""Ends the connections of a backup's own clients. IPVS balances them on that node, so the master cannot reset them.

Invariant: only entries whose client has a socket on this node expire. The others are copies of the master's connections.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.listening_ports import open_tcp_connections
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.ended_connections import EndedConnection, EndedServers
from relevo.model.service_table import ServerKey
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.ending import expire_entries
from relevo.planes.ipvs.ending.end_connections import Owners, Target, TranslatedSources, ended_connection
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.table import IpvsTable

EXPIRY_S: Final = expire_entries.TIMEOUT_S + 0.1
"""The resets must wait for the expiry, because an entry drops the client's response."""


class _Entry(NamedTuple):
    server: ServerKey
    connection: EndedConnection
    expiring: bytes | None


async def end_local_clients(ended: EndedServers, table: IpvsTable) -> list[EndedConnection]:
    """Return the connections that the caller must reset. Without a local client, the table is not listed."""
    sockets = await in_daemon_thread(lambda: open_tcp_connections({key.endpoint for key, _ in ended}))
    if not sockets:
        return []
    sources = await in_daemon_thread(lambda: TranslatedSources(ended))
    listed = await listing.read(lambda pages: list(_entries(pages, sockets, ended)))

    def expire(batch: Sequence[_Entry], kernel: KernelIpvs) -> list[EndedConnection]:
        present = Owners(table.read(kernel)).present
        entries = [entry for entry in batch if entry.server not in present]  # a server may have returned meanwhile
        expire_entries.expire(kernel, [entry.expiring for entry in entries if entry.expiring])
        return [sources.with_source(entry.connection) for entry in entries]

    connections = []
    for first in range(0, len(listed), expire_entries.BATCH):
        connections += await table.with_kernel(partial(expire, listed[first : first + expire_entries.BATCH]))
    await asyncio.sleep(EXPIRY_S)
    return connections


def _entries(pages: listing.Pages, sockets: set[tuple[Endpoint, Endpoint]], ended: EndedServers) -> Iterator[_Entry]:
    for line in listing.lines_of(pages):
        client = Endpoint(line.client, line.client_port)
        target = Target(Protocol.TCP, Endpoint(line.virtual, line.virtual_port), Endpoint(line.server, line.server_port))
        server = ServiceKey(Protocol.TCP, target.virtual), target.server
        if line.protocol == "TCP" and (client, target.virtual) in sockets and server in ended:
            # The host cannot send a reset from a VIP that it does not have, so the client needs one as if its entry remained.
            connection = ended_connection(client, target, ended[server], is_deleted=False)
            yield _Entry(server, connection, expire_entries.encode(line))
