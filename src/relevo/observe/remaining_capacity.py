"""The effects of overrides: the capacity that virtual servers have left, and the differences from the peers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from relevo.model import Endpoint, ServerOverride
from relevo.model.service_names import labelled
from relevo.model.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.observe.health import first_names


class RemainingCapacity(NamedTuple):
    """``weight`` is the total weight in service; ``active`` counts open connections to the overridden servers."""

    service: str
    weight: int
    quorum: int
    active: int
    uses_sorry_server: bool
    uses_backup_servers: bool = False

    def __str__(self) -> str:
        left = f"{self.service} has total weight {self.weight} in service (quorum {self.quorum})"
        return f"{left}; {self.active} {'connection is' if self.active == 1 else 'connections are'} still open"


def overridden_servers(
    snapshot: Snapshot, overrides: Iterable[ServerOverride]
) -> Iterator[tuple[ServiceSnapshot, ServerSnapshot]]:
    """Yield each overridden server with its service; for a group, once for each member."""
    named = {(override.service, override.server) for override in overrides}
    for virtual in snapshot.balancer.services:
        for real in virtual.servers:
            names = real.endpoint, str(Endpoint(real.address))  # the second form matches a server without a port
            if real.accepts_overrides and any((virtual.name, name) in named for name in names):
                yield virtual, real


def remaining(snapshot: Snapshot, overrides: Iterable[ServerOverride]) -> list[RemainingCapacity]:
    """Return the remaining capacity of each service. Members of a group share their servers and count as one service."""
    left: dict[str, RemainingCapacity] = {}
    for virtual, real in overridden_servers(snapshot, overrides):
        active = real.active + (left[virtual.name].active if virtual.name in left else 0)
        label, fallbacks = labelled(virtual.display_name, virtual.name), (virtual.uses_sorry_server, virtual.uses_backup_servers)
        left[virtual.name] = RemainingCapacity(label, virtual.live_weight, virtual.quorum, active, *fallbacks)
    return list(left.values())


def has_peers(snapshot: Snapshot) -> bool:
    """Whether other nodes may serve the same services. A master receives no adverts from its backups, so any instance counts."""
    return bool(snapshot.vrrp.instances or snapshot.bgp.routes or snapshot.balancer.directors)


def local_overrides(snapshot: Snapshot) -> str:
    """List the servers that are disabled on this node, unless every peer is known to send clients to the same servers."""
    nodes = snapshot.balancer.directors
    is_complete = len(nodes) > 1 and not snapshot.balancer.unreachable_directors
    if is_complete and all(node.table == nodes[0].table != "" for node in nodes):
        return ""
    return first_names(sorted({f"{real.endpoint} {real.override}" for real in snapshot.balancer.servers if real.is_disabled}))
