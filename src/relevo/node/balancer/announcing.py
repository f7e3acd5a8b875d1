"""Collects the facts on which BGP routes depend into a ``Serving``, by which ``bgp.BgpRoutes`` announces or withdraws them.

The facts are: whether the data plane is ready and answers, whether it has each service, whether the pools have their quorums and
their first results, whether VRRP has an address on another node, and whether other directors serve something else.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Final

from relevo.model import ServiceKey, VirtualServer
from relevo.model.address_index import AddressIndex
from relevo.model.table import ServiceState
from relevo.node.balancer.bgp import BgpRoutes, Serving
from relevo.node.balancer.cluster import Cluster
from relevo.node.balancer.effects import Effect, MatchTable
from relevo.node.balancer.inputs import Input, Leave, PlaneFailed, RoutesPresent, TableMatched
from relevo.node.balancer.plane_table import PlaneTable
from relevo.node.balancer.services import Services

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
