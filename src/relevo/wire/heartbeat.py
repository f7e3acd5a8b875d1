"""Encodes and decodes beats: UDP messages by which directors hear of each other even when VRRP's adverts do not get through.

    | tag: 32 bytes | Beat in MessagePack |

A beat says that its sender is alive, and has a ``Stance`` for each of its virtual routers. Fields are encoded by position: a new
field goes to the end of its class, with a default.

Beats are signed like hellos (``wire.signed_hello``), but their tag also covers the port, so that neither passes for the other.
That module loads OpenSSL, and is therefore imported late: ``relevo check`` and a director without beats sign nothing.
"""

from __future__ import annotations

import enum
import zlib
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.model import VrrpInstance

PORT: Final = 8850
"""UDP port. Beats cannot share the port of hellos: the balancer reads that port, and may be busy for seconds."""
MAX_STANCES: Final = 64
"""Virtual routers that a beat tells of: each is encoded and decoded ten times a second."""
MAX_BEAT: Final = 10_240
"""Bytes of a datagram that are read. ``MAX_STANCES`` with the longest IPv6 addresses must fit."""


class Reach(enum.IntEnum):
    """Who answers a director on the link of a virtual router; more is better."""

    NOBODY = 0
    NOT_ASKED = 1
    """The director knows no host on the link, or has no address to ask from."""
    NEIGHBOUR = 2
    WITNESS = 3
    """The ``witness``, or without one the default gateway."""


class Stance(msgspec.Struct, frozen=True, array_like=True):
    """The state of one virtual router at the sender of a beat."""

    router: int
    """The number that ``router_of`` gives it."""
    source: str
    """The source address of its adverts."""
    priority: int
    """The priority in its adverts; 0 if it would not take over."""
    master: bool = False
    misses_adverts: bool = False
    """The master's adverts are missing, and only the master's beats keep this router from taking over."""
    follows: str = ""
    """The ``source`` of the master, if the sender hears its beats."""
    # The remaining fields are set only while a path between two directors is cut.
    reach: Reach | None = None
    together: bool | None = None
    """Whether the ``counterpart`` answers on the link of this router."""
    counterpart: str = ""
    """The ``source`` of the director at the other end of that path."""


class Beat(msgspec.Struct, frozen=True, array_like=True):
    """One message from a director to another."""

    clock: float
    """The sender's clock, in seconds from a random origin."""
    echo: float
    """The sender's estimate of what the receiver's clock shows now."""
    echo_age_s: float
    """How long ago the sender has read the receiver's clock."""
    hears: bool
    """The sender gets the receiver's beats, and accepts them."""
    asks: bool
    """The sender wants a beat in return at once."""
    stances: tuple[Stance, ...] = ()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Beat).decode


def router_of(instance: VrrpInstance) -> int:
    """Return the number by which directors know a virtual router: its name and its interface may differ between them."""
    least = min((virtual.address for virtual in instance.addresses), default="")  # and so may the order of its addresses
    return zlib.crc32(f"{instance.virtual_router_id} {least}".encode())


def are_sound(stances: tuple[Stance, ...]) -> bool:
    """Whether ``source``, ``follows`` and ``priority`` are valid in all stances. ``decode`` checks only their types."""
    try:
        for stance in stances:
            ip_address(stance.source)
            ip_address(stance.follows or stance.source)
    except ValueError:
        return False
    return all(0 <= stance.priority <= 255 for stance in stances)


def encode(beat: Beat, key: bytes, sender: str, receiver: str) -> bytes:
    """Return the signed datagram for a beat; ``sender`` and ``receiver`` are IP addresses."""
    from relevo.wire.signed_hello import seal

    return seal(_encode(beat), key, sender, f"{receiver}:{PORT}")


def decode(data: bytes, key: bytes, sender: str, receiver: str) -> Beat | None:
    """Return the beat in a datagram; ``None`` if it is signed with another key, or malformed."""
    from relevo.wire.signed_hello import unseal

    body = unseal(data, key, sender, f"{receiver}:{PORT}")
    try:
        return None if body is None else _decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):  # without a key anybody may have sent it
        return None
