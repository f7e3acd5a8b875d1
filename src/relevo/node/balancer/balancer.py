"""The service side of a node: health checks, pools, the data plane's table, BGP routes and peers.

The worker runs probes and calls the data plane. This module decides which probes are due, which servers are in service, and how
the table must change. When a server fails::

    services ── StartProbe ──▶ worker ── ProbeFinished ──▶ services: the server is removed from the pool
    services ── ReconcileTable ──▶ worker, which applies ``table.operations`` to the data plane
                               worker ── TableReconciled ──▶ table, peers, routes: are the routes still announced?
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from copy import copy
from typing import ClassVar, Final

from relevo.fsm.base import earliest
from relevo.fsm.pool import PoolMachine
from relevo.model import Configuration, ServiceKey, VirtualServer
from relevo.model.address_index import AddressIndex
from relevo.model.service_table import ServiceState
from relevo.node.balancer.effects import Effect, ReconcileTable
from relevo.node.balancer.hello_exchange import HelloExchange, NodeHealth, StepDownReasons
from relevo.node.balancer.inputs import (
    DrainRoutes,
    HelloReceived,
    Input,
    PeersConfigured,
    PlaneFailed,
    RoutesInstalled,
    TableReconciled,
    UseConfiguration,
)
from relevo.node.balancer.plane_table import PlaneTable
from relevo.node.balancer.select_bgp_routes import BgpRoutes, ServingState
from relevo.node.balancer.service_pools import Services
from relevo.node.component import Component


class Balancer:
    """All virtual servers of a configuration. ``draw`` returns a number in [0, 1), for spreading checks in time.

    Peers identify this node by its router_id (default: the host ``name``) and its start time in Unix seconds.
    """

    def __init__(self, draw: Callable[[], float], name: str = "", started_at: float = 0.0) -> None:
        services = Services(draw)
        self._assemble(services, PlaneTable(services), HelloExchange(name, started_at), BgpRoutes())

    def _assemble(self, services: Services, table: PlaneTable, cluster: HelloExchange, routes: BgpRoutes) -> None:
        self.services, self.table, self.cluster, self.routes = services, table, cluster, routes
        # Each component that accepts an input gets it, in this order: routes are evaluated after the table has been recorded.
        self._components: tuple[Component[Effect], ...] = (
            services,
            table,
            PeerUpdater(cluster, services, lambda: (routes.announced(), table.masters)),
            RouteAnnouncer(routes, services, table, cluster),
        )

    def copy(self) -> Balancer:
        """Return a copy that can be reconfigured without affecting this object. Immutable data is shared."""
        clone, services = copy(self), self.services.copy()
        clone._assemble(services, self.table.copy(services), self.cluster.copy(), self.routes.copy())
        return clone

    @property
    def configuration(self) -> Configuration:
        return self.services.configuration

    @property
    def pools(self) -> Mapping[str, PoolMachine]:
        """The pools of the virtual servers, by name."""
        return self.services.pools

    # -- state machine interface -------------------------------------------------------------------------------

    def receive(self, observed: Input, now: float) -> list[Effect]:
        if isinstance(observed, UseConfiguration):
            return self._configure(observed.configuration, now)
        return [
            effect
            for component in self._components
            if isinstance(observed, component.INPUTS)
            for effect in component.receive(observed, now)
        ]

    def deadline(self) -> float | None:
        return earliest(component.deadline() for component in self._components)

    def expire(self, now: float) -> list[Effect]:
        return [effect for component in self._components for effect in component.expire(now)]

    def _configure(self, configuration: Configuration, now: float) -> list[Effect]:
        starting = self.table.begin(configuration)
        effects = self.services.configure(configuration, now, starting=starting)
        effects += self.routes.configure(configuration.bgp)
        self.cluster.configure(configuration, now)
        return [*effects, ReconcileTable()]


# BGP route announcement. ``select_bgp_routes.BgpRoutes`` announces or withdraws routes based on a ``ServingState``, which is
# collected here: whether the data plane is ready, responds and has each service, whether the pools have quorum and first check
# results, whether VRRP has placed an address on another node, and whether the peers serve something else.


PLANE_TIMEOUT_S: Final = 1.0
"""Seconds without a response from the data plane after which this node withdraws its routes."""


class RouteAnnouncer:
    """Re-evaluates the routes after each attempt, successful or not, to read the data plane's table."""

    INPUTS: ClassVar[tuple[type, ...]] = (TableReconciled, PlaneFailed, DrainRoutes, RoutesInstalled)

    def __init__(self, routes: BgpRoutes, services: Services, table: PlaneTable, cluster: HelloExchange) -> None:
        self._routes = routes
        self._services = services
        self._table = table
        self._cluster = cluster
        self._unresponsive_since: float | None = None  # since when the data plane has not responded
        self._refused: dict[str, str] = {}  # services missing from the data plane, with the reason

    def receive(self, observed: Input, now: float) -> list[Effect]:
        match observed:
            case TableReconciled(current=False):
                return []  # otherwise a route would be withdrawn for services that are about to be added
            case TableReconciled(observed=states):
                self._unresponsive_since = None
                return self._evaluate(states, now)
            case PlaneFailed():
                self._unresponsive_since = now if self._unresponsive_since is None else self._unresponsive_since
                return self._evaluate(None, now)
            case DrainRoutes(back=True):
                self._routes.cancel_drain()
                return [ReconcileTable()]
            case DrainRoutes(gone=gone):
                return [*self._routes.start_drain(now, gone=gone), ReconcileTable()]
            case RoutesInstalled(routes=routes):
                self._routes.observe_installed(routes)
                return []
        raise AssertionError(observed)

    def _evaluate(self, observed: tuple[ServiceState, ...] | None, now: float) -> list[Effect]:
        """Decide which routes to announce. ``observed`` is ``None`` if the data plane did not respond: its last state applies."""
        services = self._services
        if services.configuration.bgp is None:
            return []
        effects: list[Effect] = []
        if observed is not None:
            present = {state.service.key: state for state in observed}
            pools = services.pools.items()
            self._refused = {name: reason for name, pool in pools if (reason := _unreachable_reason(pool.service, present))}
            # Only a change of this sum matters. The proxy data plane counts bytes but not packets.
            traffic = sum(state.traffic.packets_in + state.traffic.bytes_in for state in observed)
            effects += self._routes.observe_traffic(traffic, now)
        unresponsive = self._unresponsive_since is not None and now - self._unresponsive_since >= PLANE_TIMEOUT_S
        undiscovered = {
            name for name, pool in services.pools.items() if pool.service.discovery is not None and not pool.service.real_servers
        }
        remote_vips = () if services.local_vips is None else services.configuration.virtual_addresses() - services.local_vips
        serving = ServingState(
            ready=self._table.ready,
            plane_error=self._table.error if unresponsive else "",
            remote_vips=AddressIndex((address, address) for address in remote_vips),
            pending=services.initial_checks.pending,
            undiscovered=undiscovered,
            pools=services.pools,
            refused=self._refused,
            different=self._cluster.mismatch(now),
        )
        return [*self._routes.evaluate(serving, now), *effects]

    def deadline(self) -> float | None:
        return self._routes.deadline()

    def expire(self, now: float) -> list[Effect]:
        """Request a reconciliation when the timer is due, so that the routes are evaluated against the current table."""
        return [ReconcileTable()] if self._routes.expire(now) else []


def _unreachable_reason(service: VirtualServer, present: Mapping[ServiceKey, ServiceState]) -> str:
    """Return why a service is unreachable regardless of the state of its servers; empty if it is reachable."""
    if any(key not in present for key in service.keys):
        return "the service is missing from the data plane"
    return next((present[key].listening for key in service.keys if present[key].cannot_listen), "")


class PeerUpdater:
    """Keeps ``cluster`` up to date. ``local_status`` returns this node's announced prefixes and master instances."""

    INPUTS: ClassVar[tuple[type, ...]] = (HelloReceived, PeersConfigured, StepDownReasons, NodeHealth, TableReconciled)

    def __init__(
        self, cluster: HelloExchange, services: Services, local_status: Callable[[], tuple[Sequence[str], frozenset[str]]]
    ) -> None:
        self.cluster = cluster
        self._services = services
        self._local_status = local_status

    def receive(self, observed: Input, now: float) -> Sequence[Effect]:
        match observed:
            case HelloReceived(address=address, said=message):
                return self.cluster.receive(address, message, now)
            case PeersConfigured(addresses=addresses):
                self.cluster.peer_table.expect_peers(addresses, now)
            case StepDownReasons():
                return self.cluster.report_step_down(observed, *self._local_status(), now)
            case NodeHealth():
                self.cluster.health = observed
            case TableReconciled(observed=states) if self._services.configuration.directors.addresses:
                # Exclude services that were added manually: they would make this table differ from the peers' tables.
                ours = {key for pool in self._services.pools.values() for key in pool.service.keys}
                self.cluster.observe([state for state in states if state.service.key in ours])
        return []

    def deadline(self) -> float | None:
        return self.cluster.deadline()

    def expire(self, now: float) -> Sequence[Effect]:
        announced, masters = self._local_status()
        return self.cluster.expire(announced, now, masters)
