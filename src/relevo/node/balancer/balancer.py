"""The service side of a node: checks, pools, the table of the data plane, the routes that lead here, and the other directors.

The worker runs probes and calls the plane; what is due, who is in service, and what the table needs is decided here. What follows
when a server dies::

    services ── StartProbe ──▶ worker ── ProbeFinished ──▶ services: the pool has one server less
    services ── MatchTable ──▶ worker, which applies ``table.operations`` to the plane
                               worker ── TableMatched ──▶ table, others, announcing: does a route still lead here?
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
from relevo.node.balancer.bgp import BgpRoutes, Serving
from relevo.node.balancer.effects import Effect, MatchTable
from relevo.node.balancer.hello_exchange import Cluster, Parting, Standing
from relevo.node.balancer.inputs import (
    HelloHeard,
    Input,
    Leave,
    OthersKnown,
    PlaneFailed,
    RoutesPresent,
    TableMatched,
    UseConfiguration,
)
from relevo.node.balancer.plane_table import PlaneTable
from relevo.node.balancer.services import Services
from relevo.node.component import Part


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


# Collects the facts on which BGP routes depend into a ``Serving``, by which ``bgp.BgpRoutes`` announces or withdraws them.
#
# The facts are: whether the data plane is ready and answers, whether it has each service, whether the pools have their quorums
# and their first results, whether VRRP has an address on another node, and whether other directors serve something else.


PLANE_PATIENCE_S: Final = 1.0
"""Seconds without an answer of the plane after which this node announces no routes."""


class Announcing:
    """Has the routes judged anew each time that the balancer has read the plane's table, or has failed to."""

    INPUTS: ClassVar[tuple[type, ...]] = (TableMatched, PlaneFailed, Leave, RoutesPresent)

    def __init__(self, routes: BgpRoutes, services: Services, table: PlaneTable, cluster: Cluster) -> None:
        self._routes = routes
        self._services = services
        self._table = table
        self._cluster = cluster
        self._silent_since: float | None = None  # since when the plane has not answered
        self._refused: dict[str, str] = {}  # services that the plane does not have, with the reason

    def receive(self, observed: Input, now: float) -> list[Effect]:
        """Decide anew after a look at the table; begin or end to leave."""
        match observed:
            case TableMatched(current=False):
                return []  # a route would be withdrawn for services that the plane is about to have
            case TableMatched(observed=states):
                self._silent_since = None
                return self._judge(states, now)
            case PlaneFailed():
                self._silent_since = now if self._silent_since is None else self._silent_since
                return self._judge(None, now)
            case Leave(back=True):
                self._routes.come_back()
                return [MatchTable()]
            case Leave(gone=gone):
                return [*self._routes.leave(now, gone=gone), MatchTable()]
            case RoutesPresent(routes=routes):
                self._routes.observe_present(routes)
                return []
        raise AssertionError(observed)

    def _judge(self, observed: tuple[ServiceState, ...] | None, now: float) -> list[Effect]:
        """Decide which routes lead here. ``observed`` is ``None`` if the plane did not answer: it counts as it was last seen."""
        services = self._services
        if services.configuration.bgp is None:
            return []
        effects: list[Effect] = []
        if observed is not None:
            present = {state.service.key: state for state in observed}
            pools = services.pools.items()
            self._refused = {name: reason for name, pool in pools if (reason := _refusal(pool.service, present))}
            # Only a change of this sum matters. The proxy plane counts bytes and no packets.
            traffic = sum(state.traffic.packets_in + state.traffic.bytes_in for state in observed)
            effects += self._routes.observe_traffic(traffic, now)
        silent = self._silent_since is not None and now - self._silent_since >= PLANE_PATIENCE_S
        undiscovered = {
            name for name, pool in services.pools.items() if pool.service.discovery is not None and not pool.service.real_servers
        }
        away = () if services.local is None else services.configuration.virtual_addresses() - services.local
        serving = Serving(
            ready=self._table.ready,
            plane_error=self._table.error if silent else "",
            elsewhere=AddressIndex((address, address) for address in away),
            awaited=services.first_round.awaited,
            undiscovered=undiscovered,
            pools=services.pools,
            refused=self._refused,
            different=self._cluster.differing(now),
        )
        return [*self._routes.judge(serving, now), *effects]

    def deadline(self) -> float | None:
        """Return when to look again."""
        return self._routes.deadline()

    def expire(self, now: float) -> list[Effect]:
        """Have the table looked at when it is time: what has changed meanwhile decides."""
        return [MatchTable()] if self._routes.expire(now) else []


def _refusal(service: VirtualServer, present: Mapping[ServiceKey, ServiceState]) -> str:
    """Return why clients of a service reach nobody, whatever its servers do; empty if they do."""
    if any(key not in present for key in service.keys):
        return "the data plane does not have it"
    return next((present[key].listening for key in service.keys if present[key].cannot_listen), "")


# The other directors: what they are told of this one, and what they say.


class Others:
    """Keeps the ``cluster`` up to date. ``presence`` returns what this node announces, and which instances are master here."""

    INPUTS: ClassVar[tuple[type, ...]] = (HelloHeard, OthersKnown, Parting, Standing, TableMatched)

    def __init__(
        self, cluster: Cluster, services: Services, presence: Callable[[], tuple[Sequence[str], frozenset[str]]]
    ) -> None:
        self.cluster = cluster
        self._services = services
        self._presence = presence

    def receive(self, observed: Input, now: float) -> Sequence[Effect]:
        """Process a message of another director, or what this one will tell them."""
        match observed:
            case HelloHeard(address=address, said=said):
                return self.cluster.hear(address, said, now)
            case OthersKnown(addresses=addresses):
                self.cluster.roster.await_others(addresses, now)
            case Parting():
                return self.cluster.part(observed, *self._presence(), now)
            case Standing():
                self.cluster.standing = observed
            case TableMatched(observed=states) if self._services.configuration.directors.addresses:
                # Without those that an administrator has added here: they would make this table differ from the others'.
                ours = {key for pool in self._services.pools.values() for key in pool.service.keys}
                self.cluster.observe([state for state in states if state.service.key in ours])
        return []

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return self.cluster.deadline()

    def expire(self, now: float) -> Sequence[Effect]:
        """Say hello when it is time."""
        announced, masters = self._presence()
        return self.cluster.expire(announced, now, masters)
