"""Filters a snapshot and its events by name, for ``relevo status NAME``, ``relevo events NAME`` and ``/health?name=``.

A selection contains the objects that ``resolve`` finds, or else the problems that have the name as their subject, such as
"mails". It includes the problems that its objects own, and those of the data plane and the routing daemon if it depends on them.
Everything else that ``health_of`` evaluates is cleared, so any new field that it reads must be added to ``_emptied``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind
from relevo.model.service_names import Matcher, at_named_port, display_name, is_same, is_substring, matcher, server_and_service
from relevo.model.snapshot import BgpSnapshot, MailSnapshot, ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.model.subject import Subject, SubjectKind
from relevo.observe.event_history import Event, EventKind
from relevo.observe.health import PLANE_KINDS, derived_problems, problem_label
from relevo.observe.resolve_names import Comparison, Resolved, SubjectNames, is_word, resolve, service_subjects, subjects_of

SERVER_KINDS: Final = (Kind.SERVICE_DOWN, Kind.SERVICE_ON_SORRY_SERVER, Kind.SERVICE_ON_BACKUP_SERVERS, Kind.SERVERS_DOWN)


def select(snapshot: Snapshot, name: str, *, substrings: bool = True) -> Snapshot | None:
    """Return the snapshot for ``name``, or ``None`` if nothing matches. With ``substrings``, partial names also match."""
    snapshot = at_named_port(snapshot, name)
    if resolved := resolve(snapshot, name, substrings=substrings):
        selected = _narrowed(snapshot, resolved)
        return replace(selected, raised_problems=_problems(snapshot, selected, resolved, matcher(name)))
    return _by_problems(snapshot, matcher(name, is_substring if substrings else is_same))


def _emptied(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot with everything that ``health_of`` evaluates removed; every selection starts from this."""
    return replace(
        snapshot,
        reload_error="",
        state_error="",
        workers=(),
        vrrp=replace(snapshot.vrrp, instances=(), groups=(), sessions=(), missing_peers=(), static_not_set=()),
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
            unreachable_directors=(),
            certificates=(),
        ),
        bgp=BgpSnapshot(daemon=snapshot.bgp.daemon, neighbours=snapshot.bgp.neighbours),
        sources=(),
        mail=MailSnapshot(),
        webhook=MailSnapshot(),
        web_certificate=None,
        raised_problems=(),
    )


def _narrowed(snapshot: Snapshot, resolved: Resolved) -> Snapshot:
    """Return the snapshot with only these objects."""
    empty, peers = _emptied(snapshot), resolved.peers
    return replace(
        empty,
        # Without workers, ``health_of`` would report that nothing is configured for a selection such as a peer.
        workers=tuple(worker for worker in snapshot.workers if worker.answered),
        vrrp=replace(
            empty.vrrp, instances=tuple(resolved.instances), groups=tuple(resolved.groups), sessions=tuple(resolved.sessions)
        ),
        balancer=replace(
            empty.balancer,
            services=_services(snapshot, resolved),
            other_services=tuple(resolved.unmanaged),
            directors=tuple(dict.fromkeys([snapshot.balancer.directors[0], *peers])) if peers else (),  # the first is this node
            unreachable_directors=tuple(resolved.unreachable_peers),
        ),
        bgp=replace(empty.bgp, routes=tuple(resolved.routes)),
    )


def _services(snapshot: Snapshot, resolved: Resolved) -> tuple[ServiceSnapshot, ...]:
    """Return the named virtual servers in full, and other virtual servers with only their named real servers."""
    whole = set(map(id, (*resolved.services, *resolved.sorry)))
    servers: dict[int, list[ServerSnapshot]] = {}
    for virtual, real in resolved.servers:
        servers.setdefault(id(virtual), []).append(real)
    return tuple(
        virtual if id(virtual) in whole else replace(virtual, servers=tuple(servers[id(virtual)]))
        for virtual in snapshot.balancer.services
        if id(virtual) in whole or id(virtual) in servers
    )


def _by_problems(snapshot: Snapshot, matches: Matcher) -> Snapshot | None:
    """Select the problems with a matching subject, and nothing else; ``None`` if there are none."""
    selected = replace(_emptied(snapshot), workers=snapshot.workers)
    selected = replace(selected, raised_problems=_problems(snapshot, selected, Resolved(), matches))
    # The data of an unresponsive worker is missing, so the name may exist: report the unresponsive worker instead.
    is_derived = any(
        matches(problem.subject) or problem.kind is Kind.PROCESS_UNRESPONSIVE for problem in derived_problems(selected)
    )
    return selected if selected.raised_problems or is_derived else None


def _problems(whole: Snapshot, selected: Snapshot, resolved: Resolved, matches: Matcher) -> tuple[Problem, ...]:
    """Return the problems that affect the selection but that ``health_of`` cannot derive from it."""
    derived = {(problem.kind, problem.subject): problem for problem in derived_problems(selected)}

    def is_hidden(problem: Problem) -> bool:
        """Whether a problem or its level depends on state outside the selection, such as a peer that has taken over."""
        own = derived.get((problem.kind, problem.subject))
        return own is None or (own.reason == problem.reason and own.level is not problem.level)

    # A service is evaluated on the selected servers only.
    hidden = [problem for problem in derived_problems(whole) if problem.kind not in SERVER_KINDS and is_hidden(problem)]
    subjects = subjects_of(whole, resolved)
    subjects.update(subject for virtual in selected.balancer.services for subject in service_subjects(virtual))
    # A problem without owners is matched by its subject.
    texts = {text for subject in subjects for text in (str(subject), subject.name)}

    def is_relevant(problem: Problem) -> bool:
        if problem.kind in PLANE_KINDS and selected.balancer.services:
            return True
        if problem.kind is Kind.ROUTES_FAIL and selected.bgp.routes:
            return True
        # A unicast peer is known only from its problems.
        peers = (owner.name for owner in problem.owners if owner.kind is SubjectKind.PEER)
        is_owned = not subjects.isdisjoint(problem.owners) if problem.owners else problem.subject in texts
        return is_owned or matches(problem.subject, *peers)

    return tuple(filter(is_relevant, (*whole.raised_problems, *hidden)))


# -- events -----------------------------------------------------------------------------------------------------------


def event_filter(
    snapshot: Snapshot | None, names: Collection[str], kinds: Collection[str] = (), *, substrings: bool = True
) -> Callable[[Event], bool]:
    """Return a filter for the events that have one of the ``kinds`` and concern one of the ``names``; empty lists match all.

    The names are also compared with the text of each event, whose object may have been removed since. Without a ``snapshot``,
    only that comparison is made. With ``substrings``, the text need only contain the name: as a word, if an object has that name.
    """
    subjects: set[Subject] = set()
    sessions: set[str] = set()
    if snapshot is not None:
        for resolved in (resolve(snapshot, name, substrings=substrings) for name in names):
            subjects |= subjects_of(snapshot, resolved)
            sessions.update(session.name for session in resolved.sessions)
    contains = {name: is_word if snapshot is not None and resolve(snapshot, name) else is_substring for name in names}
    parts = [(contains[name] if substrings else is_same, name, *server_and_service(name)) for name in names]

    def is_owned(event: Event) -> bool:
        if event.kind in (EventKind.GROUP, EventKind.BFD):  # an instance shares the problems of these, but not their transitions
            return event.kind is EventKind.BFD and event.name in sessions
        return any(subject in subjects or Subject(SubjectKind.SERVICE, subject.service) in subjects for subject in event.subjects)

    def has_text(event: Event, compare: Comparison, name: str, server: str, of_service: str) -> bool:
        if of_service and event.server:
            return compare(server, event.server) and compare(of_service, event.name)
        return compare(name, event.name) or compare(name, event.server)

    def matches(event: Event) -> bool:
        if kinds and event.kind not in kinds:
            return False
        return not names or any(has_text(event, *spelling) for spelling in parts) or is_owned(event)

    return matches


def event_label(event: Event, names: SubjectNames) -> str:
    """Return the text for the object of an event, with its names."""
    if event.kind in (EventKind.PROBLEM, EventKind.REQUEST):
        return problem_label(display_name(event.name), event.subjects, names)
    is_service = event.kind in (EventKind.SERVICE, EventKind.FLOOD_PROTECTION)
    return names.label(event.subjects[0]) if event.server or is_service else display_name(event.name)
