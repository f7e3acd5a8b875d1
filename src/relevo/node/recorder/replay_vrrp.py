"""Builds a director from a recorded snapshot, and repeats the recorded calls on it.

A snapshot of a running director has its states but not its timers. So the new one opens sockets and retries at other moments than
the original did, and the recording has no answers for that: until ``settled_at``, whatever it asks for is taken to succeed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from relevo.model.bfd import BfdSession
from relevo.node.recorder.vrrp import DirectorStart
from relevo.node.vrrp.bfd import MAX_DISCRIMINATOR, MAX_TTL
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.engine import assume_success
from relevo.node.vrrp.inputs import BfdReceived, Input, OperationFailed, PortFailed, SendFailed
from relevo.wire.bfd import ControlPacket, SessionState, encode

SETTLED_S: Final = 75.0
"""Seconds after which a resumed director has caught up with the original: the longest pause before a retry, and a takeover."""
_FAILURES: Final = (PortFailed, SendFailed, OperationFailed)


class ReplayedDirector:
    """Its decisions are compared from ``settled_at`` on. ``taken`` returns the recorded random numbers and times, in order."""

    def __init__(self, start: DirectorStart, taken: Callable[[], float]) -> None:
        self.settled_at = -math.inf
        self._start = start
        # A director's first random numbers become its BFD discriminators. These give the ones that the recorded packets name.
        numbers = iter([(session.discriminator - 0.5) / MAX_DISCRIMINATOR for session in start.sessions])
        self._director = start.director(lambda: next(numbers, None) or taken(), taken)

    def begin(self, now: float) -> Sequence[Effect]:
        """Start the director. A resumed one gets its sockets, the other directors' beats and its BFD sessions at once."""
        effects = self._director.start(now)
        if not self._start.resumed:
            return effects
        self.settled_at = math.inf if self._start.fails else now + SETTLED_S
        assume_success(self._director, effects, now)
        assume_success(self._director, self._director.receive_all(self._start.directors, now), now)
        declared = {session.name: session for session in self._start.configuration.bfd_sessions}
        for session in self._start.sessions:
            if session.up:
                self._director.receive_all(_handshake(declared[session.name], session.neighbour), now)
        return ()

    def call(self, inputs: Sequence[Input], now: float) -> Sequence[Effect]:
        """Give the director its inputs, or without any call its timers."""
        effects = self._director.receive_all(inputs, now) if inputs else self._director.expire(now)
        if now >= self.settled_at:
            return effects
        if any(isinstance(observed, _FAILURES) for observed in inputs):  # the two directors retry at different times
            self.settled_at = max(self.settled_at, now + SETTLED_S)
        return assume_success(self._director, effects, now)


def _handshake(session: BfdSession, neighbour: int) -> list[Input]:
    """Return what a neighbour sends until both ends are up. One that has been up all the time sends no such packets."""
    down = ControlPacket(SessionState.DOWN, session.multiplier, neighbour, 0, session.min_tx_s, session.min_rx_s)
    packets = down, replace(down, state=SessionState.UP)
    return [BfdReceived(session.neighbour, MAX_TTL, encode(packet), session.multihop) for packet in packets]
