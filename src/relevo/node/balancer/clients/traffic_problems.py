"""The rules of two problems that clients experience although the health checks pass.

    handshakes_failing   most handshakes with a server fail, while those with another server of its service succeed
    clients_refused      a service that has quorum assigns no server to new clients

A SYN flood, a port scan or a failure of this node's own network also makes handshakes fail, and must not raise a problem. Only
``Handshakes.confirmed`` failures are therefore used, and only those that began after another server was seen to work,
or that a path check explains.
``outage_rule`` handles a service in which no server works.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from relevo.fsm.pool import PoolMachine
from relevo.model import Endpoint, Forwarding, ServiceKey
from relevo.model.path_check import FORWARDING_FAULTS, PathResult, PathStatus, command_on_server
from relevo.model.plane_state import Handshakes
from relevo.model.reason import Reason, ReasonKind
from relevo.model.scheduling import ANY_HASH, has_trait
from relevo.model.service_table import TRANSLATING
from relevo.node.balancer.clients.history import MIN_INTERVAL_S, ServiceHistory

FAILURE_DELAY_S: Final = 4.0
"""A failed handshake is counted about this long after it began, whereas a successful one is counted at once."""
MIN_HANDSHAKES: Final = 3
"""Failures of a server, and successes of the other servers, that are needed for a problem."""
FAILURE_LIFETIME_S: Final = 60.0
"""A server's failures are forgotten after this time without another one, for example because this node has become backup."""
REFUSAL_LIFETIME_S: Final = 12.0
"""The same for a service's refused clients, unless all of its servers are still at their thresholds."""


class FailingServer(NamedTuple):
    """A server with which most handshakes fail."""

    since: float
    failed_at: float
    cause: Reason
    others_work_since: float | None = None
    failures: int = 0
    """Its failures since ``others_work_since``."""
    others_succeeded: int = 0
    """The successes of the other servers in the same time."""
    is_problem: bool = False
    path_fault: Reason | None = None
    """What a path check has observed, which is more exact than ``cause``."""


def failing_servers(
    previous: Mapping[Endpoint, FailingServer],
    history: ServiceHistory,
    passes_checks: Callable[[Endpoint, float], bool],
    *,
    terminates: bool,
) -> dict[Endpoint, FailingServer]:
    """Return the failing servers after the latest interval. ``passes_checks`` tests for a passed check after a given time."""
    latest, now = history.latest, history.latest.ended_at
    if not previous and not latest.handshakes.confirmed:  # the usual case
        return {}
    failing: dict[Endpoint, FailingServer] = {}
    failures: dict[Endpoint, int] = {}
    succeeded = 0
    for server in (each.server for each in history.state.servers if each.server.weight):
        new, known = latest.server(server.endpoint).handshakes, previous.get(server.endpoint)
        if mostly_fail(new):
            cause = _handshake_cause(history.state.service.key, Forwarding.FULLNAT if terminates else server.forwarding, new)
            failing[server.endpoint] = known._replace(failed_at=now, cause=cause) if known else FailingServer(now, now, cause)
            failures[server.endpoint] = new.confirmed
        elif new.succeeded:
            succeeded += new.succeeded
        elif known is not None and now - known.failed_at < FAILURE_LIFETIME_S:
            failing[server.endpoint] = known
    # With few clients an interval may have no success. That indicates a common cause only if several servers fail.
    all_fail = not succeeded and len(failures) > 1
    for endpoint, known in failing.items():
        if all_fail:
            failing[endpoint] = FailingServer(known.since, known.failed_at, known.cause, is_problem=known.is_problem)
        elif known.others_work_since is None:
            failing[endpoint] = known._replace(others_work_since=now if succeeded else None)
        elif not known.is_problem and latest.started_at - known.others_work_since >= FAILURE_DELAY_S:
            own, others = known.failures + failures.get(endpoint, 0), known.others_succeeded + succeeded
            is_problem = endpoint in failures and min(own, others) >= MIN_HANDSHAKES and passes_checks(endpoint, known.since)
            failing[endpoint] = known._replace(failures=own, others_succeeded=others, is_problem=is_problem)
    return failing


def with_path_faults(failing: Mapping[Endpoint, FailingServer], paths: Sequence[PathResult]) -> dict[Endpoint, FailingServer]:
    """Confirm the failing servers that respond on their own address, but fail a path check that another server passes.

    With few clients, the counters alone would need many more failures.
    """
    confirmed = dict(failing)
    if not any(path.status is PathStatus.VERIFIED for path in paths):
        return confirmed
    for path in paths:
        if path.server in failing and path.reason is not None and path.reason.kind in FORWARDING_FAULTS.values():
            confirmed[path.server] = failing[path.server]._replace(is_problem=True, path_fault=path.reason)
    return confirmed


def mostly_fail(new: Handshakes) -> bool:
    """Whether most handshakes have failed. If few failures are confirmed, those may be a flood's chance matches."""
    return new.confirmed > new.succeeded and 2 * new.confirmed >= new.failed + new.refused


def _handshake_cause(key: ServiceKey, method: Forwarding, new: Handshakes) -> Reason:
    if new.refused > new.failed:
        return Reason(ReasonKind.SERVICE_PORT_CLOSED, next_step=command_on_server(ReasonKind.SERVICE_PORT_CLOSED, key))
    return unexplained_timeouts(key, method)


def unexplained_timeouts(key: ServiceKey, method: Forwarding, client: str = "") -> Reason:
    """Describe forwarded SYNs that time out, if no path check has examined the server."""
    observed = ReasonKind.NOT_ACCEPTED if method in TRANSLATING else ReasonKind.FORWARDED_ONLY
    command = command_on_server(FORWARDING_FAULTS[method], key, client)
    return Reason(ReasonKind.CAUSE_UNKNOWN, observed=Reason(observed), next_step=command)


def refusal(
    previous: Reason | None, history: ServiceHistory, pool: PoolMachine, *, is_active: bool, counts_refusals: bool
) -> Reason | None:
    """Return why a service refuses clients, if that is a problem. The synced connections of a backup also count as its load."""
    latest = history.latest
    if previous is None and not latest.refused and not latest.is_full:  # the usual case
        return None
    # A service without quorum has another problem, which also explains the refusals from before its recovery.
    if not pool.is_serving or latest.started_at <= pool.since:
        return None
    # The proxy has a service for each port of a range, and a scan reaches those that no server uses.
    reasons = {"no_destination"} if pool.service.port_ranges and not history.has_served else {"no_destination", "connect_failed"}
    assumes_refusals = is_active and not counts_refusals
    ages = [
        latest.ended_at - each.ended_at
        for each in history.intervals
        if each.started_at > pool.since and (reasons & each.refused.keys() or (each.is_full and assumes_refusals))
    ]
    is_full = latest.is_full and is_active
    if 0 not in ages:
        connects_again = previous == Reason(ReasonKind.CONNECTS_FAIL) and latest.handshakes.succeeded > 0
        is_lasting = is_full or any(age < REFUSAL_LIFETIME_S for age in ages)
        return previous if is_lasting and not connects_again else None
    # A single burst is not a lasting problem: a server's failure causes one until its check has removed it.
    is_repeated = any(MIN_INTERVAL_S <= age < REFUSAL_LIFETIME_S for age in ages)
    if not is_repeated and not (is_full and counts_refusals):
        return previous
    if reasons & latest.refused.keys() == {"connect_failed"}:
        return Reason(ReasonKind.CONNECTS_FAIL)
    if latest.is_full:
        return Reason(ReasonKind.ALL_OVERLOADED)
    scheduler = history.state.service.scheduler
    if has_trait(scheduler, ANY_HASH):
        return Reason(ReasonKind.HASHED_TO_UNAVAILABLE, (scheduler,))
    return Reason(ReasonKind.NO_CAPACITY)
