"""The state from which a balancer starts: after a crash of the worker, and in a replay."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from relevo.model import ServerOverride, ServiceKey
from relevo.model.writer import WriterMemory
from relevo.node.balancer.inputs import DrainRoutes, Input, MasterInstances, RestoredState, UseOverrides
from relevo.node.balancer.select_bgp_routes import RouteState
from relevo.node.vrrp.effects import LocalAddresses
from relevo.node.vrrp.inputs import Observation


class BalancerState(msgspec.Struct, frozen=True, kw_only=True):
    """The defaults describe a first start. The field names are part of the recording format."""

    removed: frozenset[ServiceKey] | None = None
    """The services that belong to this daemon even if the configuration lacks them; ``None`` when the daemon starts."""
    masters: frozenset[str] = frozenset()
    local: frozenset[str] | None = None
    """The VIPs on this node; ``None`` without VRRP."""
    overrides: tuple[ServerOverride, ...] = msgspec.field(default=(), name="orders")
    observed: tuple[Observation, ...] = ()
    """The tracker values that checks use."""
    drained: bool = False
    """Whether the BGP routes were withdrawn on request."""
    routes: dict[str, RouteState] = {}
    restored: RestoredState | None = None
    writer_memory: dict[str, WriterMemory] = {}

    def inputs(self) -> Iterator[Input]:
        """Yield the inputs that restore this state. They precede the first configuration."""
        yield MasterInstances(self.masters)
        yield from self.observed
        yield UseOverrides(self.overrides)
        if self.restored is not None:
            yield self.restored
        if self.local is not None:
            yield LocalAddresses(self.local, frozenset())
        if self.drained:
            yield DrainRoutes(gone=True)
