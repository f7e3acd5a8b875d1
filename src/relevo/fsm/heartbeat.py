"""Detects a failed peer in about 0.4 s. All nodes exchange small signed datagrams (heartbeats) ten times a second.

When a peer's heartbeat is overdue, this node sends it *polls*: heartbeats that request an immediate reply.

    last heartbeat  overdue    DOUBTED               LOST
    ├───────────────┼┬┬┬┬┬┬┬┬┬┬┼┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┤     a poll every 10 ms
    0               0.12       0.2                   0.44 s

The state machine counts unanswered polls, not seconds, so a node that was paused does not declare its peers dead. Even with a
third of all packets lost, the chance that all polls fail is one in ten million.

For replay protection, each heartbeat carries the sender's clock and an *echo*: the sender's estimate of the receiver's clock. A
heartbeat is accepted only if its echo is correct. Each clock has a random origin, which a peer can only have learnt from a
heartbeat of the current run. A heartbeat with an old echo has waited in a queue. It is LATE: it proves that the peer is alive,
but not that its content is still true.

The VRRP process runs this state machine, and passes only the changes (``PeerLiveness``) to the node: twenty heartbeats a second
would cost CPU time, and push everything else out of the flight recorder.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.reporting import RaiseProblem
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import Subject, SubjectKind
from relevo.wire import heartbeat
from relevo.wire.heartbeat import HeartbeatMessage, InstanceStatus

HEARTBEAT_INTERVAL_S: Final = 0.1
"""Seconds between heartbeats to a peer that has sent a heartbeat itself."""
DISCOVERY_INTERVAL_S: Final = 1.0
"""Seconds between heartbeats to a peer that has never sent one: keepalived, or a host that is off."""
OVERDUE_S: Final = 0.12
"""Seconds after a peer's heartbeat at which its next one is overdue."""
POLL_INTERVAL_S: Final = 0.01
DOUBTED_AFTER: Final = 8
LOST_AFTER: Final = 32
"""Numbers of unanswered polls. If a queue of 0.3 s fills at once and drops a heartbeat, the first poll's reply is in time."""
DOUBTED_AFTER_S: Final = OVERDUE_S + DOUBTED_AFTER * POLL_INTERVAL_S
LOST_AFTER_S: Final = OVERDUE_S + LOST_AFTER * POLL_INTERVAL_S
SHORTEST_LOSS_S: Final = LOST_AFTER_S - HEARTBEAT_INTERVAL_S
"""The shortest pause after which a peer can be declared lost."""
ECHO_TOLERANCE_S: Final = 0.2
"""The tolerance for an echo, and so the longest round trip of a heartbeat that is on time."""
MAX_LATE_S: Final = 10.0
"""A heartbeat with an older echo is ignored, which limits how long delayed copies can make a dead peer seem alive."""
DRIFT: Final = 0.001
"""The greatest relative drift of two clocks: NTP slews each by 500 ppm at most."""
ORIGIN_RANGE_S: Final = 1e12
"""The range of a clock's random origin. A float of this size still resolves milliseconds."""
BLOCKED_AFTER_S: Final = 2.5
"""Seconds for which heartbeats must fail while hellos arrive (one a second) before a problem is raised, and for which it
lasts after the last hello.
"""
_LAG_S: Final = 0.005
"""Extra delay for a node that sends in step with a peer, so that the peer's heartbeat arrives first."""
_TICK_S: Final = 0.001
"""The minimum difference between the clocks of two heartbeats, so that the clock orders all heartbeats."""
_SAME_RUN_S: Final = 86_400.0
"""A peer whose clock has gone back by more than this has restarted with a new origin."""


class Liveness(enum.StrEnum):
    """Whether a peer's heartbeats arrive."""

    ON_TIME = "on_time"
    LATE = "late"
    DOUBTED = "doubted"
    LOST = "lost"


class PeerLiveness(msgspec.Struct, frozen=True, tag=True):
    """The new status of the peer at ``address``. Without heartbeats, the fields keep the values of the last one."""

    address: str
    liveness: Liveness
    receives_us: bool = False
    """Whether the peer reports that it receives this node's heartbeats; false after late heartbeats have stopped."""
    statuses: tuple[InstanceStatus, ...] = ()
    unreachable_since: float = 0.0
    """When its last heartbeat arrived; set once it is DOUBTED."""
    refused: bool = False
    """Whether its host reports that the daemon's ports are closed."""

    @property
    def is_alive(self) -> bool:
        return self.liveness is Liveness.ON_TIME or self.liveness is Liveness.LATE

    @property
    def is_bidirectional(self) -> bool:
        """Whether heartbeats pass in both directions."""
        return self.is_alive and self.receives_us

    @property
    def is_on_time(self) -> bool:
        """Whether heartbeats pass in both directions without delay, so that ``statuses`` are up to date."""
        return self.liveness is Liveness.ON_TIME and self.receives_us


class SendHeartbeat(msgspec.Struct, frozen=True):
    address: str
    payload: bytes


class _Peer(msgspec.Struct):
    status: PeerLiveness  # the state last reported to the node

    # Sending.
    heartbeat_at: float  # when the next heartbeat is due
    sent_at: float = -math.inf
    in_step: bool = False  # the next heartbeat was brought forward to follow the peer's
    poll_at: float = math.inf  # when the next poll is due; never, while the peer is lost
    unanswered: int = 0

    # The peer's last accepted heartbeat: its clock and its arrival time.
    accepted_clock: float = -math.inf
    accepted_at: float = -math.inf

    # The heartbeat that this node echoes. It had the right key, but may not have been accepted: one side must echo first.
    read_clock: float = 0.0
    read_at: float | None = None

    # The peer's hellos, which show that it is alive while heartbeats fail.
    fails_since: float | None = None
    hello_at: float = -math.inf


class HeartbeatMachine:
    """Exchanges heartbeats between ``own`` and ``peers``, signed with ``key``. ``random_fraction`` is in [0, 1)."""

    def __init__(self, own: str, peers: Iterable[str], key: bytes, random_fraction: float, now: float) -> None:
        self._own = own
        self._key, self._secondary_key = key, b""
        self._origin = random_fraction * ORIGIN_RANGE_S
        self._started_at = now
        self._clock = 0.0  # as sent in the last heartbeat
        self._statuses: tuple[InstanceStatus, ...] = ()
        self._peers: dict[str, _Peer] = {}
        self.set_peers(peers, now)

    def set_keys(self, key: bytes, secondary_key: bytes) -> None:
        """Sign with ``key``, and accept both. A peer with neither key is lost, and keeps its last statuses."""
        self._key, self._secondary_key = key, secondary_key

    def set_peers(self, addresses: Iterable[str], now: float) -> list[PeerLiveness]:
        """Add and remove peers. Report each removed peer that has sent heartbeats as lost, without its statuses."""
        ended, known = self.end(), self._peers
        self._peers = {each: known.get(each) or _Peer(PeerLiveness(each, Liveness.LOST), heartbeat_at=now) for each in addresses}
        return [status for status in ended if status.address not in self._peers]

    # -- sending -----------------------------------------------------------------------------------------------

    def set_statuses(self, statuses: tuple[InstanceStatus, ...], now: float) -> None:
        """Set the instance statuses that every heartbeat carries, and send the next heartbeat immediately."""
        self._statuses = statuses
        for peer in self._peers.values():
            peer.heartbeat_at = now

    def deadline(self) -> float | None:
        return min((min(peer.heartbeat_at, peer.poll_at) for peer in self._peers.values()), default=None)

    def expire(self, now: float) -> list[SendHeartbeat | PeerLiveness]:
        effects: list[SendHeartbeat | PeerLiveness] = []
        for peer in self._peers.values():
            if peer.poll_at <= now:
                effects += self._poll(peer, now)
            elif peer.heartbeat_at <= now:
                effects.append(self._heartbeat(peer, now))
        return effects

    def _poll(self, peer: _Peer, now: float) -> list[SendHeartbeat | PeerLiveness]:
        previous = peer.status
        peer.poll_at = now + POLL_INTERVAL_S
        if peer.unanswered == DOUBTED_AFTER:
            peer.status = replace(
                previous, liveness=Liveness.DOUBTED, receives_us=previous.is_on_time, unreachable_since=peer.accepted_at
            )
        elif peer.unanswered == LOST_AFTER:
            peer.status, peer.poll_at = replace(previous, liveness=Liveness.LOST), math.inf
        peer.unanswered += 1
        poll = self._heartbeat(peer, now, requests_reply=True)
        return [poll] if peer.status is previous else [poll, peer.status]

    def _heartbeat(self, peer: _Peer, now: float, *, requests_reply: bool = False) -> SendHeartbeat:
        """Return a heartbeat for the peer, and schedule the next."""
        if peer.read_at is None:
            age_s, pause_s = 0.0, DISCOVERY_INTERVAL_S
        else:
            age_s, pause_s = now - peer.read_at, HEARTBEAT_INTERVAL_S + _LAG_S if peer.in_step else HEARTBEAT_INTERVAL_S
        peer.sent_at, peer.heartbeat_at, peer.in_step = now, now + pause_s, False
        self._clock = max(self._origin + now, self._clock + _TICK_S)
        address, receives_peer = peer.status.address, peer.status.is_alive
        message = HeartbeatMessage(
            self._clock,
            echo=peer.read_clock + age_s,
            echo_age_s=age_s,
            receives_peer=receives_peer,
            requests_reply=requests_reply,
            statuses=self._statuses,
        )
        return SendHeartbeat(address, heartbeat.encode(message, self._key, self._own, address))

    # -- receiving ---------------------------------------------------------------------------------------------

    def receive(self, source: str, payload: bytes, now: float) -> list[PeerLiveness]:
        """Process a datagram; return the peer's state if it has changed. ``expire`` sends any answer."""
        peer = self._peers.get(source)
        if peer is None:
            return []
        message = heartbeat.decode(payload, self._key, source, self._own, self._secondary_key)
        if message is None or 0 <= peer.accepted_clock - message.clock < _SAME_RUN_S:  # forged, duplicated or reordered
            return []
        previous = peer.status
        is_first, was_alive = peer.read_at is None, previous.is_alive
        liveness = self._liveness(message, previous, now)
        if liveness is Liveness.LATE and was_alive and abs(message.clock - peer.accepted_clock) >= _SAME_RUN_S:
            return []  # a replay from the peer's previous run
        accepted = liveness is not None
        if accepted or not was_alive:  # while heartbeats work, a replay must not corrupt our echo
            peer.read_clock, peer.read_at = message.clock, now
        if liveness is not None:
            self._accept(peer, message, liveness, now)

        if is_first or (accepted and (message.requests_reply or not was_alive)):
            reply_at = max(now, peer.sent_at + POLL_INTERVAL_S / 2)  # a flood of polls must not cause a flood of replies
            peer.heartbeat_at = min(peer.heartbeat_at, reply_at)
        elif accepted and now - peer.sent_at > HEARTBEAT_INTERVAL_S / 2:
            peer.heartbeat_at, peer.in_step = now, True  # sending right after receiving saves every other wake-up
        return [] if peer.status == previous else [peer.status]

    def _liveness(self, message: HeartbeatMessage, previous: PeerLiveness, now: float) -> Liveness | None:
        """Return ON_TIME or LATE; ``None`` unless the heartbeat echoes the clock of this run and has valid instance statuses."""
        # An older reading may have drifted further. The age is capped, or a sender could make any echo pass by claiming more.
        tolerance_s = ECHO_TOLERANCE_S + DRIFT * min(message.echo_age_s, now - self._started_at)
        round_trip_s = self._origin + now - message.echo
        if not -tolerance_s <= round_trip_s <= tolerance_s + MAX_LATE_S:
            return None
        if message.statuses != previous.statuses and not heartbeat.are_valid(message.statuses):  # parse only changes
            return None
        return Liveness.ON_TIME if round_trip_s <= tolerance_s else Liveness.LATE

    def _accept(self, peer: _Peer, message: HeartbeatMessage, liveness: Liveness, now: float) -> None:
        peer.status = PeerLiveness(peer.status.address, liveness, message.receives_peer, message.statuses)
        peer.accepted_clock, peer.accepted_at = message.clock, now
        peer.poll_at, peer.unanswered = now + OVERDUE_S, 0
        if peer.status.is_on_time:
            peer.fails_since = None

    # -- other evidence about a peer ---------------------------------------------------------------------------

    def needs_port_probe(self, address: str) -> bool:
        """Whether a peer has sent heartbeats, and is neither lost nor known to have closed its ports."""
        peer = self._peers.get(address)
        return peer is not None and peer.status.liveness is not Liveness.LOST and not peer.status.refused

    def record_port_closed(self, address: str) -> list[PeerLiveness]:
        """Record that a peer's host has reported that the daemon's ports are closed."""
        if not self.needs_port_probe(address):
            return []
        peer = self._peers[address]
        peer.status = replace(peer.status, refused=True)
        return [peer.status]

    def end(self) -> list[PeerLiveness]:
        """Report every peer that has sent heartbeats as lost, because a new ``HeartbeatMachine`` replaces this one."""
        return [PeerLiveness(address, Liveness.LOST) for address, peer in self._peers.items() if peer.read_at is not None]

    def receive_hello(self, address: str, now: float) -> list[RaiseProblem]:
        """Record a hello from a peer that has heartbeats enabled; raise a problem if they have failed for ``BLOCKED_AFTER_S``."""
        peer = self._peers.get(address)
        if peer is None or peer.status.is_on_time:
            return []
        if peer.fails_since is None or now - peer.hello_at > BLOCKED_AFTER_S:
            peer.fails_since = now
        peer.hello_at = now
        if now - peer.fails_since < BLOCKED_AFTER_S:
            return []
        if peer.status.liveness is Liveness.ON_TIME:
            reason = Reason(ReasonKind.HEARTBEATS_NOT_DELIVERED)
        # Heartbeats arrive with the right key, but are late or not accepted.
        elif peer.read_at is not None and now - peer.read_at < BLOCKED_AFTER_S:
            reason = Reason(ReasonKind.HEARTBEATS_LATE, (f"{ECHO_TOLERANCE_S:g} s",))
        else:
            reason = Reason(ReasonKind.HEARTBEATS_MISSING)
        owner = Subject(SubjectKind.PEER, address)
        return [RaiseProblem(Kind.HEARTBEATS_BLOCKED, str(owner), reason, expires_after_s=BLOCKED_AFTER_S, owners=(owner,))]
