"""Filters a snapshot by a name, for ``relevo status NAME`` and ``/health?name=``, which judge the result.

The result has the named instances, services and routes with their conditions, and the conditions of what they depend on: the data
plane, the routing daemon, sources of servers, and a worker that does not answer. A field that ``verdict`` newly reads must be
emptied in ``_select``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from relevo.model.condition import Condition
from relevo.model.endpoint import Endpoint
from relevo.model.problems import Kind
from relevo.observe.names import (
    all_names,
    is_named,
    is_part,
    is_same,
    names_in_router,
    names_of_director,
    names_of_other,
    names_of_server,
    names_of_service,
    names_of_sorry_server,
    server_and_service,
)
from relevo.observe.snapshot import BgpSnapshot, MailSnapshot, ServiceSnapshot, Snapshot
from relevo.observe.verdict import shown

Matcher = Callable[..., bool]
"""Takes all names of an instance, a service or the like, and returns whether the subject is one of them."""

OF_SERVERS: Final = (Kind.SERVICE_DOWN, Kind.SERVICE_ON_SORRY_SERVER, Kind.SERVERS_DOWN)
OF_PLANE: Final = (Kind.PLANE_FAILED, Kind.PLANE_LIMITED)


def select(snapshot: Snapshot, subject: str, *, parts: bool = True) -> Snapshot | None:
    """Return the snapshot of ``subject``, or ``None`` if it names nothing. With ``parts``, a substring is tried last."""
    subject, of_service = server_and_service(subject)
    if of_service:
        service = select(snapshot, of_service, parts=parts)
        return None if service is None else select(service, subject, parts=parts)
    attempts = [(is_same, _select), (is_same, _select_by_secondary_names)]
    if parts:
        attempts.append((is_part, _select))
    for match, selection in attempts:
        matches = partial(is_named, match, subject)
        selected = selection(snapshot, matches)
        if selected.balancer.other_services:  # alone, it would look like an empty file
            selected = replace(selected, workers=tuple(worker for worker in snapshot.workers if worker.answered))
        if _has_anything(selected):
            return replace(selected, conditions=_conditions(snapshot, selected, matches))
    # The subject of a problem is a name too: "mails", a file. Without its workers the rest would look like an empty file.
    selected = replace(selected, workers=snapshot.workers)
    selected = replace(selected, conditions=_conditions(snapshot, selected, matches))
    # What a silent worker has is missing in the snapshot: that nothing has this name is not known then.
    named = any(matches(condition.subject) or condition.kind is Kind.PROCESS_SILENT for condition in shown(selected))
    return selected if selected.conditions or named else None


def names_in_events(snapshot: Snapshot, subject: str) -> list[str]:
    """Return the names that events have for what a subject names: those of a member of a group are its group's."""
    selected = select(snapshot, subject, parts=False)
    if selected is None:
        return []
    names = [router.name for router in selected.director.instances] + [session.name for session in selected.director.sessions]
    for virtual in selected.balancer.services:
        if is_named(is_same, subject, *names_of_service(virtual), *names_of_sorry_server(virtual)):
            names.append(virtual.name)
            continue
        for real in virtual.servers:  # events have a server as the file does, which may be without a port
            names += [f"{real.endpoint} of {virtual.name}", f"{Endpoint(real.address)} of {virtual.name}"]
    return names


def _select(snapshot: Snapshot, matches: Matcher) -> Snapshot:
    """Select the instances, groups, services and routes of that name. Every other field that ``verdict`` judges is emptied."""
    groups = tuple(group for group in snapshot.director.groups if matches(group.name))
    members = {name for group in groups for name in group.members}
    instances = tuple(router for router in snapshot.director.instances if router.name in members or matches(router.name))
    services = tuple(_services(snapshot, matches))
    routes = tuple(route for route in snapshot.bgp.routes if matches(route.prefix, route.prefix.split("/")[0]))
    return replace(
        snapshot,
        reload_error="",
        state_error="",
        workers=(),
        director=replace(snapshot.director, instances=instances, groups=groups, sessions=(), missing_peers=()),
        balancer=replace(
            snapshot.balancer,
            plane="",
            services=services,
            other_services=tuple(name for name in snapshot.balancer.other_services if matches(*names_of_other(name))),
            plane_error="",
            plane_attachments=(),
            plane_lacks=(),
            packets={},
            sync=None,
            directors=(),
            silent_directors=(),
            certificates=(),
        ),
        bgp=BgpSnapshot(daemon=snapshot.bgp.daemon, neighbours=snapshot.bgp.neighbours, routes=routes),
        sources=(),
        mail=MailSnapshot(),
        webhook=MailSnapshot(),
        web_certificate=None,
        conditions=(),
    )


def _services(snapshot: Snapshot, matches: Matcher) -> Iterator[ServiceSnapshot]:
    """Yield the virtual servers that match whole, and the others with their matching real servers alone."""
    for virtual in snapshot.balancer.services:
        if matches(*names_of_service(virtual)):
            yield virtual
        elif servers := tuple(real for real in virtual.servers if matches(*names_of_server(real, virtual))):
            yield replace(virtual, servers=servers)


def _select_by_secondary_names(snapshot: Snapshot, matches: Matcher) -> Snapshot:
    """Select an instance by its address, interface or tracker; a service by its sorry server; a BFD session; a director."""
    director, balancer = snapshot.director, snapshot.balancer
    nothing = _select(snapshot, lambda *_: False)
    heard = [peer for peer in balancer.directors if matches(*names_of_director(peer.name, peer.address))]
    silent = [peer for peer in balancer.silent_directors if matches(*names_of_director(peer.name, peer.address))]
    return replace(
        nothing,
        workers=tuple(worker for worker in snapshot.workers if worker.answered),  # or a director alone looks like an empty file
        director=replace(
            nothing.director,
            instances=tuple(router for router in director.instances if matches(*names_in_router(router))),
            sessions=tuple(session for session in director.sessions if matches(session.name, session.neighbour)),
        ),
        balancer=replace(
            nothing.balancer,
            services=tuple(virtual for virtual in balancer.services if matches(*names_of_sorry_server(virtual))),
            directors=tuple(dict.fromkeys([balancer.directors[0], *heard])) if heard else (),  # the first is this node
            silent_directors=tuple(silent),
        ),
    )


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
