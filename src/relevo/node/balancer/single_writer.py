"""Selects the one server of each ``single_writer`` service that receives connections. The first rule that applies decides:

    a peer that this node follows has a writer     that server if it passes, otherwise none
    the writer still passes                        the writer
    the writer of another peer passes              that server
    the previous writer passes again               that server
    one server passes, and all others fail         that server
    otherwise                                      none

Each check has its own schedule, so the results of two servers describe different moments. After a change, the results that may be
outdated are therefore *unconfirmed* until their checks have run again, which they do at once. An unconfirmed server counts
neither as passing nor as failed, but it stays the writer.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from relevo.fsm.pool import PoolMachine
from relevo.fsm.reporting import raise_or_clear
from relevo.model import Endpoint, ServiceKey, VirtualServer
from relevo.model.checks import TrackerCheck
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload_diff import check_names
from relevo.model.subject import SubjectKind, owners
from relevo.model.writer import MAX_TERM, Rank, WriterChoice, WriterClaim
from relevo.node.balancer.connection_retention import LINK_FAILURES
from relevo.node.balancer.effects import CancelProbe, Effect
from relevo.node.balancer.problem_subjects import explain_command, subject_of
from relevo.node.balancer.schedule_checks import CheckKey, CheckRunner, Checks


class WriterSelection(msgspec.Struct):
    """The selection for one ``pool``. Its collections are never mutated, so a shallow copy is safe."""

    pool: PoolMachine
    checks: Checks
    rank: Rank = Rank.ACTIVE
    previous: Endpoint | None = None
    """The server that last received the clients, through this node or a peer that it follows."""
    term: int = 0
    is_starting: bool = True
    unconfirmed: frozenset[CheckKey] = frozenset()
    unreachable: frozenset[CheckKey] = frozenset()
    """The checks whose last failure may be due to this node's link."""

    def configure(self, now: float) -> None:
        """Run the checks that are new or edited."""
        self.unconfirmed = frozenset(key for key in self.unconfirmed if key in self.checks.runners)
        unchecked = [runner for runner in self._runners(self.pool.servers) if not runner.has_result]
        self.unconfirmed |= {runner.key for runner in unchecked if runner.machine.last is None}  # includes the tracker checks
        self._recheck(unchecked, now)

    def record_result(self, runner: CheckRunner, now: float, *, was_up: bool) -> list[Effect]:
        """Process a result after the pool has. ``was_up`` is the check's previous state."""
        result, key = runner.machine.last, runner.key
        if result is None or runner.machine.not_run_result is not None:
            return []
        effects: list[Effect] = []
        if result.failure in LINK_FAILURES:
            self.unreachable |= {key}
        elif key in self.unreachable:
            self.unreachable -= {key}
            if self.pool.choice.writer is None:
                self.unconfirmed |= {key}
                effects = self._recheck_unreachable(now)
        if result.passed is runner.machine.up:  # otherwise ``retry`` or ``rise`` is still counting
            self.unconfirmed -= {key}
        if not was_up and self.pool.servers[key.server].up:  # after a switchover, the former primary still appears to pass
            self._recheck(self._runners(server for server in self._up() if server != key.server), now)
        return effects

    def _recheck_unreachable(self, now: float) -> list[Effect]:
        """The link may have returned, and the first server to respond must not win. Probes from before then are restarted."""
        runners = [runner for runner in self._runners(self.pool.servers) if runner.key in self.unreachable]
        running = [leader for runner in runners if (leader := runner.leader or runner).running]
        for leader in running:
            leader.running = False
        self.unreachable = frozenset()
        self._recheck(runners, now)
        return [CancelProbe(leader.key) for leader in running]

    def _recheck(self, runners: Iterable[CheckRunner], now: float) -> None:
        for runner in runners:
            if not isinstance(runner.check, TrackerCheck):  # the value of a tracker is always current
                self.unconfirmed |= {runner.key}
                self.checks.probe_early(runner.leader or runner, now)

    def _runners(self, servers: Iterable[Endpoint]) -> list[CheckRunner]:
        service, pool = self.pool.service.name, self.pool.servers
        keys = (CheckKey(service, server, name) for server in servers for name, _ in check_names(pool[server].server))
        return [self.checks.runners[key] for key in keys]

    def _up(self) -> list[Endpoint]:
        return [server for server, health in self.pool.servers.items() if health.up and health.server.checks]

    def _possible(self) -> list[Endpoint]:
        """Return the servers that pass, and those whose failures are all unconfirmed."""
        service = self.pool.service.name
        return [
            server
            for server, health in self.pool.servers.items()
            if health.server.checks and not health.in_maintenance
            if all(CheckKey(service, server, check) in self.unconfirmed for check in health.failing)
        ]

    # -- the choice --------------------------------------------------------------------------------------------

    def choose(self, claims: Iterable[WriterClaim], now: float) -> WriterChoice:
        """Return the choice that follows from the current results and from the ``claims`` of the peers."""
        before, up, own = self.pool.choice, self._up(), self.claim()
        servers = {_digest(server): server for server in self.pool.servers}
        claims = [claim for claim in claims if claim.service == own.service]
        peers = [claim for claim in claims if claim.server]
        followed = _followed(own if before.writer in up else replace(own, server=0), peers)
        self.previous = servers.get(followed) if followed else before.writer or self.previous
        writer = before.writer if before.writer in up and before.writer == self.previous else None
        if writer != before.writer:
            others = self._runners(server for server in self.pool.servers if server != before.writer)
            self._recheck((runner for runner in others if runner.machine.up or runner.key not in self.unreachable), now)

        unconfirmed, possible = {key.server for key in self.unconfirmed}, self._possible()
        confirmed = [server for server in up if server not in unconfirmed]
        if writer is None:
            sole = possible if len(possible) == 1 else []
            preferred = [self.previous] if followed else [*(servers.get(claim.server) for claim in peers), self.previous, *sole]
            writer = next((server for server in preferred if server in confirmed), None)
        if writer is not None:
            self._update_term(writer, claims)
        self.is_starting = self.is_starting and writer is None and any(map(self._is_awaited, self._runners(possible)))
        conflict = before.passing if len(before.passing) > 1 else ()  # it lasts until a check fails
        passing = tuple(server for server in up if server in confirmed or server in conflict)
        return WriterChoice(writer, passing, tuple(possible) if self.is_starting else (), bool(followed) and writer is None)

    def _update_term(self, writer: Endpoint, claims: Sequence[WriterClaim]) -> None:
        """A first choice has term 0 until a peer shares it, so that a starting node cannot overrule the cluster."""
        if agreeing := [claim.term for claim in claims if claim.server == _digest(writer)]:
            self.term = max(1, self.term, *agreeing)
        elif self.previous not in (None, writer):
            self.term = min(max([self.term, *(claim.term for claim in claims)]) + 1, MAX_TERM)

    def _is_awaited(self, runner: CheckRunner) -> bool:
        can_run = runner.machine.not_run_result is None and not isinstance(runner.check, TrackerCheck)
        return can_run and runner.key in self.unconfirmed

    def claim(self) -> WriterClaim:
        writer = self.pool.choice.writer
        return WriterClaim(_digest(self.pool.service.identity), _digest(writer) if writer else 0, self.rank.value, self.term)


def _followed(own: WriterClaim, peers: Sequence[WriterClaim]) -> int:
    """Return the digest of the writer that this node must use; 0 if it is free to choose.

    The higher term wins, so that the newer writer prevails after a partition. Within a term, a backup follows the master, and
    active nodes follow each other: none of them changes the writer before all have released it.
    """
    if own.server:
        best = max((own, *peers), key=lambda claim: (claim.term, claim.rank, claim.server))
        return 0 if best is own else best.server
    # A master does not wait for another master, because the last hello of a dead one stays valid for some seconds.
    binding = [each for each in peers if each.term > own.term or each.rank > own.rank or each.rank == own.rank == Rank.ACTIVE]
    return max(binding, key=lambda claim: (claim.term, claim.rank, claim.server)).server if binding else 0


def _digest(value: object) -> int:
    """Nodes of different releases compare these digests."""
    return zlib.crc32(str(value).encode(errors="replace")) or 1


def rank_of(service: VirtualServer, floating: frozenset[str], local: frozenset[str] | None) -> Rank:
    """Return this node's rank, given the VIPs that VRRP moves and those on this node. A firewall mark may use any VIP."""
    keys = service.keys
    addresses = floating if any(key.mark for key in keys) else floating & {key.endpoint.address for key in keys}
    if local is None or not addresses:
        return Rank.ACTIVE
    return Rank.MASTER if addresses & local else Rank.BACKUP


def describe_conflict(choice: WriterChoice) -> Reason | None:
    if len(choice.passing) < 2:
        return None
    writer, passing = choice.writer, ", ".join(map(str, choice.passing))
    return Reason(ReasonKind.WRITER_KEPT, (passing, str(writer))) if writer else Reason(ReasonKind.NONE_CHOSEN, (passing,))


def conflicts_of(selections: Iterable[WriterSelection]) -> dict[ServiceKey, Reason]:
    """Describe each service in which several servers pass."""
    pools = (selection.pool for selection in selections)
    return {pool.service.keys[0]: reason for pool in pools if (reason := describe_conflict(pool.choice))}


def report_conflicts(before: Mapping[ServiceKey, Reason], after: Mapping[ServiceKey, Reason]) -> Iterator[Effect]:
    for key in {**before, **after}:
        if (reason := after.get(key)) != before.get(key):
            name, command = subject_of(key), explain_command(key)
            yield raise_or_clear(
                Kind.SEVERAL_WRITERS, name, reason, Level.CRITICAL, command, owners=owners(SubjectKind.SERVICE, name)
            )
