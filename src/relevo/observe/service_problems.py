"""Records the critical problem of each virtual server in the snapshot, so that no view shows such a service as UP."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model.problem_kinds import Level
from relevo.model.snapshot import ServiceSnapshot, Snapshot
from relevo.observe.health import PLANE_KINDS, STATE_KINDS, derived_problems, noticed_key
from relevo.observe.resolve_names import Resolved, owned, subjects_of


def with_critical_problems(snapshot: Snapshot) -> Snapshot:
    """As in ``relevo status NAME``, a service has its own problems, those of its servers, and those of the data plane."""
    problems = (*snapshot.raised_problems, *derived_problems(snapshot, with_states=False))
    critical = [problem for problem in problems if problem.level is Level.CRITICAL]
    of_plane = next((problem for problem in critical if problem.kind in PLANE_KINDS), None)
    by_owner = {owner: problem for problem in critical for owner in problem.owners}
    found = owned(snapshot, by_owner) if by_owner else Resolved()  # one search is much faster than one for each service
    affected = set(map(id, (*found.services, *(server.service for server in found.servers))))

    def annotated(service: ServiceSnapshot) -> ServiceSnapshot:
        if service.state in STATE_KINDS and not service.awaiting_checks and (service.listen_error or not service.is_suspended):
            return replace(service, critical_problem=STATE_KINDS[service.state], critical_since_at=service.state_since_at)
        subjects = subjects_of(snapshot, Resolved(services=[service])) if id(service) in affected else ()
        own = (by_owner[subject] for subject in subjects if subject in by_owner)
        if problem := of_plane or min(own, key=lambda problem: (problem.kind, problem.subject), default=None):
            since_at = problem.since_at or snapshot.noticed_at.get(noticed_key(problem.kind, problem.subject))
            return replace(service, critical_problem=problem.kind, critical_since_at=since_at)
        return service

    return replace(snapshot, balancer=replace(snapshot.balancer, services=tuple(map(annotated, snapshot.balancer.services))))
