"""Decides which servers' connections end on purpose, so that both ends are reset even if they are idle.

The connections of a server end if it has no entry in the table, they are not retained, and one of these applies:

- The server is in maintenance.
- Its service has ``single_writer``, a backup server or a database check.

keepalived has none of these features, so a file that it accepts never qualifies by a failed check. Only the node that has the
VIP ends connections: those of a backup node are copies, which the master may still be forwarding. The exception
is the backup's own clients, which IPVS balances there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from relevo.fsm.pool import PoolMachine
from relevo.fsm.pool_entries import at_port
from relevo.model import Protocol, RealServer, ServiceKey
from relevo.model.checks import DatabaseCheck
from relevo.model.ended_connections import EndedServers
from relevo.model.service_table import DeleteServer, Operation, RetainedServers, ServerEntry, ServerKey, ServiceState
from relevo.node.balancer.service_pools import Services


class ServerEndings:
    """Reports each server once: with the operation that deletes it or, if it is already absent, when it begins to qualify."""

    def __init__(self) -> None:
        self._qualified: EndedServers = {}
        self._absent: dict[ServerKey, ServerEntry] = {}  # qualified, not in the table, and not reported yet

    def update(
        self,
        services: Services,
        observed: Sequence[ServiceState],
        retained: RetainedServers,
        is_active: Callable[[ServiceKey], bool],
    ) -> None:
        """Begin a reconciliation of the ``observed`` table. ``is_active`` is false for a service whose VIP is on another node."""
        table = {state.service.key: state for state in observed}
        qualified = {}
        absent = {}
        for name, pool in services.pools.items():
            if services.is_starting(name):
                continue
            for key, entry, is_present in _unwanted_servers(pool, table):
                server = key, entry.endpoint
                if server in retained or not is_active(key):
                    continue
                qualified[server] = entry
                is_reported = server in self._qualified and server not in self._absent
                if not is_present and not is_reported:
                    absent[server] = entry
        self._qualified = qualified
        self._absent = absent

    @property
    def has_absent(self) -> bool:
        return bool(self._absent)

    def take(self, operations: Iterable[Operation], retained: RetainedServers) -> EndedServers:
        """Return the servers whose connections end with these operations. Those in ``retained`` wait for a later call."""
        for operation in operations:
            if isinstance(operation, DeleteServer) and (server := (operation.key, operation.endpoint)) in self._qualified:
                self._absent[server] = self._qualified[server]
        return {server: self._absent.pop(server) for server in self._absent.keys() - retained}


def _unwanted_servers(pool: PoolMachine, table: dict[ServiceKey, ServiceState]) -> Iterator[tuple[ServiceKey, ServerEntry, bool]]:
    """Yield the service and entry of each server that qualifies and must have no entry, and whether the table still has one."""
    servers = _candidates(pool)
    if not servers and not pool.service.single_writer:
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
        if pool.service.single_writer:  # a reload or discovery may have removed the former writer from the pool
            entries.update(present)
        for endpoint in entries.keys() - {entry.endpoint for entry in desired.servers}:
            yield key, entries[endpoint], endpoint in present


def _candidates(pool: PoolMachine) -> list[RealServer]:
    states = pool.servers.values()
    if pool.service.single_writer or any(health.server.backup for health in states):
        return [health.server for health in states]
    down = (health for health in states if not health.up)
    return [health.server for health in down if health.in_maintenance or _is_database(health.server)]


def _is_database(server: RealServer) -> bool:
    return any(isinstance(check, DatabaseCheck) for check in server.checks)
