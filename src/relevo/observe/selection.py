"""The part of a snapshot that somebody asks for by name.

``relevo status NAME`` and ``/health?name=`` judge what remains. So what is wrong with anything else goes,
and what the named thing depends on stays: the data plane of a service, and a process that does not say what it has.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from relevo.model.condition import Condition
from relevo.model.endpoint import Endpoint
from relevo.model.problems import Kind
from relevo.observe.explain import (
    all_names,
    is_named,
    names_in_router,
    names_of_director,
    names_of_other,
    names_of_server,
    names_of_service,
    names_of_sorry_server,
)
from relevo.observe.names import is_part, is_same, server_and_service
from relevo.observe.snapshot import BgpSnapshot, MailSnapshot, ServiceSnapshot, Snapshot
from relevo.observe.verdict import shown

IsMeant = Callable[..., bool]
"""Takes the names of one thing, and says whether the subject is one of them."""

OF_SERVERS: Final = (Kind.SERVICE_DOWN, Kind.SERVICE_ON_SORRY_SERVER, Kind.SERVERS_DOWN)
OF_PLANE: Final = (Kind.PLANE_FAILED, Kind.PLANE_LIMITED)


def select(snapshot: Snapshot, subject: str, *, parts: bool = True) -> Snapshot | None:
    """Return a snapshot with what ``subject`` names alone: whole names first, else parts of names; ``None`` if nothing has it."""
    subject, of_service = server_and_service(subject)
    if of_service:
        service = select(snapshot, of_service, parts=parts)
        return None if service is None else select(service, subject, parts=parts)
    attempts = [(is_same, _select), (is_same, _select_around)]
    if parts:
        attempts.append((is_part, _select))
    for match, selection in attempts:
        is_meant = partial(is_named, match, subject)
        selected = selection(snapshot, is_meant)
        if selected.balancer.other_services:  # alone, it would look like an empty file
            selected = replace(selected, workers=tuple(worker for worker in snapshot.workers if worker.answered))
        if _has_anything(selected):
            return replace(selected, conditions=_conditions(snapshot, selected, is_meant))
    # The subject of a problem is a name too: "mails", a file. Without its workers the rest would look like an empty file.
    selected = replace(selected, workers=snapshot.workers)
    selected = replace(selected, conditions=_conditions(snapshot, selected, is_meant))
    # What a silent worker has is missing in the snapshot: that nothing has this name is not known then.
    named = any(is_meant(condition.subject) or condition.kind is Kind.PROCESS_SILENT for condition in shown(selected))
    return selected if selected.conditions or named else None


def _has_anything(snapshot: Snapshot) -> bool:
    director, balancer = snapshot.director, snapshot.balancer
    peers = director.sessions or balancer.directors or balancer.silent_directors
    return bool(director.instances or balancer.services or balancer.other_services or snapshot.bgp.routes or peers)


def _conditions(whole: Snapshot, selected: Snapshot, is_meant: IsMeant) -> tuple[Condition, ...]:
    """Return the conditions of what is selected, or named itself, as far as the selected state does not show them."""
    routers, services = selected.director.instances, selected.balancer.services
    names = {
        *all_names(selected),
        *(f"vrrp_script {tracker.name}" for router in routers for tracker in router.trackers if tracker.kind == "script"),
        *(f"address {address.partition('/')[0]}" for router in routers for address in router.addresses),
        *(router.own_address for router in routers),
    }
    for check in (check for virtual in services for real in virtual.servers for check in real.checks):
        names |= {check.kind, f"{check.kind} {check.target}"}
    evident = {(condition.kind, condition.subject) for condition in shown(selected)}
    # A service is judged by the servers that are selected; the rest may depend on what the selection has lost.
    hidden = [
        condition
        for condition in shown(whole)
        if condition.kind not in OF_SERVERS and (condition.kind, condition.subject) not in evident
    ]

    def concerns(condition: Condition) -> bool:
        if condition.kind in OF_PLANE and selected.balancer.services:
            return True
        parts = condition.subject.split(" of ")  # that of a real server's script is "SERVER of SERVICE"
        return is_meant(condition.subject) or not names.isdisjoint(parts)

    return tuple(condition for condition in (*whole.conditions, *hidden) if concerns(condition))


def names_in_events(snapshot: Snapshot, subject: str) -> list[str]:
    """Return the names that events have for what a subject names: those of a member of a group are its group's."""
    selected = select(snapshot, subject, parts=False)
    if selected is None:
        return []
    names = [router.name for router in selected.director.instances] + [session.name for session in selected.director.sessions]
    for virtual in selected.balancer.services:
        if is_named(is_same, subject, *names_of_service(virtual), *names_of_sorry_server(virtual)):
            names.append(virtual.name)
        else:
            for real in virtual.servers:
                # Events have a server as the file does, which may be without a port.
                names += [f"{real.endpoint} of {virtual.name}", f"{Endpoint(real.address)} of {virtual.name}"]
    return names


def _select_around(snapshot: Snapshot, is_meant: IsMeant) -> Snapshot:
    """Select what has an address or a tracker of that name, a session, or a director."""
    director, balancer = snapshot.director, snapshot.balancer
    nothing = _select(snapshot, lambda *_: False)
    heard = [peer for peer in balancer.directors if is_meant(*names_of_director(peer.name, peer.address))]
    return replace(
        nothing,
        workers=tuple(worker for worker in snapshot.workers if worker.answered),  # or a director alone looks like an empty file
        director=replace(
            nothing.director,
            instances=tuple(router for router in director.instances if is_meant(*names_in_router(router))),
            sessions=tuple(session for session in director.sessions if is_meant(session.name, session.neighbour)),
        ),
        balancer=replace(
            nothing.balancer,
            services=tuple(virtual for virtual in balancer.services if is_meant(*names_of_sorry_server(virtual))),
            directors=tuple(dict.fromkeys([balancer.directors[0], *heard])) if heard else (),  # the first is this node
            silent_directors=tuple(
                peer for peer in balancer.silent_directors if is_meant(*names_of_director(peer.name, peer.address))
            ),
        ),
    )


def _select(snapshot: Snapshot, is_meant: IsMeant) -> Snapshot:
    """Select the instances, groups, services and routes of that name. Every other field that ``verdict`` judges is emptied."""
    groups = tuple(group for group in snapshot.director.groups if is_meant(group.name))
    members = {name for group in groups for name in group.members}
    instances = tuple(router for router in snapshot.director.instances if router.name in members or is_meant(router.name))
    services = tuple(part for virtual in snapshot.balancer.services if (part := _service(virtual, is_meant)) is not None)
    routes = tuple(route for route in snapshot.bgp.routes if is_meant(route.prefix, route.prefix.split("/")[0]))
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
            other_services=tuple(name for name in snapshot.balancer.other_services if is_meant(*names_of_other(name))),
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


def _service(virtual: ServiceSnapshot, is_meant: IsMeant) -> ServiceSnapshot | None:
    """Return a virtual server that is meant, or that has servers which are: then with these alone."""
    if is_meant(*names_of_service(virtual)):
        return virtual
    servers = tuple(real for real in virtual.servers if is_meant(*names_of_server(real, virtual)))
    return replace(virtual, servers=servers) if servers else None
