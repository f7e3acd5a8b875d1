"""Describes operations on the table as steps, for the plan of a reload and for the report of a repair."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from relevo.model import Endpoint, ServiceKey
from relevo.model.config_diff import changed_settings
from relevo.model.port_ranges import equivalent_endpoints
from relevo.model.reload import Step, StepAction
from relevo.model.scheduling import Trait, has_trait
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    ServerEntry,
    ServerState,
    ServiceState,
)
from relevo.model.subject import Subject, SubjectKind
from relevo.node.balancer.problem_subjects import subject_of
from relevo.schedulers.remap_estimate import moved_share

MIN_MOVED_SHARE: Final = 0.0005
"""The plan omits a smaller share of remapped clients, because it would be shown as 0.0 %."""


def table_steps(operations: Sequence[Operation], table: Iterable[ServiceState]) -> Iterator[Step]:
    """Yield the steps. They are computed on demand, because comparing the hash tables of many services takes seconds.

    A deleted server or service breaks its connections. With a hashing scheduler, a change of the servers also sends some clients
    of the remaining servers elsewhere; their share is computed from the tables before and after.
    """
    observed = {state.service.key: state for state in table}
    touched = {operation.key for operation in operations if isinstance(operation, EditServer | DeleteServer)}
    servers = {key: {server.server.endpoint: server for server in observed[key].servers} for key in touched}
    after = _servers_of_successors(operations, observed)
    for operation in operations:
        match operation:
            case AddService(service=service):
                yield Step(StepAction.ADD_SERVICE, str(service.key), service.scheduler, subject=_subject(service.key))
            case EditService(service=service):
                settings = changed_settings(observed[service.key].service, service)
                yield Step(StepAction.EDIT_SERVICE, str(service.key), settings, subject=_subject(service.key))
            case DeleteService(key=key, successors=successors):
                ended = (state for state in observed[key].servers if not _is_inherited(state.server, operation, after))
                broken = sum(map(_connections, ended))
                detail = f"replaced by {successors[0]}" if successors else ""
                yield Step(StepAction.DELETE_SERVICE, str(key), detail, _breaks(broken), subject=_subject(key))
            case AddServer(key=key, server=server):
                yield Step(
                    StepAction.ADD_SERVER,
                    f"{server.endpoint} to {key}",
                    f"weight {server.weight}",
                    subject=_subject(key, server.endpoint),
                )
            case EditServer(key=key, server=server):
                previous = servers[key][server.endpoint].server
                yield Step(
                    StepAction.EDIT_SERVER,
                    f"{server.endpoint} of {key}",
                    changed_settings(previous, server),
                    subject=_subject(key, server.endpoint),
                )
            case DeleteServer(key=key, endpoint=endpoint):
                broken = _connections(servers[key][endpoint])
                yield Step(StepAction.DELETE_SERVER, f"{endpoint} of {key}", "", _breaks(broken), subject=_subject(key, endpoint))
    yield from _rehash_steps(operations, observed)


def _subject(key: ServiceKey, server: Endpoint | None = None) -> Subject:
    service = subject_of(key)
    return Subject(SubjectKind.SERVICE, service) if server is None else Subject(SubjectKind.SERVER, str(server), service)


def _servers_of_successors(
    operations: Sequence[Operation], observed: Mapping[ServiceKey, ServiceState]
) -> dict[ServiceKey, list[ServerEntry]]:
    """Return the servers, after the operations, of each service that takes over the ports of a deleted one."""
    changes: dict[ServiceKey, list[Operation]] = {
        key: [] for operation in operations if isinstance(operation, DeleteService) for key in operation.successors
    }
    for operation in operations:
        if isinstance(operation, AddServer | EditServer | DeleteServer) and operation.key in changes:
            changes[operation.key].append(operation)
    before = {key: [state.server for state in observed[key].servers] for key in changes.keys() & observed.keys()}
    return {key: _servers_after(its_changes, before.get(key, ())) for key, its_changes in changes.items()}


def _is_inherited(server: ServerEntry, deletion: DeleteService, servers: Mapping[ServiceKey, list[ServerEntry]]) -> bool:
    """Whether a server of a deleted service keeps its connections, because a successor has the same server."""
    return any(
        other.forwarding is server.forwarding and other.endpoint in equivalent_endpoints(server.endpoint, deletion.key, key)
        for key in deletion.successors
        for other in servers[key]
    )


def _connections(server: ServerState) -> int:
    return server.active + server.inactive


def _breaks(connections: int) -> str:
    return f"{connections} connection{'' if connections == 1 else 's'}" if connections else ""


def _rehash_steps(operations: Sequence[Operation], observed: Mapping[ServiceKey, ServiceState]) -> Iterator[Step]:
    """Yield a step for each service with a hashing scheduler in which some clients move to another server."""
    by_service: dict[ServiceKey, list[Operation]] = {}
    for operation in operations:
        if isinstance(operation, AddServer | EditServer | DeleteServer) and operation.key in observed:
            by_service.setdefault(operation.key, []).append(operation)
    for key, server_operations in by_service.items():
        scheduler = observed[key].service.scheduler
        if has_trait(scheduler, Trait.SOURCE_HASH):
            before = [state.server for state in observed[key].servers]
            share = moved_share(scheduler, before, _servers_after(server_operations, before))
            if share >= MIN_MOVED_SHARE:
                impact = f"about {share:.1%} of its clients move to another server"
                yield Step(StepAction.EDIT_SERVICE, str(key), "hash table", impact)


def _servers_after(operations: Iterable[Operation], before: Iterable[ServerEntry]) -> list[ServerEntry]:
    """Return the servers of a service after these operations, in the order of the data plane."""
    added: list[ServerEntry] = []
    kept = {server.endpoint: server for server in before}
    for operation in operations:
        match operation:
            case AddServer(server=server):
                added.append(server)
            case EditServer(server=server):
                kept[server.endpoint] = server
            case DeleteServer(endpoint=endpoint):
                kept.pop(endpoint, None)
    return [*reversed(added), *kept.values()]  # an added server is at the head of the list, as in IPVS
