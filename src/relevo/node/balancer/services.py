"""The virtual servers of a node: what their checks find out, what administrators order, and what their pools make of both.

A check belongs to one real server of one virtual server. Its verdict goes to the pool, and the pool's changes to the plane, the
log and whoever gets alerts::

    ProbeFinished ─▶ TCP connection to [10.0.0.1]:tcp:80 failed (timeout).                         Log, in keepalived's words
                     Removing service [10.0.0.1]:tcp:80 from VS [192.0.2.1]:tcp:80                 Log
                     ServerChanged, and QuorumChanged if too few are left                          for scripts, mails, status
                     MatchTable                                                                    for the plane

Nothing here knows the plane: a pool says what the table must have, and ``MatchTable`` that it has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import copy
from typing import ClassVar

from relevo.machines import check as checking
from relevo.machines.check import Weight
from relevo.machines.events import Log
from relevo.machines.machine import earliest
from relevo.machines.pool import CheckVerdict, CheckWeight, Grown, PoolMachine, State
from relevo.machines.pool import Effect as PoolEffect
from relevo.machines.said import Symptom
from relevo.model import Configuration, Endpoint, ServerOrder, VirtualServer
from relevo.model.diff import CheckName, changes
from relevo.model.problems import Kind
from relevo.model.reason import Reason
from relevo.node.balancer.checks import CheckRunner, Checks
from relevo.node.balancer.effects import AbandonProbe, Effect, MatchTable, ServerFound, ServiceFound, StartProbe
from relevo.node.balancer.first_round import FirstRound
from relevo.node.balancer.inputs import Input, Orders, ProbeFinished
from relevo.node.director.effects import LocalAddresses
from relevo.node.director.observation import Observation
from relevo.node.director.sources import tracked_services

Found = Mapping[str, Mapping[Endpoint, Mapping[CheckName, Reason]]]
Weights = Mapping[str, Mapping[Endpoint, Mapping[CheckName, Weight]]]


class Services:
    """All virtual servers of a configuration. ``draw`` returns a number in [0, 1), for spreading checks in time."""

    INPUTS: ClassVar[tuple[type, ...]] = (ProbeFinished, Observation, Orders, LocalAddresses)

    def __init__(self, draw: Callable[[], float]) -> None:
        self.configuration = Configuration()
        self.pools: dict[str, PoolMachine] = {}
        self.checks = Checks(draw)
        self.first_round = FirstRound()
        self.orders: tuple[ServerOrder, ...] = ()
        self.local: frozenset[str] | None = None
        """The virtual addresses on this node; ``None`` without VRRP, where every address is here."""
        self._suspends = False  # whether a service has suspended checks, or may have
        self._growing: frozenset[str] = frozenset()  # services in which a slow start may be under way

    def copy(self) -> Services:
        """Return a copy that can be configured without any effect on this one; they share what does not change."""
        twin = copy(self)
        twin.pools = {name: copy(pool) for name, pool in self.pools.items()}  # a pool gets new servers, not changed ones
        twin.checks, twin.first_round = self.checks.copy(), copy(self.first_round)
        return twin

    def floating(self) -> frozenset[str]:
        """Return the virtual addresses of all VRRP instances."""
        instances = self.configuration.vrrp_instances
        return frozenset(address.address for i in instances for address in (*i.addresses, *i.excluded_addresses))

    def shutdown_notice(self) -> dict[str, tuple[str, ...]]:
        """Return the ``omega`` services with their servers in the plane, for the notifications at a stop."""
        return {name: pool.names_in_plane() for name, pool in self.pools.items() if pool.service.omega}

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: Input, now: float) -> list[Effect]:
        """Process a result, the value of a tracker that checks look at, orders, or which addresses are here."""
        match observed:
            case ProbeFinished():
                return self._finish_probe(observed, now)
            case Observation(name=name, value=number):
                results = self.checks.observe((observed.kind, name), number)
                return [e for runner, result in results for e in self._judge(runner, runner.machine.receive(result, now), now)]
            case Orders(orders=orders):
                self.orders = orders
                return [*self._follow_orders(now), MatchTable()]
            case LocalAddresses(addresses=addresses):
                self.local = addresses
                return self._suspend(now)
        raise AssertionError(observed)

    def _finish_probe(self, finished: ProbeFinished, now: float) -> list[Effect]:
        """Process the result of a probe, which may be that of equal checks in other services too."""
        effects: list[Effect] = []
        for runner, verdicts in self.checks.finish(finished.key, finished.result, now):
            effects += self._judge(runner, verdicts, now)
            if self.first_round.awaited and self.first_round.finish(runner.key):
                effects += [_opened(runner.key.service), MatchTable()]
        return effects

    def _judge(self, runner: CheckRunner, verdicts: list[checking.Effect], now: float) -> list[Effect]:
        """Act on the last result of a check.

        A server comes with its new weight, and leaves with the old one, so that neither is a change of weight beside.
        """
        effects: list[Effect] = []
        result = runner.machine.last
        if result is not None and result.passed:
            effects += self._weigh(runner, result.weight, now)
        service, endpoint, name = runner.key
        pool = self.pools[service]
        for verdict in verdicts:
            match verdict:
                case checking.Verdict(up=up, reason=reason):
                    effects += self._verdict_lines(runner, up, reason)
                    effects += self._carry(pool, pool.receive(CheckVerdict(endpoint, name, up, reason), now))
                    effects.append(MatchTable())
                case checking.FailureNoted(number=number, reason=reason):
                    effects += self._failure_line(runner, number, reason)
        if not runner.machine.up and pool.servers[endpoint].kept_since is None:
            effects += self._weigh(runner, None, now)
        return effects

    def _weigh(self, runner: CheckRunner, weight: Weight | None, now: float) -> list[Effect]:
        """Take what a check makes of the weight of its server."""
        if weight == runner.weight:
            return []
        runner.weight = weight
        service, endpoint, name = runner.key
        pool = self.pools[service]
        return [*self._carry(pool, pool.receive(CheckWeight(endpoint, name, weight), now)), MatchTable()]

    def _follow_orders(self, now: float) -> list[Effect]:
        """Pass the orders on to the pools, and that there are none any more."""
        orders = {(order.service, order.server): order for order in self.orders}
        effects: list[Effect] = []
        for name, pool in self.pools.items():
            for endpoint, health in pool.servers.items():
                order = orders.get((name, str(endpoint))) if orders else None  # ten thousand servers, and usually no order
                if order != health.order:
                    effects += self._carry(pool, pool.set_order(endpoint, order, now))
        return effects

    def _suspend(self, now: float) -> list[Effect]:
        """Suspend the checks of services with ``ha_suspend`` whose addresses are on another node (keepalived.conf(5))."""
        services = [service for service in self.configuration.virtual_servers if service.ha_suspend]
        if not services and not self._suspends:
            return []
        self._suspends = bool(services)
        elsewhere = self.floating() - self.local if self.local is not None else frozenset()
        names = {service.name for service in services if all(key.endpoint.address in elsewhere for key in service.keys)}
        began, ended = self.checks.suspend(names, now)
        return [
            *(Log(f"Suspending healthcheckers for VS {name}: its address is on another node") for name in began),
            *(Log(f"Activating healthcheckers for VS {name}") for name in ended),
        ]

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest((self.checks.deadline(), *(self.pools[name].deadline() for name in self._growing)))

    def expire(self, now: float) -> list[Effect]:
        """Start the probes that are due, and let weights grow."""
        effects: list[Effect] = [StartProbe(runner.key, runner.check) for runner in self.checks.due(now)]
        for name in sorted(self._growing):
            effects += self._carry(self.pools[name], self.pools[name].expire(now))
        self._growing = frozenset(name for name in self._growing if self.pools[name].deadline() is not None)
        return effects

    def _carry(self, pool: PoolMachine, changes: list[PoolEffect]) -> list[Effect]:
        """Pass on what a pool wants, and note whether weights will grow in it."""
        if pool.deadline() is not None:
            self._growing |= {pool.service.name}
        return [MatchTable() if isinstance(change, Grown) else change for change in changes]

    # -- configuration -----------------------------------------------------------------------------------------

    def configure(self, configuration: Configuration, now: float, *, starting: bool) -> list[Effect]:
        """Use a configuration, at the start or by a reload."""
        former, self.configuration = self.configuration, configuration
        known = {
            (name, endpoint): health.passes for name, pool in self.pools.items() for endpoint, health in pool.servers.items()
        }
        abandoned = self.checks.configure(configuration.virtual_servers, known, now)
        effects: list[Effect] = [AbandonProbe(key) for key in abandoned]
        for service in changes(former.virtual_servers, configuration.virtual_servers).removed:
            effects += self._carry(self.pools[service.name], self.pools[service.name].end())
        suspended = self._suspend(now)
        former_pools, self.pools = self.pools, {}
        failing, weights = self._failing(), self._weights()
        for service in configuration.virtual_servers:
            effects += self._use(service, former_pools.get(service.name), failing, weights, now, starting=starting)
        self._growing &= self.pools.keys()
        began, ended = self.first_round.configure(configuration.virtual_servers, self.checks.runners, former_pools)
        effects += [Log(f"VS {name} takes no connections before each of its checks has had a result") for name in began]
        effects += [_opened(name) for name in ended if name in self.pools]
        effects += self._follow_orders(now)
        if starting and configuration.global_defs.rs_init_notifies:
            effects += self._found_servers()
        return [*effects, *suspended, *self._found_services(former, former_pools)]

    def _use(
        self, service: VirtualServer, pool: PoolMachine | None, failing: Found, weights: Weights, now: float, *, starting: bool
    ) -> list[Effect]:
        """Keep the pool of a service with its new declaration, or make one."""
        down, check_weights = failing.get(service.name, {}), weights.get(service.name, {})
        if pool is not None:
            self.pools[service.name] = pool
            return [] if pool.service == service else self._carry(pool, pool.reconfigure(service, down, now, check_weights))
        reasons = [(endpoint, name, reason) for endpoint, names in down.items() for name, reason in names.items()]
        pool = self.pools[service.name] = PoolMachine(service, now, reasons, check_weights)
        for order in self.orders:  # what it begins with is no change: its state is told once, as it is with them
            for endpoint in [e for e in pool.servers if (order.service, order.server) == (service.name, str(e))]:
                pool.set_order(endpoint, order, now)
        lines = [] if starting else [Log(f"Adding VS {service.name} by a reload")]
        return [*lines, *self._carry(pool, pool.begin())]

    def _failing(self) -> Found:
        """Return the checks that are down, with their reasons, by service and server."""
        failing: dict[str, dict[Endpoint, dict[CheckName, Reason]]] = {}
        for (service, endpoint, name), runner in self.checks.runners.items():
            if not runner.machine.up:
                failing.setdefault(service, {}).setdefault(endpoint, {})[name] = runner.why_down
        return failing

    def _weights(self) -> Weights:
        """Return what checks make of weights, by service and server."""
        weights: dict[str, dict[Endpoint, dict[CheckName, Weight]]] = {}
        for (service, endpoint, name), runner in self.checks.runners.items():
            if runner.weight is not None:
                weights.setdefault(service, {}).setdefault(endpoint, {})[name] = runner.weight
        return weights

    def _found_services(self, former: Configuration, former_pools: Mapping[str, PoolMachine]) -> list[Effect]:
        """Return the states of the services that VRRP instances track since now."""
        known = tracked_services(former)
        names = [name for name in sorted(tracked_services(self.configuration)) if name in self.pools]
        new = (name for name in names if name not in known or self.pools[name] is not former_pools.get(name))
        return [ServiceFound(name, self.pools[name].state is State.UP) for name in new]

    def _found_servers(self) -> list[Effect]:
        """Return the servers that are in service from the start."""
        return [
            ServerFound(pool.service.name, endpoint.formatted(pool.service.protocol))
            for pool in self.pools.values()
            for endpoint, health in pool.servers.items()
            if health.up
        ]

    # -- log lines in keepalived's words -----------------------------------------------------------------------

    def _server_name(self, runner: CheckRunner) -> str:
        return runner.server.endpoint.formatted(self.pools[runner.key.service].service.protocol)

    def _verdict_lines(self, runner: CheckRunner, up: bool, reason: Reason | None) -> list[Effect]:
        server, attempt = self._server_name(runner), runner.check.attempt
        if up:
            return [Log(f"{attempt} to {server} success.")]
        lines: list[Effect] = [Symptom(f"{attempt} to {server} failed ({reason}).", kind=Kind.SERVERS_DOWN)]
        if retry := runner.machine.timing.retry:
            tries = f"{retry} {'retry' if retry == 1 else 'retries'}"
            text = f"Check on service {server} for VS {runner.key.service} failed after {tries}."
            lines.append(Symptom(text, kind=Kind.SERVERS_DOWN))
        return lines

    def _failure_line(self, runner: CheckRunner, number: int, reason: Reason | None) -> list[Effect]:
        failed = f"{runner.check.name} on service {self._server_name(runner)} failed ({reason})"
        if runner.check.timing.log_all_failures:
            return [Log(f"{failed}, {number} in a row.")]
        return [Log(f"{failed}: trying again.")] if runner.machine.up and number == 1 else []


def _opened(service: str) -> Log:
    return Log(f"VS {service} takes connections: each of its checks has had a result")
