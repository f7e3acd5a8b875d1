"""Selects the virtual servers that fit into a data plane, so that one that is too large takes no resources from the others.

A virtual server is counted with all of its configured servers, including those that are down. Otherwise another service could
take the space of a failed server, which could then not return.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from relevo.model import Configuration, ServiceKey, VirtualServer
from relevo.model.service_table import ServiceState

ResourceUse = dict[str, tuple[int, int | None]]
"""The amount in use and any limit of each resource that traffic consumes. ``observe.limit_usage`` has the names."""


class Resource(NamedTuple):
    """A resource that all services share. ``demand`` returns the amount that a virtual server needs."""

    size: int
    demand: Callable[[VirtualServer], int]
    error: str
    """The reason for rejecting a virtual server that exceeds this resource."""


class FixedCapacity:
    """Mixin for data planes that cannot be resized. By default they allocate memory on demand, and so have no limit."""

    def resources(self, resized_for: Configuration | None = None) -> list[Resource]:
        return []

    def usage(self, observed: Sequence[ServiceState]) -> ResourceUse:
        return {"connections": (table_entries(observed), None)}

    def required_sizes(self, configuration: Configuration) -> dict[str, int]:
        return {}

    def prepare_resize(self, sizes: Mapping[str, int], owner: tuple[int, int]) -> None:
        """Do nothing."""

    async def resize(self) -> None:
        """Do nothing."""


def table_entries(observed: Iterable[ServiceState]) -> int:
    """Return the number of connections and persistence templates of all servers."""
    return sum(server.active + server.inactive + server.persistent for state in observed for server in state.servers)


def find_oversized(
    services: Sequence[VirtualServer], present: Container[ServiceKey], resources: Sequence[Resource]
) -> dict[ServiceKey, str]:
    """Return the keys of the virtual servers that do not fit, with the reasons.

    Virtual servers that are ``present`` in the data plane take precedence, smallest first. New ones follow in their given order.
    """
    if all(sum(map(resource.demand, services)) <= resource.size for resource in resources):
        return {}

    def precedence(service: VirtualServer) -> tuple[bool, float]:
        if not any(key in present for key in service.keys):
            return True, 0.0
        return False, max(resource.demand(service) / resource.size for resource in resources)

    free = [resource.size for resource in resources]
    oversized: dict[ServiceKey, str] = {}
    for service in sorted(services, key=precedence):
        remaining = [amount - resource.demand(service) for amount, resource in zip(free, resources, strict=True)]
        if min(remaining) >= 0:
            free = remaining
        else:
            error = next(resource.error for resource, amount in zip(resources, remaining, strict=True) if amount < 0)
            oversized |= dict.fromkeys(service.keys, error)
    return oversized
