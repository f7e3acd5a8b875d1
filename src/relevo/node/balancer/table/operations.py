"""Computes the operations that turn the data plane's observed table into the desired one, and the order of their batches.

::

    observed   192.0.2.1:80 → A, B    192.0.2.2:80 → C
    desired    192.0.2.1:80 → B, C
    operations delete 192.0.2.2:80, delete A, add C to 192.0.2.1:80
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping, Sequence, Set
from functools import partial
from typing import Final

from relevo.fsm.pool import PoolMachine
from relevo.model import Endpoint, ServiceKey
from relevo.model.port_ranges import KeyIndex
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    Desired,
    EditServer,
    EditService,
    Operation,
    ServerEntry,
    ServiceState,
)

BATCH_COST: Final = 2000
"""The size of a batch, in operations. A data plane applies this many in about 0.1 s."""
MAGLEV_COST: Final = 1500
"""The cost of building one ``mh`` table, in operations."""


def key_of(operation: Operation) -> ServiceKey:
    return operation.service.key if isinstance(operation, AddService | EditService) else operation.key


def reconcile(desired: Iterable[Desired], observed: Iterable[ServiceState]) -> list[Operation]:
    """Return the operations from ``observed`` to ``desired``.

    Removals come first, so that a server's address can move to another service. Servers are added in the declared order; the data
    plane then lists the newest first. A service whose ports move to another one is removed last, so that they are always served.
    """
    wanted = {item.service.key: item for item in desired}
    present = {state.service.key: state for state in observed}
    removals = _removals([key for key in present if key not in wanted], wanted.keys(), present.keys())
    operations: list[Operation] = [removal for removal in removals if not removal.successors]
    for key, item in wanted.items():
        state = present.get(key)
        changes = _servers(key, item.servers, [server.server for server in state.servers] if state else [])
        if state is None:
            changes.insert(0, AddService(item.service))
        elif set(item.service.scheduler_flags) < set(state.service.scheduler_flags):
            changes.append(EditService(item.service))  # a drained server needs the fallback flag until it has its weight again
        elif state.service != item.service:
            changes.insert(0, EditService(item.service))
        operations += changes
    return operations + [removal for removal in removals if removal.successors]


def _removals(removed: list[ServiceKey], wanted: Set[ServiceKey], present: Set[ServiceKey]) -> list[DeleteService]:
    """Return the deletion of each removed service, with the services that take over its ports; the largest share first."""
    if not removed:
        return []
    # A single-port service that was already inside a removed range takes over nothing.
    index = KeyIndex(key for key in wanted if key.last_port or key not in present)
    return [
        DeleteService(key, tuple(sorted(index.overlapping(key), key=partial(_shared_ports, key), reverse=True)))
        for key in removed
    ]


def _shared_ports(one: ServiceKey, other: ServiceKey) -> int:
    return min(one.ports.stop, other.ports.stop) - max(one.ports.start, other.ports.start)


def _servers(key: ServiceKey, wanted: tuple[ServerEntry, ...], observed: list[ServerEntry]) -> list[Operation]:
    present = {server.endpoint: server for server in observed}
    kept = {server.endpoint for server in wanted}
    operations: list[Operation] = [DeleteServer(key, endpoint) for endpoint in present if endpoint not in kept]
    for server in wanted:
        if server.endpoint not in present:
            operations.append(AddServer(key, server))
        elif present[server.endpoint] != server:
            operations.append(EditServer(key, server))
    return operations


class _Priority(enum.IntEnum):
    FAILED_SERVER = 0
    FREES_SPACE = 1
    OTHER = 2


class OperationBatches:
    """Divides the operations of one reconciliation, which may take several rounds, into batches.

    A reload of 10,000 services keeps a data plane busy for seconds. In one call, it would keep a server that fails meanwhile in
    the table for as long. The table is therefore read again as soon as a pool changes, and the removal goes first::

        round 1   [add service A] [add service B] … [add service Z]    a server of service W fails while A is added
        round 2   [delete the server of W] [add service B] … [add service Z]

    The operations of one service stay in one batch, so that its clients never see a partly changed pool.
    """

    def __init__(self) -> None:
        self._refused: dict[Operation, str] = {}  # by the data plane, with the reasons; later rounds do not repeat them
        self._round = 0
        self._due_since: dict[tuple[ServiceKey, _Priority], int] = {}  # the round in which a service's change first appeared

    def divide(
        self,
        operations: Sequence[Operation],
        observed: Iterable[ServiceState],
        pools: Iterable[PoolMachine],
        oversized: Mapping[ServiceKey, str],
    ) -> list[list[Operation]]:
        """Return the batches of a round, the most urgent first. Of an ``oversized`` service, only failed servers are changed."""
        if not operations:
            return []
        pool_of = {key: pool for pool in pools for key in pool.service.keys}
        due = [
            operation
            for operation in operations
            if operation not in self._refused
            and (not _blocking_reason(operation, oversized) or _removes_failed(operation, pool_of))
        ]
        groups = _groups(due, pool_of)
        server_counts = {state.service.key: len(state.servers) for state in observed}
        costs = {key: _cost(group, pool_of, server_counts) for key, group in groups.items()}
        if sum(costs.values()) <= BATCH_COST:
            return [due] if due else []

        # Within a priority, the newest change comes first: the older ones are the backlog of a large change.
        self._round += 1
        priorities = {key: _priority(group, pool_of) for key, group in groups.items()}
        self._due_since = {item: self._due_since.get(item, self._round) for item in priorities.items()}
        batches: list[list[Operation]] = []
        cost = BATCH_COST
        for key in sorted(groups, key=lambda key: (priorities[key], -self._due_since[key, priorities[key]], costs[key])):
            if cost + costs[key] > BATCH_COST:
                batches.append([])
                cost = 0
            batches[-1] += groups[key]
            cost += costs[key]
        return batches

    def record(self, refused: Iterable[tuple[Operation, str]]) -> None:
        """Record the operations of a batch that the data plane has rejected, with the reasons."""
        self._refused.update(refused)

    def retry_refused(self) -> None:
        """Include the rejected operations in the next round."""
        self._refused.clear()

    def rejections(self, operations: Sequence[Operation], oversized: Mapping[ServiceKey, str]) -> list[tuple[Operation, str]]:
        """Return the operations of a round that were rejected or whose service is ``oversized``, with the reasons."""
        if not (self._refused or oversized):
            return []
        reasons = (
            (operation, self._refused.get(operation) or _blocking_reason(operation, oversized)) for operation in operations
        )
        return [(operation, reason) for operation, reason in reasons if reason]


def _blocking_reason(operation: Operation, oversized: Mapping[ServiceKey, str]) -> str:
    """Return why the operation's service, or one that replaces it, does not fit into the data plane; empty if it fits."""
    if not oversized:
        return ""
    keys = operation.successors if isinstance(operation, DeleteService) else (key_of(operation),)
    return next((oversized[key] for key in keys if key in oversized), "")


def _groups(operations: Sequence[Operation], pools: Mapping[ServiceKey, PoolMachine]) -> dict[ServiceKey, list[Operation]]:
    """Group operations by service. A deleted service and the services that inherit its connections form one group.

    So do the members of a ``single_writer`` group, which must change their writer together.
    """
    first_members = ((key, pool.service.keys[0]) for key, pool in pools.items() if pool.service.single_writer)
    parents = {key: first for key, first in first_members if key != first}

    def root(key: ServiceKey) -> ServiceKey:
        while key in parents:
            key = parents[key]
        return key

    for operation in operations:
        if isinstance(operation, DeleteService):
            for key in (operation.key, *operation.successors[1:]) if operation.successors else ():
                if root(key) != root(operation.successors[0]):
                    parents[root(key)] = root(operation.successors[0])
    groups: dict[ServiceKey, list[Operation]] = {}
    for operation in operations:
        groups.setdefault(root(key_of(operation)), []).append(operation)
    return groups


def _cost(group: Sequence[Operation], pools: Mapping[ServiceKey, PoolMachine], server_counts: Mapping[ServiceKey, int]) -> int:
    deleted = sum(server_counts[operation.key] for operation in group if isinstance(operation, DeleteService))
    tables = sum(key in pools and pools[key].service.scheduler == "mh" for key in set(map(key_of, group)))
    return len(group) + deleted + tables * MAGLEV_COST


def _priority(group: Sequence[Operation], pools: Mapping[ServiceKey, PoolMachine]) -> _Priority:
    if any(_removes_failed(operation, pools) for operation in group):
        return _Priority.FAILED_SERVER
    added = sum(isinstance(operation, AddService | AddServer) for operation in group)
    deleted = sum(isinstance(operation, DeleteService | DeleteServer) for operation in group)
    return _Priority.FREES_SPACE if deleted > added else _Priority.OTHER


def _removes_failed(operation: Operation, pools: Mapping[ServiceKey, PoolMachine]) -> bool:
    """Whether an operation takes a server out of service that is still configured, so that the cause is not a reload."""
    if isinstance(operation, DeleteServer):
        endpoint = operation.endpoint
    elif isinstance(operation, EditServer) and not operation.server.weight:
        endpoint = operation.server.endpoint
    else:
        return False
    servers = pools[operation.key].servers
    return endpoint in servers or Endpoint(endpoint.address) in servers  # a server without a port has that of its service
