"""Connects the health checks of all virtual servers with their pools, and applies reloads and overrides to both.

A check belongs to one real server of one virtual server. Its status is passed to the pool, which returns effects::

    ProbeFinished ─▶ TCP connection to [10.0.0.1]:tcp:80 failed (timeout).             Log, in keepalived's wording
                     Removing service [10.0.0.1]:tcp:80 from VS [192.0.2.1]:tcp:80     Log
                     ServerChanged, and QuorumChanged if too few servers are left      for scripts, emails and status
                     ReconcileTable                                                    for the data plane

This module does not touch the data plane. ``ReconcileTable`` only requests that the worker reconcile it with the pools.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from copy import copy
from typing import ClassVar, Final, NamedTuple

from relevo.fsm import check as checking
from relevo.fsm.base import earliest
from relevo.fsm.check import Cause, Result, Weight
from relevo.fsm.events import Log
from relevo.fsm.pool import CheckUpdate, CheckWeight, PoolMachine, WeightsRaised
from relevo.fsm.pool import Effect as PoolEffect
from relevo.fsm.reporting import ProblemLog
from relevo.fsm.server_health import ServerHealth
from relevo.model import Configuration, Endpoint, ServerOverride, ServiceKey, VirtualServer
from relevo.model.checks import TrackerCheck
from relevo.model.extensions import Extension
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason
from relevo.model.reload import CheckName, changes, check_names
from relevo.model.server_states import Failure
from relevo.model.service_table import ServerKey
from relevo.model.single_writer import MAX_CLAIMS, WriterChoice, WriterClaim, WriterMemory
from relevo.node.balancer.checks.down_causes import restore_cause, update_cause
from relevo.node.balancer.checks.initial_checks import InitialChecks
from relevo.node.balancer.checks.schedule_checks import CheckRunner, Checks
from relevo.node.balancer.connections.link_tests import LinkTests
from relevo.node.balancer.connections.reset_policy import ConnectionRetention
from relevo.node.balancer.effects import (
    CancelProbe,
    Effect,
    ReconcileTable,
    RememberWriters,
    ServerFound,
    ServiceFound,
    StartProbe,
)
from relevo.node.balancer.inputs import (
    CheckKey,
    CountersRead,
    Input,
    PeerWriters,
    ProbeFinished,
    RestoredState,
    RunChangedChecks,
    ServersReady,
    UseOverrides,
)
from relevo.node.balancer.writer.select_writer import WriterProblems, WriterSelection, problems_of, rank_of, report_problems
from relevo.node.vrrp.effects import LocalAddresses
from relevo.node.vrrp.inputs import Observation
from relevo.node.vrrp.tracker_values import tracked_services

_WAITING_LINE: Final = "VS {} accepts no connections until each of its health checks has a result"
_READY_LINE: Final = "VS {} now accepts connections: each of its health checks has a result"

# By virtual server, real server and check:
Failing = dict[str, dict[Endpoint, dict[CheckName, Reason]]]
Weights = dict[str, dict[Endpoint, dict[CheckName, Weight]]]
Causes = dict[str, dict[Endpoint, dict[CheckName, Cause]]]


class _CheckResults(NamedTuple):
    """The reasons and causes of the checks that are down, and the weights that checks have reported."""

    failing: Failing
    causes: Causes
    weights: Weights


class Services:
    """All virtual servers of a configuration. ``draw`` returns a number in [0, 1), for spreading checks in time."""

    INPUTS: ClassVar[tuple[type, ...]] = (
        Observation,
        UseOverrides,
        LocalAddresses,
        RestoredState,
        PeerWriters,
        ServersReady,
        RunChangedChecks,
        CountersRead,
    )

    def __init__(self, draw: Callable[[], float]) -> None:
        self.configuration = Configuration()
        self.pools: dict[str, PoolMachine] = {}
        self.checks = Checks(draw)
        self.initial_checks = InitialChecks()
        self.retention = ConnectionRetention()
        self._link_tests = LinkTests()
        self.writers: dict[str, WriterSelection] = {}
        self._reader_pools: tuple[str, ...] = ()  # the services that list servers again as backup servers
        self.peer_claims: tuple[WriterClaim, ...] = ()
        self.writer_memory: dict[str, WriterMemory] = {}  # as last reported, or from a previous balancer
        self._writer_problems: WriterProblems = {}  # as last reported
        self.overrides: tuple[ServerOverride, ...] = ()
        self.local_vips: frozenset[str] | None = None
        """The VIPs that this node holds; ``None`` without VRRP, in which case it holds all of them."""
        self._names: dict[ServiceKey, str] = {}  # the pool of each service in the data plane
        self._restored: RestoredState | None = None  # until the first configuration
        self._may_have_suspended = False  # false only if no check is suspended: it saves a scan of all checks
        self._in_slow_start: frozenset[str] = frozenset()  # the services in which a slow start may be in progress

    def copy(self) -> Services:
        """Return a copy for ``relevo plan``, which can be reconfigured without affecting this object."""
        clone = copy(self)
        clone.pools = {name: copy(pool) for name, pool in self.pools.items()}  # shallow: a reload replaces a pool's servers
        clone.checks, clone.initial_checks = self.checks.copy(), copy(self.initial_checks)
        clone.retention = ConnectionRetention()  # a plan does not read it, but ``configure`` would prune a shared one
        clone._link_tests = LinkTests()
        clone.writers = {name: each.copy(clone.pools[name], clone.checks) for name, each in self.writers.items()}
        return clone

    def is_starting(self, name: str) -> bool:
        """Whether a service accepts no connections yet, because it waits for its first check results."""
        return name in self.initial_checks.pending or self.pools[name].choice.is_starting

    def started_pools(self) -> list[PoolMachine]:
        return [pool for name, pool in self.pools.items() if not self.is_starting(name)]

    def pool_of(self, key: ServiceKey) -> PoolMachine | None:
        """Return the pool of a service in the data plane; ``None`` if it is not in the configuration."""
        return self.pools.get(self._names.get(key, ""))

    def health_of(self, server: ServerKey) -> ServerHealth | None:
        """Return the state of a real server in the data plane, where one without a port has that of its service."""
        key, endpoint = server
        pool = self.pool_of(key)
        return None if pool is None else pool.servers.get(endpoint) or pool.servers.get(Endpoint(endpoint.address))

    def checks_of(self, server: ServerKey) -> list[CheckRunner]:
        """Return the checks of a server in the data plane."""
        if (health := self.health_of(server)) is None:
            return []
        service, declared = self._names[server[0]], health.server
        return [self.checks.runners[CheckKey(service, declared.endpoint, name)] for name, _ in check_names(declared)]

    def shutdown_notice(self) -> dict[str, tuple[str, ...]]:
        """Return the ``omega`` services with their servers in the data plane, for the notifications at shutdown."""
        return {name: pool.names_in_plane() for name, pool in self.pools.items() if pool.service.omega}

    def results(self) -> dict[CheckKey, Result]:
        """Return the results from which a replacement process builds the same table, except those that match its defaults."""
        results = {}
        for key, runner in self.checks.runners.items():
            machine = runner.machine
            if machine.is_unproven or isinstance(runner.check, TrackerCheck):
                continue
            # A server that ``max_unavailable`` keeps in service is treated as up: it will fail again, and be kept again.
            if machine.up or self.pools[key.service].servers[key.server].fail_open_since is not None:
                if machine.timing.starts_down or runner.weight is not None:
                    results[key] = Result(weight=runner.weight)
            elif machine.last is not None:
                results[key] = Result(Failure.RECOVERING) if machine.passes else machine.last
        return results

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: Input, now: float) -> list[Effect]:
        match observed:
            case Observation(name=name, value=number):
                effects: list[Effect] = []
                for runner, result in self.checks.observe((observed.kind, name), number):
                    effects += self._apply_result(runner, runner.machine.receive(result, now), now)
                return effects
            case UseOverrides(overrides=overrides):
                self.overrides = overrides
                return [*self._apply_overrides(now), *self._choose_writers(self.writers, now), ReconcileTable()]
            case LocalAddresses(addresses=addresses):
                self.local_vips = addresses
                self._rank_writers()
                return [*self._suspend(now), *self._choose_writers(self.writers, now)]
            case PeerWriters() | ServersReady() | CountersRead():
                self._pass_to_writers(observed, now)
                return self._choose_writers(self.writers, now)
            case RunChangedChecks():
                self.checks.probe_changed(now)
                return []
            case RestoredState():
                self._restored = observed
                return []
        raise AssertionError(observed)

    def finish_probe(self, finished: ProbeFinished, now: float) -> list[Effect]:
        """Apply a probe's result to its check, and to the equal checks of other services."""
        effects: list[Effect] = []
        for runner, statuses in self.checks.finish(finished.key, finished.result, now):
            effects += self._apply_result(runner, statuses, now)
            pool = self.pools[runner.key.service]
            if self.initial_checks.pending and self.initial_checks.finish(runner.key, pool):
                effects += [*_waiting_lines(_READY_LINE, [pool.service]), ReconcileTable()]
        return effects

    def _apply_result(self, runner: CheckRunner, statuses: list[checking.Effect], now: float) -> list[Effect]:
        """Pass a check's status changes and weight to the pool.

        The weight is set before a server enters service, and cleared after it has left, so that no change of weight is logged.
        """
        effects: list[Effect] = []
        result = runner.machine.last
        if result is not None and result.passed and runner.machine.up:
            effects += self._apply_weight(runner, result.weight, now)
        service, endpoint, name = runner.key
        pool = self.pools[service]
        was_up = not pool.servers[endpoint].is_down(name)
        is_new = runner.machine.not_run_result is None  # else the result is that of an earlier probe
        if is_new:
            update_cause(runner, was_up=was_up)
        effects += self._apply_statuses(runner, statuses, now, was_up=was_up)
        if not runner.machine.up and pool.servers[endpoint].fail_open_since is None:
            effects += self._apply_weight(runner, None, now)
        if result is not None and is_new:
            if pool.servers[endpoint].applies(name):
                pool.servers[endpoint].record_result(passed=result.passed)
            effects += self._update_retention(runner, result, now, was_up=was_up)
        effects += self._record_failures(pool, endpoint)
        if service in self.writers:
            effects += self.writers[service].checks.record_result(runner, now, was_up=was_up)
            effects += self._choose_writers((service,), now)
            if self.writers[service].expects_clients(now):
                effects.append(ReconcileTable())  # this reads the counters
        return effects

    def _apply_statuses(self, runner: CheckRunner, statuses: list[checking.Effect], now: float, *, was_up: bool) -> list[Effect]:
        service, endpoint, name = runner.key
        pool = self.pools[service]
        effects: list[Effect] = []
        if statuses and not runner.machine.up and pool.servers[endpoint].awaits_first_result:
            # A check that a reload adds to this server starts as down, so its first failure is not a change. Report it anyway.
            statuses = [checking.CheckStatus(up=False, reason=runner.down_reason)]
        for status in statuses:
            match status:
                case checking.CheckStatus(up=up, reason=reason):
                    effects += self._apply_status(runner, up, reason, now)
                case checking.ProbeFailed(number=number, reason=reason):
                    effects += self._failure_line(runner, number, reason)
        if runner.cause is not pool.servers[endpoint].causes.get(name, Cause.FAILURE):  # it stays down, but for another cause
            effects += self._apply_status(runner, False, runner.down_reason, now)
        if runner.server.backup_block is not None and runner.machine.up is not was_up:
            self.checks.recheck_other_block(runner, now)
        return effects

    def _apply_status(self, runner: CheckRunner, up: bool, reason: Reason | None, now: float) -> list[Effect]:
        service, endpoint, name = runner.key
        pool = self.pools[service]
        changes = pool.receive(CheckUpdate(endpoint, name, up, reason, runner.cause), now)
        return [*self._status_lines(runner, up, reason), *self._forward_effects(pool, changes), ReconcileTable()]

    def _update_retention(self, runner: CheckRunner, result: Result, now: float, *, was_up: bool) -> list[Effect]:
        pool = self.pools[runner.key.service]
        has_ended = self.retention.record_result(pool, runner.key, result, now, was_up=was_up)
        if self._link_tests.record_result(pool, runner, result, self.checks, now):
            self.retention.release(runner.key.service, runner.key.server)
            has_ended = True
        return [ReconcileTable()] if has_ended else []

    def _record_failures(self, pool: PoolMachine, server: Endpoint) -> list[Effect]:
        health = pool.servers[server]
        if health.passes and not health.rejects_logins:  # nearly every probe
            return []
        runners = (self.checks.runners[CheckKey(pool.service.name, server, check)] for check in health.failing)
        failures = {runner.machine.last.failure if runner.machine.last else None for runner in runners}
        return [ReconcileTable()] if pool.record_failures(server, failures) else []

    def _apply_weight(self, runner: CheckRunner, weight: Weight | None, now: float) -> list[Effect]:
        """Pass the weight that a check reports to the pool, if it has changed."""
        if weight == runner.weight:
            return []
        runner.weight = weight
        service, endpoint, name = runner.key
        pool = self.pools[service]
        return [*self._forward_effects(pool, pool.receive(CheckWeight(endpoint, name, weight), now)), ReconcileTable()]

    def _apply_overrides(self, now: float) -> list[Effect]:
        """Apply the current override of each server, or remove it."""
        overrides = {(override.service, override.server): override for override in self.overrides}
        effects: list[Effect] = []
        for name, pool in self.pools.items():
            for endpoint, health in pool.servers.items():
                # Fast path: there may be ten thousand servers, and usually no override.
                override = overrides.get((name, str(endpoint))) if overrides else None
                if override != health.override:
                    effects += self._forward_effects(pool, pool.set_override(endpoint, override, now))
        return effects

    def _suspend(self, now: float) -> list[Effect]:
        """Suspend the checks of services with ``ha_suspend`` whose addresses are on another node (keepalived.conf(5))."""
        services = [service for service in self.configuration.virtual_servers if service.ha_suspend]
        if not services and not self._may_have_suspended:
            return []
        self._may_have_suspended = bool(services)
        remote_vips = self.configuration.virtual_addresses() - self.local_vips if self.local_vips is not None else frozenset()
        names = {service.name for service in services if all(key.endpoint.address in remote_vips for key in service.keys)}
        began, ended = self.checks.suspend(names, now)
        labels = {service.name: service.label for service in self.configuration.virtual_servers}
        lines = [f"Suspending healthcheckers for VS {labels[name]}: its address is on another node" for name in began]
        lines += [f"Activating healthcheckers for VS {labels.get(name, name)}" for name in ended]
        return [Log(line) for line in lines]

    # -- single_writer -----------------------------------------------------------------------------------------

    def claims(self) -> tuple[WriterClaim, ...]:
        """Return this node's writers, for its hellos."""
        return tuple(selection.claim() for selection in self.writers.values())[:MAX_CLAIMS]

    def _pass_to_writers(self, observed: PeerWriters | ServersReady | CountersRead, now: float) -> None:
        match observed:
            case PeerWriters(claims=claims):
                self.peer_claims = claims
                for selection in self.writers.values():
                    selection.receive_claims(claims, now)
            case ServersReady(servers=servers):
                for ready in servers:
                    if ready.service in self.writers:
                        self.writers[ready.service].approve(ready.server)
            case CountersRead() if self.writers:
                table = {state.service.key: state for state in observed.observed}
                for selection in self.writers.values():
                    selection.observe_counters(table)

    def _choose_writers(self, services: Iterable[str], now: float) -> list[Effect]:
        effects: list[Effect] = []
        for name in services:
            pool, choice = self.pools[name], self.writers[name].choose(now)
            if choice != pool.choice:
                effects += [*self._forward_effects(pool, pool.set_choice(choice, now)), ReconcileTable()]
            if self.writers[name].memory() != self.writer_memory.get(name):
                effects += self._remember_writers()
        effects += self._inform_readers(now)
        before, self._writer_problems = self._writer_problems, problems_of(each.pool for each in self.writers.values())
        return [*effects, *report_problems(before, self._writer_problems)]

    def _inform_readers(self, now: float) -> list[Effect]:
        """A former primary passes a check for the primary role too, and only the selection of the writer recognises it."""
        if not self._reader_pools:
            return []
        pools = (selection.pool for selection in self.writers.values())
        writers = {server: pool.choice.writer for pool in pools for server in pool.servers if pool.choice.writer is not None}
        effects: list[Effect] = []
        for name in self._reader_pools:
            if (changes := self.pools[name].follow_writers(writers, now)) is not None:
                effects += [*self._forward_effects(self.pools[name], changes), ReconcileTable()]
        return effects

    def _remember_writers(self) -> list[Effect]:
        before, self.writer_memory = self.writer_memory, {name: each.memory() for name, each in self.writers.items()}
        if self.writer_memory == before:
            return []
        return [RememberWriters(self.writer_memory), ReconcileTable()]  # a reconciliation publishes the claims

    def _rank_writers(self) -> None:
        for selection in self.writers.values():
            selection.rank = rank_of(selection.pool.service, self.configuration.virtual_addresses(), self.local_vips)

    def _configure_writers(self, now: float) -> list[Effect]:
        if not self.configuration.directors.addresses:
            self.peer_claims = ()
        pools = ((name, pool) for name, pool in self.pools.items() if pool.service.single_writer)
        self.writers = {name: self.writers.get(name) or self._create_selection(pool) for name, pool in pools}
        services = self.configuration.virtual_servers
        self._reader_pools = tuple(each.name for each in services if any(server.backup_block for server in each.real_servers))
        for selection in self.writers.values():
            selection.configure(now)
            selection.receive_claims(self.peer_claims, now)
        self._rank_writers()
        return [*self._choose_writers(self.writers, now), *self._remember_writers()]

    def _create_selection(self, pool: PoolMachine) -> WriterSelection:
        return WriterSelection(pool, self.checks, self.writer_memory.get(pool.service.name, WriterMemory()))

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        return earliest((self.checks.deadline(), *(self.pools[name].deadline() for name in self._in_slow_start)))

    def expire(self, now: float) -> list[Effect]:
        """Start the probes that are due, and raise the weights of servers in slow start."""
        effects: list[Effect] = [StartProbe(runner.key, runner.check) for runner in self.checks.due(now)]
        for name in sorted(self._in_slow_start):
            effects += self._forward_effects(self.pools[name], self.pools[name].expire(now))
        self._in_slow_start = frozenset(name for name in self._in_slow_start if self.pools[name].deadline() is not None)
        return effects

    def _forward_effects(self, pool: PoolMachine, changes: list[PoolEffect]) -> list[Effect]:
        """Convert a pool's effects to the node's, and track the pool if a slow start has begun in it."""
        if pool.deadline() is not None:
            self._in_slow_start |= {pool.service.name}
        return [ReconcileTable() if isinstance(change, WeightsRaised) else change for change in changes]

    # -- configuration -----------------------------------------------------------------------------------------

    def configure(self, configuration: Configuration, now: float, *, starting: bool) -> list[Effect]:
        previous, self.configuration = self.configuration, configuration
        services = configuration.virtual_servers
        self._names = {key: service.name for service in services for key in service.keys}

        # Checks come first, because the pools are initialised from their status.
        statuses = self._server_status(services, of_backup_block=False)
        of_backup_blocks = self._server_status(services, of_backup_block=True)
        repeats_early = Extension.REPEATED_CHECKS.is_allowed(configuration)
        cancelled = self.checks.configure(
            services, statuses, now, passing_backup_block=of_backup_blocks, repeats_early=repeats_early
        )
        effects: list[Effect] = [CancelProbe(key) for key in cancelled]
        if self._restored is not None:
            retries = dict(self._restored.retries)
            for key, result in self._restored.results:
                self.checks.restore(key, result, retries.get(key, 0), now)
        suspended = self._suspend(now)

        for service in changes(previous.virtual_servers, services).removed:
            effects += self._forward_effects(self.pools[service.name], self.pools[service.name].report_removal())
        old_pools, self.pools = self.pools, {}
        results = self._check_results()
        for service in services:
            effects += self._configure_pool(service, old_pools.get(service.name), results, now, starting=starting)
        self._in_slow_start &= self.pools.keys()
        self.retention.configure(self.pools)
        self._link_tests.configure(self.pools, self.checks)

        waiting, ready = self.initial_checks.configure(self.pools, self.checks.runners, old_pools)
        effects += _waiting_lines(_WAITING_LINE, (self.pools[name].service for name in waiting))
        remaining = self.pools.keys() & ready
        effects += _waiting_lines(_READY_LINE, (each for each in previous.virtual_servers if each.name in remaining))
        effects += self._apply_overrides(now)
        effects += self._configure_writers(now)
        if starting and configuration.global_defs.rs_init_notifies and self._restored is None:
            effects += self._initial_servers()
        self._restored = None
        return [*effects, *suspended, *self._tracked_states(previous, old_pools)]

    def _server_status(self, services: tuple[VirtualServer, ...], *, of_backup_block: bool) -> dict[tuple[str, Endpoint], bool]:
        """Return whether each known server passes the checks of a block, by the name that its service has after the reload."""
        by_identity = {pool.service.identity: pool for pool in self.pools.values()}
        statuses = {}
        for service in services:
            # By identity first: the services of a group are named by their position, and two may change places.
            pool = by_identity.get(service.identity) or self.pools.get(service.name)
            for endpoint, health in pool.servers.items() if pool is not None else ():
                if health.server.backup_block is not None or not of_backup_block:
                    statuses[service.name, endpoint] = not health.down_checks(of_backup_block=of_backup_block)
        return statuses

    def _configure_pool(
        self, service: VirtualServer, pool: PoolMachine | None, results: _CheckResults, now: float, *, starting: bool
    ) -> list[Effect]:
        down, check_weights = results.failing.get(service.name, {}), results.weights.get(service.name, {})
        causes = results.causes.get(service.name, {})
        if pool is not None:
            self.pools[service.name] = pool
            if pool.service == service:
                return []
            return self._forward_effects(pool, pool.reconfigure(service, down, now, check_weights, causes))
        reasons = [(endpoint, name, reason) for endpoint, names in down.items() for name, reason in names.items()]
        pool = self.pools[service.name] = PoolMachine(service, now, reasons, check_weights, causes)
        if overrides := {override.server: override for override in self.overrides if override.service == service.name}:
            for endpoint in pool.servers:
                if str(endpoint) in overrides:  # the effects are dropped: ``report_initial_state`` includes the overrides
                    pool.set_override(endpoint, overrides[str(endpoint)], now)
        if (restored := self._restored) is not None:
            runners = self.checks.runners
            checked = [server for server, name, _ in reasons if runners[CheckKey(service.name, server, name)].has_result]
            fail_open = [key.server for key in restored.may_fail_open if key.service == service.name]
            pool.choice = WriterChoice(restored.writers.get(service.name) if service.single_writer else None)
            pool.restore(checked, fail_open, now, had_quorum=service.name in restored.with_quorum)
        lines = [] if starting else [Log(f"Adding VS {service.label} on reload")]
        return [*lines, *self._forward_effects(pool, pool.report_initial_state())]

    def _check_results(self) -> _CheckResults:
        failing: Failing = {}
        causes: Causes = {}
        weights: Weights = {}
        for (service, endpoint, name), runner in self.checks.runners.items():
            if not runner.machine.up:
                failing.setdefault(service, {}).setdefault(endpoint, {})[name] = runner.down_reason
                restore_cause(runner)
                causes.setdefault(service, {}).setdefault(endpoint, {})[name] = runner.cause
            if runner.weight is not None:
                weights.setdefault(service, {}).setdefault(endpoint, {})[name] = runner.weight
        return _CheckResults(failing, causes, weights)

    def _tracked_states(self, previous: Configuration, old_pools: Mapping[str, PoolMachine]) -> list[Effect]:
        """Report the state of each service that VRRP tracks, if the tracking or the service is new."""
        tracked_before = tracked_services(previous)
        effects: list[Effect] = []
        for name in sorted(tracked_services(self.configuration)):
            pool = self.pools.get(name)
            if pool is not None and (name not in tracked_before or pool is not old_pools.get(name)):
                effects.append(ServiceFound(name, pool.is_serving))
        return effects

    def _initial_servers(self) -> list[Effect]:
        """Report the servers that are in service from the start (``rs_init_notifies``)."""
        return [
            ServerFound(pool.service.name, endpoint.formatted(pool.service.protocol))
            for pool in self.pools.values()
            for endpoint, health in pool.servers.items()
            if health.up
        ]

    # -- log lines, in keepalived's wording --------------------------------------------------------------------

    def _server_name(self, runner: CheckRunner) -> str:
        return runner.server.endpoint.formatted(self.pools[runner.key.service].service.protocol)

    def _status_lines(self, runner: CheckRunner, up: bool, reason: Reason | None) -> list[Effect]:
        server, attempt = self._server_name(runner), runner.check.attempt
        if up:
            return [Log(f"{attempt} to {server} success.")]
        pool = self.pools[runner.key.service]
        is_writer = runner.key.server == pool.choice.writer
        is_other_role = runner.cause is Cause.OTHER_ROLE and not is_writer
        health = pool.servers[runner.key.server]
        may_pass_other_block = health.awaits_first_result or not health.applies(runner.key.check)
        if is_other_role or may_pass_other_block:  # this failure is expected
            return [Log(f"{attempt} to {server} failed ({reason}).")]
        lines: list[Effect] = [ProblemLog(f"{attempt} to {server} failed ({reason}).", kind=Kind.SERVERS_DOWN)]
        if retry := runner.machine.timing.retry:
            tries = f"{retry} {'retry' if retry == 1 else 'retries'}"
            text = f"Check on service {server} for VS {pool.service.label} failed after {tries}."
            lines.append(ProblemLog(text, kind=Kind.SERVERS_DOWN))
        return lines

    def _failure_line(self, runner: CheckRunner, number: int, reason: Reason | None) -> list[Effect]:
        failed = f"{runner.check.name} on service {self._server_name(runner)} failed ({reason})"
        if runner.check.timing.log_all_failures:
            return [Log(f"{failed}, {number} in a row.")]
        return [Log(f"{failed}, retrying.")] if runner.machine.up and number == 1 else []


def _waiting_lines(line: str, services: Iterable[VirtualServer]) -> list[Effect]:
    return [Log(line.format(service.label)) for service in services if service.wait_for_checks]
