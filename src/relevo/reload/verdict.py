"""Compares the snapshots after a verified reload with the one before it, and decides whether the change works.

What worked before the reload and is still configured must still work, the changed checks must pass, and the node must have no new
problem (``new_problems``). A result that is unknown is never a success: it is pending and fails after a time limit, or it is a
caveat, with which the change stays in effect but is not called verified.

The clients are judged by the problems and rates of the balancer's history (``node.balancer.clients``), which begins a new period
after the reload. The health status tolerates denied and limited clients, because it cannot know whether they are wanted. Here,
the rates before the reload show that they were served.

The node is watched for a fixed time, unless the change has only local effects (``local_effects``) and all of them are known.
Invariant: the watch of all nodes is cut short only if every node has that evidence, because a node without it stays pending for
``ACTIVE_WATCH_S`` after the last node has begun to change.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from relevo.model import Configuration, TrackerKind
from relevo.model.checks import DatabaseCheck
from relevo.model.reason import SENTENCES
from relevo.model.snapshot import ServiceSnapshot, Snapshot, TrackerSnapshot, TrafficRates
from relevo.model.tracker_kinds import DECLARED_BY
from relevo.model.vrrp_state import VrrpState
from relevo.reload.impact.checks import ChangedCheck, changed_checks
from relevo.reload.impact.failures import ServersOutOfService, WorkingServices, is_working, servers_by_name
from relevo.reload.impact.trackers import is_adverse
from relevo.reload.local_effects import has_only_local_effects, has_same_election
from relevo.reload.new_problems import CLIENT_PROBLEMS, NewProblems
from relevo.reload.reload_phases import PhaseResult, Symbol

BACKUP_WATCH_S: Final = 2.0
"""Seconds for which a node without clients is watched."""
ACTIVE_WATCH_S: Final = 8.0
"""Seconds for which a node with clients is watched. A failed handshake is counted only after its timeout."""
EXTENDED_WATCH_S: Final = 25.0
"""Seconds for which it is watched if the success of some clients has fallen slightly, or is not measured yet.

If one server fails, the rate alone decides nothing. The problem ``handshakes_failing`` does, after up to four intervals of 5 s.
"""
PENDING_LIMIT_S: Final = 60.0
"""Seconds after which a missing result is a failure."""
SETTLING_LIMIT_S: Final = 30.0
"""Seconds after a reload from which a problem of the clients is no longer attributed to the configuration before it."""
MIN_ATTEMPTS: Final = 3
"""Fewer attempts than this show nothing about a service."""
FAILED_SHARE: Final = 0.5
"""A service has stopped working if less than this share of its earlier successes remains."""
DECLINING_SHARE: Final = 0.95
_ACCESS_DROPS: Final = ("drop_denied", "drop_source_rate", "drop_source_open")


def receives_clients(snapshot: Snapshot) -> bool:
    instances = snapshot.vrrp.instances
    if not instances or any(route.announced for route in snapshot.bgp.routes):
        return True
    return any(instance.state == VrrpState.MASTER for instance in instances)


def is_settling(snapshot: Snapshot) -> bool:
    """Whether the rates or problems may still be those of the configuration before the last reload or rollback.

    Such a snapshot is no baseline. After the rollback of a mistake, it shows a service that is already failing, so the same
    mistake would seem to change nothing, and would be confirmed.
    """
    if snapshot.reloaded_at <= snapshot.started_at or not snapshot.balancer.services or not receives_clients(snapshot):
        return False
    has_problem = any(problem.kind in CLIENT_PROBLEMS for problem in snapshot.raised_problems)
    return snapshot.taken_at - snapshot.reloaded_at < (SETTLING_LIMIT_S if has_problem else ACTIVE_WATCH_S)


class ReloadWatch:
    """``before`` is the state with the ``previous`` configuration. ``now`` is the time at which ``new`` was applied.

    ``changes_access`` is true if the reload changes a prefix list or a per-source limit.
    """

    def __init__(
        self,
        before: Snapshot,
        previous: Configuration,
        new: Configuration,
        now: float,
        problems: NewProblems,
        *,
        changes_access: bool,
    ) -> None:
        out_of_service = ServersOutOfService(before)
        changed = changed_checks(previous, new, other_tls_files=False)
        self._changed = [each for each in changed if not out_of_service.includes((each.service.name, each.server.endpoint))]
        trackers = _trackers_of(before)
        self._without_result = {(instance, each.name) for instance, each in trackers if each.value is None}
        self._working_trackers = {(instance, each.name) for instance, each in trackers if not is_adverse(each)}
        self._problems = problems
        self._working = WorkingServices(before)
        self._before = {service.key: service for service in before.balancer.services if is_working(service)}
        self._obstructed = {*before.host.obstacles, *(port.name for port in before.checked_ports if not port.is_open)}
        # These drops are not counted by service, so they are evidence only against a change that can cause them.
        self._access_drops = _access_drops(before) if changes_access else None
        self.caveat = ""
        """What the last verdict could not verify."""
        self._applied_at = self._decided_at = now
        self._active_since = now if receives_clients(before) else None
        self._on_all_nodes_since: float | None = None
        self._local_baseline = before if has_only_local_effects(previous, new) else None

    def accept_failed_trials(self) -> None:
        """The operator expects a changed check to fail. ``NewProblems`` names the effects."""
        self._changed = []
        self._working_trackers = set()

    def judge(self, snapshot: Snapshot, now: float, *, is_on_all_nodes: bool = False, has_results: bool = False) -> PhaseResult:
        """``has_results`` is true if every check of the node's own service had run with the change before the snapshot."""
        if is_on_all_nodes and self._on_all_nodes_since is None:
            self._on_all_nodes_since = now
        if missing := snapshot.missing_reason("vrrp", "balancer"):
            findings = [PhaseResult(Symbol.PENDING, missing)]
        else:
            findings = list(self._findings(snapshot, now))
            findings += self._problems.judge(snapshot, now, is_on_all_nodes=is_on_all_nodes, awaits_results=bool(findings))
        for finding in findings:
            if finding.symbol is Symbol.FAILED:
                return finding
        if findings:
            if now - self._decided_at < PENDING_LIMIT_S:
                return PhaseResult(Symbol.PENDING)
            return PhaseResult(Symbol.FAILED, f"{findings[0].reason} after {PENDING_LIMIT_S:g} s")
        self._decided_at = now
        self.caveat = "; ".join(self._caveats(snapshot))
        if self._active_since is None and receives_clients(snapshot):
            self._active_since = now
        if has_results and self._is_conclusive(snapshot):
            return PhaseResult(Symbol.PASSED)
        return PhaseResult(Symbol.PASSED if now >= self._watch_ends(snapshot) else Symbol.PENDING)

    def _is_conclusive(self, snapshot: Snapshot) -> bool:
        """A caveat, such as a closed port, may become a problem once the peers have compared their hellos."""
        if self._local_baseline is None or self.caveat:
            return False
        return has_same_election(self._local_baseline, snapshot)

    def _watch_ends(self, snapshot: Snapshot) -> float:
        if self._active_since is None:
            if self._on_all_nodes_since is None:
                return self._applied_at + BACKUP_WATCH_S
            return self._on_all_nodes_since + ACTIVE_WATCH_S
        if any(_may_be_failing(before, after) for before, after in self._pairs(snapshot)):
            return self._active_since + EXTENDED_WATCH_S
        return self._active_since + ACTIVE_WATCH_S

    def _caveats(self, snapshot: Snapshot) -> Iterator[str]:
        if self._problems.accepted:
            yield self._problems.accepted[0]
        for before, after in self._pairs(snapshot) if receives_clients(snapshot) else ():
            if _is_no_longer_measured(before, after):
                yield f"the success of the clients of {after.name} is no longer measured"
            elif _remaining_share(before, after) < DECLINING_SHARE:
                yield _describe_decline(before, after)
            elif _has_lost_clients(before, after):
                yield f"no client has reached {after.name} since the change"
        # On a master, this is no problem until clients fail. The operator may open the port afterwards.
        obstacles = _obstacles(snapshot)
        if name := next((name for name in obstacles if name not in self._obstructed), None):
            yield f"{name} cannot serve remote clients: {obstacles[name]}"

    def _findings(self, snapshot: Snapshot, now: float) -> Iterator[PhaseResult]:
        yield from self._changed_checks(snapshot)
        yield from self._trackers(snapshot)
        undiscovered = {source.service for source in snapshot.sources if source.changed_at is None and not source.problem}
        for service in snapshot.balancer.services:
            if is_working(service):
                continue
            if service.name in undiscovered:
                yield PhaseResult(Symbol.PENDING, f"{service.name} is waiting for its discovery source")
            elif self._working.includes(service.name, [service.key]):
                yield _stopped_service(service)
        for failure in self._client_failures(snapshot, now):
            yield PhaseResult(Symbol.FAILED, failure)

    def _client_failures(self, snapshot: Snapshot, now: float) -> Iterator[str]:
        drops = 0 if self._access_drops is None else max(0, _access_drops(snapshot) - self._access_drops)
        for before, after in self._pairs(snapshot):
            if (after.recent_attempts or 0) >= MIN_ATTEMPTS and _remaining_share(before, after) < FAILED_SHARE:
                yield _describe_decline(before, after)
            elif _rejects_most(before.rates, after.rates, drops, now - self._applied_at):
                yield f"{after.name} refuses, denies or limits most of its clients"

    def _pairs(self, snapshot: Snapshot) -> Iterator[tuple[ServiceSnapshot, ServiceSnapshot]]:
        for after in snapshot.balancer.services:
            if before := self._before.get(after.key):
                yield before, after

    def _changed_checks(self, snapshot: Snapshot) -> Iterator[PhaseResult]:
        """The first failure counts, so that the rollback precedes the retries that would remove the server."""
        servers = servers_by_name(snapshot)
        for changed in self._changed:
            server = servers.get((changed.service.name, changed.server.endpoint))
            if server is None or server.is_disabled:  # discovery or an operator has removed it since
                continue
            check = server.checks[changed.server.checks.index(changed.check)]
            subject = f"{server.endpoint} of {changed.service.label}"
            if check.awaited:
                yield PhaseResult(Symbol.PENDING, f"{check.kind} of {subject} has no result")
            elif check.cannot_run or (check.failures and not _selects_role(changed)):
                yield PhaseResult(Symbol.FAILED, f"{subject} fails {check.kind}: {check.last_result}")
            elif check.failures and check.up:
                yield PhaseResult(Symbol.PENDING, f"{check.kind} of {subject} is being retried")

    def _trackers(self, snapshot: Snapshot) -> Iterator[PhaseResult]:
        """A file or a reversed tracker can lower the priority without causing a problem."""
        for instance, tracker in _trackers_of(snapshot):
            subject = f"{DECLARED_BY.get(TrackerKind(tracker.kind), tracker.kind)} {tracker.name} of {instance}"
            if tracker.kind == TrackerKind.SCRIPT and tracker.value is None:
                if (instance, tracker.name) not in self._without_result:
                    yield PhaseResult(Symbol.PENDING, f"{subject} has no result")
            elif is_adverse(tracker) and (instance, tracker.name) in self._working_trackers:
                yield PhaseResult(Symbol.FAILED, f"{subject} worked before the change, and now fails")


def _obstacles(snapshot: Snapshot) -> dict[str, str]:
    """Return why the host would serve no remote client, by virtual server or checked port."""
    return snapshot.host.obstacles | {port.name: port.obstacle for port in snapshot.checked_ports if port.obstacle}


def _trackers_of(snapshot: Snapshot) -> list[tuple[str, TrackerSnapshot]]:
    return [(instance.name, tracker) for instance in snapshot.vrrp.instances for tracker in instance.trackers]


def _remaining_share(before: ServiceSnapshot, after: ServiceSnapshot) -> float:
    """Return the success rate as a share of the earlier one; 1 if they cannot be compared."""
    if not before.success_rate or after.success_rate is None:
        return 1.0
    return after.success_rate / before.success_rate


def _describe_decline(before: ServiceSnapshot, after: ServiceSnapshot) -> str:
    return f"the success rate of {after.name} has fallen from {before.success_rate:.0%} to {after.success_rate:.0%}"


def _has_lost_clients(before: ServiceSnapshot, after: ServiceSnapshot) -> bool:
    had_steady_clients = before.rates is not None and before.rates.connections * ACTIVE_WATCH_S >= MIN_ATTEMPTS
    return had_steady_clients and after.rates is not None and not after.rates.connections


def _is_no_longer_measured(before: ServiceSnapshot, after: ServiceSnapshot) -> bool:
    """For example, the replies of a UDP service bypass the node after a change from NAT to DR."""
    return bool(before.recent_attempts) and after.recent_attempts is None


def _may_be_failing(before: ServiceSnapshot, after: ServiceSnapshot) -> bool:
    """The rates are unknown for a while if the reload has restarted the counters."""
    is_unknown = after.rates is None and before.rates is not None and before.rates.connections > 0
    return is_unknown or _remaining_share(before, after) < DECLINING_SHARE


def _rejects_most(before: TrafficRates | None, after: TrafficRates | None, drops: int, elapsed_s: float) -> bool:
    if before is None or after is None:
        return False
    expected = before.connections * elapsed_s
    rejected = drops + ((after.refused or 0.0) - (before.refused or 0.0)) * elapsed_s
    return min(expected, rejected) >= MIN_ATTEMPTS and after.connections < FAILED_SHARE * before.connections


def _access_drops(snapshot: Snapshot) -> int:
    return sum(snapshot.balancer.packets.get(reason, 0) for reason in _ACCESS_DROPS)


def _selects_role(changed: ChangedCheck) -> bool:
    """Whether a check is meant to fail on some servers. The state of its service then decides."""
    if changed.service.single_writer or changed.server.backup_block is not None:
        return True
    return isinstance(changed.check, DatabaseCheck) and bool(changed.check.role)


def _stopped_service(service: ServiceSnapshot) -> PhaseResult:
    if any(check.awaited for server in service.servers for check in server.checks):
        return PhaseResult(Symbol.PENDING, f"{service.name} is waiting for its health checks")
    cause = SENTENCES.get(service.critical_problem, "has no real server in service")
    return PhaseResult(Symbol.FAILED, f"{service.name} {cause}")
