"""Keeps an idle TCP connection open while its client or server sends keepalive probes, as IPVS would.

The kernel answers a probe without notifying the proxy; it only counts it among the socket's received segments. Replies to the
proxy's own probes are counted there too. ``Keepalives.review`` therefore takes an idle connection through these steps:

1. After a while, the proxy's own probes are turned off, and the segment count is recorded.
2. At the idle timeout, the segments are counted again. If there are more, the timeout restarts.
3. The proxy's probes are then turned on again: they detect a dead peer, and keep firewall state alive.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.model import PlaneTimeouts
from relevo.planes.proxy.relay import Relay

KEEPALIVE_OPTIONS: Final = ((socket.TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 10), (socket.TCP_KEEPCNT, 6))
"""The proxy's probes detect a dead peer within two minutes."""
IDLE_BEFORE_COUNT_S: Final = 130.0
"""Idle time before step 1. The proxy's probes would have detected a dead peer by then."""
_SEGMENTS_IN: Final = struct.Struct("=140xI")  # tcpi_segs_in of struct tcp_info


class _IdleState(msgspec.Struct):
    since: float  # the relay's ``seen``; if that has changed, the relay is no longer idle
    segments: int  # at the last count
    last_activity: float  # when the idle timeout last started


class Keepalives:
    """Tracks the relays that have been idle for a while."""

    def __init__(self) -> None:
        self._idle: dict[Relay, _IdleState] = {}

    def last_activity(self, relay: Relay) -> float:
        """Return when a relay last carried data, or was found to receive probes."""
        idle = self._idle.get(relay)
        return relay.seen if idle is None else max(relay.seen, idle.last_activity)

    def review(self, relays: Iterable[Relay], timeouts: PlaneTimeouts, now: float) -> None:
        """Advance each idle relay by one step, and stop tracking all others."""
        previous, self._idle = self._idle, {}
        for relay in relays:
            timeout_s = timeouts.tcp_fin_s if relay.assignment.inactive else timeouts.tcp_s
            # With a short timeout, step 1 comes after a quarter of it: probes are only detected after that step.
            if now - relay.seen < min(IDLE_BEFORE_COUNT_S, timeout_s / 4) or not relay.connected:
                continue
            idle = previous.get(relay)
            if idle is None or idle.since != relay.seen:
                idle = _IdleState(since=relay.seen, segments=_count_segments(relay, probing=False), last_activity=relay.seen)
            elif idle.last_activity + timeout_s <= now:
                segments = _count_segments(relay, probing=True)
                if segments != idle.segments:
                    idle.segments, idle.last_activity = segments, now
            self._idle[relay] = idle


def enable(sock: socket.SocketType) -> None:
    """Enable TCP keepalive on a socket. Sockets accepted from a listener inherit the setting."""
    for option, value in KEEPALIVE_OPTIONS:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def _count_segments(relay: Relay, *, probing: bool) -> int:
    """Return the segments that both sockets of a relay have received, and turn their own probes on or off."""
    segments = 0
    for sock in (relay.client, relay.server):
        state = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _SEGMENTS_IN.size)
        segments += _SEGMENTS_IN.unpack(state.ljust(_SEGMENTS_IN.size))[0]  # a sandboxed kernel may return less
        if probing:
            enable(sock)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
    return segments
