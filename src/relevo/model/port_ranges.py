"""Finds the service keys that share ports, and expands port ranges for the data planes that have none.

The compiler guarantees that two ranges never overlap, and that no other service has the first port of a range. A single-port
service may lie inside a range, and takes precedence over it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from relevo.model.configuration import Configuration
from relevo.model.endpoint import Endpoint, Protocol, ServiceKey
from relevo.model.services import VirtualServer

MAX_EXPANDED_PORTS: Final = 16_384
"""Maximum ports of a virtual server on a data plane that needs a service, and possibly a socket, for each port."""
DEFAULT_EPHEMERAL_PORTS: Final = range(32_768, 61_000)
"""The kernel's default of ``ip_local_port_range``."""


class KeyIndex:
    """Service keys, sorted by port for each protocol and address. Firewall marks and port 0 are not indexed."""

    def __init__(self, keys: Iterable[ServiceKey] = ()) -> None:
        self._ports: dict[tuple[Protocol, str], list[ServiceKey]] = {}
        self._ranges: dict[tuple[Protocol, str], list[ServiceKey]] = {}
        for key in keys:
            self.add(key)

    def add(self, key: ServiceKey) -> None:
        if key.endpoint.port:
            keys = self._ranges if key.last_port else self._ports
            insort(keys.setdefault((key.protocol, key.endpoint.address), []), key, key=_first)

    def ranges(self, key: ServiceKey) -> list[ServiceKey]:
        """Return the ranges that share a port with ``key``, in ascending order."""
        return _overlapping(self._ranges, key)

    def single_ports(self, key: ServiceKey) -> list[ServiceKey]:
        """Return the single-port keys among the ports of ``key``, in ascending order."""
        return _overlapping(self._ports, key)

    def overlapping(self, key: ServiceKey) -> list[ServiceKey]:
        return self.ranges(key) + self.single_ports(key)

    def free_parts(self, key: ServiceKey) -> list[ServiceKey]:
        """Return the parts of ``key`` that no indexed key serves. A single port inside a range does not split the range."""
        if not key.endpoint.port:
            return [key]
        gaps, first = [], key.endpoint.port
        for taken in self.ranges(key):
            gaps.append((first, taken.endpoint.port - 1))
            first = taken.last_port + 1
        gaps.append((first, _last(key)))
        single_ports = {taken.endpoint.port for taken in self.single_ports(key)}
        parts = []
        for first, last in gaps:
            start = next((port for port in range(first, last + 1) if port not in single_ports), None)
            if start is not None:
                parts.append(key.with_ports(start, last))
        return parts


def _first(key: ServiceKey) -> int:
    return key.endpoint.port


def _last(key: ServiceKey) -> int:
    return key.last_port or key.endpoint.port


def _overlapping(index: dict[tuple[Protocol, str], list[ServiceKey]], key: ServiceKey) -> list[ServiceKey]:
    keys = index.get((key.protocol, key.endpoint.address))
    return keys[bisect_left(keys, _first(key), key=_last) : bisect_right(keys, _last(key), key=_first)] if keys else []


def equivalent_endpoints(server: Endpoint, old: ServiceKey, new: ServiceKey) -> Iterator[Endpoint]:
    """Yield the endpoints under which a server of ``old`` can appear in ``new``. In a range, port 0 is the client's port."""
    yield server
    if not old.last_port and server.port == old.endpoint.port:
        yield Endpoint(server.address)
    if not new.last_port and not server.port:
        yield Endpoint(server.address, new.endpoint.port)


def expand_ranges(configuration: Configuration, *, only_separate: bool = False) -> Configuration:
    """Return the configuration with a key for each port of its ranges, or only of those with ``separate_ports``.

    A range that would exceed ``MAX_EXPANDED_PORTS`` stays a range, which a data plane without ranges then rejects.
    """
    services = configuration.virtual_servers
    declared = {key for service in services for key in service.keys}
    expanded = (_expanded(service, declared) if service.separate_ports or not only_separate else service for service in services)
    return replace(configuration, virtual_servers=tuple(expanded))


def _expanded(service: VirtualServer, declared: set[ServiceKey]) -> VirtualServer:
    if not service.has_ranges:
        return service
    members: list[ServiceKey] = []
    for key in service.members:
        if key.last_port and len(members) + len(key.ports) <= MAX_EXPANDED_PORTS:
            members += (single for port in key.ports if (single := key.with_ports(port, port)) not in declared)
        else:
            members.append(key)
    return replace(service, members=tuple(members))


def overlapping_keys(keys: Iterable[ServiceKey], ports: range) -> list[ServiceKey]:
    """Return the keys that serve one of these ports."""
    return [key for key in keys if not key.mark and _serves_any(key, ports)]


def _serves_any(key: ServiceKey, ports: range) -> bool:
    return not key.endpoint.port or (key.ports.start < ports.stop and ports.start < key.ports.stop)
