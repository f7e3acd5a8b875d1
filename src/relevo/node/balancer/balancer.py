"""The service side of a node: health checks, pools, the data plane's table and BGP routes.

The worker runs probes and calls the data plane. This module decides which probes are due, which servers are in service, and how
the table must change. When a server fails::

    services ── StartProbe ──▶ worker ── ProbeFinished ──▶ services: the server is removed from the pool
    services ── ReconcileTable ──▶ worker, which runs a round of the ``reconciler`` on the data plane
                               worker ── TableReconciled ──▶ table, digests, routes: are the routes still announced?
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import ClassVar, Final

from relevo.fsm.base import earliest
from relevo.fsm.pool import PoolMachine
from relevo.model import Configuration, ServiceKey, VirtualServer
from relevo.model.address_index import AddressIndex
from relevo.model.service_table import ServiceState
from relevo.node.balancer.checks.passive_checks import PassiveChecks
from relevo.node.balancer.clients.monitor import ClientMonitor
from relevo.node.balancer.effects import Effect, ReconcileTable
from relevo.node.balancer.inputs import (
    BalancerState,
    DrainRoutes,
    Input,
    PeerDigests,
    PlaneFailed,
    ProbeFinished,
    RoutesInstalled,
    TableReconciled,
    UseConfiguration,
)
from relevo.node.balancer.select_bgp_routes import BgpRoutes, ServingState
from relevo.node.balancer.service_pools import Services
from relevo.node.balancer.table.plane_table import PlaneTable
from relevo.node.balancer.table.reconciler import Reconciler
from relevo.node.cluster.config_consistency import ConsistencyCheck
from relevo.node.component import Component


class Balancer:
    """All virtual servers of a configuration. ``draw`` returns a number in [0, 1), for spreading checks in time."""

    def __init__(self, draw: Callable[[], float]) -> None:
        self.services = services = Services(draw)
        self.reconciler = Reconciler(services)
        self.table = PlaneTable(services)
        self.consistency = ConsistencyCheck()
        self.routes = BgpRoutes()
        self.passive_checks = PassiveChecks(services)
        self.clients = ClientMonitor(services)
        # Each component that accepts an input gets it, in this order: routes are evaluated after the table has been recorded.
        self._components: tuple[Component[Effect], ...] = (
            services,
            self.reconciler,
            self.table,
            RouteAnnouncer(self.routes, services, self.table, self.consistency),
            self.passive_checks,
            self.clients,
        )

    def resume(self, state: BalancerState, now: float) -> None:
        """Continue from another balancer's state, before any other input. That balancer has executed the effects."""
        if state.removed is not None:
            self.reconciler.adopt(state.removed)
        self.routes.states = dict(state.routes)
        self.services.writer_memory = state.writer_memory
        for observed in state.inputs():
            self.receive(observed, now)

    @property
    def configuration(self) -> Configuration:
        return self.services.configuration

    @property
    def pools(self) -> Mapping[str, PoolMachine]:
        """The pools of the virtual servers, by name."""
        return self.services.pools

    # -- state machine interface -------------------------------------------------------------------------------

    def receive(self, observed: Input, now: float) -> list[Effect]:
        if isinstance(observed, ProbeFinished):
            if self.services.checks.is_triggered(observed.key):
                return self.passive_checks.finish(observed, now)
            return self.services.finish_probe(observed, now)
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
        if starting:
            self.reconciler.start()
        effects += self.routes.configure(configuration.bgp)
        self.consistency.configure(configuration)
        return [*effects, ReconcileTable()]


# BGP route announcement. ``select_bgp_routes.BgpRoutes`` announces or withdraws routes based on a ``ServingState``, which is
# collected here: whether the data plane is ready, responds and has each service, whether the pools have quorum and first check
# results, whether VRRP has placed an address on another node, and whether the peers serve something else.


PLANE_TIMEOUT_S: Final = 1.0
"""Seconds without a response from the data plane after which this node withdraws its routes."""


class RouteAnnouncer:
    """Re-evaluates the routes after each attempt, successful or not, to read the data plane's table."""

    INPUTS: ClassVar[tuple[type, ...]] = (TableReconciled, PlaneFailed, DrainRoutes, RoutesInstalled, PeerDigests)

    def __init__(self, routes: BgpRoutes, services: Services, table: PlaneTable, consistency: ConsistencyCheck) -> None:
        self._routes = routes
        self._services = services
        self._table = table
        self._consistency = consistency
        self._unresponsive_since: float | None = None  # since when the data plane has not responded
        self._refused: dict[str, str] = {}  # services missing from the data plane, with the reason
        self._being_added: set[str] = set()  # services that a large change has yet to add

    def receive(self, observed: Input, now: float) -> list[Effect]:
        if isinstance(observed, TableReconciled):
            unapplied = observed.pending | self._table.rejected.keys()
            desired = (item for pool in self._services.pools.values() for item in pool.desired())
            intended = [item for item in desired if item.service.key in unapplied] if unapplied else []
            self._consistency.observe_table(observed.observed, intended)
        match observed:
            case PeerDigests():
                self._consistency.observe_peers(observed, now)
                return []
            case TableReconciled(current=False):
                return []  # otherwise a route would be withdrawn for services that are about to be added
            case TableReconciled():
                self._unresponsive_since = None
                return self._evaluate(observed, now)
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

    def _evaluate(self, table: TableReconciled | None, now: float) -> list[Effect]:
        """Decide which routes to announce. ``table`` is ``None`` if the data plane did not respond: its last state applies."""
        services = self._services
        if services.configuration.bgp is None:
            return []
        effects: list[Effect] = []
        if table is not None:
            present = {state.service.key: state for state in table.observed}
            pools, missing = services.pools.items(), table.pending - present.keys()
            self._refused = {name: reason for name, pool in pools if (reason := self._unreachable_reason(pool.service, present))}
            self._being_added = {name for name, pool in pools if not missing.isdisjoint(pool.service.keys)}
            # Only a change of this sum matters. The proxy data plane counts bytes but not packets.
            traffic = sum(state.traffic.packets_in + state.traffic.bytes_in for state in table.observed)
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
            pending={*filter(services.is_starting, services.pools), *self._being_added},
            undiscovered=undiscovered,
            pools=services.pools,
            refused=self._refused,
            different=self._consistency.mismatch(now),
        )
        return [*self._routes.evaluate(serving, now), *effects]

    def _unreachable_reason(self, service: VirtualServer, present: Mapping[ServiceKey, ServiceState]) -> str:
        """Return why a service is unreachable regardless of the state of its servers; empty if it is reachable."""
        for key in service.keys:
            if error := self._table.error_of(key, present.get(key)):
                return error
            if key not in present:
                return "the service is missing from the data plane"
        return ""

    def deadline(self) -> float | None:
        return self._routes.deadline()

    def expire(self, now: float) -> list[Effect]:
        """Request a reconciliation when the timer is due, so that the routes are evaluated against the current table."""
        return [ReconcileTable()] if self._routes.expire(now) else []
