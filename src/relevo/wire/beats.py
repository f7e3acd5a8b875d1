"""The beats of directors, their second way to hear of each other: who lives, and what each of its virtual routers does.

    | tag: 32 bytes | Beat in MessagePack |

The tag is that of a hello (``wire.signed_hello``) with the port in it, so that neither passes for the other. That module
loads OpenSSL, so it is imported where it is used: ``relevo check`` and a director without beats load this one, and sign nothing.
"""

from __future__ import annotations

import enum
import zlib
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.model import VrrpInstance

PORT: Final = 8850
"""UDP port. That of hellos is the balancer's, which may be busy for seconds."""
MAX_STANCES: Final = 64
"""Virtual routers that a beat tells of: each is encoded and decoded ten times a second."""
MAX_BEAT: Final = 10_240
"""Bytes of a datagram that are read. ``MAX_STANCES`` with the longest IPv6 addresses must fit."""


class Reach(enum.IntEnum):
    """Who answers a director on the link of a virtual router; more is better."""

    NOBODY = 0
    NOT_ASKED = 1
    """It knows of nobody there, or has no address to ask from."""
    NEIGHBOUR = 2
    WITNESS = 3
    """The ``witness``, or without one the default gateway."""


class Stance(msgspec.Struct, frozen=True, array_like=True):
    """A virtual router of the sender, with the ``source`` and ``priority`` of its adverts; 0 if it would not take over."""

    router: int
    """Its ``router_of``."""
    source: str
    priority: int
    master: bool = False
    misses_adverts: bool = False
    """It would have taken over, but for the beats of the master."""
    follows: str = ""
    """The source of a master whose beats it hears."""
    # These are known only while something is cut.
    reach: Reach | None = None
    together: bool | None = None
    """Whether the ``counterpart`` answers on its link."""
    counterpart: str = ""
    """The source of the director with which something is cut."""


class Beat(msgspec.Struct, frozen=True, array_like=True):
    """``clock`` is the sender's, in seconds from a random origin; ``echo`` is what it takes the receiver's to show now."""

    # Fields count by their places, here and above: a new one goes to the end, with a default.

    clock: float
    echo: float
    echo_age_s: float
    """How long ago the sender has read the receiver's clock."""
    hears: bool
    """The receiver's beats arrive there, and count."""
    asks: bool
    """It wants a beat at once."""
    stances: tuple[Stance, ...] = ()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Beat).decode


def router_of(instance: VrrpInstance) -> int:
    """Return the number by which directors know a virtual router: its name and its interface may differ between them."""
    least = min((virtual.address for virtual in instance.addresses), default="")  # and so may the order of its addresses
    return zlib.crc32(f"{instance.virtual_router_id} {least}".encode())


def are_sound(stances: tuple[Stance, ...]) -> bool:
    """Whether the stances have addresses and priorities where they belong. Whoever gets them afterwards relies on that."""
    try:
        for stance in stances:
            ip_address(stance.source)
            ip_address(stance.follows or stance.source)
    except ValueError:
        return False
    return all(0 <= stance.priority <= 255 for stance in stances)


def encode(beat: Beat, key: bytes, sender: str, receiver: str) -> bytes:
    """Return the message from one address to another."""
    from relevo.wire.signed_hello import seal

    return seal(_encode(beat), key, sender, f"{receiver}:{PORT}")


def decode(data: bytes, key: bytes, sender: str, receiver: str) -> Beat | None:
    """Return the content of a message; ``None`` if it has another key, or is no beat."""
    from relevo.wire.signed_hello import unseal

    body = unseal(data, key, sender, f"{receiver}:{PORT}")
    try:
        return None if body is None else _decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):  # without a key anybody may have sent it
        return None
