"""TCP's keepalive probes: those that the proxy sends, and whether an end of a silent connection sends any.

The kernel answers a probe and tells no program. It only counts it among a socket's segments, and so it does with the answers to
its own probes. A connection that has been silent for a while is therefore no longer probed from here, and its count is noted.
If that has grown by the time-out, somebody wants the connection kept, as IPVS would keep it. The proxy then probes both ends,
which finds a dead one, and keeps firewalls in between open.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.planes.proxy.mover import Relay

PROBING: Final = ((socket.TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 10), (socket.TCP_KEEPCNT, 6))
"""Own probes find a dead end within two minutes."""
SILENT_S: Final = 130.0
"""Segments are counted after so long without data: own probes have had their time by then."""
_SEGMENTS_IN: Final = struct.Struct("=140xI")  # tcpi_segs_in of struct tcp_info


class _Silence(msgspec.Struct):
    since: float  # the relay's ``seen``: with new data this entry is void
    segments: int
    heard_at: float


class Keepalives:
    """The relays that have been silent for a while."""

    def __init__(self) -> None:
        self._silent: dict[Relay, _Silence] = {}

    def heard_at(self, relay: Relay) -> float:
        """Return when a relay last had data, or was found to have probes."""
        silence = self._silent.get(relay)
        return relay.seen if silence is None else max(relay.seen, silence.heard_at)

    def review(self, relays: Iterable[Relay], limits_s: tuple[float, float], now: float) -> None:
        """Look at the relays that are silent. ``limits_s`` are the time-outs of open and of half-closed ones."""
        former, self._silent = self._silent, {}
        for relay in relays:
            limit_s = limits_s[relay.assignment.inactive]
            # Early enough that a probe which comes just within the time-out falls into the rest of it.
            if now - relay.seen < min(SILENT_S, limit_s / 4) or not relay.connected:
                continue
            silence = former.get(relay)
            if silence is None or silence.since != relay.seen:
                silence = _Silence(relay.seen, _count(relay, probing=False), relay.seen)
            elif silence.heard_at + limit_s <= now and (segments := _count(relay, probing=True)) != silence.segments:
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
