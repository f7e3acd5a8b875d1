"""Encodes, decodes and validates BFD (Bidirectional Forwarding Detection) control packets (RFC 5880 §4.1, §6.8.6).

All numbers are in network order, and intervals in microseconds:

      0          1          2          3
    | 001 diag | st flags |multiplier|  length  |   3 bits of version, diagnostic; 2 bits of state, flags
    |        discriminator of the sender        |
    |        discriminator of the receiver      |
    |          desired min TX interval          |
    |          required min RX interval         |
    |       required min echo RX interval       |   0: no echo packets
"""

from __future__ import annotations

import enum
import struct
from typing import Final

import msgspec

VERSION: Final = 1
_PACKET: Final = struct.Struct("!BBBBIIIII")
_POLL, _FINAL, _AUTHENTICATED, _MULTIPOINT = 0x20, 0x10, 0x04, 0x01
_MICROSECONDS: Final = 1_000_000


class SessionState(enum.IntEnum):
    ADMIN_DOWN = 0
    DOWN = 1
    INIT = 2
    UP = 3


class Diagnostic(enum.IntEnum):
    """Why a session left the state UP (RFC 5880 §4.1)."""

    NONE = 0
    EXPIRED = 1
    NEIGHBOUR_DOWN = 3
    ADMIN_DOWN = 7


class BfdDropReason(enum.StrEnum):
    TRUNCATED = "truncated"
    VERSION = "version"
    LENGTH = "length"
    AUTHENTICATION = "authentication"
    """The packet is authenticated, and Relevo's sessions are not."""
    MULTIPLIER = "multiplier"
    MULTIPOINT = "multipoint"
    DISCRIMINATOR = "discriminator"
    """My Discriminator is 0, or Your Discriminator is 0 in a state that requires one."""
    HOPS = "hops"
    """The packet crossed more hops than the session allows."""
    UNKNOWN_SESSION = "unknown_session"


class ControlPacket(msgspec.Struct, frozen=True):
    """A control packet. "My" is the sender's discriminator and "your" the receiver's, which is 0 while unknown."""

    state: SessionState
    multiplier: int
    my_discriminator: int
    your_discriminator: int
    desired_min_tx_s: float
    required_min_rx_s: float
    diagnostic: int = Diagnostic.NONE
    poll: bool = False
    final: bool = False


def encode(packet: ControlPacket) -> bytes:
    flags = packet.state << 6 | (_POLL if packet.poll else 0) | (_FINAL if packet.final else 0)
    intervals = _microseconds(packet.desired_min_tx_s), _microseconds(packet.required_min_rx_s)
    head = VERSION << 5 | packet.diagnostic
    return _PACKET.pack(
        head, flags, packet.multiplier, _PACKET.size, packet.my_discriminator, packet.your_discriminator, *intervals, 0
    )


def _microseconds(seconds: float) -> int:
    return min(2**32 - 1, round(seconds * _MICROSECONDS))  # the field's maximum is 71 minutes


def decode(data: bytes) -> ControlPacket | BfdDropReason:
    if len(data) < _PACKET.size:
        return BfdDropReason.TRUNCATED
    head, flags, multiplier, length, my_discriminator, your_discriminator, tx, rx, _ = _PACKET.unpack_from(data)
    state = SessionState(flags >> 6)
    is_down = state in (SessionState.DOWN, SessionState.ADMIN_DOWN)
    checks = (  # in the order of §6.8.6
        (head >> 5 != VERSION, BfdDropReason.VERSION),
        (not _PACKET.size <= length <= len(data), BfdDropReason.LENGTH),
        (flags & _AUTHENTICATED, BfdDropReason.AUTHENTICATION),
        (multiplier == 0, BfdDropReason.MULTIPLIER),
        (flags & _MULTIPOINT, BfdDropReason.MULTIPOINT),
        (my_discriminator == 0 or (your_discriminator == 0 and not is_down), BfdDropReason.DISCRIMINATOR),
    )
    for is_wrong, reason in checks:
        if is_wrong:
            return reason
    return ControlPacket(
        state=state,
        multiplier=multiplier,
        my_discriminator=my_discriminator,
        your_discriminator=your_discriminator,
        desired_min_tx_s=tx / _MICROSECONDS,
        required_min_rx_s=rx / _MICROSECONDS,
        diagnostic=head & 0x1F,
        poll=bool(flags & _POLL),
        final=bool(flags & _FINAL),
    )
