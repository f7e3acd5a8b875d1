"""One snapshot of the daemon, shared by all clients: as JSON, decoded, and as lists sorted by name."""

from __future__ import annotations

import re
from functools import cached_property
from typing import Final, NamedTuple

import msgspec

from relevo.observe.range_ports import RangePorts, with_range_ports
from relevo.observe.service_names import title
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot

_NUMBER: Final = re.compile("([0-9]+)")
_HAS_RANGE: Final = re.compile(rb'"last_port":[1-9]')


def natural_key(name: str) -> list[str | int]:
    """Return a natural sort key, so that 10.0.0.9 comes before 10.0.0.10."""
    # Strings and numbers alternate, starting with a (possibly empty) string, so a string is never compared with a number.
    return [int(part) if index % 2 else part for index, part in enumerate(_NUMBER.split(name))]


class Service(NamedTuple):
    """A virtual server in a list."""

    name: str
    snapshot: ServiceSnapshot


class Server(NamedTuple):
    """A real server in a list. It appears once for each of its virtual servers, and ``name`` contains both names."""

    name: str
    service: Service
    snapshot: ServerSnapshot


class CachedSnapshot:
    """A snapshot that several clients share. Derived values are computed once, on first use."""

    def __init__(self, raw: bytes) -> None:
        self.raw = raw

    @cached_property
    def snapshot(self) -> Snapshot:
        return msgspec.json.decode(self.raw, type=Snapshot)

    @cached_property
    def status_json(self) -> bytes:
        """The JSON of ``relevo status -j``. Without port ranges it is passed through undecoded, because it can be megabytes."""
        return msgspec.json.encode(with_range_ports(self.snapshot, self.snapshot)) if _HAS_RANGE.search(self.raw) else self.raw

    @cached_property
    def services(self) -> list[Service]:
        """All virtual servers, and the ports of their ranges."""
        virtuals = self.snapshot.balancer.services
        ranges = RangePorts(virtuals)
        services = [Service(title(each), each) for virtual in virtuals for each in (virtual, *ranges.entries(virtual))]
        return sorted(services, key=lambda service: natural_key(service.name))

    @cached_property
    def servers(self) -> list[Server]:
        """All real servers, grouped by virtual server."""
        return [
            server
            for service in self.services
            for server in sorted(
                (Server(f"{service.name} {real.endpoint}", service, real) for real in service.snapshot.servers),
                key=lambda server: natural_key(server.name),
            )
        ]
