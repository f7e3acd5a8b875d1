"""Sizes of the eBPF maps. They include headroom, because resizing a map takes seconds (``resize_maps.py``)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.model import Configuration, Forwarding, VirtualServer
from relevo.planes.capacity import Resource
from relevo.planes.ebpf.layout import BUCKET_SLOTS, SEGMENT_BUCKETS
from relevo.planes.ebpf.syscall import Map

DISCOVERY_SERVERS: Final = 256
"""Server slots reserved for every service that uses discovery."""
CONNECTIONS_PER_CLIENT: Final = 8
"""The flood protection maps hold one client (SYN challenge status and limits) per this many connection table entries."""
MIN_CLIENTS: Final = 1024
"""The size of those maps while no service has flood protection."""
NAT_TRANSLATIONS: Final = 32_000
"""The size of ``translations`` without FULLNAT. NAT needs an entry only if a client uses one port twice for the same server."""
LOAD_FACTOR: Final = 0.5
"""Load factor of the table at its configured size. New connections begin to find both of their buckets full at about 0.6."""
RESIZE_AT: Final = 0.75
"""A map is resized when the configuration needs more than this share of it. The rest is for entries that are being replaced."""
MAX_LIST_ENTRIES: Final = 1 << 26
"""``server_lists`` does not grow beyond this size (512 MiB), so that a mistake in a reload cannot exhaust the host's memory."""
_RESIZABLE: Final = {
    "services": ("services", "service_index", "service_groups", "refusals", "outcomes", "guards", "limits"),
    "servers": ("servers", "traffic", "handshakes", "nat_servers"),
    "server_lists": ("server_lists",),
    "snat_addresses": ("snat_addresses",),
    "translations": ("translations",),
    "clients": ("proofs", "sources"),
}
"""The fields of ``Sizes`` that can grow, with the maps of that size."""


class Sizes(msgspec.Struct, frozen=True):
    connections: int = 524_288
    services: int = 512
    servers: int = 2048  # total for all services
    server_lists: int = 1 << 18  # total entries of all server lists and hash tables
    snat_addresses: int = 256
    translations: int = NAT_TRANSLATIONS
    clients: int = MIN_CLIENTS
    sync_ring: int = 1 << 20
    """Size of the ring buffer in bytes, a power of two. The default holds about 22,000 IPv4 connections."""

    def entries(self) -> dict[str, int]:
        """Return the number of entries of each map that has a configured size."""
        return {"buckets": min(self.buckets(), SEGMENT_BUCKETS), "sync_ring": self.sync_ring, **self.resizable_entries()}

    def resizable_entries(self) -> dict[str, int]:
        """Return ``entries`` for the maps that a changed configuration can enlarge."""
        return {name: getattr(self, field) for field, names in _RESIZABLE.items() for name in names}

    def of_maps(self, maps: Mapping[str, Map]) -> Sizes:
        """Return these sizes with the actual sizes of the resizable ``maps``. An interrupted resize leaves some of them small."""
        actual = {field: [maps[name].max_entries for name in names if name in maps] for field, names in _RESIZABLE.items()}
        return replace(self, **{field: min(sizes) for field, sizes in actual.items() if sizes})

    @property
    def supports_fullnat(self) -> bool:
        return self.translations != NAT_TRANSLATIONS or self.connections <= NAT_TRANSLATIONS

    def connection_limit(self, buckets: int) -> int:
        """Return the capacity of a table with at most ``buckets``. An adopted table may differ from the configured size."""
        limit = self.connections if buckets == self.buckets() else capacity_of(buckets)
        return min(limit, self.translations) if self.supports_fullnat else limit

    def buckets(self) -> int:
        """Return the number of buckets to which the table grows. It is a power of two, so that the programs can mask a hash."""
        minimum = int(self.connections / BUCKET_SLOTS / LOAD_FACTOR)
        return max(16, 1 << max(1, minimum - 1).bit_length())


def capacity_of(buckets: int) -> int:
    return int(buckets * BUCKET_SLOTS * LOAD_FACTOR)


def _services(service: VirtualServer) -> int:
    return len(service.keys)  # each address of a group is a separate service in the maps


def _servers(service: VirtualServer) -> int:
    return len(service.keys) * (len(service.real_servers) + 1)  # with the sorry server


def _list_entries(service: VirtualServer, maglev_size: int) -> int:
    return _servers(service) + len(service.keys) * {"mh": maglev_size, "sh": 256, "dh": 256}.get(service.scheduler, 0)


def _uses_fullnat(service: VirtualServer) -> bool:
    methods = (service.sorry_forwarding or service.forwarding, *(server.forwarding for server in service.possible_servers))
    return Forwarding.FULLNAT in methods


def _with_features(sizes: Sizes, services: Sequence[VirtualServer]) -> Sizes:
    """Return the sizes with the full maps for FULLNAT and for flood protection, if a service uses these features."""
    if not sizes.supports_fullnat and any(map(_uses_fullnat, services)):
        sizes = replace(sizes, translations=sizes.connections)
    protections = (service.flood_protection for service in services)
    if any(each.syn_challenge is not None or each.src_conn_rate or each.src_conn_cur for each in protections):
        sizes = replace(sizes, clients=max(sizes.clients, sizes.connections // CONNECTIONS_PER_CLIENT))
    return sizes


def sizes_for(configuration: Configuration) -> Sizes:
    """Return map sizes for twice what a configuration declares, and at least the defaults of ``Sizes``."""
    services, maglev_size = configuration.virtual_servers, configuration.global_defs.mh_table_size
    discovered = DISCOVERY_SERVERS * sum(_services(service) for service in services if service.discovery is not None)
    minimum = Sizes()
    sizes = Sizes(
        connections=configuration.global_defs.connection_table_size,
        services=max(minimum.services, 2 * sum(map(_services, services))),
        servers=max(minimum.servers, 2 * (sum(map(_servers, services)) + discovered)),
        server_lists=max(minimum.server_lists, 2 * (sum(_list_entries(each, maglev_size) for each in services) + discovered)),
        snat_addresses=max(minimum.snat_addresses, 2 * sum(len(service.local_addresses) + 1 for service in services)),
    )
    return _with_features(sizes, services)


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
        _with_features(current, services),
        services=grown(current.services, sum(map(_services, services))),
        servers=grown(current.servers, sum(map(_servers, services))),
        server_lists=max(current.server_lists, min(list_entries, MAX_LIST_ENTRIES)),
        snat_addresses=2 * snat_needed if snat_needed >= current.snat_addresses else current.snat_addresses,
    )


def resources_of(sizes: Sizes, maglev_size: int) -> list[Resource]:
    """Return the resources that the services share in maps of these sizes."""
    servers = sizes.servers - 1  # slot 0 means "no server"
    list_entries = sizes.server_lists - sizes.server_lists // 16  # a changed list is written before the previous one is freed
    resources = [
        Resource(sizes.services, _services, f"the eBPF maps are limited to {sizes.services} services"),
        Resource(servers, _servers, f"the eBPF maps are limited to {servers} servers"),
        Resource(
            list_entries,
            partial(_list_entries, maglev_size=maglev_size),
            f"the eBPF maps are limited to {list_entries} entries of hash tables and server lists",
        ),
    ]
    if not sizes.supports_fullnat:  # FULLNAT waits for the larger map, because the copy would miss the newest connections
        error = "the eBPF maps have no space for FULLNAT"
        resources.append(Resource(sizes.translations, lambda service: sizes.connections * _uses_fullnat(service), error))
    return resources
