"""Lists the steps of a reload, for ``relevo plan`` before it and for ``relevo reload`` after it.

::

    add address 10.0.0.10/24 dev eth0
    remove address 10.0.0.9/24 dev eth0 (its clients lose it, unless another node takes it over)
    change priority V: 100 → 90

``rehearse_director`` and ``rehearse_balancer`` apply the new configuration to a copy, which decides with the same code as the
original. ``director_steps`` and ``balancer_steps`` turn the effects of a copy, or of the real reload, into steps. A new effect
appears in plans when it gets a ``case`` here; adverts and gratuitous ARP have none, as they follow from the states.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from typing import Any, Final, TypeVar

import msgspec

from relevo.machines.events import QuorumChanged
from relevo.model import Check, Configuration, Endpoint, ServiceKey, Trackers, TrackFile, TrackProcess, VrrpScript
from relevo.model.diff import Changes, changes
from relevo.model.plan import Do, Step
from relevo.model.table import (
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
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.checks import CheckKey
from relevo.node.balancer.effects import Effect as BalancerEffect
from relevo.node.balancer.inputs import UseConfiguration
from relevo.node.director.director import Director, assume_success
from relevo.node.director.effects import (
    AddAddress,
    AddLink,
    AddRoute,
    ClosePort,
    Effect,
    GroupChanged,
    InstanceChanged,
    OpenPort,
    PortSpec,
    RemoveAddress,
    RemoveLink,
    RemoveRoute,
)
from relevo.node.director.observation import Configure, SetAddress, World
from relevo.schedulers.moves import HASHING, moved_share

NamedTracker = TypeVar("NamedTracker", VrrpScript, TrackFile, TrackProcess)

LEAST_MOVE: Final = 0.0005
"""If a smaller share of a service's clients gets another server, the plan omits it: it would be shown as 0.0 %."""


# -- director -----------------------------------------------------------------------------------------------------------


class DirectorBefore:
    """What a director was before a reload: who is master, and with which priorities."""

    def __init__(self, director: Director) -> None:
        self.masters = {name for name, router in director.routers.items() if router.machine.has_addresses}
        self.priorities = {name: router.machine.priority for name, router in director.routers.items()}
        self.world = director.world


def rehearse_director(director: Director, reload: Configure, now: float) -> list[Step]:
    """Return the steps with which ``director`` would take a configuration. The director itself is not changed."""
    shared = {id(value): value for value in (director.world, director.configuration)}  # large, and never changed
    copy = deepcopy(director, shared)
    effects = assume_success(copy, copy.receive(reload, now), now)
    return director_steps(DirectorBefore(director), effects, copy)


def director_steps(before: DirectorBefore, effects: Sequence[Effect], director: Director) -> list[Step]:
    """Describe the ``effects`` of a reload; ``director`` is as it is afterwards."""
    added = {effect.address.address for effect in effects if isinstance(effect, AddAddress)}
    steps = list(filter(None, (_director_step(before, effect, added, director.world) for effect in effects)))
    for name, router in director.routers.items():
        former, present = before.priorities.get(name), router.machine.priority
        if former not in (None, present):  # a new instance has no former one
            steps.append(Step(Do.CHANGE_PRIORITY, name, f"{former} → {present}"))
    return steps


def _director_step(before: DirectorBefore, effect: Effect, added: set[str], world: World) -> Step | None:
    match effect:
        case OpenPort(router=name, spec=spec):
            return Step(Do.OPEN_SOCKET, name, _spec_text(spec))
        case ClosePort(router=name):
            return Step(Do.CLOSE_SOCKET, name)
        case AddLink(link=link):
            return Step(Do.ADD_LINK, link.name, f"{link.kind} on {link.base}")
        case RemoveLink(name=name):
            return Step(Do.REMOVE_LINK, name)
        case AddAddress(address=address):
            return Step(Do.ADD_ADDRESS, _address_text(address, (world, before.world)))
        case RemoveAddress(address=address):
            moves = address.address in added  # to another interface, or it gets another attribute
            breaks = "" if moves else "its clients lose it, unless another node takes it over"
            return Step(Do.REMOVE_ADDRESS, _address_text(address, (before.world, world)), "", breaks)
        case AddRoute(entry=entry):
            return Step(Do.ADD_ROUTE, str(entry))
        case RemoveRoute(entry=entry):
            return Step(Do.REMOVE_ROUTE, str(entry))
        case InstanceChanged(name=name, state=state, reason=reason):
            gives_up = name in before.masters and state != "MASTER"
            breaks = "no node is master until another takes over" if gives_up else ""
            return Step(Do.CHANGE_STATE, name, f"{state}: {reason}", breaks)
        case GroupChanged(name=name, state=state):
            return Step(Do.CHANGE_GROUP, name, state)
    return None


def _spec_text(spec: PortSpec) -> str:
    if spec.udp_port:
        return f"UDP port {spec.udp_port} at {spec.source}"
    to = f"multicast {spec.group}" if spec.group else "unicast"
    return f"{to} from {spec.source}" + (f" on {spec.link.name}" if spec.link is not None else "")


def _address_text(address: SetAddress, worlds: Iterable[World]) -> str:
    names = (link.name for world in worlds for link in world.links.values() if link.index == address.index)
    return f"{address.address}/{address.prefix_length} dev {next(names, f'index {address.index}')}"


# -- balancer -----------------------------------------------------------------------------------------------------------


class BalancerBefore:
    """What a balancer was before a reload: its checks, and the services that waited for them."""

    def __init__(self, balancer: Balancer) -> None:
        self.checks: Mapping[CheckKey, Check] = {key: runner.check for key, runner in balancer.services.checks.runners.items()}
        self.awaited = frozenset(balancer.services.first_round.awaited)


def rehearse_balancer(
    balancer: Balancer, configuration: Configuration, observed: Sequence[ServiceState], now: float, *, shared: bool
) -> list[Step]:
    """Return the steps with which ``balancer`` would take a configuration, for a plane with the ``observed`` table.

    It stays as it is. ``shared``: other programs may have services in the table.
    """
    copy = balancer.copy()
    before, effects = BalancerBefore(balancer), copy.receive(UseConfiguration(configuration), now)
    # What is due anyway, as after a change by ``relevo ipvsadm``, is not the reload's doing.
    due = set(balancer.table.copy(balancer.services).operations(observed, shared=shared))
    operations = [operation for operation in copy.table.operations(observed, shared=shared) if operation not in due]
    return balancer_steps(before, effects, operations, observed, copy)


def balancer_steps(
    before: BalancerBefore,
    effects: Iterable[BalancerEffect],
    operations: Sequence[Operation],
    observed: Sequence[ServiceState],
    balancer: Balancer,
) -> list[Step]:
    """Describe a reload: its ``effects``, and ``operations`` on the ``observed`` table; ``balancer`` is as it is afterwards."""
    steps = table_steps(operations, observed)
    for name in sorted(balancer.services.first_round.awaited.keys() - before.awaited):
        steps += [Step(Do.ADD_SERVICE, str(key), "after the first checks") for key in balancer.pools[name].service.keys]
    steps += _check_steps(before.checks, BalancerBefore(balancer).checks)
    for effect in effects:
        if isinstance(effect, QuorumChanged):
            change, breaks = ("gained", "") if effect.up else ("lost", "its servers get no clients any more")
            steps.append(Step(Do.CHANGE_QUORUM, effect.service, f"{change} with weight {effect.weight}", breaks))
    return steps


def _check_steps(before: Mapping[CheckKey, Check], after: Mapping[CheckKey, Check]) -> list[Step]:
    steps = [Step(Do.DELETE_CHECK, _check_text(key)) for key in before if key not in after]
    for key, check in after.items():
        if key not in before:
            steps.append(Step(Do.ADD_CHECK, _check_text(key)))
        elif before[key] != check:
            steps.append(Step(Do.EDIT_CHECK, _check_text(key), _changes(before[key], check)))
    return steps


def _check_text(key: CheckKey) -> str:
    service, endpoint, (kind, number) = key
    return f"{kind} of {endpoint} in {service}" + (f" (number {number + 1})" if number else "")


def table_steps(operations: Sequence[Operation], table: Iterable[ServiceState]) -> list[Step]:
    """Describe operations on an observed table."""
    observed = {state.service.key: state for state in table}
    touched = {operation.key for operation in operations if isinstance(operation, EditServer | DeleteServer)}
    servers = {key: {server.server.endpoint: server for server in observed[key].servers} for key in touched}
    steps: list[Step] = []
    for operation in operations:
        match operation:
            case AddService(service=service):
                steps.append(Step(Do.ADD_SERVICE, str(service.key), service.scheduler))
            case EditService(service=service):
                steps.append(Step(Do.EDIT_SERVICE, str(service.key), _changes(observed[service.key].service, service)))
            case DeleteService(key=key):
                broken = sum(map(_connections, observed[key].servers))
                steps.append(Step(Do.DELETE_SERVICE, str(key), "", _breaks(broken)))
            case AddServer(key=key, server=server):
                steps.append(Step(Do.ADD_SERVER, f"{server.endpoint} to {key}", f"weight {server.weight}"))
            case EditServer(key=key, server=server):
                former = servers[key][server.endpoint].server
                steps.append(Step(Do.EDIT_SERVER, f"{server.endpoint} of {key}", _changes(former, server)))
            case DeleteServer(key=key, endpoint=endpoint):
                broken = _connections(servers[key][endpoint])
                steps.append(Step(Do.DELETE_SERVER, f"{endpoint} of {key}", "", _breaks(broken)))
    return [*steps, *_rehash_steps(operations, observed)]


def _connections(server: ServerState) -> int:
    return server.active + server.inactive


def _breaks(connections: int) -> str:
    return f"{connections} connection{'s' * (connections != 1)}" if connections else ""


def _rehash_steps(operations: Sequence[Operation], observed: Mapping[ServiceKey, ServiceState]) -> Iterator[Step]:
    """Yield a step for each service with a hashing scheduler of which clients get another server."""
    by_service: dict[ServiceKey, list[Operation]] = {}
    for operation in operations:
        if isinstance(operation, AddServer | EditServer | DeleteServer) and operation.key in observed:
            by_service.setdefault(operation.key, []).append(operation)
    for key, of_servers in by_service.items():
        scheduler = observed[key].service.scheduler
        if scheduler in HASHING:
            before = [state.server for state in observed[key].servers]
            share = moved_share(scheduler, before, _servers_after(of_servers, before))
            if share >= LEAST_MOVE:
                yield Step(Do.EDIT_SERVICE, str(key), "hash table", f"about {share:.1%} of its clients get another server")


def _servers_after(operations: Iterable[Operation], before: Iterable[ServerEntry]) -> list[ServerEntry]:
    added, kept = [], {server.endpoint: server for server in before}
    for operation in operations:
        match operation:
            case AddServer(server=server):
                added.append(server)
            case EditServer(server=server):
                kept[server.endpoint] = server
            case DeleteServer(endpoint=endpoint):
                kept.pop(endpoint, None)
    return [*reversed(added), *kept.values()]  # an added one is at the head of the list, as in IPVS


# -- trackers -----------------------------------------------------------------------------------------------------------


def tracker_steps(former: Trackers, new: Trackers) -> list[Step]:
    """Return the trackers that a reload removes, adds and changes."""
    return [
        *_steps_of_keyword("vrrp_script", former.scripts, new.scripts),
        *_steps_of_keyword("track_file", former.files, new.files),
        *_steps_of_keyword("vrrp_track_process", former.processes, new.processes),
    ]


def _steps_of_keyword(keyword: str, former: Iterable[NamedTracker], new: Iterable[NamedTracker]) -> list[Step]:
    trackers: Changes[NamedTracker] = changes(former, new)
    return [
        *(Step(Do.DELETE_TRACKER, f"{keyword} {tracker.name}") for tracker in trackers.removed),
        *(Step(Do.ADD_TRACKER, f"{keyword} {tracker.name}") for tracker in trackers.added),
        *(Step(Do.EDIT_TRACKER, f"{keyword} {after.name}", _changes(before, after)) for before, after in trackers.changed),
    ]


# -- text ---------------------------------------------------------------------------------------------------------------


def _changes(before: msgspec.Struct, after: msgspec.Struct) -> str:
    return ", ".join(_changed_settings(before, after, ""))


def _changed_settings(before: Any, after: Any, name: str) -> Iterator[str]:
    """Yield each setting that differs, however deep it lies: ``urls path / → /health``."""
    if before == after:
        return
    if _is_block(before) and type(before) is type(after):
        for field in after.__struct_fields__:
            yield from _changed_settings(getattr(before, field), getattr(after, field), f"{name} {field}".lstrip())
    elif isinstance(before, tuple) and len(before) == len(after) and _is_block(before[0]):
        for number, pair in enumerate(zip(before, after, strict=True), 1):
            yield from _changed_settings(*pair, f"{name} {number}" if len(before) > 1 else name)
    else:
        yield f"{name} {_value(before)} → {_value(after)}"


def _is_block(value: Any) -> bool:
    return isinstance(value, msgspec.Struct) and not isinstance(value, Endpoint)


def _value(value: Any) -> str:
    match value:
        case None | "" | b"" | ():
            return "none"
        case bool():
            return "on" if value else "off"
        case float():
            return f"{value:g}"
        case bytes():
            return value.hex()
        case (int(first), int(last)):  # a range of status codes
            return f"{first}-{last}" if first != last else str(first)
        case tuple():
            return " ".join(map(_value, value))
        case _ if _is_block(value):
            return " ".join(_value(part) for part in msgspec.structs.astuple(value) if part)
    return str(value)
