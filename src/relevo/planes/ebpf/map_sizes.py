"""Sizes of the eBPF maps. A map cannot be resized, so the sizes include headroom for later reloads."""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.model import Configuration
from relevo.planes.ebpf.layout import BUCKET_SLOTS

DISCOVERY_SERVERS: Final = 256
"""Server slots reserved for every service that uses discovery."""
CONNECTIONS_PER_CLIENT: Final = 8
"""The flood protection maps hold one client (SYN challenge status and limits) per this many connection table entries."""
MIN_CLIENTS: Final = 1024
LOAD_FACTOR: Final = 0.5
"""Load factor of the table at its configured size. In simulation, one connection in 4,500 then finds both of its buckets full
(one in 700 at 0.6, one in 60 at 0.8). Such a connection evicts a half-open connection, or is dropped and counted.
"""


class Sizes(msgspec.Struct, frozen=True):
    connections: int = 524_288
    services: int = 4096
    servers: int = 16_384  # total for all services
    server_lists: int = 1 << 20  # total entries of all server lists and hash tables
    snat_addresses: int = 256
    sync_ring: int = 1 << 20
    """Size of the ring buffer in bytes, a power of two. The default holds about 22,000 IPv4 connections."""

    def entries(self) -> dict[str, int]:
        """Return the number of entries of each map that has a configured size."""
        clients = max(MIN_CLIENTS, self.connections // CONNECTIONS_PER_CLIENT)
        return {
            "buckets": self.buckets(),
            "service_index": self.services,
            "services": self.services,
            "servers": self.servers,
            "traffic": self.servers,
            "nat_servers": self.servers,
            "server_lists": self.server_lists,
            "snat_addresses": self.snat_addresses,
            "sync_ring": self.sync_ring,
            "translations": self.connections,
            "guards": self.services,
            "limits": self.services,
            "proofs": clients,
            "sources": clients,
        }

    def buckets(self) -> int:
        """Return the number of buckets. It is a power of two, so that the programs can mask a hash."""
        minimum = int(self.connections / BUCKET_SLOTS / LOAD_FACTOR)
        return max(16, 1 << max(1, minimum - 1).bit_length())


def sizes_for(configuration: Configuration) -> Sizes:
    """Return map sizes for twice what a configuration declares, and at least the defaults of ``Sizes``."""
    hash_slots = {"mh": configuration.global_defs.mh_table_size, "sh": 256, "dh": 256}
    services = servers = list_entries = snat_addresses = 0
    for service in configuration.virtual_servers:
        keys = len(service.keys)  # each address of a group is a separate service in the maps
        pool = len(service.real_servers) + 1  # with the sorry server
        if service.discovery is not None:
            pool += DISCOVERY_SERVERS
        services += keys
        servers += keys * pool
        list_entries += keys * (pool + hash_slots.get(service.scheduler, 0))
        snat_addresses += len(service.local_addresses) + 1
    minimum = Sizes()
    return Sizes(
        connections=configuration.global_defs.connection_table_size,
        services=max(minimum.services, 2 * services),
        servers=max(minimum.servers, 2 * servers),
        server_lists=max(minimum.server_lists, 2 * list_entries),
        snat_addresses=max(minimum.snat_addresses, 2 * snat_addresses),
    )
