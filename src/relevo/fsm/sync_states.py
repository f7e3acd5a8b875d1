"""States, inputs and effects of synchronisation with another director that shares the key."""

from __future__ import annotations

import enum

import msgspec

from relevo.wire.sync_messages import Message


class State(enum.StrEnum):
    """What this node knows of another director. The values appear in status."""

    UNVERIFIED = "unverified"
    """It has not named our session yet, so its messages may be replayed ones."""
    PEER = "peer"
    """Verified, and not a master: it has no connections that we need."""
    SYNCING = "syncing"
    """A master, some of whose connections may be missing here."""
    SYNCED = "synced"
    """A master, all of whose connections are here."""


class Symbol(enum.StrEnum):
    """Columns of the transition table: messages, classified, and the change of this node's own role."""

    HELLO_UNVERIFIED = "hello_unverified"
    """It does not name our session."""
    HELLO_PEER = "hello_peer"
    HELLO_CURRENT = "hello_current"
    """From a master, all of whose messages of entries have been received, or have just been asked for again."""
    HELLO_LAG = "hello_lag"
    """From a master that has sent more messages of entries than have been received."""
    ENTRIES = "entries"
    MISSING = "missing"
    RESYNC_REQUEST = "resync_request"
    RESYNC_COMPLETE = "resync_complete"
    RESYNC_GAP = "resync_gap"
    """The resync has ended, and some of its messages are late or lost."""
    BECAME_BACKUP = "became_backup"
    """This node imports entries from now on; those sent before are missing here."""


class PeerRefusal(enum.StrEnum):
    """Why an authenticated message was refused. The values appear in status and metrics, so they are stable."""

    UNVERIFIED = "unverified"
    REPLAYED = "replayed"
    SYNC_ID = "sync_id"
    TOO_MANY = "too_many_peers"


# -- inputs -----------------------------------------------------------------------------------------------------------


class MessageReceived(msgspec.Struct, frozen=True):
    """An authenticated message from the address ``source``."""

    message: Message
    source: str


class SetRoles(msgspec.Struct, frozen=True):
    """As ``master`` this node sends its connections, as ``backup`` it imports those of others. It may be both or neither."""

    master: bool
    backup: bool


class SendEntries(msgspec.Struct, frozen=True):
    """Send an IPVS sync message."""

    ipvs_message: bytes


class PrepareHandover(msgspec.Struct, frozen=True):
    """Another director is about to take over: send it every connection that it may lack."""


class SyncComplete(msgspec.Struct, frozen=True):
    """The sync that ``StartSync`` began has ended; ``done`` is false when it failed."""

    done: bool = True


Input = MessageReceived | SetRoles | SendEntries | PrepareHandover | SyncComplete


# -- effects ----------------------------------------------------------------------------------------------------------


class Send(msgspec.Struct, frozen=True):
    """Authenticate and send a message."""

    message: Message


class Import(msgspec.Struct, frozen=True):
    """Import the entries of an IPVS sync message, from a verified director."""

    ipvs_message: bytes


class StartSync(msgspec.Struct, frozen=True):
    """Send the connections of the table with ``SendEntries``, then report ``SyncComplete``.

    ``full``: all of them, else only those not sent yet, or so long ago that the other directors would drop them much sooner.
    ``half_open``: those that are not established yet too, for a hand-over.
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
    """A message was refused."""

    reason: PeerRefusal


Effect = Send | Import | StartSync | InSync | Refused
