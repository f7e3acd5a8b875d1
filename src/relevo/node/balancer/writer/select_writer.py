"""Selects the one server of each ``single_writer`` service that receives connections. ``fsm.writer_transitions`` has its tables.

Using every server that passes would send writes to two databases, because an old primary can pass its check beside the new one,
and nodes see a switchover at different times. The selection therefore has a memory, which the nodes exchange in their hellos.

Invariants, which ``tests/sim/test_single_writer.py`` checks:

1. While a server receives new connections, no other server has an entry in the table.
2. The writer keeps its entry, and with it its sessions, until it reports another role, an operator takes it out of service, or
   another writer is selected, by this node or by a peer.
3. A writer that responds but cannot be checked keeps receiving connections, unless a replica is promoted meanwhile.
4. A node that has served no client does not replace a writer that has not failed (see ``WriterVersion``).
5. A former primary that has passed beside the writer is not selected until it has been a replica, or an operator decides.
6. Nodes that reach each other and the servers agree on the writer.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.fsm.pool import PoolMachine
from relevo.fsm.pool_entries import at_port
from relevo.fsm.reporting import raise_or_clear
from relevo.fsm.writer_transitions import WRITER_TRANSITIONS, ServerSymbol, WriterSymbol, next_eligibility
from relevo.model import Endpoint, ServiceKey, VirtualServer
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import ServiceState
from relevo.model.single_writer import Eligibility, Rank, WriterChoice, WriterClaim, WriterMemory, WriterState, WriterVersion
from relevo.model.subject import SubjectKind, owners
from relevo.node.balancer.checks.schedule_checks import Checks
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.problem_subjects import explain_command, subject_of
from relevo.node.balancer.writer.writer_checks import Condition, WriterChecks

RECONNECT_S: Final = 5.0
"""Clients reconnect this soon after a selection, so the counters are read after each check result during this time."""
_JUSTIFIED: Final = (Eligibility.REPLICA, Eligibility.APPROVED, Eligibility.OUTDATED)
"""An outdated server is selected only after a decision of an operator or a peer."""


class WriterSelection:
    """The selection for one ``pool``, which continues from ``memory``. Its collections are replaced, never mutated."""

    def __init__(self, pool: PoolMachine, checks: Checks, memory: WriterMemory) -> None:
        self.pool = pool
        self.checks = WriterChecks(pool, checks)
        self.rank = Rank.ACTIVE
        self._state = memory.state
        self._selected = memory.selected  # a digest, because a peer's writer may be unknown on this node
        self._version = memory.version
        self._eligibility: Mapping[Endpoint, Eligibility] = dict(memory.eligibility)
        self._servers: Mapping[int, Endpoint] = {}  # by digest
        self._claims: tuple[WriterClaim, ...] = ()  # of the peers, for this service
        self._connections: Mapping[Endpoint, int] | None = None  # the last reading of the counters
        self._reconnects_end_at = 0.0
        self._is_starting = True
        self._is_justified = True  # whether a promotion or an operator has led to the selection
        if pool.choice.writer is not None and not self._selected:  # a reload has added ``single_writer``
            self._selected, self._state = _digest(pool.choice.writer), WriterState.SERVING
            self._version = self._version.changed()

    def copy(self, pool: PoolMachine, checks: Checks) -> WriterSelection:
        """Return a copy for ``relevo plan``. It must be configured before it is used."""
        clone = copy(self)
        clone.pool, clone.checks = pool, replace(self.checks, pool=pool, checks=checks)
        return clone

    def memory(self) -> WriterMemory:
        return WriterMemory(self._selected, self._state, self._version, tuple(self._eligibility.items()))

    def claim(self) -> WriterClaim:
        server = self._selected if self._state is WriterState.SERVING else 0
        outdated = tuple(digest for digest, each in self._servers.items() if self._is_outdated(each))
        return WriterClaim.of(_digest(self.pool.service.identity), server, self.rank, self._version, outdated)

    @property
    def _writer(self) -> Endpoint | None:
        """The server that was selected last, in any state."""
        return self._servers.get(self._selected)

    # -- inputs; ``choose`` follows each of them ---------------------------------------------------------------

    def configure(self, now: float) -> None:
        self.checks.configure(now)
        self._servers = {_digest(server): server for server in self.checks.runners}
        self._eligibility = {server: each for server, each in self._eligibility.items() if server in self.checks.runners}

    def receive_claims(self, claims: Iterable[WriterClaim], now: float) -> None:
        service, before = _digest(self.pool.service.identity), self._claims
        self._claims = tuple(claim for claim in claims if claim.service == service)
        if {claim.server for claim in before} != {claim.server for claim in self._claims}:
            self.checks.probe_all(now)  # a peer that has noticed a change may be waiting for this node

    def approve(self, name: str) -> None:
        """Process ``relevo server … ready`` for the server with this endpoint."""
        for server in self._servers.values():
            if str(server) == name and self.checks.condition(server) is Condition.PASSES:
                self._step_server(server, ServerSymbol.SET_READY)

    def observe_counters(self, table: Mapping[ServiceKey, ServiceState]) -> None:
        """Commit the selection when a client has used it. The first reading may include the clients of a previous daemon."""
        before = self._connections
        self._connections = {server: _connections(self.pool.service, server, table) for server in self._servers.values()}
        writer = self.pool.choice.writer
        if before is None or writer is None or self.rank is Rank.BACKUP:
            return
        if self._version.is_provisional and self._connections[writer] > before.get(writer, 0):
            self._commit()

    def expects_clients(self, now: float) -> bool:
        return self._version.is_provisional and now < self._reconnects_end_at

    # -- the choice --------------------------------------------------------------------------------------------

    def choose(self, now: float) -> WriterChoice:
        """Return the choice that follows from the current results and from the claims of the peers."""
        self._update_eligibility()
        self._step_writer(now)
        self._merge_versions()
        self._withdraw_if_outdated()
        followed = self._followed_claim()
        if followed is not None:
            self._select(followed.server, now)
        elif self._state is not WriterState.SERVING:
            self._select_successor(now)
        self._update_starting()
        return self._describe(follows_peer=followed is not None)

    def _step_writer(self, now: float) -> None:
        was_serving = self._state is WriterState.SERVING
        self._state = WRITER_TRANSITIONS[self._state, self._writer_symbol()]
        if self._state is WriterState.SERVING:
            self._step_server(self._servers[self._selected], ServerSymbol.IS_WRITER)
        elif was_serving:
            self.checks.recheck_others(self._writer, now)

    def _writer_symbol(self) -> WriterSymbol:
        writer = self._writer
        if writer is None or self.pool.servers[writer].in_maintenance:
            return WriterSymbol.DEMOTED
        condition = self.checks.condition(writer)
        if condition is Condition.OTHER_ROLE:
            return WriterSymbol.DEMOTED
        if condition in (Condition.FAILED, Condition.UNREACHABLE) or not self.checks.is_enabled(writer):
            return WriterSymbol.FAILS
        if condition is Condition.NOT_CHECKABLE:
            return self._symbol_without_check(writer)
        return WriterSymbol.PASSES if self.checks.passes(writer) else WriterSymbol.INCONCLUSIVE

    def _symbol_without_check(self, writer: Endpoint) -> WriterSymbol:
        """Judge a writer that cannot be checked by the other servers and by the peers."""
        if self.checks.awaits_result(writer):
            return WriterSymbol.INCONCLUSIVE
        if any(self.checks.condition(server) is Condition.PASSES for server in self._candidates()):
            return WriterSymbol.FAILS
        if any(claim.server == self._selected for claim in self._claims):
            return WriterSymbol.PASSES
        return WriterSymbol.INCONCLUSIVE

    def _select_successor(self, now: float) -> None:
        """Select the only server that can be the primary, or the one that a peer has selected among several."""
        candidates = self._candidates()
        claimed = {claim.server for claim in self._claims}
        candidates = [server for server in candidates if _digest(server) in claimed] or candidates
        if len(candidates) != 1 or not self.checks.passes(candidates[0]):
            return
        in_maintenance = self._writer is not None and self.pool.servers[self._writer].in_maintenance
        is_approved = self._eligibility.get(candidates[0]) is Eligibility.APPROVED
        self._select(_digest(candidates[0]), now)
        if (in_maintenance or is_approved) and self.rank is Rank.MASTER:
            self._commit()

    def _select(self, digest: int, now: float) -> None:
        if digest == self._selected:
            return
        if self._state is WriterState.SERVING:
            self.checks.recheck_others(self._writer, now)
        server = self._servers.get(digest)
        self._is_justified = server is not None and self._eligibility.get(server) in _JUSTIFIED
        self._selected, self._state = digest, WriterState.SUSPENDED
        self._version = self._version.changed()
        self._reconnects_end_at = now + RECONNECT_S
        self._step_writer(now)
        self._merge_versions()

    # -- eligibility -------------------------------------------------------------------------------------------

    def _candidates(self) -> list[Endpoint]:
        """Return the eligible servers that pass or may pass (invariants 3 and 5)."""
        writer = self._writer
        possible = [server for server in self._enabled() if self.checks.may_pass(server)]
        eligible = [server for server in possible if not self._is_outdated(server)]
        if not self._selected:
            return eligible
        if writer is None or not self.checks.is_enabled(writer):  # an operator has decided against the writer
            return eligible or possible
        if self._state is WriterState.RELEASED or self.checks.condition(writer) is not Condition.NOT_CHECKABLE:
            return eligible
        promoted = (Eligibility.REPLICA, Eligibility.APPROVED)
        return [server for server in possible if server != writer and self._eligibility.get(server) in promoted]

    def _update_eligibility(self) -> None:
        for digest, server in self._servers.items():
            for symbol in self._server_symbols(digest, server):
                self._step_server(server, symbol)

    def _server_symbols(self, digest: int, server: Endpoint) -> Iterator[ServerSymbol]:
        condition = self.checks.condition(server)
        if condition is Condition.OTHER_ROLE:
            yield ServerSymbol.OTHER_ROLE
            return
        if condition is Condition.FAILED:
            yield ServerSymbol.STOPPED
        if digest == self._selected:
            if self._state is not WriterState.RELEASED:
                yield ServerSymbol.IS_WRITER
            return
        if self._writer is not None and self._state is WriterState.SERVING:
            match self.checks.condition_beside(server, self._writer):
                case Condition.PASSES:
                    yield ServerSymbol.BESIDE_WRITER
                case Condition.NOT_CHECKABLE:
                    yield ServerSymbol.BESIDE_UNCHECKED_WRITER
        if any(digest in claim.outdated for claim in self._claims):
            yield ServerSymbol.OUTDATED_ON_PEER

    def _step_server(self, server: Endpoint, symbol: ServerSymbol) -> None:
        before = self._eligibility.get(server, Eligibility.UNKNOWN)
        after = next_eligibility(before, symbol)
        if after is not before:
            self._eligibility = {**self._eligibility, server: after}

    def _is_outdated(self, server: Endpoint | None) -> bool:
        return server is not None and self._eligibility.get(server) is Eligibility.OUTDATED

    def _enabled(self) -> list[Endpoint]:
        return [server for server in self._servers.values() if self.checks.is_enabled(server)]

    # -- peers -------------------------------------------------------------------------------------------------

    def _merge_versions(self) -> None:
        for claim in self._claims:
            if claim.server and claim.server == self._selected:
                self._version = self._version.shared_with(claim.version)

    def _withdraw_if_outdated(self) -> None:
        """Undo the selection if a peer with a better version knows that the server is outdated."""
        writer = self._writer
        if writer is None:
            return
        if self._is_justified and self._version.is_provisional and self.rank is not Rank.BACKUP:
            return  # the peer has yet to learn of it
        if any(claim.server == self._selected and claim.rank > self.rank for claim in self._claims):
            return
        for claim in self._claims:
            if not claim.version.term:  # a peer that has just started has only its stored list
                continue
            if self._selected in claim.outdated and claim.version.precedence() > self._version.precedence():
                self._selected, self._state, self._version = 0, WriterState.RELEASED, claim.version
                self._step_server(writer, ServerSymbol.OUTDATED_ON_PEER)
                return

    def _commit(self) -> None:
        self._version = self._version.committed(claim.version for claim in self._claims)

    def _followed_claim(self) -> WriterClaim | None:
        """Return the claim of the peer whose writer this node must use; ``None`` if it is free to choose."""
        return max(filter(self._is_binding, self._claims), key=WriterClaim.precedence, default=None)

    def _is_binding(self, claim: WriterClaim) -> bool:
        if not claim.server:
            return False
        if self._version == WriterVersion():  # this node has just started
            return True
        if claim.version.term > self._version.term:
            return True
        # A backup waits for the master. Active nodes wait for each other, because all of them have clients.
        must_wait = claim.rank > self.rank or claim.rank == self.rank == Rank.ACTIVE
        if not must_wait and self._is_refuted(claim):
            return False
        if self._state is WriterState.SERVING:
            return claim.precedence() > self.claim().precedence()
        if claim.version.precedence() >= self._version.precedence():
            return True
        return must_wait and not self._is_outdated(self._servers.get(claim.server))

    def _is_refuted(self, claim: WriterClaim) -> bool:
        """Whether a peer's writer is unusable for a reason other than this node's link."""
        server = self._servers.get(claim.server)
        if server is None or not self.checks.is_enabled(server):
            return True
        return self.checks.condition(server) in (Condition.NOT_CHECKABLE, Condition.FAILED, Condition.OTHER_ROLE)

    # -- the result --------------------------------------------------------------------------------------------

    def _update_starting(self) -> None:
        if self._state is WriterState.SERVING:
            self._is_starting = False
        elif self._is_starting:
            self._is_starting = any(self.checks.may_pass(each) and self.checks.awaits_result(each) for each in self._enabled())

    def _describe(self, *, follows_peer: bool) -> WriterChoice:
        writer = self._writer if self._state is WriterState.SERVING else None
        before = self.pool.choice.passing
        conflict = before if len(before) > 1 else ()  # it lasts until a check fails
        up = [server for server in self._enabled() if self.pool.servers[server].up]
        passing = tuple(server for server in up if server in conflict or self.checks.passes(server))
        return WriterChoice(
            writer=writer,
            passing=passing,
            suspended=self._suspended(),
            outdated=tuple(filter(self._is_outdated, passing)),
            is_starting=self._is_starting,
            overruled=follows_peer and writer is None,
            check_error=None if writer is None else self.checks.check_error(writer),
        )

    def _suspended(self) -> tuple[Endpoint, ...]:
        if self._state is WriterState.SUSPENDED:
            return (self._servers[self._selected],)
        if self._selected:
            return ()
        # Before the first selection, any possible writer may have the sessions of a previous daemon.
        without_sessions = (Eligibility.REPLICA, Eligibility.OUTDATED)
        return tuple(server for server in self._enabled() if self._eligibility.get(server) not in without_sessions)


def _connections(service: VirtualServer, server: Endpoint, table: Mapping[ServiceKey, ServiceState]) -> int:
    """Return how many connections a server has received since it entered the table."""
    entries = ((key, entry) for key in service.keys if key in table for entry in table[key].servers)
    return sum(entry.traffic.connections for key, entry in entries if entry.server.endpoint == at_port(server, key))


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


class _Reasons(NamedTuple):
    """The problems of a service: several primaries, and a writer that cannot be checked."""

    conflict: Reason | None = None
    not_checked: Reason | None = None


WriterProblems = Mapping[ServiceKey, _Reasons]


def describe_conflict(choice: WriterChoice) -> Reason | None:
    if len(choice.passing) < 2:
        return None
    writer, passing = choice.writer, ", ".join(map(str, choice.passing))
    return Reason(ReasonKind.WRITER_KEPT, (passing, str(writer))) if writer else Reason(ReasonKind.NONE_CHOSEN, (passing,))


def problems_of(pools: Iterable[PoolMachine]) -> WriterProblems:
    problems = {}
    for pool in pools:
        choice = pool.choice
        not_checked = None
        if choice.check_error is not None:
            not_checked = Reason(ReasonKind.SUBJECT, (str(choice.writer), choice.check_error))
        problems[pool.service.keys[0]] = _Reasons(describe_conflict(choice), not_checked)
    return problems


def report_problems(before: WriterProblems, after: WriterProblems) -> Iterator[Effect]:
    for key in {**before, **after}:
        old, new = before.get(key, _Reasons()), after.get(key, _Reasons())
        if new == old:
            continue
        name, command = subject_of(key), explain_command(key)
        service = owners(SubjectKind.SERVICE, name)
        if new.conflict != old.conflict:
            yield raise_or_clear(Kind.SEVERAL_WRITERS, name, new.conflict, Level.CRITICAL, command, owners=service)
        if new.not_checked != old.not_checked:
            yield raise_or_clear(Kind.WRITER_NOT_CHECKED, name, new.not_checked, Level.CRITICAL, command, owners=service)
