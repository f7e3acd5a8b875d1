"""Runs ``fence_script`` for an unreachable master, and reports why a takeover waits for it.

The script starts when adverts and heartbeats have both been missing for the master-down time, and only if a witness replies:
without that, this node may be the isolated one. The script is terminated if the peer returns, because the peer may
be the next to fence.

If each of two nodes is master of an instance, each may want to fence the other. They then take turns. The node with the highest
address in ``directors`` is fenced first, and a turn is long enough for the script to run into ``fence_timeout``.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec

from relevo.fsm.base import NextUpdate
from relevo.fsm.heartbeat import Liveness
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import Owners, Subject, SubjectKind, owners
from relevo.node.vrrp.effects import Effect, Fence
from relevo.node.vrrp.heartbeat.client_network import ClientNetwork
from relevo.node.vrrp.heartbeat.peer_instances import Key, PeerInstance
from relevo.node.vrrp.inputs import Fenced
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.wire.vrrp import address_rank

RETRY_S: Final = 5.0
"""Seconds after which a script that has failed may run again."""
SLOW_S: Final = 2.5
"""Seconds after which a running script is reported as a problem."""


class _Attempt(msgspec.Struct):
    started_at: float
    ended_at: float | None = None
    failure: str = ""  # of this attempt or, while it runs, of the previous one


class Fencing:
    """The state of the script for each peer, by the peer's address."""

    def __init__(self, context: VrrpContext, network: ClientNetwork, update: NextUpdate) -> None:
        self._context = context
        self._network = network
        self.stalled_at = -math.inf  # when this node last missed packets because it did not run
        self._attempts: dict[str, _Attempt] = {}
        self._problems: dict[str, Reason] = {}  # as last reported
        self._update = update
        self._master_until: dict[Key, float] = {}  # when the local instance was last master

    def fenced_peers(self, others: list[PeerInstance]) -> set[str]:
        """Return the addresses of the peers for which the script has succeeded. ``others`` are all instances of all peers."""
        peers = self._attempts.keys() & {other.peer.address for other in others}
        attempts = {address: self._current_attempt(_of_peer(others, address)) for address in peers}
        return {address for address, attempt in attempts.items() if attempt and attempt.ended_at and not attempt.failure}

    def _current_attempt(self, others: list[PeerInstance]) -> _Attempt | None:
        """Return the last run of the script for a peer, unless the peer has sent anything since it ended."""
        attempt = self._attempts.get(others[0].peer.address)
        if attempt is None or attempt.ended_at is None:
            return attempt
        return None if others[0].peer.is_alive or _last_seen(others) > attempt.ended_at else attempt

    def update(self, waiting: list[PeerInstance], others: list[PeerInstance], now: float) -> list[Effect]:
        """Fence the masters that backups are ``waiting`` to replace."""
        effects: list[Effect] = []
        problems: dict[str, Reason] = {}
        for other in others:
            until = self._master_until.get(other.key, -math.inf)
            self._master_until[other.key] = math.inf if other.router.machine.has_addresses else min(until, now)
        for peer in self._context.peers.heartbeats():
            if peer.is_alive and peer.address in self._attempts and self._attempts[peer.address].ended_at is None:
                del self._attempts[peer.address]
                effects.append(Fence(peer.address, cancel=True))
        affected: dict[str, Owners] = {}
        for address in dict.fromkeys(other.peer.address for other in waiting):
            its_instances = _of_peer(others, address)
            if not self._is_overdue(_of_peer(waiting, address), now):
                continue
            if (blocker := self._blocker(its_instances, now)) is None:
                previous = self._current_attempt(its_instances)
                self._attempts[address] = _Attempt(now, failure=previous.failure if previous else "")
                effects.append(Fence(address))
                blocker = self._blocker(its_instances, now)
            if blocker:
                master = Subject(SubjectKind.PEER, address)
                problems[str(master)] = blocker if isinstance(blocker, Reason) else Reason(ReasonKind.TEXT, (blocker,))
                blocked = (other.router.instance.name for other in _of_peer(waiting, address))
                affected[str(master)] = (master, *owners(SubjectKind.INSTANCE, *blocked))
        if problems != self._problems:
            self._problems = problems
            effects += (
                RaiseProblem(Kind.NOT_FENCED, subject, reason, Level.CRITICAL, owners=affected[subject])
                for subject, reason in problems.items()
            )
            effects.append(ClearProblem(Kind.NOT_FENCED, keep=frozenset(problems)))
        return effects

    def _is_overdue(self, masters: list[PeerInstance], now: float) -> bool:
        """Whether the master-down time has passed. A backup that has just started, recovered or stalled waits for all of it."""
        machines = ((other.router.machine, max(_last_seen([other]), self.stalled_at)) for other in masters)
        due = max(max(since, machine.since) + machine.master_down_s() for machine, since in machines)
        return masters[0].peer.liveness is Liveness.LOST and self._update.has_passed(due, now)

    def _blocker(self, others: list[PeerInstance], now: float) -> Reason | str | None:
        """Return why the script must not start now; an empty string if that is not worth a problem yet."""
        attempt = self._current_attempt(others)
        if attempt is not None and attempt.ended_at is None:
            return attempt.failure or (
                Reason(ReasonKind.FENCE_SCRIPT_RUNNING) if self._update.has_passed(attempt.started_at + SLOW_S, now) else ""
            )
        advertising = [other for other in others if other.advertised_in_silence]
        if not all(self._update.has_passed(other.advert_at + other.router.machine.master_down_s(), now) for other in advertising):
            return Reason(ReasonKind.ADVERTS_ON_OTHER_LINK)
        witnesses = self._network.witnesses()
        if witnesses and not (replies := self._network.probes.any_replies(witnesses)):
            addresses = " ".join(address for _, address in witnesses)
            return "" if replies is None else Reason(ReasonKind.NO_WITNESS_REPLY, (addresses,))
        failure = attempt.failure if attempt is not None else ""
        if failure and attempt is not None and not self._update.has_passed((attempt.ended_at or 0.0) + RETRY_S, now):
            return failure
        if self._may_fence_us(others) and not self._update.has_passed(self._next_turn(others, now), now):
            return failure or Reason(ReasonKind.FENCING_TURN)
        return None

    # -- turns -------------------------------------------------------------------------------------------------

    def _may_fence_us(self, others: list[PeerInstance]) -> bool:
        """Whether a peer may be running, and may regard this node as the master of an instance."""
        return not others[0].peer.refused and any(self._master_until[other.key] > _last_seen([other]) for other in others)

    def _margin_s(self) -> float:
        """Return an upper limit of the master-down times. Two nodes' views of the same failure differ by less than half."""
        instances = self._context.configuration.vrrp_instances
        return max(each.down_timer_adverts * each.advert_interval_s + max(1.0, each.advert_interval_s) for each in instances)

    def _turn(self, address: str) -> tuple[float, float]:
        """Return when the first turn for fencing a node begins, in seconds after the failure, and at which interval it recurs."""
        configuration = self._context.configuration
        turn_s = configuration.global_defs.effective_fence_timeout_s + 2 * self._margin_s()
        higher = sum(address_rank(node) > address_rank(address) for node in configuration.directors.addresses)
        return higher * turn_s, len(configuration.directors.addresses) * turn_s

    def _next_turn(self, others: list[PeerInstance], now: float) -> float:
        """Return the beginning of the current turn if the script would still end within it, or else of the next."""
        offset_s, period_s = self._turn(others[0].peer.address)
        first_at = _last_seen(others) + offset_s
        return first_at + max(0, math.ceil((now - first_at - 1.5 * self._margin_s()) / period_s)) * period_s

    def turn_begins_s(self, master: str) -> float:
        """Return how long after a failure the first turn for fencing the node at this address begins."""
        return self._turn(master)[0]

    def record_result(self, result: Fenced, now: float) -> None:
        if (attempt := self._attempts.get(result.address)) is not None:
            attempt.ended_at, attempt.failure = now, result.failure


def _of_peer(others: list[PeerInstance], address: str) -> list[PeerInstance]:
    return [other for other in others if other.peer.address == address]


def _last_seen(others: list[PeerInstance]) -> float:
    return max(max(other.peer.unreachable_since, other.advert_at) for other in others)
