"""Captures TCP segments on all interfaces, before the TC programs and the firewall; needs CAP_NET_RAW.

The kernel runs the filter for every packet of the host, so a capture is open only while it is needed. Its calls block.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from relevo.host.sockets.socket_filter import Instruction, attach_filter, open_packet_socket
from relevo.wire import tcp

MAX_PACKETS: Final = 4000
"""Packets that a limited capture reads, which limits its CPU time during a flood."""
_HEADER_BYTES: Final = 60  # IPv6, and TCP without options
_ALL_PROTOCOLS: Final = 3  # ETH_P_ALL


class Captured(NamedTuple):
    """A segment on one interface. A bridge, bond or VLAN shows a frame twice: on the lower interface, and then on its own."""

    segment: tcp.Segment
    interface: str
    packet_type: int
    """``socket.PACKET_HOST``, ``PACKET_OUTGOING`` or another value of packet(7)."""
    source_mac: bytes


class TcpCapture:
    """A packet socket with a filter; ``OSError`` if it cannot be opened."""

    def __init__(self, program: Sequence[Instruction], *, is_limited: bool = True) -> None:
        self._socket = open_packet_socket(_ALL_PROTOCOLS)
        self._remaining = MAX_PACKETS if is_limited else math.inf
        self.set_filter(program)

    def set_filter(self, program: Sequence[Instruction]) -> None:
        """Replace the filter. Packets that are already queued are still returned."""
        attach_filter(self._socket, program)

    def read(self, duration_s: float) -> Iterator[Captured]:
        """Yield the segments that pass the filter within this time."""
        deadline = time.monotonic() + duration_s
        while self._remaining and (left_s := deadline - time.monotonic()) > 0:
            self._socket.settimeout(left_s)
            try:
                packet, (interface, _, packet_type, _, mac) = self._socket.recvfrom(_HEADER_BYTES)
            except TimeoutError:
                return
            self._remaining -= 1
            if (segment := tcp.decode(packet)) is not None:
                yield Captured(segment, interface, packet_type, mac)

    def close(self) -> None:
        self._socket.close()
