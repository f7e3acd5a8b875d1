"""Snapshots of the service side of a node: what its balancer knows of each server, beside what the data plane has of it.

Health, orders and checks come from the pools; weights and counters from the plane's table. What the plane lacks has weight 0
and no traffic. Nothing here changes the balancer, or asks the plane.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import UNSET

from relevo.machines import pool as pooling
from relevo.machines.pool import PoolMachine
from relevo.machines.server_health import ServerHealth
from relevo.model import Endpoint, RealServer, ServiceKey, VirtualServer
from relevo.model.diff import check_names
from relevo.model.reason import Reason, Why
from relevo.model.table import ServerState, ServiceState, Traffic
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.checks import CheckKey, CheckRunner
from relevo.observe.snapshot import CheckSnapshot, ServerSnapshot, ServiceSnapshot
from relevo.observe.unused import preferred_server, why_unused


class ServiceView(msgspec.Struct, frozen=True):
    """``observed`` is the plane's table by service; ``offset`` converts monotonic times to Unix seconds."""

    balancer: Balancer
    observed: Mapping[ServiceKey, ServiceState]
    offset: float

    def services(self) -> tuple[ServiceSnapshot, ...]:
        """Return a snapshot of each service; for a group, one of each member."""
        pools = self.balancer.pools.values()
        return tuple(self._service(pool, key) for pool in pools for key in pool.service.keys)

    def _service(self, pool: PoolMachine, key: ServiceKey) -> ServiceSnapshot:
        service, state = pool.service, self.observed.get(key)
        traffic = state.traffic if state else Traffic()  # not the sum of its servers, of which some are gone
        return ServiceSnapshot(
            name=service.name,
            protocol=key.protocol.value,
            address=key.endpoint.address,
            port=key.endpoint.port,
            mark=key.mark,
            group=service.group,
            scheduler=service.scheduler,
            scheduler_flags=service.scheduler_flags,
            one_packet=service.one_packet,
            persistence_timeout_s=service.persistence_timeout_s,
            persistence_granularity=service.persistence_granularity,
            up=pool.state is pooling.State.UP,
            since_at=pool.since + self.offset,
            quorum=service.quorum,
            live_weight=pool.live_weight(),
            uses_sorry_server=pool.uses_sorry,
            sorry_server=str(Endpoint(sorry.address, sorry.port or key.endpoint.port)) if (sorry := service.sorry_server) else "",
            waits=service.name in self.balancer.services.first_round.awaited,
            listening=state.listening if state else "",
            refused=state.refused if state else {},
            shield=state.shield if state else None,
            connections=traffic.connections,
            bytes_in=traffic.bytes_in,
            bytes_out=traffic.bytes_out,
            servers=tuple(self._servers(pool, key, state)),
        )

    def _servers(self, pool: PoolMachine, key: ServiceKey, state: ServiceState | None) -> list[ServerSnapshot]:
        service, port = pool.service, key.endpoint.port
        in_plane = {entry.server.endpoint: entry for entry in state.servers} if state else {}
        # A server without a port has that of its service; in a group each member has another one.
        in_pool = {Endpoint(declared.address, declared.port or port): health for declared, health in pool.servers.items()}
        preferred = preferred_server(service.scheduler, in_plane)
        waits = service.name in self.balancer.services.first_round.awaited
        servers = []
        for endpoint, health in in_pool.items():
            entry = in_plane.get(endpoint)
            unused = why_unused(pool, health, entry, preferred, waits=waits)
            servers.append(self._server(service, endpoint, health, entry, unused))
        if (sorry := service.sorry_server) is None:
            return servers
        endpoint = Endpoint(sorry.address, sorry.port or port)
        if endpoint in in_plane and endpoint not in in_pool:  # a real server can be the sorry server too
            stand_in = ServerHealth(RealServer(endpoint=endpoint, forwarding=service.forwarding), since=pool.since)
            unused = None if pool.uses_sorry else Reason(Why.STANDS_BY)  # ``sorry_server_inhibit`` keeps it in the plane
            servers.append(self._server(service, endpoint, stand_in, in_plane[endpoint], unused, sorry=True))
        return servers

    def _server(
        self,
        service: VirtualServer,
        endpoint: Endpoint,
        health: ServerHealth,
        observed: ServerState | None,
        unused: Reason | None,
        *,
        sorry: bool = False,
    ) -> ServerSnapshot:
        server, order = health.server, health.order
        # Checks go by the declared endpoint, which may have no port.
        names = [CheckKey(service.name, server.endpoint, name) for name, _ in check_names(server)]
        runners = [self.balancer.services.checks.runners.get(name) for name in names]
        traffic = observed.traffic if observed else Traffic()
        return ServerSnapshot(
            address=endpoint.address,
            port=endpoint.port,
            up=health.up,
            in_plane=observed is not None,
            weight=observed.server.weight if observed else 0,
            declared_weight=server.weight,
            forwarding=server.forwarding.value,
            active=observed.active if observed else 0,
            inactive=observed.inactive if observed else 0,
            persistent=observed.persistent if observed else 0,
            connections=traffic.connections,
            bytes_in=traffic.bytes_in,
            bytes_out=traffic.bytes_out,
            since_at=health.since + self.offset,
            sorry=sorry,
            source=server.source,
            order=str(order) if order else "",
            ordered_by=order.by if order else "",
            ordered_at=order.at if order else None,
            order_reason=order.reason if order else "",
            kept=health.kept_since is not None,
            grows=health.grows_at() is not None,
            unused=unused or UNSET,
            checks=tuple(self._check(runner) for runner in runners if runner is not None),
        )

    def _check(self, runner: CheckRunner) -> CheckSnapshot:
        machine = runner.machine
        last = machine.last
        result = "" if last is None else last.reason or last.detail or "ok"
        if machine.hindrance is not None:
            result = Reason(Why.HINDERED, (machine.hindrance.detail,))
        return CheckSnapshot(
            kind=runner.check.name,
            target=runner.check.target,
            up=machine.up,
            state=machine.state.value,
            failures=machine.failures,
            last_result=str(result),
            why=result if isinstance(result, Reason) else UNSET,
            last_at=None if machine.last_at is None else machine.last_at + self.offset,
            awaited=runner.is_awaited,
            certificate=None if last is None else last.certificate,
        )
