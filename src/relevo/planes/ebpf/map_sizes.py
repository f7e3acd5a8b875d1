"""Sizes of the eBPF maps. They include headroom, because resizing a map takes seconds (``resize_maps.py``)."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.model import Configuration, VirtualServer
from relevo.planes.capacity import Resource
from relevo.planes.ebpf.layout import BUCKET_SLOTS
from relevo.planes.ebpf.syscall import Map

DISCOVERY_SERVERS: Final = 256
"""Server slots reserved for every service that uses discovery."""
CONNECTIONS_PER_CLIENT: Final = 8
"""The flood protection maps hold one client (SYN challenge status and limits) per this many connection table entries."""
MIN_CLIENTS: Final = 1024
LOAD_FACTOR: Final = 0.5
"""Load factor of the table at its configured size. In simulation, one connection in 4,500 then finds both of its buckets full
(one in 700 at 0.6, one in 60 at 0.8). Such a connection evicts a half-open connection, or is dropped and counted.
"""
RESIZE_AT: Final = 0.75
"""A map is resized when the configuration needs more than this share of it. The rest is for entries that are being replaced."""
MAX_LIST_ENTRIES: Final = 1 << 26
"""``server_lists`` does not grow beyond this size (512 MiB), so that a mistake in a reload cannot exhaust the host's memory."""
_RESIZABLE: Final = ("services", "servers", "server_lists", "snat_addresses")
"""The fields of ``Sizes`` that can grow. Each is also the name of a map of that size."""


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
            "service_groups": self.services,
            "servers": self.servers,
            "traffic": self.servers,
            "handshakes": self.servers,
            "refusals": self.services,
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

    def resizable_entries(self) -> dict[str, int]:
        """Return ``entries`` for the maps whose size follows the number of services or servers."""
        others = replace(self, **dict.fromkeys(_RESIZABLE, 0)).entries()
        return {name: entries for name, entries in self.entries().items() if entries != others[name]}

    def of_maps(self, maps: Mapping[str, Map]) -> Sizes:
        """Return these sizes with the actual numbers of services, servers, list entries and addresses of ``maps``."""
        return replace(self, **{name: maps[name].max_entries for name in _RESIZABLE})

    def buckets(self) -> int:
        """Return the number of buckets. It is a power of two, so that the programs can mask a hash."""
        minimum = int(self.connections / BUCKET_SLOTS / LOAD_FACTOR)
        return max(16, 1 << max(1, minimum - 1).bit_length())


def _services(service: VirtualServer) -> int:
    return len(service.keys)  # each address of a group is a separate service in the maps


def _servers(service: VirtualServer) -> int:
    return len(service.keys) * (len(service.real_servers) + 1)  # with the sorry server


def _list_entries(service: VirtualServer, maglev_size: int) -> int:
    return _servers(service) + len(service.keys) * {"mh": maglev_size, "sh": 256, "dh": 256}.get(service.scheduler, 0)


def sizes_for(configuration: Configuration) -> Sizes:
    """Return map sizes for twice what a configuration declares, and at least the defaults of ``Sizes``."""
    services, maglev_size = configuration.virtual_servers, configuration.global_defs.mh_table_size
    discovered = DISCOVERY_SERVERS * sum(_services(service) for service in services if service.discovery is not None)
    minimum = Sizes()
    return Sizes(
        connections=configuration.global_defs.connection_table_size,
        services=max(minimum.services, 2 * sum(map(_services, services))),
        servers=max(minimum.servers, 2 * (sum(map(_servers, services)) + discovered)),
        server_lists=max(minimum.server_lists, 2 * (sum(_list_entries(each, maglev_size) for each in services) + discovered)),
        snat_addresses=max(minimum.snat_addresses, 2 * sum(len(service.local_addresses) + 1 for service in services)),
    )


def grown_sizes(current: Sizes, configuration: Configuration, maglev_size: int, snat_used: int, lists_full: bool) -> Sizes:
    """Return the sizes to which maps must grow for a configuration.

    ``snat_used`` addresses are stored, and are never freed. ``lists_full``: a list did not fit, for example between other lists.
    """
    services = configuration.virtual_servers

    def grown(size: int, needed: int) -> int:
        return 2 * needed if needed > RESIZE_AT * size else size

    list_entries = grown(current.server_lists, sum(_list_entries(service, maglev_size) for service in services))
    if lists_full:
        list_entries = max(list_entries, 2 * current.server_lists)
    snat_needed = snat_used + sum(map(len, {service.local_addresses for service in services}))
    return replace(
        current,
        services=grown(current.services, sum(map(_services, services))),
        servers=grown(current.servers, sum(map(_servers, services))),
        server_lists=max(current.server_lists, min(list_entries, MAX_LIST_ENTRIES)),
        snat_addresses=2 * snat_needed if snat_needed >= current.snat_addresses else current.snat_addresses,
    )


def resources_of(sizes: Sizes, maglev_size: int) -> list[Resource]:
    """Return the resources that the services share in maps of these sizes."""
    servers = sizes.servers - 1  # slot 0 means "no server"
    list_entries = sizes.server_lists - sizes.server_lists // 16  # a changed list is written before the previous one is freed
    return [
        Resource(sizes.services, _services, f"the eBPF maps are limited to {sizes.services} services"),
        Resource(servers, _servers, f"the eBPF maps are limited to {servers} servers"),
        Resource(
            list_entries,
            partial(_list_entries, maglev_size=maglev_size),
            f"the eBPF maps are limited to {list_entries} entries of hash tables and server lists",
        ),
    ]
