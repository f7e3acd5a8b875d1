"""The keys by which ``ipvs_handshakes.bpf.c`` finds a service and its servers: 64-bit hashes of what a packet shows of them."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.service_table import ServerEntry, ServerKey, ServiceEntry

_MARK_IPV4, _MARK_IPV6, _MAC, _TUNNEL, _LOCAL, _OWN_ADDRESS = range(0x10000, 0x10006)
_UDP, _UDP_SERVER = 0x20000, 0x40000
_GOLDEN_RATIO: Final = 0x9E3779B97F4A7C15
_MASK: Final = 2**64 - 1

Table = list[tuple[ServiceEntry, list[ServerEntry]]]


class Addresses(NamedTuple):
    """The addresses of this node, those that VRRP moves, and the MAC addresses of the DR servers."""

    local: frozenset[str] = frozenset()
    floating: frozenset[str] = frozenset()
    macs: Mapping[str, bytes] = {}

    def is_local(self, address: str) -> bool:
        return address in self.local or address.startswith("127.")


class Keys:
    """The keys of a table. Servers whose packets look the same share a key: they get early checks, but have no counters."""

    def __init__(self, table: Table, addresses: Addresses) -> None:
        self.all: dict[int, list[ServerKey]] = {}
        """The servers of each key. The key of a service has none."""
        self.services: dict[ServiceKey, int] = {}
        """The services whose counters include all of their clients."""
        self.udp: set[int] = set()
        """The keys of the UDP services."""
        self.udp_servers: dict[ServerKey, int] = {}
        """The keys that count the ICMP errors of their servers. Services with the same server share one."""
        self._addresses = addresses
        self._uncounted: set[int] = set()
        for service, servers in table:
            self._add_service(service, servers)
        for address in addresses.local | addresses.floating if self.udp else ():  # the sources of datagrams after source NAT
            self.all[_key(0, _number(address), _OWN_ADDRESS)] = []
        self.servers = {names[0]: key for key, names in self.all.items() if len(names) == 1 and key not in self._uncounted}
        """The servers that have their own counters."""

    def _add_service(self, service: ServiceEntry, servers: Iterable[ServerEntry]) -> None:
        service_key = self.services[service.key] = _service_key(service.key)
        self.all[service_key] = []
        if service.key.protocol is Protocol.UDP:
            self.udp.add(service_key)
            for server in servers:
                key = _key(0, _number(server.endpoint.address), _UDP_SERVER + server.endpoint.port)
                self.udp_servers[service.key, server.endpoint] = key
                self.all.setdefault(key, []).append((service.key, server.endpoint))
            return
        for server in servers:
            name = (service.key, server.endpoint)
            if service.key.mark and self._addresses.is_local(server.endpoint.address):
                self.services.pop(service.key, None)
                self._add_for_all_vips(name)
            elif (destination := self._destination(service, server)) is not None:
                self.all.setdefault(_key(service_key, *destination), []).append(name)

    def _add_for_all_vips(self, name: ServerKey) -> None:
        """A mark is visible only on a SYN that leaves the node. Any refusal on a VIP may therefore be this local server's."""
        for address in self._addresses.floating:
            any_port = _key(0, _number(address), 0)
            self.all[any_port] = []
            key = _key(any_port, 0, _LOCAL)
            self.all.setdefault(key, []).append(name)
            self._uncounted.add(key)

    def _destination(self, service: ServiceEntry, server: ServerEntry) -> tuple[int, int] | None:
        address = server.endpoint.address
        if self._addresses.is_local(address):
            return 0, _LOCAL
        if server.forwarding is Forwarding.TUN:
            return _number(address), _TUNNEL
        if server.forwarding is Forwarding.DR:
            mac = self._addresses.macs.get(address)
            return None if mac is None else (int.from_bytes(mac, "little"), _MAC)
        keeps_port = service.persistence_timeout_s and not service.key.endpoint.port  # as in ip_vs_sched_persist
        return _number(address), 0 if keeps_port else server.endpoint.port


def _service_key(service: ServiceKey) -> int:
    if service.mark:
        return _key(0, service.mark, _MARK_IPV6 if service.is_ipv6 else _MARK_IPV4)
    offset = _UDP if service.protocol is Protocol.UDP else 0
    return _key(0, _number(service.endpoint.address), offset + service.endpoint.port)


def _key(service_key: int, address: int, port: int) -> int:
    return _mix(_mix(service_key + address) + port)


def _mix(value: int) -> int:
    value &= _MASK
    value = (value ^ value >> 32) * _GOLDEN_RATIO & _MASK
    return value ^ value >> 32


def _number(address: str) -> int:
    packed = socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
    first, second = divmod(int.from_bytes(packed, "big"), 2**64)
    return first * _GOLDEN_RATIO + second
