"""Keeps a silent TCP connection open while its client or server sends keepalive probes, as IPVS would.

The kernel answers a probe without telling the proxy; it only counts it among the socket's received segments. The answers to the
proxy's own probes are counted there too. So ``Keepalives.review`` takes a silent connection through these steps:

1. After a while, the proxy's own probes are turned off, and the count of segments is noted.
2. At the idle time-out, the segments are counted again. If there are more, the time-out begins anew.
3. The proxy's probes are then on again: they find a dead peer, and keep firewalls on the way open.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.model import PlaneTimeouts
from relevo.planes.proxy.relay_interface import Relay

PROBING: Final = ((socket.TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 10), (socket.TCP_KEEPCNT, 6))
"""The proxy's probes find a dead peer within two minutes."""
SILENT_S: Final = 130.0
"""Step 1 comes after this long without data: the proxy's probes have had their time by then."""
_SEGMENTS_IN: Final = struct.Struct("=140xI")  # tcpi_segs_in of struct tcp_info


class _Silence(msgspec.Struct):
    since: float  # the relay's ``seen``; if that has changed, the silence has ended
    segments: int  # at the last count
    heard_at: float  # when the idle time-out last began


class Keepalives:
    """The relays that have been silent for a while."""

    def __init__(self) -> None:
        self._silent: dict[Relay, _Silence] = {}

    def heard_at(self, relay: Relay) -> float:
        """Return when a relay last had data, or was found to have probes."""
        silence = self._silent.get(relay)
        return relay.seen if silence is None else max(relay.seen, silence.heard_at)

    def review(self, relays: Iterable[Relay], timeouts: PlaneTimeouts, now: float) -> None:
        """Take each silent relay a step further, and forget all others."""
        former, self._silent = self._silent, {}
        for relay in relays:
            limit_s = timeouts.tcp_fin_s if relay.assignment.inactive else timeouts.tcp_s
            # With a short time-out, step 1 comes after a quarter of it: probes are only noticed after that step.
            if now - relay.seen < min(SILENT_S, limit_s / 4) or not relay.connected:
                continue
            silence = former.get(relay)
            if silence is None or silence.since != relay.seen:
                silence = _Silence(since=relay.seen, segments=_count(relay, probing=False), heard_at=relay.seen)
            elif silence.heard_at + limit_s <= now:
                segments = _count(relay, probing=True)
                if segments != silence.segments:
                    silence.segments, silence.heard_at = segments, now
            self._silent[relay] = silence


def probe(sock: socket.SocketType) -> None:
    """Have the kernel probe the other end while it is silent. The sockets that a listener accepts inherit this."""
    for option, value in PROBING:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def _count(relay: Relay, *, probing: bool) -> int:
    """Return the segments that both sockets of a relay have received, and turn their own probes on or off."""
    segments = 0
    for descriptor in relay.descriptors():
        sock = socket.SocketType(fileno=descriptor)
        try:
            state = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _SEGMENTS_IN.size)
            segments += _SEGMENTS_IN.unpack(state.ljust(_SEGMENTS_IN.size))[0]  # a kernel in a sandbox may tell less
            if probing:
                probe(sock)
            else:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
        finally:
            sock.detach()
    return segments
