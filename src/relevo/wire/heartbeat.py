"""Encodes and decodes heartbeats: UDP messages that show that a peer is alive even when VRRP adverts are lost.

    | tag: 32 bytes | ``Beat`` in MessagePack |

A heartbeat has one ``Stance`` for each virtual router of its sender. Fields are encoded by position, so a new field must go at
the end of its class, with a default.

Heartbeats are signed like hellos (``wire.signed_hello``), but their tag also covers the port, so that neither can be mistaken for
the other. That module loads OpenSSL and is imported lazily: ``relevo check`` and a node without heartbeats sign nothing.
"""

from __future__ import annotations

import enum
import zlib
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.model import VrrpInstance

PORT: Final = 8850
"""UDP port. Heartbeats cannot share the hello port: the balancer process reads that one, and may be busy for seconds."""
MAX_STANCES: Final = 64
"""Maximum number of virtual routers in a heartbeat. Each is encoded and decoded ten times per second."""
MAX_BEAT: Final = 10_240
"""Maximum datagram size in bytes. ``MAX_STANCES`` entries with the longest IPv6 addresses must fit."""


class Reach(enum.IntEnum):
    """Which hosts a node can reach on the link of a virtual router. A higher value is better."""

    NOBODY = 0
    NOT_ASKED = 1
    """The node has no known host to probe on the link, or no source address for the probe."""
    NEIGHBOUR = 2
    WITNESS = 3
    """The ``witness``, or the default gateway if none is configured."""


class Stance(msgspec.Struct, frozen=True, array_like=True):
    """The state of one virtual router on the sender of a heartbeat."""

    router: int
    """The id from ``router_of``."""
    source: str
    """The source address of its adverts."""
    priority: int
    """The priority in its adverts; 0 if it would not take over."""
    master: bool = False
    misses_adverts: bool = False
    """The master's adverts are missing, and only the master's heartbeats keep this router from taking over."""
    follows: str = ""
    """The ``source`` of the master, if the sender receives its heartbeats."""
    # The remaining fields are set only while a path between two nodes is down.
    reach: Reach | None = None
    together: bool | None = None
    """Whether the ``counterpart`` replies to probes on the link of this router."""
    counterpart: str = ""
    """The ``source`` of the node at the other end of that path."""


class Beat(msgspec.Struct, frozen=True, array_like=True):
    """One heartbeat from a node to a peer."""

    clock: float
    """The sender's clock, in seconds from a random origin."""
    echo: float
    """The sender's estimate of the receiver's current clock."""
    echo_age_s: float
    """Seconds since the sender last read the receiver's clock."""
    hears: bool
    """The sender receives and accepts the receiver's heartbeats."""
    asks: bool
    """The sender requests an immediate heartbeat in reply."""
    stances: tuple[Stance, ...] = ()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Beat).decode


def router_of(instance: VrrpInstance) -> int:
    """Return the cluster-wide id of a virtual router. Its name and its interface may differ between nodes."""
    least = min((virtual.address for virtual in instance.addresses), default="")  # the order of the addresses may differ too
    return zlib.crc32(f"{instance.virtual_router_id} {least}".encode())


def are_sound(stances: tuple[Stance, ...]) -> bool:
    """Whether ``source``, ``follows`` and ``priority`` are valid in all entries. ``decode`` checks only their types."""
    try:
        for stance in stances:
            ip_address(stance.source)
            ip_address(stance.follows or stance.source)
    except ValueError:
        return False
    return all(0 <= stance.priority <= 255 for stance in stances)


def encode(beat: Beat, key: bytes, sender: str, receiver: str) -> bytes:
    """Return the signed datagram for a heartbeat; ``sender`` and ``receiver`` are IP addresses."""
    from relevo.wire.signed_hello import seal

    return seal(_encode(beat), key, sender, f"{receiver}:{PORT}")


def decode(data: bytes, key: bytes, sender: str, receiver: str) -> Beat | None:
    """Return the heartbeat in a datagram; ``None`` if it is malformed or signed with a different key."""
    from relevo.wire.signed_hello import unseal

    body = unseal(data, key, sender, f"{receiver}:{PORT}")
    try:
        return None if body is None else _decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):  # without a key, any host can send one
        return None
