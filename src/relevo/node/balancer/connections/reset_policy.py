"""Decides which connections are reset when their server is removed from the table.

    removed    the server has no entry in the table
    retained   it is removed, but its connections are kept, and continue if it returns (``ConnectionRetention``)
    ended      it is removed, and both ends of its connections are reset, even if they are idle (``ServerEndings``)

The connections of any other removed server get the default of the data plane: IPVS drops their packets, and the others
reset them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from relevo.fsm.check import Result
from relevo.fsm.pool import PoolMachine
from relevo.fsm.pool_entries import at_port
from relevo.fsm.server_health import ServerHealth
from relevo.model import Endpoint, Protocol, ServerMode, ServiceKey
from relevo.model.checks import DatabaseCheck
from relevo.model.ended_connections import EndedServers
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import check_names
from relevo.model.server_states import Failure
from relevo.model.service_table import DeleteServer, Operation, RetainedServers, ServerEntry, ServerKey, ServiceState
from relevo.node.balancer.checks.schedule_checks import CheckRunner
from relevo.node.balancer.inputs import CheckKey

LINK_FAILURES: Final = frozenset((Failure.TIMEOUT, Failure.UNREACHABLE, Failure.LOCAL_ERROR))
"""The failures that a broken link can also cause. A failed script is excluded: it may mean that a database is no longer the
primary, and clients must not keep writing to it for another round of checks.
"""


class FailedProbe(msgspec.Struct):
    """The last failed probe of a server whose connections are retained."""

    at: float
    may_be_link: bool


class Outage(msgspec.Struct):
    """The servers of a pool whose connections are retained, and the latest probe results of its other servers."""

    failed: dict[Endpoint, FailedProbe] = {}
    passed_at: float = 0.0
    """When a server that accepts connections last passed a probe."""
    changed_at: float = 0.0
    """When a server last went down or came up. The link state may have changed at that time."""


class ConnectionRetention:
    """Decides which servers are retained after failed checks have removed them.

    Resetting a connection helps the client only if another server takes over and the failed server stays down. When the link to
    all servers is down, they fail one by one and recover one by one, and TCP survives that without help. A server is therefore
    retained until it is clear that the server itself has failed::

        the server                its check reports           it is retained
        responds, but fails       refused, status, script     until another server or a sorry server is available
        does not respond          timeout, unreachable        until it fails again, and another server has passed in between

    With ``reset_connections on``, ``link_tests`` gets the results for the second row sooner.

    A server that starts as down (``alpha``) may have connections from a previous daemon, so it is retained until a check fails.
    So are the sorry servers and the backup servers, while a server that replaces them is only assumed to be up.
    A server that an administrator removes is never retained.
    """

    def __init__(self) -> None:
        self._outages: dict[str, Outage] = {}  # by service name

    def record_result(self, pool: PoolMachine, key: CheckKey, result: Result, now: float, *, was_up: bool) -> bool:
        """Process a result after the pool has; return whether it ends the retention. ``was_up`` is the check's previous state."""
        if result.passed and not self._outages:  # nearly every probe
            return False
        health, outage = pool.servers[key.server], self._outages.get(key.service)
        has_just_failed = was_up and health.failing.keys() == {key.check}
        if has_just_failed:
            outage = self._outages.setdefault(key.service, Outage())
            outage.failed[key.server] = FailedProbe(now, result.failure in LINK_FAILURES)
        if outage is None:
            return False
        if result.passed is not was_up:
            outage.changed_at = now
        if result.passed:
            if health.live_weight:
                outage.passed_at = now
            if health.passes:
                self.release(key.service, key.server)
            return False
        first_failing_check = next(iter(health.failing), None)  # of several failing checks, only this one counts rounds
        last_failure = outage.failed.get(key.server)
        if last_failure is None or key.check != first_failing_check:
            return False
        link_has_worked = outage.changed_at <= last_failure.at < outage.passed_at  # since this server's previous failure
        if link_has_worked:
            self.release(key.service, key.server)
            return True
        last_failure.at, last_failure.may_be_link = now, result.failure in LINK_FAILURES
        return False

    def configure(self, pools: Mapping[str, PoolMachine]) -> None:
        """Forget the servers that a reload has removed, and those whose failing checks it has removed."""
        for name, outage in list(self._outages.items()):
            servers = pools[name].servers if name in pools else {}
            for endpoint in [endpoint for endpoint in outage.failed if endpoint not in servers or servers[endpoint].passes]:
                self.release(name, endpoint)

    def release(self, service: str, server: Endpoint) -> None:
        """End the retention of a server, if it has one."""
        if service not in self._outages:
            return
        failed = self._outages[service].failed
        failed.pop(server, None)
        if not failed:
            del self._outages[service]

    def retained(self, pools: Mapping[str, PoolMachine], runners: Mapping[CheckKey, CheckRunner]) -> RetainedServers:
        return frozenset(
            (key, at_port(endpoint, key))
            for name, pool in pools.items()
            if not pool.service.single_writer  # a former writer must not receive further writes
            for endpoint in _retained_in_pool(pool, self._outages.get(name), runners)
            for key in pool.service.keys
            if key.protocol is Protocol.TCP  # datagrams can move to another server without loss
        )


def _retained_in_pool(pool: PoolMachine, outage: Outage | None, runners: Mapping[CheckKey, CheckRunner]) -> list[Endpoint]:
    retained = [
        endpoint for endpoint, health in pool.servers.items() if health.failing and _only_started_as_down(pool, endpoint, runners)
    ]
    if outage is not None:
        has_alternative = pool.live_weight() or pool.uses_sorry or pool.uses_backups
        retained += [
            endpoint for endpoint, last_failure in outage.failed.items() if last_failure.may_be_link or not has_alternative
        ]
    retained = [endpoint for endpoint in retained if not pool.servers[endpoint].in_maintenance]
    # The sorry server and the backup servers also replace servers that have not failed yet, or have recovered before the others.
    if retained and (pool.uses_sorry or pool.uses_backups):
        retained += [endpoint for endpoint, health in pool.servers.items() if health.up]
    sorry_servers = _sorry_servers(pool)
    if (sorry_servers or pool.has_backups) and _assumes_a_server_is_up(pool, runners):
        retained += sorry_servers
        retained += [endpoint for endpoint, health in pool.servers.items() if health.up and not health.in_maintenance]
    return retained


def _sorry_servers(pool: PoolMachine) -> list[Endpoint]:
    servers = (pool.service.sorry_server, *(block.sorry_server for block in pool.service.blocks))
    return [server for server in servers if server is not None]


def _assumes_a_server_is_up(pool: PoolMachine, runners: Mapping[CheckKey, CheckRunner]) -> bool:
    """Whether a server is up although one of its checks has had no result."""
    for endpoint, health in pool.servers.items():
        for name, _ in check_names(health.server) if health.up else ():
            runner = runners.get(CheckKey(pool.service.name, endpoint, name))
            if runner is not None and runner.machine.last is None:
                return True
    return False


def _only_started_as_down(pool: PoolMachine, server: Endpoint, runners: Mapping[CheckKey, CheckRunner]) -> bool:
    """Whether none of the checks that keep a server down has had a result yet."""
    failing = (runners.get(CheckKey(pool.service.name, server, check)) for check in pool.servers[server].failing)
    return all(runner is not None and runner.machine.last is None for runner in failing)


class ServerEndings:
    """Decides when a removed server ends.

    Unless it is retained, it ends if it is in maintenance, or if ``reset_connections`` applies to it (``_ends_when_removed``).

    Ending a server with its deletion would not suffice. It may have been removed long before it enters maintenance, before its
    retention ends, or before this node takes over its VIP, and then no operation is due.

    Invariant: a server ends once for each removal, and never before the batch that deletes its entry.
    """

    def __init__(self) -> None:
        self._to_end: dict[ServerKey, ServerEntry] = {}  # as of the last ``update``, including those that have ended
        self._due: dict[ServerKey, ServerEntry] = {}  # those of them that are removed, and have not ended yet
        self._awaited: dict[ServerKey, ReasonKind] = {}  # the events for which the other servers wait
        self._previously_awaited: dict[ServerKey, ReasonKind] = {}
        self._retained: dict[ServiceKey, list[ServerEntry]] = {}  # the servers that wait for the end of their retention

    def update(
        self,
        pools: Iterable[PoolMachine],
        observed: Sequence[ServiceState],
        retained: RetainedServers,
        applies_to: Callable[[ServiceKey], bool],
    ) -> None:
        """Begin a round on the ``observed`` table. ``applies_to`` selects the services by the location of their VIP."""
        table = {state.service.key: state for state in observed}
        ended = self._to_end.keys() - self._due.keys()
        self._previously_awaited = self._awaited
        self._to_end, self._due, self._awaited = {}, {}, {}
        previously_retained, self._retained = self._retained, {}
        for pool in pools:
            for key, entry, is_present in _servers_to_end(pool, table, previously_retained):
                server = key, entry.endpoint
                if server in retained:
                    self._awaited[server] = ReasonKind.RETENTION_ENDED
                    self._retained.setdefault(key, []).append(entry)
                elif not applies_to(key):
                    self._awaited[server] = ReasonKind.VIP_TAKEN_OVER
                else:
                    self._to_end[server] = entry
                    if not is_present and server not in ended:
                        self._due[server] = entry

    def ending_with(self, operations: Iterable[Operation]) -> dict[ServerKey, str]:
        """Return the servers that will end with these operations, each with the kind of event that it has waited for, if any."""
        servers = (*self._due, *self._deleted_by(operations))
        return {server: self._previously_awaited.get(server, "") for server in servers}

    def take(self, operations: Iterable[Operation], retained: RetainedServers) -> EndedServers:
        """Return the servers that end with these operations. Those in ``retained`` wait for a later call."""
        for server in self._deleted_by(operations):
            self._due[server] = self._to_end[server]
        return {server: self._due.pop(server) for server in self._due.keys() - retained}

    def _deleted_by(self, operations: Iterable[Operation]) -> Iterator[ServerKey]:
        deleted = ((operation.key, operation.endpoint) for operation in operations if isinstance(operation, DeleteServer))
        return (server for server in deleted if server in self._to_end)


def _servers_to_end(
    pool: PoolMachine, table: dict[ServiceKey, ServiceState], previously_retained: Mapping[ServiceKey, list[ServerEntry]]
) -> Iterator[tuple[ServiceKey, ServerEntry, bool]]:
    """Yield the service and entry of each server that ends once it is removed, and whether the table still has its entry."""
    servers = [health.server for health in pool.servers.values() if _ends_when_removed(pool, health)]
    if not servers and not _ends_any_entry(pool):
        return
    for desired in pool.desired():
        key = desired.service.key
        if key.protocol is not Protocol.TCP and not key.mark:
            continue
        present = {each.server.endpoint: each.server for each in table[key].servers} if key in table else {}
        entries = {}
        for server in servers:
            endpoint = at_port(server.endpoint, key)
            entries[endpoint] = ServerEntry(endpoint=endpoint, forwarding=server.forwarding, tunnel=server.tunnel)
        if _ends_any_entry(pool):
            entries.update({entry.endpoint: entry for entry in previously_retained.get(key, ())})
            entries.update(present)
        for endpoint in entries.keys() - {entry.endpoint for entry in desired.servers}:
            yield key, entries[endpoint], endpoint in present


def _ends_any_entry(pool: PoolMachine) -> bool:
    """Whether servers that the pool does not have end too: the sorry server, and those that a reload or discovery removes."""
    return pool.service.single_writer or pool.service.reset_connections is True


def _ends_when_removed(pool: PoolMachine, health: ServerHealth) -> bool:
    if health.in_maintenance:
        return True
    if pool.service.reset_connections is not None:
        return pool.service.reset_connections
    # The default depends on features that keepalived does not have, so a failed check ends no server of a keepalived file.
    if pool.service.single_writer or pool.has_backups:
        return True
    if health.up:  # the sorry server may replace it
        return False
    return any(isinstance(check, DatabaseCheck) for check in health.server.checks)


def end_reason(pool: PoolMachine, server: Endpoint, health: ServerHealth | None) -> Reason | None:
    """Return why a removed server ends; ``None`` if it does not. ``health`` is ``None`` if the pool does not have the server."""
    if health is None:
        if not _ends_any_entry(pool):
            return None
        sorry = pool.service.sorry_server
        is_sorry = sorry is not None and sorry.address == server.address and sorry.port in (0, server.port)
        return Reason(ReasonKind.STANDS_BY if is_sorry else ReasonKind.REMOVED)
    if not _ends_when_removed(pool, health):
        return None
    if health.in_maintenance:
        return Reason(ReasonKind.OVERRIDDEN, (ServerMode.MAINT.value,))
    if not health.up:
        return Reason(ReasonKind.CHECKS_DOWN, (", ".join(sorted({check.kind for check in health.failing})),))
    return pool.replaced_reason(health.server)
