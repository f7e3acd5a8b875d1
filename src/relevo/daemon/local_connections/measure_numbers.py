"""Measures the sequence numbers of other processes' connections, which the kernel does not list.

The local socket receives a segment outside its window, in the name of its client. It discards the segment, and sends the client
an ACK, as after a keepalive (RFC 5961). That ACK has the numbers.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
from collections.abc import Collection, Sequence
from itertools import chain, islice
from typing import Final

from relevo.host.sockets.raw_tcp import TcpCapture, send_to_local_socket
from relevo.host.sockets.socket_filter import accept_port_pairs, port_pair_bit
from relevo.model.ended_connections import SequenceNumbers
from relevo.model.local_connections import LocalConnection
from relevo.wire.tcp import ACK, RST, SYN, Segment

BATCH: Final = 50
"""The filter of a small batch passes little other traffic."""
WAIT_S: Final = 0.02
"""The kernel usually sends the ACK before the call that sends the segment returns."""
MAX_QUEUED: Final = 500
"""On a busy host, the wait can end with ACKs still queued behind the probes. The queue of a capture holds fewer packets."""


def measure_numbers(
    connections: Sequence[LocalConnection], *, are_outgoing: bool = False
) -> dict[LocalConnection, SequenceNumbers]:
    """Return the numbers of the connections that respond. This blocks, and raises ``OSError`` if it cannot capture."""
    handshake = SYN | ACK if are_outgoing else SYN  # what the remote end sent at the start
    measured: dict[LocalConnection, SequenceNumbers] = {}
    with contextlib.closing(TcpCapture(accept_port_pairs(0), is_limited=False)) as capture:
        for first in range(0, len(connections), BATCH):
            batch = connections[first : first + BATCH]
            measured |= _measure(capture, batch, ACK)
            # The host's firewall may drop that ACK as invalid. A repeated handshake passes, but the kernel counts it as an error.
            if silent := [connection for connection in batch if connection not in measured]:
                measured |= _measure(capture, silent, handshake)
    return measured


def _measure(capture: TcpCapture, batch: Collection[LocalConnection], flags: int) -> dict[LocalConnection, SequenceNumbers]:
    bitmap = 0
    for local, remote in batch:
        bitmap |= port_pair_bit(local.port, remote.port)
    capture.set_filter(accept_port_pairs(bitmap))
    sequence = secrets.randbits(32)
    for local, remote in batch:
        with contextlib.suppress(OSError):  # the connection is then shared without numbers
            send_to_local_socket(Segment(remote, local, flags, sequence))
    measured: dict[LocalConnection, SequenceNumbers] = {}
    waiting = set(batch)
    for captured in chain(capture.read(WAIT_S), islice(capture.read_queued(), MAX_QUEUED)):
        segment = captured.segment
        connection = LocalConnection(segment.source, segment.destination)
        if captured.packet_type != socket.PACKET_OUTGOING or connection not in waiting:
            continue
        if not segment.flags & (SYN | RST):  # otherwise the connection has ended since it was listed
            measured[connection] = SequenceNumbers(segment.sequence, segment.acknowledged)
        waiting.remove(connection)
        if not waiting:
            break
    return measured
