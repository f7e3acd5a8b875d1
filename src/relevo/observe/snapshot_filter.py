"""Filters a snapshot by a name, for ``relevo status NAME`` and ``/health?name=``, which judge the result.

The first of these that finds something is the selection:

1. whatever has the name: an instance, a group, a virtual or real server, a route
2. whatever has the name in it, such as an instance its interface
3. whatever has a name of which it is a part
4. the problems that have it for their subject, such as "mails"

A selection has its own conditions, and those of what it depends on: the data plane, the routing daemon, sources of servers. All
else that ``verdict`` judges is emptied, so a field that ``verdict`` newly reads must be added to ``_emptied``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from relevo.model.condition import Condition
from relevo.model.endpoint import Endpoint
from relevo.model.problems import Kind
from relevo.observe.health import shown
from relevo.observe.service_names import (
    Matcher,
    all_names,
    is_part,
    matcher,
    names_in_router,
    names_of_director,
    names_of_other,
    names_of_route,
    names_of_server,
    names_of_service,
    names_of_sorry_server,
    server_and_service,
)
from relevo.observe.snapshot import BgpSnapshot, MailSnapshot, ServiceSnapshot, Snapshot, WorkerSnapshot

OF_SERVERS: Final = (Kind.SERVICE_DOWN, Kind.SERVICE_ON_SORRY_SERVER, Kind.SERVERS_DOWN)
OF_PLANE: Final = (Kind.PLANE_FAILED, Kind.PLANE_LIMITED)


def select(snapshot: Snapshot, subject: str, *, parts: bool = True) -> Snapshot | None:
    """Return the snapshot of ``subject``, or ``None`` if it names nothing. With ``parts``, a substring of a name counts too."""
    subject, of_service = server_and_service(subject)
    if of_service:
        service = select(snapshot, of_service, parts=parts)
        return None if service is None else select(service, subject, parts=parts)
    exactly = matcher(subject)
    loosely = matcher(subject, is_part) if parts else exactly
    attempts = [(_by_own_names, exactly), (_by_secondary_names, exactly)]
    if parts:
        attempts.append((_by_own_names, loosely))
    for narrow, matches in attempts:
        selected = narrow(snapshot, matches)
        if _has_anything(selected):
            return replace(selected, conditions=_conditions(snapshot, selected, matches))
    return _by_problems(snapshot, loosely)


def names_in_events(snapshot: Snapshot, subject: str) -> list[str]:
    """Return the names under which events tell of a subject. A member of a virtual server group has the name of its group."""
    selected = select(snapshot, subject, parts=False)
    if selected is None:
        return []
    names = [router.name for router in selected.director.instances] + [session.name for session in selected.director.sessions]
    for virtual in selected.balancer.services:
        if matcher(subject)(*names_of_service(virtual), *names_of_sorry_server(virtual)):
            names.append(virtual.name)
            continue
        for real in virtual.servers:  # events have a server as the file does, which may be without a port
            names += [f"{real.endpoint} of {virtual.name}", f"{Endpoint(real.address)} of {virtual.name}"]
    return names


def _emptied(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot without anything that ``verdict`` judges: what every selection begins with."""
    return replace(
        snapshot,
        reload_error="",
        state_error="",
        workers=(),
        director=replace(snapshot.director, instances=(), groups=(), sessions=(), missing_peers=()),
        balancer=replace(
            snapshot.balancer,
            plane="",
            services=(),
            other_services=(),
            plane_error="",
            plane_attachments=(),
            plane_lacks=(),
            packets={},
            sync=None,
            directors=(),
            silent_directors=(),
            certificates=(),
        ),
        bgp=BgpSnapshot(daemon=snapshot.bgp.daemon, neighbours=snapshot.bgp.neighbours),
        sources=(),
        mail=MailSnapshot(),
        webhook=MailSnapshot(),
        web_certificate=None,
        conditions=(),
    )


def _by_own_names(snapshot: Snapshot, matches: Matcher) -> Snapshot:
    """Select instances, groups with their members, virtual and real servers, and routes."""
    groups = tuple(group for group in snapshot.director.groups if matches(group.name))
    members = {name for group in groups for name in group.members}
    instances = tuple(router for router in snapshot.director.instances if router.name in members or matches(router.name))
    other_services = tuple(name for name in snapshot.balancer.other_services if matches(*names_of_other(name)))
    empty = _emptied(snapshot)
    return replace(
        empty,
        workers=_answering_workers(snapshot) if other_services else (),
        director=replace(empty.director, instances=instances, groups=groups),
        balancer=replace(empty.balancer, services=tuple(_services(snapshot, matches)), other_services=other_services),
        bgp=replace(empty.bgp, routes=tuple(route for route in snapshot.bgp.routes if matches(*names_of_route(route)))),
    )


def _services(snapshot: Snapshot, matches: Matcher) -> Iterator[ServiceSnapshot]:
    """Yield the virtual servers that match whole, and the others with their matching real servers alone."""
    for virtual in snapshot.balancer.services:
        if matches(*names_of_service(virtual)):
            yield virtual
        elif servers := tuple(real for real in virtual.servers if matches(*names_of_server(real, virtual))):
            yield replace(virtual, servers=servers)


def _by_secondary_names(snapshot: Snapshot, matches: Matcher) -> Snapshot:
    """Select an instance by its address, interface or tracker; a service by its sorry server; a BFD session; a director."""
    director, balancer = snapshot.director, snapshot.balancer
    empty = _emptied(snapshot)
    heard = [peer for peer in balancer.directors if matches(*names_of_director(peer.name, peer.address))]
    silent = [peer for peer in balancer.silent_directors if matches(*names_of_director(peer.name, peer.address))]
    return replace(
        empty,
        workers=_answering_workers(snapshot),
        director=replace(
            empty.director,
            instances=tuple(router for router in director.instances if matches(*names_in_router(router))),
            sessions=tuple(session for session in director.sessions if matches(session.name, session.neighbour)),
        ),
        balancer=replace(
            empty.balancer,
            services=tuple(virtual for virtual in balancer.services if matches(*names_of_sorry_server(virtual))),
            directors=tuple(dict.fromkeys([balancer.directors[0], *heard])) if heard else (),  # the first is this node
            silent_directors=tuple(silent),
        ),
    )


def _by_problems(snapshot: Snapshot, matches: Matcher) -> Snapshot | None:
    """Select the conditions with a matching subject, and nothing else; ``None`` if there are none."""
    selected = replace(_emptied(snapshot), workers=snapshot.workers)
    selected = replace(selected, conditions=_conditions(snapshot, selected, matches))
    # The snapshot lacks all that a silent worker has. Whether the name exists is not known then, and the silence is the answer.
    is_derived = any(matches(condition.subject) or condition.kind is Kind.PROCESS_SILENT for condition in shown(selected))
    return selected if selected.conditions or is_derived else None


def _answering_workers(snapshot: Snapshot) -> tuple[WorkerSnapshot, ...]:
    """A selection without instances, services and routes needs workers, or ``verdict`` says that nothing is configured."""
    return tuple(worker for worker in snapshot.workers if worker.answered)


def _has_anything(snapshot: Snapshot) -> bool:
    director, balancer = snapshot.director, snapshot.balancer
    peers = director.sessions or balancer.directors or balancer.silent_directors
    return bool(director.instances or balancer.services or balancer.other_services or snapshot.bgp.routes or peers)


def _conditions(whole: Snapshot, selected: Snapshot, matches: Matcher) -> tuple[Condition, ...]:
    """Return the conditions that concern the selection, and that ``verdict`` could not derive from it."""
    derived = {(condition.kind, condition.subject) for condition in shown(selected)}
    # A service is judged by the servers that are selected; other conditions may depend on state that the selection lacks.
    hidden = [
        condition
        for condition in shown(whole)
        if condition.kind not in OF_SERVERS and (condition.kind, condition.subject) not in derived
    ]
    subjects = set(_subjects(selected))
    services = {virtual.name for virtual in selected.balancer.services}  # as the log spells them

    def concerns(condition: Condition) -> bool:
        if condition.kind in OF_PLANE and selected.balancer.services:
            return True
        if condition.kind is Kind.ROUTES_FAIL and selected.bgp.routes:
            return True
        if condition.kind is Kind.SOURCE_UNUSABLE and condition.subject.rpartition(" of ")[2] in services:
            return True
        parts = condition.subject.split(" of ")  # that of a real server's script is "SERVER of SERVICE"
        return matches(condition.subject) or not subjects.isdisjoint(parts)

    return tuple(filter(concerns, (*whole.conditions, *hidden)))


def _subjects(snapshot: Snapshot) -> Iterator[str]:
    """Yield the subjects that conditions of this snapshot's instances, services and routes may have."""
    yield from all_names(snapshot)
    for router in snapshot.director.instances:
        yield router.own_address
        yield from (f"address {address.partition('/')[0]}" for address in router.addresses)
        yield from (f"vrrp_script {tracker.name}" for tracker in router.trackers if tracker.kind == "script")
    for check in snapshot.balancer.checks:
        yield from (check.kind, f"{check.kind} {check.target}")
