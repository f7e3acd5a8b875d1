"""The service side of a node: checks, pools, the table of the data plane, the routes that lead here, and the other directors.

The worker runs probes and calls the plane; what is due, who is in service, and what the table needs is decided here. What follows
when a server dies::

    services ── StartProbe ──▶ worker ── ProbeFinished ──▶ services: the pool has one server less
    services ── MatchTable ──▶ worker, which applies ``table.operations`` to the plane
                               worker ── TableMatched ──▶ table, others, announcing: does a route still lead here?
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import copy

from relevo.machines.machine import earliest
from relevo.machines.pool import PoolMachine
from relevo.model import Configuration
from relevo.node.balancer.announcing import Announcing
from relevo.node.balancer.bgp import BgpRoutes
from relevo.node.balancer.cluster import Cluster
from relevo.node.balancer.effects import Effect, MatchTable
from relevo.node.balancer.inputs import Input, UseConfiguration
from relevo.node.balancer.others import Others
from relevo.node.balancer.plane_table import PlaneTable
from relevo.node.balancer.services import Services
from relevo.node.part import Part


class Balancer:
    """All virtual servers of a configuration. ``draw`` returns a number in [0, 1), for spreading checks in time.

    Other directors know this one by its router_id, or else the ``name`` of its host, and the time of its start, in Unix seconds.
    """

    def __init__(self, draw: Callable[[], float], name: str = "", started_at: float = 0.0) -> None:
        services = Services(draw)
        self._assemble(services, PlaneTable(services), Cluster(name, started_at), BgpRoutes())

    def _assemble(self, services: Services, table: PlaneTable, cluster: Cluster, routes: BgpRoutes) -> None:
        self.services, self.table, self.cluster, self.routes = services, table, cluster, routes
        # An input goes to all parts that take it, in this order: routes are judged when the table has been recorded.
        self._parts: tuple[Part[Effect], ...] = (
            services,
            table,
            Others(cluster, services, lambda: (routes.announced(), table.masters)),
            Announcing(routes, services, table, cluster),
        )

    def copy(self) -> Balancer:
        """Return a copy that can be configured without any effect on this one; they share what does not change."""
        twin, services = copy(self), self.services.copy()
        twin._assemble(services, self.table.copy(services), self.cluster.copy(), self.routes.copy())
        return twin

    @property
    def configuration(self) -> Configuration:
        """The configuration that counts now."""
        return self.services.configuration

    @property
    def pools(self) -> Mapping[str, PoolMachine]:
        """The pools of the virtual servers, by name."""
        return self.services.pools

    # -- interface of every machine ----------------------------------------------------------------------------

    def receive(self, observed: Input, now: float) -> list[Effect]:
        """Process an input; return effects in order."""
        if isinstance(observed, UseConfiguration):
            return self._configure(observed.configuration, now)
        return [effect for part in self._parts if isinstance(observed, part.INPUTS) for effect in part.receive(observed, now)]

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(part.deadline() for part in self._parts)

    def expire(self, now: float) -> list[Effect]:
        """Process every timer that is due."""
        return [effect for part in self._parts for effect in part.expire(now)]

    def _configure(self, configuration: Configuration, now: float) -> list[Effect]:
        """Use a configuration, at the start or by a reload."""
        starting = self.table.begin(configuration)
        effects = self.services.configure(configuration, now, starting=starting)
        effects += self.routes.configure(configuration.bgp)
        self.cluster.configure(configuration, now)
        return [*effects, MatchTable()]
