"""Converts services, servers and prefixes between the model and the structs of the eBPF programs (``bpf/layout.h``).

A daemon that starts reads its table back from the maps, with ``service_entry`` and ``server_entry``. So every field must survive
the round trip unchanged: otherwise the service would be edited after each restart.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterable
from ipaddress import IPv4Address, ip_network
from operator import attrgetter
from typing import Any, Final

import msgspec

from relevo.errors import PlaneError
from relevo.host.files.prefix_lists import parse_prefix
from relevo.model import Endpoint, FloodProtectionSettings, Forwarding, Protocol, ServiceKey, Tunnel
from relevo.model.plane_state import Traffic
from relevo.model.service_table import ServerEntry, ServiceEntry, split_netmask
from relevo.planes.ebpf.layout import (
    MAPPED,
    Counters,
    SchedulerNumber,
    ServerValue,
    ServiceFlag,
    ServiceKeyValue,
    ServiceValue,
    TunnelNumber,
    address_text,
    filter_bit,
    packed,
    port_from_network,
    port_to_network,
)
from relevo.planes.ebpf.requirements import SCHEDULERS, TUNNEL_KINDS

# -- services and servers ----------------------------------------------------------------------------------------------

SCHEDULER_NUMBERS: Final = {name: SchedulerNumber[name.upper()] for name in SCHEDULERS}
SCHEDULER_NAMES: Final = {number: name for name, number in SCHEDULER_NUMBERS.items()}
PROTOCOLS: Final = {Protocol.TCP: 6, Protocol.UDP: 17}
PROTOCOL_OF: Final = {number: protocol for protocol, number in PROTOCOLS.items()}
FORWARDINGS: Final = {Forwarding.NAT: 0, Forwarding.DR: 1, Forwarding.TUN: 2, Forwarding.FULLNAT: 3}
FORWARDING_OF: Final = {number: forwarding for forwarding, number in FORWARDINGS.items()}
TUNNELS: Final = {kind: TunnelNumber[kind.name] for kind in TUNNEL_KINDS}
TUNNEL_OF: Final = {number: kind for kind, number in TUNNELS.items()}
HASH_SCHEDULERS: Final = frozenset((SchedulerNumber.SH, SchedulerNumber.DH, SchedulerNumber.MH))

_COUNTERS: Final = struct.Struct("<5Q")
COUNTER_NAMES: Final = Traffic.__struct_fields__
_counter_values: Final = attrgetter(*COUNTER_NAMES)


def known_scheduler(name: str) -> SchedulerNumber:
    """Return the number of a scheduler, or that of wlc if this data plane does not support it."""
    return SCHEDULER_NUMBERS.get(name, SchedulerNumber.WLC)


class Server(msgspec.Struct, eq=False):
    entry: ServerEntry
    number: int
    """Its slot in ``servers``."""
    value: ServerValue
    """The slot's memory in the map: a change to it takes effect with the next packet."""
    last_weight: int
    """Its last non-zero weight, which preserves its share of a Maglev table while it is drained."""
    inherited: list[Server] = []
    """Its slots in replaced services, until their connections have ended (``replace_service.py``)."""

    def slots(self) -> list[Server]:
        """Return all slots that may have connections to this server."""
        return [self, *self.inherited]


class Service(msgspec.Struct, eq=False):
    """A service and its servers, newest first."""

    entry: ServiceEntry
    number: int
    """Its slot in ``services``."""
    value: ServiceValue
    servers: list[Server] = []
    written: list[int] = []
    """The slots of the servers in the list that the programs read."""
    dirty: bool = False
    """Whether that list must be written again."""
    retained: dict[Endpoint, Server] = {}
    """Removed servers that keep their slots, so that their connections are retained."""
    by_endpoint: dict[Endpoint, Server] = {}
    """The entries of ``servers``: an operation must not search a list of thousands."""

    def all_servers(self) -> list[Server]:
        """Return all servers that may have connections."""
        return [*self.servers, *self.retained.values()]

    def find(self, endpoint: Endpoint) -> Server | None:
        return self.by_endpoint.get(endpoint)


class AddressFilter:
    """A Bloom filter with one hash function. The programs consult it first, and skip packets whose address has no bit."""

    def __init__(self, bits: Any) -> None:
        self._bits = bits
        self._references: Counter[int] = Counter()  # the number of addresses that share each bit

    def add(self, address: str) -> None:
        bit = filter_bit(packed(address))
        self._references[bit] += 1
        self._bits[bit >> 3] |= 1 << (bit & 7)

    def discard(self, address: str) -> None:
        """Remove an address; clear its bit when no other address has it."""
        bit = filter_bit(packed(address))
        self._references[bit] -= 1
        if self._references[bit] <= 0:
            del self._references[bit]
            self._bits[bit >> 3] &= ~(1 << (bit & 7)) & 0xFF


def counter_value(value: int) -> int:
    """Read a 32-bit counter, clamped at 0: one CPU may count the end of a connection before another has counted its start."""
    return value if value < 1 << 31 else 0


def traffic_of(per_cpu_values: bytes) -> Traffic:
    """Return the sum of the ``Counters`` of every CPU."""
    return _sum_counters(_COUNTERS.iter_unpack(per_cpu_values))


def total_traffic(parts: Iterable[Traffic | Counters]) -> Traffic:
    """Return the sum of one or more parts."""
    return _sum_counters(map(_counter_values, parts))


def _sum_counters(rows: Iterable[tuple[int, ...]]) -> Traffic:
    return Traffic(**dict(zip(COUNTER_NAMES, map(sum, zip(*rows, strict=True)), strict=True)))


def family_of(key: ServiceKey) -> int:
    """Return the IP version for a service's key: 4 or 6 for a firewall mark, otherwise 0, because the address implies it."""
    if not key.mark:
        return 0
    return 6 if key.is_ipv6 else 4


def key_bytes(key: ServiceKey) -> bytes:
    """Return ``struct service_key``."""
    value = ServiceKeyValue(family=family_of(key))
    if key.mark:
        value.address.bytes[:8] = key.mark.to_bytes(8, "little")
    else:
        value.port, value.protocol = port_to_network(key.endpoint.port), PROTOCOLS[key.protocol]
        value.address.bytes[:] = packed(key.endpoint.address)
    return bytes(value)


def template_key(service: Service) -> tuple[bytes, int, int]:
    """Return the virtual address, port and protocol of a service's persistence templates (``bpf/persistence.h``)."""
    value, group = service.value, service.entry.persistence_group
    if group is None:
        return bytes(value.address.bytes), value.port, value.protocol
    return struct.pack("<2Q", group.number, 6 if service.entry.key.is_ipv6 else 4), 0, value.protocol


def mask_bytes(prefix: int, ipv6: bool) -> bytes:
    """Return a netmask of 16 bytes. An IPv4 address is mapped into IPv6, so its bits are the last 32."""
    bits = prefix if ipv6 else 96 + prefix
    return ((1 << 128) - (1 << (128 - bits))).to_bytes(16, "big")


def is_ipv6(value: ServiceValue) -> bool:
    return value.family == 6 if value.family else ":" in address_text(bytes(value.address.bytes))


def service_entry(value: ServiceValue, hz: int, flood_protection: FloodProtectionSettings, last_port: int) -> ServiceEntry:
    address = address_text(bytes(value.address.bytes))
    mask = int.from_bytes(bytes(value.mask.bytes))
    scheduler = SCHEDULER_NAMES[value.scheduler]
    flags = []
    if value.flags & ServiceFlag.FALLBACK:
        flags.append(f"{scheduler}-fallback")
    if value.flags & ServiceFlag.HASH_PORT:
        flags.append(f"{scheduler}-port")
    if value.family:  # a firewall mark, stored in place of the address
        key = ServiceKey.of_mark(int(IPv4Address(address)), ipv6=value.family == 6)
    else:
        key = ServiceKey(PROTOCOL_OF[value.protocol], Endpoint(address, port_from_network(value.port)), last_port=last_port)
    length, netmask = (mask.bit_count(), "") if key.is_ipv6 else split_netmask(mask & 0xFFFFFFFF)
    return ServiceEntry(
        key=key,
        scheduler=scheduler,
        scheduler_flags=tuple(flags),
        one_packet=bool(value.flags & ServiceFlag.ONE_PACKET),
        refuses_by_reset=bool(value.flags & ServiceFlag.RESET),
        persistence_timeout_s=value.persistence // hz,
        persistence_granularity=length,
        persistence_netmask=netmask,
        flood_protection=flood_protection,
    )


def server_entry(value: ServerValue, local_addresses: tuple[str, ...]) -> ServerEntry:
    return ServerEntry(
        endpoint=Endpoint(address_text(bytes(value.address.bytes)), port_from_network(value.port)),
        weight=value.weight,
        forwarding=FORWARDING_OF[value.forwarding],
        tunnel=Tunnel(TUNNEL_OF[TunnelNumber(value.tunnel)], port_from_network(value.tunnel_port)),
        local_addresses=local_addresses,
        upper_threshold=value.upper,
        lower_threshold=value.lower,
    )


# -- prefixes as keys of the longest-prefix-match maps, and as text ----------------------------------------------------

KEY: Final = struct.Struct("<I16s")
"""``struct policy_key``: prefix length and address."""
ADDRESS_BITS: Final = 128
IPV4_OFFSET: Final = 96
"""An IPv4 address is mapped into IPv6, which makes its prefix this much longer."""


def key_of(prefix: bytes) -> bytes:
    """Return the key for an address or prefix; ``ValueError`` or ``OSError`` if it is invalid."""
    return KEY.pack(*parse_prefix(prefix))


def canonical(key: bytes) -> bytes:
    """Return a key with its host bits cleared; a map ignores them."""
    length, address = KEY.unpack(key)
    if length == ADDRESS_BITS:  # the common case in long lists
        return key
    host_bits = ADDRESS_BITS - length
    return KEY.pack(length, (int.from_bytes(address, "big") >> host_bits << host_bits).to_bytes(16, "big"))


def parse_keys(prefixes: Iterable[str]) -> list[bytes]:
    """Return the canonical keys of prefixes entered by the user; ``PlaneError`` if one is invalid."""
    keys = []
    for prefix in prefixes:
        try:
            keys.append(canonical(key_of(prefix.encode())))
        except (ValueError, OSError):
            raise PlaneError(f"invalid address or prefix '{prefix}'", hint="use a form such as 192.0.2.0/24") from None
    return keys


def text_of(key: bytes) -> str:
    """Return the network of a key as text; a single address has no length."""
    length, address = KEY.unpack(key)
    if address.startswith(MAPPED) and length >= IPV4_OFFSET:
        length, address = length - IPV4_OFFSET, address.removeprefix(MAPPED)
    network = ip_network((address, length), strict=False)
    return str(network.network_address) if network.num_addresses == 1 else str(network)


def widened(prefixes: Iterable[str]) -> dict[str, str]:
    """Return the prefixes that have host bits set, each with the network that it really covers."""
    keys = {prefix: key_of(prefix.encode()) for prefix in prefixes}
    return {prefix: text_of(key) for prefix, key in keys.items() if key != canonical(key)}
