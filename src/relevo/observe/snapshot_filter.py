"""Filters a snapshot by name, for ``relevo status NAME`` and ``/health?name=``, which report the health of the result.

The first step that matches anything determines the selection:

1. objects with that name: an instance, group, virtual server, real server or route
2. objects with that secondary name, such as an instance with that interface
3. objects whose name contains it as a substring
4. problems with that subject, such as "mails"

A selection includes its own problems and those of its dependencies: the data plane, the routing daemon and discovery sources.
Everything else that ``health_of`` evaluates is cleared, so any new field that it reads must be added to ``_emptied``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from relevo.model.active_problem import Condition
from relevo.model.endpoint import Endpoint
from relevo.model.problem_kinds import Kind
from relevo.observe.health import derived_problems
from relevo.observe.service_names import (
    Matcher,
    all_names,
    at_named_port,
    is_substring,
    matcher,
    names_of_director,
    names_of_route,
    names_of_server,
    names_of_service,
    names_of_sorry_server,
    names_of_unmanaged,
    secondary_names_of_instance,
    server_and_service,
)
from relevo.observe.snapshot import BgpSnapshot, MailSnapshot, ServiceSnapshot, Snapshot, WorkerSnapshot

SERVER_KINDS: Final = (Kind.SERVICE_DOWN, Kind.SERVICE_ON_SORRY_SERVER, Kind.SERVERS_DOWN)
PLANE_KINDS: Final = (Kind.PLANE_FAILED, Kind.PLANE_LIMITED)


def select(snapshot: Snapshot, subject: str, *, substrings: bool = True) -> Snapshot | None:
    """Return the snapshot for ``subject``, or ``None`` if nothing matches. With ``substrings``, partial names also match."""
    subject, of_service = server_and_service(subject)
    if of_service:
        service = select(snapshot, of_service, substrings=substrings)
        return None if service is None else select(service, subject, substrings=substrings)
    snapshot, exactly = at_named_port(snapshot, subject), matcher(subject)
    loosely = matcher(subject, is_substring) if substrings else exactly
    attempts = [(_by_primary_names, exactly), (_by_secondary_names, exactly)]
    if substrings:
        attempts.append((_by_primary_names, loosely))
    for narrow, matches in attempts:
        selected = narrow(snapshot, matches)
        if _has_anything(selected):
            return replace(selected, conditions=_conditions(snapshot, selected, matches))
    return _by_problems(snapshot, loosely)


def names_in_events(snapshot: Snapshot, subject: str) -> list[str]:
    """Return the names that events use for a subject. A member of a virtual server group is named after its group."""
    selected = select(snapshot, subject, substrings=False)
    if selected is None:
        return []
    names = [router.name for router in selected.director.instances] + [session.name for session in selected.director.sessions]
    for virtual in selected.balancer.services:
        if matcher(subject)(*names_of_service(virtual), *names_of_sorry_server(virtual)):
            names.append(virtual.name)
            continue
        for real in virtual.servers:  # events use the configured endpoint, which may have no port
            names += [f"{real.endpoint} of {virtual.name}", f"{Endpoint(real.address)} of {virtual.name}"]
    return names


def _emptied(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot with everything that ``health_of`` evaluates removed; every selection starts from this."""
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


def _by_primary_names(snapshot: Snapshot, matches: Matcher) -> Snapshot:
    """Select instances, groups with their members, virtual and real servers, and routes."""
    groups = tuple(group for group in snapshot.director.groups if matches(group.name))
    members = {name for group in groups for name in group.members}
    instances = tuple(router for router in snapshot.director.instances if router.name in members or matches(router.name))
    other_services = tuple(name for name in snapshot.balancer.other_services if matches(*names_of_unmanaged(name)))
    empty = _emptied(snapshot)
    return replace(
        empty,
        workers=_responsive_workers(snapshot) if other_services else (),
        director=replace(empty.director, instances=instances, groups=groups),
        balancer=replace(empty.balancer, services=tuple(_services(snapshot, matches)), other_services=other_services),
        bgp=replace(empty.bgp, routes=tuple(route for route in snapshot.bgp.routes if matches(*names_of_route(route)))),
    )


def _services(snapshot: Snapshot, matches: Matcher) -> Iterator[ServiceSnapshot]:
    """Yield matching virtual servers in full, and other virtual servers with only their matching real servers."""
    for virtual in snapshot.balancer.services:
        if matches(*names_of_service(virtual)):
            yield virtual
        elif servers := tuple(real for real in virtual.servers if matches(*names_of_server(real, virtual))):
            yield replace(virtual, servers=servers)


def _by_secondary_names(snapshot: Snapshot, matches: Matcher) -> Snapshot:
    """Select an instance by its address, interface or tracker, a service by its sorry server, a BFD session, or a peer."""
    vrrp, balancer = snapshot.director, snapshot.balancer
    empty = _emptied(snapshot)
    reachable = [peer for peer in balancer.directors if matches(*names_of_director(peer.name, peer.address))]
    unreachable = [peer for peer in balancer.silent_directors if matches(*names_of_director(peer.name, peer.address))]
    return replace(
        empty,
        workers=_responsive_workers(snapshot),
        director=replace(
            empty.director,
            instances=tuple(router for router in vrrp.instances if matches(*secondary_names_of_instance(router))),
            sessions=tuple(session for session in vrrp.sessions if matches(session.name, session.neighbour)),
        ),
        balancer=replace(
            empty.balancer,
            services=tuple(virtual for virtual in balancer.services if matches(*names_of_sorry_server(virtual))),
            directors=tuple(dict.fromkeys([balancer.directors[0], *reachable])) if reachable else (),  # the first is this node
            silent_directors=tuple(unreachable),
        ),
    )


def _by_problems(snapshot: Snapshot, matches: Matcher) -> Snapshot | None:
    """Select the conditions with a matching subject, and nothing else; ``None`` if there are none."""
    selected = replace(_emptied(snapshot), workers=snapshot.workers)
    selected = replace(selected, conditions=_conditions(snapshot, selected, matches))
    # The data of an unresponsive worker is missing, so the name may exist: report the unresponsive worker instead.
    is_derived = any(
        matches(condition.subject) or condition.kind is Kind.PROCESS_UNRESPONSIVE for condition in derived_problems(selected)
    )
    return selected if selected.conditions or is_derived else None


def _responsive_workers(snapshot: Snapshot) -> tuple[WorkerSnapshot, ...]:
    """A selection without instances, services or routes needs workers, or ``health_of`` reports that nothing is configured."""
    return tuple(worker for worker in snapshot.workers if worker.answered)


def _has_anything(snapshot: Snapshot) -> bool:
    vrrp, balancer = snapshot.director, snapshot.balancer
    peers = vrrp.sessions or balancer.directors or balancer.silent_directors
    return bool(vrrp.instances or balancer.services or balancer.other_services or snapshot.bgp.routes or peers)


def _conditions(whole: Snapshot, selected: Snapshot, matches: Matcher) -> tuple[Condition, ...]:
    """Return the problems that affect the selection but that ``health_of`` cannot derive from it."""
    derived = {(condition.kind, condition.subject) for condition in derived_problems(selected)}
    # A service is evaluated on the selected servers only. Other problems may depend on state outside the selection.
    hidden = [
        condition
        for condition in derived_problems(whole)
        if condition.kind not in SERVER_KINDS and (condition.kind, condition.subject) not in derived
    ]
    subjects = set(_subjects(selected))
    services = {virtual.name for virtual in selected.balancer.services}  # in log format

    def is_relevant(condition: Condition) -> bool:
        if condition.kind in PLANE_KINDS and selected.balancer.services:
            return True
        if condition.kind is Kind.ROUTES_FAIL and selected.bgp.routes:
            return True
        if condition.kind is Kind.SOURCE_UNUSABLE and condition.subject.rpartition(" of ")[2] in services:
            return True
        parts = condition.subject.split(" of ")  # a real server's script has the subject "SERVER of SERVICE"
        return matches(condition.subject) or not subjects.isdisjoint(parts)

    return tuple(filter(is_relevant, (*whole.conditions, *hidden)))


def _subjects(snapshot: Snapshot) -> Iterator[str]:
    """Yield the subjects that conditions of this snapshot's instances, services and routes may have."""
    yield from all_names(snapshot)
    for router in snapshot.director.instances:
        yield router.own_address
        yield from (f"address {address.partition('/')[0]}" for address in router.addresses)
        yield from (f"vrrp_script {tracker.name}" for tracker in router.trackers if tracker.kind == "script")
    for check in snapshot.balancer.checks:
        yield from (check.kind, f"{check.kind} {check.target}")
