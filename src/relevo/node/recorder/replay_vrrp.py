"""Builds a VRRP engine from a recorded snapshot, and repeats the recorded calls on it.

A snapshot of a running engine has its states but not its timers. The new engine therefore opens sockets and retries at different
times than the original did, and the recording has no results for these operations. Until ``settled_at``, every operation is
assumed to succeed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from relevo.model.bfd import BfdSession
from relevo.node.recorder.record_vrrp import VrrpStart
from relevo.node.vrrp.bfd_sessions import MAX_DISCRIMINATOR, MAX_TTL
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.engine import VrrpEngine, assume_success
from relevo.node.vrrp.inputs import AddressOperationFailed, BfdReceived, Input, SendFailed, SocketFailed
from relevo.wire.bfd import ControlPacket, SessionState, encode

CATCH_UP_S: Final = 75.0
"""Seconds after which a resumed engine has caught up with the original: the longest retry delay plus a takeover."""
_FAILURES: Final = (SocketFailed, SendFailed, AddressOperationFailed)


class ReplayedEngine:
    """Its decisions are compared from ``settled_at`` on. ``next_value`` returns the next recorded random number or time."""

    def __init__(self, start: VrrpStart, next_value: Callable[[], float]) -> None:
        self.settled_at = -math.inf
        self._start = start
        # An engine's first random numbers become its BFD discriminators. These values reproduce those in the recorded packets.
        numbers = iter([(session.discriminator - 0.5) / MAX_DISCRIMINATOR for session in start.sessions])
        self._engine = VrrpEngine(
            start.configuration, start.world, start, draw=lambda: next(numbers, None) or next_value(), utc=next_value
        )

    def begin(self, now: float) -> Sequence[Effect]:
        """Start the engine. A resumed one gets its sockets, the peers' heartbeats and its BFD sessions immediately."""
        effects = self._engine.start(now)
        if not self._start.resumed:
            return effects
        self.settled_at = math.inf if self._start.fails else now + CATCH_UP_S
        assume_success(self._engine, effects, now)
        assume_success(self._engine, self._engine.receive_all(self._start.directors + self._start.unreachable, now), now)
        declared = {session.name: session for session in self._start.configuration.bfd_sessions}
        for session in self._start.sessions:
            if session.up:
                self._engine.receive_all(_handshake(declared[session.name], session.neighbour), now)
        return ()

    def call(self, inputs: Sequence[Input], now: float) -> Sequence[Effect]:
        """Pass inputs to the engine, or run its timers if there are none."""
        effects = self._engine.receive_all(inputs, now) if inputs else self._engine.expire(now)
        if now >= self.settled_at:
            return effects
        if any(isinstance(observed, _FAILURES) for observed in inputs):  # the original and the replay retry at different times
            self.settled_at = max(self.settled_at, now + CATCH_UP_S)
        return assume_success(self._engine, effects, now)


def _handshake(session: BfdSession, neighbour: int) -> list[Input]:
    """Return the packets that a neighbour sends until both ends are up. An established session does not repeat them."""
    down = ControlPacket(SessionState.DOWN, session.multiplier, neighbour, 0, session.min_tx_s, session.min_rx_s)
    packets = down, replace(down, state=SessionState.UP)
    return [BfdReceived(session.neighbour, MAX_TTL, encode(packet), session.multihop) for packet in packets]
