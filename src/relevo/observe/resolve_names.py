"""The name resolver of all commands, the API, the dashboard and shell completion.

    resolve(snapshot, "web1 of shop")    a name, in any spelling of ``service_names``  ─▶  objects
    owned(snapshot, problem.owners)      subjects                                      ─▶  objects
    subjects_of(snapshot, resolved)      objects                                       ─▶  the subjects whose problems they have

A name can match several objects: an address matches every virtual server that uses it. The first step with a match decides:

1. primary names: of an instance, sync group, virtual server, real server or route
2. secondary names: the address, interface or tracker of an instance; a sorry server, BFD session or peer
3. substrings of primary names, if requested
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from relevo.model import service_names as names
from relevo.model.endpoint import Endpoint
from relevo.model.service_names import Matcher, NamedPort, is_same, is_substring, matcher
from relevo.model.snapshot import (
    BfdSnapshot,
    BgpRouteSnapshot,
    DirectorPeerSnapshot,
    GroupSnapshot,
    InstanceSnapshot,
    ServerSnapshot,
    ServiceSnapshot,
    Snapshot,
    UnreachableDirectorSnapshot,
)
from relevo.model.subject import Subject, SubjectKind, owners

if TYPE_CHECKING:
    from relevo.model.configuration import Configuration

Comparison = Callable[[str, str], bool]


class ServerOf(NamedTuple):
    """A real server in one virtual server."""

    service: ServiceSnapshot
    server: ServerSnapshot


class Resolved(msgspec.Struct, kw_only=True):
    """The objects of a snapshot that a name refers to. It is false if there are none."""

    instances: list[InstanceSnapshot] = []
    """Includes the members of the ``groups``."""
    groups: list[GroupSnapshot] = []
    sessions: list[BfdSnapshot] = []
    routes: list[BgpRouteSnapshot] = []
    peers: list[DirectorPeerSnapshot] = []
    unreachable_peers: list[UnreachableDirectorSnapshot] = []
    services: list[ServiceSnapshot] = []
    """The services that are named as a whole."""
    servers: list[ServerOf] = []
    sorry: list[ServiceSnapshot] = []
    """The services whose sorry server is named while it is not in the data plane."""
    unmanaged: list[str] = []
    """The services that are in the data plane but not in the configuration."""

    def __bool__(self) -> bool:
        return any(msgspec.structs.astuple(self))


# -- from names to objects --------------------------------------------------------------------------------------------


def resolve(snapshot: Snapshot, name: str, *, substrings: bool = False) -> Resolved:
    """Return the objects that have a name. ``SERVER of SERVICE`` names the server in that service only."""
    services = snapshot.balancer.services
    server, of_service = names.server_and_service(name)
    if of_service and (chosen := resolve_services(services, of_service, substrings=substrings)):
        if servers := ServerIndex(chosen).resolve(server):
            return Resolved(servers=servers)
        sorry = _with_sorry_server(chosen, matcher(server))
        return Resolved(sorry=sorry, servers=[] if sorry else ServerIndex(chosen).resolve(server, substrings=substrings))
    found = _by_primary_names(snapshot, name, is_same) or _by_secondary_names(snapshot, matcher(name))
    return found if found or not substrings else _by_primary_names(snapshot, name, is_substring)


def is_word(subject: str, name: str) -> bool:
    return is_substring(subject, name) and contains_word(names.normalise(name)[1], names.normalise(subject)[1])


def contains_word(text: str, word: str) -> bool:
    """Whether a word occurs other than as part of a longer name, address or port: ``VI_10`` does not contain ``VI_1``."""
    return re.search(rf"(?<![\w.-]){re.escape(word)}(?![\w-]|\.\w)", text) is not None


def resolve_services(services: Sequence[ServiceSnapshot], name: str, *, substrings: bool = False) -> list[ServiceSnapshot]:
    """Like ``resolve``, for an argument that can only be a virtual server."""
    found = _services(services, name, is_same)
    return found if found or not substrings else _services(services, name, is_substring)


class ServerIndex:
    """Like ``resolve``, for arguments that can only be real servers. One command may name hundreds among ten thousand."""

    def __init__(self, services: Sequence[ServiceSnapshot]) -> None:
        self._services = services
        self._by_host: dict[str, list[ServerOf]] = {}
        for server in _all_servers(services):
            real = server.server
            optional = (real.display_name.lower(), names.server_label(real).lower()) if real.display_name else ()
            for host in (real.address, *optional):
                self._by_host.setdefault(host, []).append(server)

    def resolve(self, name: str, *, substrings: bool = False) -> list[ServerOf]:
        name, of_service = names.server_and_service(name)
        if of_service:
            chosen = resolve_services(self._services, of_service, substrings=substrings)
            return ServerIndex(chosen).resolve(name, substrings=substrings)
        found = self.matching(name, is_same)
        return found if found or not substrings else self.matching(name, is_substring)

    def matching(self, name: str, compare: Comparison) -> list[ServerOf]:
        _, spelling = names.normalise(name)
        host = names.split_port(name)[0] or spelling
        candidates = self._by_host.get(host, ()) if compare is is_same else _all_servers(self._services)
        port, matches = NamedPort(name, self._services), matcher(name, compare)
        return [each for each in candidates if matches(*names.names_of_server(each.server, port.apply(each.service)))]


def _all_servers(services: Iterable[ServiceSnapshot]) -> Iterator[ServerOf]:
    return (ServerOf(virtual, real) for virtual in services for real in virtual.servers)


def _services(services: Sequence[ServiceSnapshot], name: str, compare: Comparison) -> list[ServiceSnapshot]:
    port, matches = NamedPort(name, services), matcher(name, compare)
    return [virtual for virtual in services if matches(*names.names_of_service(port.apply(virtual)))]


def _with_sorry_server(services: Iterable[ServiceSnapshot], matches: Matcher) -> list[ServiceSnapshot]:
    return [virtual for virtual in services if matches(*names.names_of_sorry_server(virtual))]


def _by_primary_names(snapshot: Snapshot, name: str, compare: Comparison) -> Resolved:
    vrrp, balancer, matches = snapshot.vrrp, snapshot.balancer, matcher(name, compare)
    groups = [group for group in vrrp.groups if matches(group.name)]
    members = {member for group in groups for member in group.members}
    return Resolved(
        instances=[router for router in vrrp.instances if router.name in members or matches(router.name)],
        groups=groups,
        routes=[route for route in snapshot.bgp.routes if matches(*names.names_of_route(route))],
        services=_services(balancer.services, name, compare),
        servers=ServerIndex(balancer.services).matching(name, compare),
        unmanaged=[other for other in balancer.other_services if matches(*names.names_of_unmanaged(other))],
    )


def _by_secondary_names(snapshot: Snapshot, matches: Matcher) -> Resolved:
    vrrp, balancer, unreachable = snapshot.vrrp, snapshot.balancer, snapshot.balancer.unreachable_directors
    return Resolved(
        instances=[router for router in vrrp.instances if matches(*names.secondary_names_of_instance(router))],
        sessions=[session for session in vrrp.sessions if matches(session.name, session.neighbour)],
        peers=[peer for peer in balancer.directors if matches(*names.names_of_director(peer.name, peer.address))],
        unreachable_peers=[peer for peer in unreachable if matches(*names.names_of_director(peer.name, peer.address))],
        sorry=_with_sorry_server(balancer.services, matches),
    )


def declared_services(configuration: Configuration) -> list[ServiceSnapshot]:
    """Return the configured services with their names but no state, for resolving names without the balancer process."""
    services: list[ServiceSnapshot] = []
    for service in configuration.virtual_servers:
        servers = tuple(
            ServerSnapshot(
                address=real.endpoint.address, port=real.endpoint.port, display_name=real.display_name,
                up=False, in_plane=False, weight=0, declared_weight=0, forwarding="", since_at=0.0,
            )
            for real in service.real_servers
        )  # fmt: skip
        services += (
            ServiceSnapshot(
                name=service.name, display_name=service.display_name, group=service.group, servers=servers,
                protocol=key.protocol.value, address=key.endpoint.address, port=key.endpoint.port, mark=key.mark,
                first_port=key.endpoint.port if key.last_port else 0, last_port=key.last_port,
                scheduler="", persistence_timeout_s=0, persistence_granularity=0,
                up=False, since_at=0.0, quorum=0, live_weight=0, uses_sorry_server=False,
            )
            for key in service.keys
        )  # fmt: skip
    return services


# -- between objects and subjects -------------------------------------------------------------------------------------


def subjects_of(snapshot: Snapshot, resolved: Resolved) -> set[Subject]:
    """Return the subjects of these objects and of their dependencies. A service includes its servers."""
    subjects = {*owners(SubjectKind.BFD, *(session.name for session in resolved.sessions))}
    subjects.update(owners(SubjectKind.ROUTE, *(route.prefix for route in resolved.routes)))
    for router in resolved.instances:
        subjects.update(_instance_subjects(router, snapshot.vrrp.groups))
    for peers in (resolved.peers, resolved.unreachable_peers):
        for peer in peers:
            subjects.update(_peer_subjects(peer))
    for virtual in (*resolved.services, *resolved.sorry):
        subjects.update(service_subjects(virtual))
    for server in (*resolved.servers, *_all_servers(resolved.services)):
        subjects.update(server_subjects(server), _check_subjects(server.server))
    return subjects


def owned(snapshot: Snapshot, subjects: Collection[Subject]) -> Resolved:
    """Return the objects that these subjects refer to. A script, check or address refers to the objects that use it."""
    vrrp, balancer, wanted = snapshot.vrrp, snapshot.balancer, set(subjects)

    def has_any(candidates: Iterable[Subject]) -> bool:
        return not wanted.isdisjoint(candidates)

    has_servers = any(subject.kind in (SubjectKind.SERVER, SubjectKind.CHECK, SubjectKind.BFD) for subject in wanted)
    servers = _all_servers(balancer.services) if has_servers else ()
    return Resolved(
        instances=[router for router in vrrp.instances if has_any(_instance_subjects(router, vrrp.groups))],
        groups=[group for group in vrrp.groups if Subject(SubjectKind.GROUP, group.name) in wanted],
        sessions=[session for session in vrrp.sessions if Subject(SubjectKind.BFD, session.name) in wanted],
        routes=[route for route in snapshot.bgp.routes if Subject(SubjectKind.ROUTE, route.prefix) in wanted],
        peers=[peer for peer in balancer.directors if has_any(_peer_subjects(peer))],
        unreachable_peers=[peer for peer in balancer.unreachable_directors if has_any(_peer_subjects(peer))],
        services=[virtual for virtual in balancer.services if has_any(service_subjects(virtual))],
        servers=[server for server in servers if has_any(server_subjects(server)) or has_any(_check_subjects(server.server))],
    )


def service_subjects(virtual: ServiceSnapshot) -> Iterator[Subject]:
    """Yield the subjects of a service's own address or mark, and of its pool, which the members of a group share."""
    yield Subject(SubjectKind.SERVICE, names.title(virtual))
    yield names.logged_subject(virtual.name)
    if virtual.mark:  # the data plane's counters do not name the IP version
        yield Subject(SubjectKind.SERVICE, f"mark {virtual.mark}")


def server_subjects(server: ServerOf) -> Iterator[Subject]:
    """Yield the subjects of a real server. Its configured endpoint, which events use, may have no port."""
    pool = names.display_name(server.service.name)
    for endpoint in (server.server.endpoint, str(Endpoint(server.server.address))):
        yield Subject(SubjectKind.SERVER, endpoint, pool)
        yield Subject(SubjectKind.SERVER, endpoint)


def _check_subjects(real: ServerSnapshot) -> Iterator[Subject]:
    for check in real.checks:
        yield from owners(SubjectKind.CHECK, check.kind, f"{check.kind} {check.target}")
        if check.kind == "BFD_CHECK":
            yield Subject(SubjectKind.BFD, check.target)


def _instance_subjects(router: InstanceSnapshot, groups: Iterable[GroupSnapshot]) -> Iterator[Subject]:
    yield Subject(SubjectKind.INSTANCE, router.name)
    yield from owners(SubjectKind.GROUP, *(group.name for group in groups if router.name in group.members))
    yield from owners(SubjectKind.ADDRESS, router.own_address, *(address.partition("/")[0] for address in router.addresses))
    for kind in (SubjectKind.SCRIPT, SubjectKind.BFD):
        yield from owners(kind, *(tracker.name for tracker in router.trackers if tracker.kind == kind))


def _peer_subjects(peer: DirectorPeerSnapshot | UnreachableDirectorSnapshot) -> Iterable[Subject]:
    return owners(SubjectKind.PEER, *filter(None, (peer.name, peer.address)))


class SubjectNames:
    """The optional ``name`` of each virtual and real server of a snapshot, or of a list of services."""

    def __init__(self, source: Snapshot | Iterable[ServiceSnapshot] = ()) -> None:
        self._names: dict[Subject, str] = {}
        for virtual in source.balancer.services if isinstance(source, Snapshot) else source:
            if virtual.display_name:
                self._add(service_subjects(virtual), virtual.display_name)
            for real in virtual.servers:
                if real.display_name:
                    # The data plane names a group member by its address, and gives its port to a server that has none.
                    endpoints = (real.endpoint, str(Endpoint(real.address, real.port or virtual.port)))
                    in_plane = (Subject(SubjectKind.SERVER, endpoint, names.title(virtual)) for endpoint in endpoints)
                    self._add((*in_plane, *server_subjects(ServerOf(virtual, real))), real.display_name)

    def _add(self, subjects: Iterable[Subject], name: str) -> None:
        for subject in subjects:
            self._names.setdefault(subject, name)

    def of(self, subject: Subject) -> str:
        """Return the name of a subject; empty if it has none."""
        return self._names.get(subject, "")

    def label(self, subject: Subject) -> str:
        """Return the text of a subject with its names: ``web1 (10.0.0.1:80) of shop (TCP 192.0.2.80:80)``."""
        if not subject.service:
            return names.labelled(self.of(subject), str(subject))
        return f"{names.labelled(self.of(subject), subject.name)} of {self.label(Subject(SubjectKind.SERVICE, subject.service))}"
