"""Detects a failed peer within 0.4 s. All nodes exchange small signed datagrams (heartbeats) ten times a second.

When a peer's heartbeat is overdue, this node sends it *polls*: heartbeats that request an immediate reply.

    last heartbeat  overdue    DOUBTED               LOST
    ├───────────────┼┬┬┬┬┬┬┬┬┬┬┼┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┤     a poll every 10 ms
    0               0.12       0.2                   0.4 s

The state machine counts unanswered polls, not seconds, so a node that was paused does not declare its peers dead. Even with a
third of all packets lost, the chance that all polls fail is one in ten million.

For replay protection, each heartbeat carries the sender's clock and an *echo*: the sender's estimate of the receiver's clock. A
heartbeat is accepted only if its echo is correct. Each clock has a random origin, which a peer can only have learnt from a
heartbeat of the current run.

The VRRP process runs this state machine, and passes only the changes (``Heard``) to the node: twenty heartbeats a second would
cost CPU time, and push everything else out of the flight recorder.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.reporting import Hold
from relevo.model.problems import Kind
from relevo.model.reason import Reason, Why
from relevo.wire import heartbeat
from relevo.wire.heartbeat import Beat, Stance

BEAT_S: Final = 0.1
"""Seconds between heartbeats to a peer that has sent a heartbeat itself."""
CALL_S: Final = 1.0
"""Seconds between heartbeats to a peer that has never sent one: keepalived, an older release, or a host that is off."""
MISSED_S: Final = 0.12
"""Seconds after a peer's heartbeat at which its next one is overdue."""
QUESTION_S: Final = 0.01
"""Seconds between polls."""
DOUBTED_AFTER: Final = 8
LOST_AFTER: Final = 28
"""Numbers of unanswered polls. A peer that pauses for 0.25 s, just before a heartbeat is due, leaves 23 unanswered."""
SHORTEST_LOSS_S: Final = MISSED_S + LOST_AFTER * QUESTION_S - BEAT_S
"""The shortest pause after which a peer can be declared lost."""
LATE_S: Final = 0.2
"""The tolerance for an echo, and so the longest round trip."""
DRIFT: Final = 0.001
"""The greatest relative drift of two clocks: NTP slews each by 500 ppm at most."""
ORIGINS_S: Final = 1e12
"""The range of a clock's random origin. A float of this size still resolves milliseconds."""
CUT_S: Final = 2.5
"""Seconds for which heartbeats must fail while hellos arrive before a problem is raised. The problem also lasts this long after
the last hello. Hellos are sent every second.
"""
_LAG_S: Final = 0.005
"""Extra delay for a node that sends in step with a peer, so that the peer's heartbeat arrives first."""
_TICK_S: Final = 0.001
"""The minimum difference between the clocks of two heartbeats, so that the clock orders all heartbeats."""
_SAME_RUN_S: Final = 86_400.0
"""A peer whose clock has gone back by more than this has restarted with a new origin."""


class Hearing(enum.StrEnum):
    """Whether a peer's heartbeats arrive."""

    HEARD = "heard"
    DOUBTED = "doubted"
    LOST = "lost"


class Heard(msgspec.Struct, frozen=True, tag="Heard"):
    """The new status of the peer at ``address``. Without heartbeats, the fields keep the values of the last one."""

    address: str
    hearing: Hearing
    hears_us: bool = False
    """Whether the peer reports that it receives this node's heartbeats."""
    stances: tuple[Stance, ...] = ()
    silent_since: float = 0.0
    """When its last heartbeat arrived; set once it is DOUBTED."""
    refused: bool = False
    """Whether its host reports that the daemon's ports are closed."""

    @property
    def is_mutual(self) -> bool:
        """Whether heartbeats pass in both directions."""
        return self.hearing is Hearing.HEARD and self.hears_us


class SendBeat(msgspec.Struct, frozen=True):
    """Send a datagram to the peer at ``address``."""

    address: str
    payload: bytes


class _Peer(msgspec.Struct):
    """The timers and clocks for one peer."""

    heard: Heard  # the state last reported to the node

    # Sending.
    beat_at: float  # when the next heartbeat is due
    sent_at: float = -math.inf
    in_step: bool = False  # the next heartbeat was brought forward to follow the peer's
    ask_at: float = math.inf  # when the next poll is due; never, while the peer is lost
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


class Heartbeat:
    """Exchanges heartbeats between ``own`` and ``others``, signed with ``key``. ``chance`` is a random number in [0, 1)."""

    def __init__(self, own: str, others: Iterable[str], key: bytes, chance: float, now: float) -> None:
        self._own = own
        self._key = key
        self._origin = chance * ORIGINS_S
        self._started_at = now
        self._clock = 0.0  # as sent in the last heartbeat
        self._stances: tuple[Stance, ...] = ()
        self._peers = {address: _Peer(Heard(address, Hearing.LOST), beat_at=now) for address in others}

    # -- sending -----------------------------------------------------------------------------------------------

    def say(self, stances: tuple[Stance, ...], now: float) -> None:
        """Set the instance statuses that every heartbeat carries, and send the next heartbeat immediately."""
        self._stances = stances
        for peer in self._peers.values():
            peer.beat_at = now

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return min((min(peer.beat_at, peer.ask_at) for peer in self._peers.values()), default=None)

    def expire(self, now: float) -> list[SendBeat | Heard]:
        """Send the heartbeats and polls that are due."""
        effects: list[SendBeat | Heard] = []
        for peer in self._peers.values():
            if peer.ask_at <= now:
                effects += self._ask(peer, now)
            elif peer.beat_at <= now:
                effects.append(self._beat(peer, now))
        return effects

    def _ask(self, peer: _Peer, now: float) -> list[SendBeat | Heard]:
        former = peer.heard
        peer.ask_at = now + QUESTION_S
        if peer.unanswered == DOUBTED_AFTER:
            peer.heard = replace(former, hearing=Hearing.DOUBTED, silent_since=peer.accepted_at)
        elif peer.unanswered == LOST_AFTER:
            peer.heard, peer.ask_at = replace(former, hearing=Hearing.LOST), math.inf
        peer.unanswered += 1
        question = self._beat(peer, now, asks=True)
        return [question] if peer.heard is former else [question, peer.heard]

    def _beat(self, peer: _Peer, now: float, *, asks: bool = False) -> SendBeat:
        """Return a heartbeat for the peer, and schedule the next."""
        if peer.read_at is None:
            age_s, pause_s = 0.0, CALL_S
        else:
            age_s, pause_s = now - peer.read_at, BEAT_S + _LAG_S if peer.in_step else BEAT_S
        peer.sent_at, peer.beat_at, peer.in_step = now, now + pause_s, False
        self._clock = max(self._origin + now, self._clock + _TICK_S)
        address, hears = peer.heard.address, peer.heard.hearing is Hearing.HEARD
        beat = Beat(self._clock, echo=peer.read_clock + age_s, echo_age_s=age_s, hears=hears, asks=asks, stances=self._stances)
        return SendBeat(address, heartbeat.encode(beat, self._key, self._own, address))

    # -- receiving ---------------------------------------------------------------------------------------------

    def receive(self, source: str, payload: bytes, now: float) -> list[Heard]:
        """Process a datagram; return the peer's state if it has changed. ``expire`` sends any answer."""
        peer = self._peers.get(source)
        if peer is None:
            return []
        beat = heartbeat.decode(payload, self._key, source, self._own)
        if beat is None or 0 <= peer.accepted_clock - beat.clock < _SAME_RUN_S:  # forged, duplicated or reordered
            return []
        former = peer.heard
        is_first, was_heard = peer.read_at is None, former.hearing is Hearing.HEARD
        accepted = self._is_acceptable(beat, former, now)
        if accepted or not was_heard:  # while heartbeats work, a replay must not corrupt our echo
            peer.read_clock, peer.read_at = beat.clock, now
        if accepted:
            self._accept(peer, beat, now)

        if is_first or (accepted and (beat.asks or not was_heard)):
            answer_at = max(now, peer.sent_at + QUESTION_S / 2)  # a flood of polls must not cause a flood of replies
            peer.beat_at = min(peer.beat_at, answer_at)
        elif accepted and now - peer.sent_at > BEAT_S / 2:
            peer.beat_at, peer.in_step = now, True  # sending right after receiving saves every other wake-up
        return [] if peer.heard == former else [peer.heard]

    def _is_acceptable(self, beat: Beat, former: Heard, now: float) -> bool:
        """Whether a heartbeat echoes the clock of this run, and has valid instance statuses."""
        # An older reading may have drifted further. The age is capped, or a sender could make any echo pass by claiming more.
        age_s = min(beat.echo_age_s, now - self._started_at)
        is_fresh = abs(self._origin + now - beat.echo) <= LATE_S + DRIFT * age_s
        return is_fresh and (beat.stances == former.stances or heartbeat.are_sound(beat.stances))  # only changes are parsed

    def _accept(self, peer: _Peer, beat: Beat, now: float) -> None:
        peer.heard = Heard(peer.heard.address, Hearing.HEARD, beat.hears, beat.stances)
        peer.accepted_clock, peer.accepted_at = beat.clock, now
        peer.ask_at, peer.unanswered = now + MISSED_S, 0
        if beat.hears:
            peer.fails_since = None

    # -- other evidence about a peer ---------------------------------------------------------------------------

    def is_awaited(self, address: str) -> bool:
        """Whether a peer has sent heartbeats, and is not lost yet."""
        return self._peers[address].heard.hearing is not Hearing.LOST

    def refuse(self, address: str) -> list[Heard]:
        """Record that a peer's host has reported that the daemon's ports are closed."""
        peer = self._peers.get(address)
        if peer is None or peer.heard.hearing is Hearing.LOST or peer.heard.refused:
            return []
        peer.heard = replace(peer.heard, refused=True)
        return [peer.heard]

    def end(self) -> list[Heard]:
        """Report every peer that has sent heartbeats as lost, because a new ``Heartbeat`` replaces this one."""
        return [Heard(address, Hearing.LOST) for address, peer in self._peers.items() if peer.read_at is not None]

    def hear_hello(self, address: str, now: float) -> list[Hold]:
        """Record a hello from a peer that has heartbeats enabled; raise a problem if they have failed for ``CUT_S``."""
        peer = self._peers.get(address)
        if peer is None or peer.heard.is_mutual:
            return []
        if peer.fails_since is None or now - peer.hello_at > CUT_S:
            peer.fails_since = now
        peer.hello_at = now
        if now - peer.fails_since < CUT_S:
            return []
        if peer.heard.hearing is Hearing.HEARD:
            why = Reason(Why.BEATS_NOT_TAKEN)
        # Heartbeats arrive with the right key, but are not accepted.
        elif peer.read_at is not None and now - peer.read_at < CUT_S:
            why = Reason(Why.BEATS_LATE, (f"{LATE_S:g} s",))
        else:
            why = Reason(Why.BEATS_MISSING)
        return [Hold(Kind.BEATS_CUT, f"director {address}", why, lasts_s=CUT_S)]
