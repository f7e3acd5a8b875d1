"""Encodes and decodes heartbeats: UDP messages that show that a peer is alive even when VRRP adverts are lost.

    | tag: 32 bytes | ``HeartbeatMessage`` in MessagePack |

A heartbeat has one ``InstanceStatus`` for each virtual router of its sender. Fields are encoded by position, so a new field must
go at the end of its class, with a default.

Heartbeats are signed like hellos (``wire.signature``), but their tag also covers the port, so that neither can be mistaken for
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
MAX_INSTANCES: Final = 64
"""Maximum number of virtual routers in a heartbeat. Each is encoded and decoded ten times per second."""
MAX_SIZE: Final = 10_240
"""Maximum datagram size in bytes. ``MAX_INSTANCES`` entries with the longest IPv6 addresses must fit."""


class Reachability(enum.IntEnum):
    """Which hosts a node can reach on the link of a virtual router. A higher value is better."""

    NONE = 0
    """Neither the witness nor a neighbour replies."""
    NOT_PROBED = 1
    """The node has no witness that it can probe on the link, and no neighbour replies."""
    NEIGHBOUR = 2
    WITNESS = 3
    """The ``witness``, or the default gateway if none is configured."""


class InstanceStatus(msgspec.Struct, frozen=True, array_like=True):
    """The state of one virtual router on the sender of a heartbeat."""

    router: int
    """The id from ``router_key``."""
    source: str
    """The source address of its adverts."""
    priority: int
    """The priority in its adverts; 0 if it would not take over."""
    master: bool = False
    misses_adverts: bool = False
    """The adverts of a master whose heartbeats arrive have been missing for the master-down time."""
    master_source: str = ""
    """The ``source`` of the master, if the sender receives its heartbeats."""
    # The next three fields are set only while a path between two nodes is down.
    reach: Reachability | None = None
    counterpart_reachable: bool | None = None
    """Whether the ``counterpart`` and the sender reach each other on the link of this router."""
    counterpart: str = ""
    """The ``source`` of the node at the other end of that path."""
    has_given_up: bool = False
    """It is in FAULT state, or its local service has failed."""
    # 0.4.0 does not send the remaining fields.
    can_serve: bool | None = None
    """It would serve all clients as master, and no planned failover keeps the VIPs away from it."""
    suspicion_s: float = 0.0
    """How long it tolerates the current failure of its local service; 0 if there is none, or if it is proven."""
    may_fail_again: bool | None = None
    """Its local service is down in a way that may follow the VIPs to the next master, as an overload does."""
    has_role: bool | None = None
    """The last runs of its scripts with ``passes_on one_node`` have passed."""
    is_promoted: bool = False
    """It has that role, and its server was a replica before."""
    successor: str = ""
    """During a stop or a planned failover: the ``source`` of the backup that is to take over without the skew time."""


class HeartbeatMessage(msgspec.Struct, frozen=True, array_like=True):
    clock: float
    """The sender's clock, in seconds from a random origin."""
    echo: float
    """The sender's estimate of the receiver's current clock."""
    echo_age_s: float
    """Seconds since the sender last read the receiver's clock."""
    receives_peer: bool
    """The sender receives and accepts the receiver's heartbeats."""
    requests_reply: bool
    """The sender requests an immediate heartbeat in reply."""
    statuses: tuple[InstanceStatus, ...] = ()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(HeartbeatMessage).decode


def router_key(instance: VrrpInstance) -> int:
    """Return the cluster-wide id of a virtual router. Its name and its interface may differ between nodes."""
    lowest = min((virtual.address for virtual in instance.addresses), default="")  # the order of the addresses may differ too
    return zlib.crc32(f"{instance.virtual_router_id} {lowest}".encode())


def are_valid(statuses: tuple[InstanceStatus, ...]) -> bool:
    """Whether ``source``, ``master_source`` and ``priority`` are valid in all entries. ``decode`` checks only their types."""
    try:
        for status in statuses:
            ip_address(status.source)
            ip_address(status.master_source or status.source)
    except ValueError:
        return False
    return all(0 <= status.priority <= 255 for status in statuses)


def encode(heartbeat: HeartbeatMessage, key: bytes, sender: str, receiver: str) -> bytes:
    """Return the signed datagram for a heartbeat; ``sender`` and ``receiver`` are IP addresses."""
    from relevo.wire.signature import sign

    return sign(_encode(heartbeat), key, sender, f"{receiver}:{PORT}")


def decode(data: bytes, key: bytes, sender: str, receiver: str, secondary_key: bytes = b"") -> HeartbeatMessage | None:
    """Return the heartbeat in a datagram; ``None`` if it is malformed or signed with a different key."""
    from relevo.wire.signature import verify

    body = verify(data, key, sender, f"{receiver}:{PORT}", secondary_key)
    try:
        return None if body is None else _decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):  # without a key, any host can send one
        return None
