"""The state of the daemon at one moment, for all who look at it: as JSON, as a value, and as lists in the order of names."""

from __future__ import annotations

import enum
import re
from functools import cached_property
from typing import Final, NamedTuple

import msgspec

from relevo.observe.explain import state_of_server, state_of_service
from relevo.observe.service_names import title
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot

_NUMBER: Final = re.compile("([0-9]+)")


def in_order(name: str) -> list[str | int]:
    """Return what names are sorted by: 10.0.0.9 comes before 10.0.0.10."""
    # Texts and numbers take turns, and a text comes first, if need be an empty one: so none is compared with the other.
    return [int(part) if place % 2 else part for place, part in enumerate(_NUMBER.split(name))]


class ServiceStatus(enum.StrEnum):
    """State of a virtual server in a word."""

    UP = "UP"
    """Its servers have the quorum."""
    SORRY = "SORRY"
    """They do not, and its sorry server answers."""
    DOWN = "DOWN"
    """They do not, and nobody answers."""


class ServerStatus(enum.StrEnum):
    """State of a real server in a word."""

    UP = "UP"
    """Its checks succeed."""
    DOWN = "DOWN"
    """A check fails."""
    KEPT = "KEPT"
    """A check fails, and it serves nevertheless (``max_unavailable``)."""
    DRAIN = "DRAIN"
    """An administrator gives it no new connections."""
    MAINT = "MAINT"
    """An administrator took it out of service."""
    SORRY = "SORRY"
    """It is the sorry server."""


class Service(NamedTuple):
    """A virtual server in a list."""

    name: str
    of: ServiceSnapshot

    @property
    def state(self) -> ServiceStatus:
        """Its state."""
        return ServiceStatus(state_of_service(self.of))


class Server(NamedTuple):
    """A real server in a list, which has it once for each of its virtual servers; ``name`` has both."""

    name: str
    service: Service
    of: ServerSnapshot

    @property
    def state(self) -> ServerStatus:
        """Its state."""
        return ServerStatus(state_of_server(self.of))


class Seen:
    """A state that several clients ask for. What is made of it is made once, when the first of them wants it."""

    def __init__(self, raw: bytes) -> None:
        self.raw = raw

    @cached_property
    def snapshot(self) -> Snapshot:
        """The state as a value."""
        return msgspec.json.decode(self.raw, type=Snapshot)

    @cached_property
    def services(self) -> list[Service]:
        """All virtual servers."""
        services = [Service(title(virtual), virtual) for virtual in self.snapshot.balancer.services]
        return sorted(services, key=lambda service: in_order(service.name))

    @cached_property
    def servers(self) -> list[Server]:
        """All real servers, those of the first virtual server first."""
        return [
            server
            for service in self.services
            for server in sorted(
                (Server(f"{service.name} {real.endpoint}", service, real) for real in service.of.servers),
                key=lambda server: in_order(server.name),
            )
        ]
