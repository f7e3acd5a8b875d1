"""The states, inputs and effects of authenticated connection sync."""

from __future__ import annotations

import enum

import msgspec

from relevo.wire.sync.sync_messages import Message


class State(enum.StrEnum):
    """The state of a peer, as seen by this node. The values appear in status."""

    UNVERIFIED = "unverified"
    """It has not echoed our session ID yet, so its messages may be replays."""
    PEER = "peer"
    """Verified, and not a master, so it has no connections to sync."""
    SYNCING = "syncing"
    """A master; this node may be missing some of its connections."""
    SYNCED = "synced"
    """A master; this node has all of its connections."""


class Symbol(enum.StrEnum):
    """The inputs of the transition table: classified messages."""

    HELLO_UNVERIFIED = "hello_unverified"
    """The hello does not list our session."""
    HELLO_PEER = "hello_peer"
    HELLO_CURRENT = "hello_current"
    """From a master whose batches have all been received, or have just been requested again."""
    HELLO_LAG = "hello_lag"
    """From a master that has sent more batches than this node has received."""
    ENTRIES = "entries"
    MISSING = "missing"
    RESYNC_REQUEST = "resync_request"
    RESYNC_COMPLETE = "resync_complete"
    RESYNC_GAP = "resync_gap"
    """The resync has ended, and some of its messages are late or lost."""


class PeerRefusal(enum.StrEnum):
    """Why an authenticated message was rejected. The values appear in status and metrics, and must not change."""

    UNVERIFIED = "unverified"
    REPLAYED = "replayed"
    SYNC_ID = "sync_id"
    TOO_MANY_PEERS = "too_many_peers"


# -- inputs -----------------------------------------------------------------------------------------------------------


class MessageReceived(msgspec.Struct, frozen=True):
    """An authenticated message from the address ``source``."""

    message: Message
    source: str


class SetMaster(msgspec.Struct, frozen=True):
    """As ``master`` this node sends its connections. It always imports those of other masters."""

    master: bool


class SetLoad(msgspec.Struct, frozen=True):
    """The flags for the next hellos. If this node is ``behind``, its peers are not in sync. If it is ``busy``, they slow down."""

    behind: bool = False
    busy: bool = False


class SendEntries(msgspec.Struct, frozen=True):
    ipvs_message: bytes


class PrepareFailover(msgspec.Struct, frozen=True):
    """A peer is about to take over, or has done so: send it every connection that it may be missing."""


class SyncComplete(msgspec.Struct, frozen=True):
    """The sync that ``StartSync`` began has ended; ``done`` is false when it failed."""

    done: bool = True


Input = MessageReceived | SetMaster | SetLoad | SendEntries | PrepareFailover | SyncComplete


# -- effects ----------------------------------------------------------------------------------------------------------


class Send(msgspec.Struct, frozen=True):
    """Authenticate and send a message."""

    message: Message


class Import(msgspec.Struct, frozen=True):
    """Import the entries of an IPVS sync message from a verified peer."""

    ipvs_message: bytes


class StartSync(msgspec.Struct, frozen=True):
    """Send the connection table with ``SendEntries``, then report ``SyncComplete``.

    With ``full``, send all connections. Otherwise send only those not sent yet, or sent so long ago that the peers would expire
    them much too early. With ``half_open``, include connections that are not established yet, for a planned failover.
    """

    full: bool
    half_open: bool

    def merge(self, other: StartSync | None) -> StartSync:
        """Return a sync that covers both."""
        return self if other is None else StartSync(self.full or other.full, self.half_open or other.half_open)


class InSync(msgspec.Struct, frozen=True):
    """Whether this node has all connections of all masters; emitted when that changes."""

    in_sync: bool


class Refused(msgspec.Struct, frozen=True):
    reason: PeerRefusal


Effect = Send | Import | StartSync | InSync | Refused
