"""Tells within 0.4 s that another director is gone, by small signed datagrams (*beats*) that all exchange ten times a second.

    last beat   missed     doubted               lost
    ├───────────┼┬┬┬┬┬┬┬┬┬┬┼┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┬┤     a question every 10 ms; a director answers each at once
    0           0.12       0.2                   0.4 s

Questions are counted, not seconds: a node that stood still has asked nothing, and so has missed nothing. If a third of all
packets is lost, every other question fails, and all of them once in ten million times.

Against replays, each beat carries the sender's clock, and an *echo* of the receiver's: its last reading plus the time since then.
A beat counts only if the echo matches this node's clock. That clock has a random origin, which the sender can only have learnt in
this run. So a replayed, late or blindly forged beat is ignored, and no two clocks need agree.

The director's worker runs this machine beside the node, and passes on only what changes (``Heard``): twenty beats a second would
cost the node's time, and push all else out of its recording.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.machines.said import Hold
from relevo.model.problems import Kind
from relevo.model.reason import Reason, Why
from relevo.wire import beats
from relevo.wire.beats import Beat, Stance

BEAT_S: Final = 0.1
"""Between beats to a director that has sent one."""
CALL_S: Final = 1.0
"""Between beats to a director that has never sent one: keepalived, a former release, or a machine that is off."""
MISSED_S: Final = 0.12
"""A beat is missed so long after the one before: a little late is not missing."""
QUESTION_S: Final = 0.01
"""Between questions from then on. A question is a beat that asks for one."""
DOUBTED_AFTER: Final = 8
LOST_AFTER: Final = 28
"""Questions without an answer. A pause of 0.25 s that begins just before a beat is due ends after 23."""
SHORTEST_LOSS_S: Final = MISSED_S + LOST_AFTER * QUESTION_S - BEAT_S
"""A director that is away for less is not lost."""
LATE_S: Final = 0.2
"""A beat may have been on its way so long, together with the one whose clock it echoes."""
DRIFT: Final = 0.001
"""By so much two clocks may run apart: NTP slews each by 500 ppm at the most."""
ORIGINS_S: Final = 1e12
"""The range of origins. A double still tells milliseconds there."""
_LAG_S: Final = 0.005
"""By so much a director that follows the other's pace lets that one beat first."""
_TICK_S: Final = 0.001
"""The least by which the clocks in two beats differ."""
_SAME_RUN_S: Final = 86_400.0
"""A clock that is behind the last one by more is that of a new run."""
CUT_S: Final = 2.5
"""Seconds for which beats must fail before it is said, and for which that lasts after a hello: those come every second."""


class Hearing(enum.StrEnum):
    """What this node has of another director."""

    HEARD = "heard"
    DOUBTED = "doubted"
    LOST = "lost"


class Heard(msgspec.Struct, frozen=True):
    """What is known of the director at ``address`` has changed. Of one that is not heard, it is what it said last."""

    address: str
    hearing: Hearing
    hears_us: bool = False
    """Whether it says that the beats of this node arrive."""
    stances: tuple[Stance, ...] = ()
    silent_since: float = 0.0
    """When its last beat came; set once it is doubted."""
    refused: bool = False
    """Its host answers that the daemon is gone."""

    @property
    def is_mutual(self) -> bool:
        """Whether beats pass in both directions."""
        return self.hearing is Hearing.HEARD and self.hears_us


class SendBeat(msgspec.Struct, frozen=True):
    """Send a datagram to the director at ``address``."""

    address: str
    payload: bytes


class _Peer(msgspec.Struct):
    heard: Heard  # what the node was told last

    # Beats to it.
    beat_at: float
    sent_at: float = -math.inf
    follows: bool = False  # whether the beat that is due answers one of the other
    ask_at: float = math.inf
    unanswered: int = 0

    # Its last beat that counted.
    counted_clock: float = -math.inf
    counted_at: float = -math.inf

    # The beat whose clock is echoed. It need not have counted, if it had the right key: one side must echo first.
    read_clock: float = 0.0
    read_at: float | None = None

    # Its hellos, while beats fail.
    fails_since: float | None = None
    hello_at: float = -math.inf


class Heartbeat:
    """Beats between ``own`` and ``others``, signed with ``key``. ``chance`` is a random number in [0, 1)."""

    def __init__(self, own: str, others: Iterable[str], key: bytes, chance: float, now: float) -> None:
        self._own = own
        self._key = key
        self._origin = chance * ORIGINS_S
        self._started_at = now
        self._clock = 0.0  # in the last beat
        self._stances: tuple[Stance, ...] = ()
        self._peers = {address: _Peer(Heard(address, Hearing.LOST), now) for address in others}

    def say(self, stances: tuple[Stance, ...], now: float) -> None:
        """Tell the others of these virtual routers from now on."""
        self._stances = stances
        for peer in self._peers.values():
            peer.beat_at = now

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return min((min(peer.beat_at, peer.ask_at) for peer in self._peers.values()), default=None)

    def expire(self, now: float) -> list[SendBeat | Heard]:
        """Send the beats and questions that are due."""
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
            peer.heard = replace(former, hearing=Hearing.DOUBTED, silent_since=peer.counted_at)
        elif peer.unanswered == LOST_AFTER:
            peer.heard, peer.ask_at = replace(former, hearing=Hearing.LOST), math.inf
        peer.unanswered += 1
        question = self._beat(peer, now, asks=True)
        return [question] if peer.heard is former else [question, peer.heard]

    def _beat(self, peer: _Peer, now: float, *, asks: bool = False) -> SendBeat:
        self._clock = max(self._origin + now, self._clock + _TICK_S)  # it orders beats, also those of one moment
        pause_s = BEAT_S + _LAG_S if peer.follows else BEAT_S
        peer.sent_at, peer.beat_at, peer.follows = now, now + (CALL_S if peer.read_at is None else pause_s), False
        age_s = 0.0 if peer.read_at is None else now - peer.read_at
        beat = Beat(self._clock, peer.read_clock + age_s, age_s, peer.heard.hearing is Hearing.HEARD, asks, self._stances)
        return SendBeat(peer.heard.address, beats.encode(beat, self._key, self._own, peer.heard.address))

    def receive(self, source: str, payload: bytes, now: float) -> list[Heard]:
        """Take a datagram. An answer to it is due at once."""
        peer = self._peers.get(source)
        if peer is None or (beat := beats.decode(payload, self._key, source, self._own)) is None:
            return []
        if 0 <= peer.counted_clock - beat.clock < _SAME_RUN_S:  # doubled, or overtaken by a newer one
            return []
        former = peer.heard
        is_first, was_heard = peer.read_at is None, former.hearing is Hearing.HEARD
        # Stances seldom change, so their addresses are not parsed ten times a second.
        counts = self._is_fresh(beat, now) and (beat.stances == former.stances or beats.are_sound(beat.stances))
        if counts or not was_heard:  # else a replay would spoil the echoes of a way that works
            peer.read_clock, peer.read_at = beat.clock, now
        if counts:
            peer.heard = Heard(source, Hearing.HEARD, beat.hears, beat.stances)
            peer.counted_clock, peer.counted_at = beat.clock, now
            peer.ask_at, peer.unanswered = now + MISSED_S, 0
            if beat.hears:
                peer.fails_since = None
        if is_first or (counts and (beat.asks or not was_heard)):
            peer.beat_at = min(peer.beat_at, max(now, peer.sent_at + QUESTION_S / 2))  # however many ask, answers keep a pace
        elif counts and now - peer.sent_at > BEAT_S / 2:
            peer.beat_at, peer.follows = now, True  # two that beat in step wake up half as often, and that is what costs
        return [] if peer.heard == former else [peer.heard]

    def _is_fresh(self, beat: Beat, now: float) -> bool:
        """Whether a beat echoes the clock of this run. The longer ago the sender has read that, the more it may have drifted."""
        age_s = min(beat.echo_age_s, now - self._started_at)  # the sender's word alone could make any echo pass
        return abs(self._origin + now - beat.echo) <= LATE_S + DRIFT * age_s

    def is_awaited(self, address: str) -> bool:
        """Whether a director has sent beats, and is not lost yet."""
        return self._peers[address].heard.hearing is not Hearing.LOST

    def refuse(self, address: str) -> list[Heard]:
        """Note that the host of a director has answered that the ports of its daemon are closed."""
        peer = self._peers.get(address)
        if peer is None or peer.heard.hearing is Hearing.LOST or peer.heard.refused:
            return []
        peer.heard = replace(peer.heard, refused=True)
        return [peer.heard]

    def end(self) -> list[Heard]:
        """Return the last news of this machine, which another one replaces: it has lost everybody, and knows nothing."""
        return [Heard(address, Hearing.LOST) for address, peer in self._peers.items() if peer.read_at is not None]

    def hear_hello(self, address: str, now: float) -> list[Hold]:
        """Note that a director lives and sends beats, as its hello says; return the condition if they fail."""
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
        elif peer.read_at is not None and now - peer.read_at < CUT_S:  # they come with the right key, and do not count
            why = Reason(Why.BEATS_LATE, (f"{LATE_S:g} s",))
        else:
            why = Reason(Why.BEATS_MISSING)
        return [Hold(Kind.BEATS_CUT, f"director {address}", why, lasts_s=CUT_S)]
