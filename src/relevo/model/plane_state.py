"""The counters and states of a data plane that a snapshot contains. Their docstrings are published in the OpenAPI document."""

import enum
import operator
from typing import TypeVar

import msgspec
from msgspec.structs import astuple


class Traffic(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The traffic counters of a service or a server. Snapshots, rates and the data planes take their counters from this list."""

    connections: int = 0
    """Total connections since the service or server was added to the data plane."""
    packets_in: int = 0
    """Packets from clients. The proxy data plane does not count packets."""
    packets_out: int = 0
    """Packets to clients."""
    bytes_in: int = 0
    """Bytes from clients."""
    bytes_out: int = 0
    """Bytes to clients. With DR and TUN, replies bypass this node and are not counted."""

    def includes_replies(self, forwarding: str) -> bool:
        """Whether a server's outgoing counters are meaningful. With DR and TUN, replies normally bypass this node."""
        return forwarding not in ("DR", "TUN") or self.bytes_out > 0


class Handshakes(msgspec.Struct, frozen=True, gc=False):
    """Results of the TCP handshakes with a real server."""

    succeeded: int = 0
    """Handshakes to which the server responded."""
    failed: int = 0
    """Handshakes that timed out. With DR and TUN, this includes refused handshakes and SYNs with a forged source."""
    refused: int = 0
    """Handshakes that the server rejected with a reset or an ICMP error."""
    confirmed: int = 0
    """Failed and refused handshakes that neither a port scan nor a forged source explains."""

    def __add__(self, other: "Handshakes") -> "Handshakes":
        return Handshakes(*map(operator.add, astuple(self), astuple(other)))


class ClientOutcomes(msgspec.Struct, frozen=True, gc=False):
    """The attempts of a service's clients: new TCP connections and UDP flows. A retransmitted SYN is not counted again."""

    arrived: int = 0
    """Attempts that the data plane has seen. On ``ipvs``, they include those that the firewall has then dropped."""
    forwarded: int = 0
    """Attempts that were passed to a server."""
    completed: int = 0
    """TCP handshakes that the client has completed with a server, and UDP flows that have received a reply."""
    known_failed: int = 0
    """Handshakes that a server has refused or ignored, of client addresses that have completed one before."""
    replies: int = 0
    """A number that grows while data is sent to clients; 0 if the data plane cannot distinguish data from other packets."""


_Counters = TypeVar("_Counters", Traffic, Handshakes, ClientOutcomes)


def increase(earlier: _Counters, later: _Counters) -> _Counters | None:
    """Return the increase of each counter; ``None`` if one of them has wrapped or restarted."""
    differences = dict(zip(later.__struct_fields__, map(operator.sub, astuple(later), astuple(earlier)), strict=True))
    return None if min(differences.values()) < 0 else type(later)(**differences)


class LimitedSource(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A source that exceeds its connection limits."""

    source: str
    """Address or prefix of the source."""
    refused: int
    """Number of connections from the source that were rejected."""


class FloodProtectionState(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """State of a virtual server's SYN flood protection and per-source limits (``syn_challenge``, ``src_conn_rate``,
    ``src_conn_cur``).
    """

    up: bool
    """Whether the SYN challenge is active."""
    above: int | None
    """SYNs per second from unverified clients at which the challenge activates; 0 means always, ``None`` never."""
    since_at: float | None = None
    """When the SYN challenge became active; ``None`` if it is inactive."""
    unverified_syns_per_s: int = 0
    """Number of SYNs from unverified clients in the last second."""
    asked: int = 0
    """Number of SYN challenges sent."""
    proven: int = 0
    """Number of SYN challenges that clients passed."""
    refused: int = 0
    """Number of connections rejected because their source exceeded its limits."""
    refused_at: float | None = None
    """When a connection was last rejected by a per-source limit."""
    limited_sources: tuple[LimitedSource, ...] = ()
    """Sources with the most rejected connections; listed only while connections are being rejected."""


class SyncRole(enum.StrEnum):
    """Role of a node in connection sync: a master sends, a backup receives."""

    MASTER = "master"
    BACKUP = "backup"


class SyncPeer(msgspec.Struct, frozen=True, kw_only=True):
    """A connection sync peer that uses the same key."""

    address: str
    """IP address of the peer."""
    state: str
    """Synchronisation state between the peer and this node."""
    heard_at: float
    """When the last message from the peer was received."""
    missing_here: int
    """Number of the peer's messages that this node has not received."""
    missing_there: int
    """Number of this node's messages that the peer has not received."""


class SyncState(msgspec.Struct, frozen=True, kw_only=True):
    """State of connection sync in a data plane. A field is ``None`` if the data plane cannot report it."""

    roles: tuple[SyncRole, ...] = ()
    """Whether this node sends, receives, or both."""
    interface: str = ""
    """Interface used for sync messages."""
    sync_id: int = 0
    """ID of the sync group (``syncid``)."""
    group: str = ""
    """Multicast address; empty if unicast peers are configured."""
    peers: tuple[str, ...] = ()
    """Addresses of the unicast peers, if configured."""
    port: int = 0
    """UDP port for sync messages."""
    local: int | None = None
    """Number of connections that were created on this node."""
    received: int | None = None
    """Number of connections that were received from other nodes."""
    waiting: int = 0
    """Number of connections whose real server is not in the table."""
    entries_sent: int | None = None
    """Total connection entries sent."""
    entries_received: int | None = None
    """Total connection entries received."""
    last_sent_at: float | None = None
    """When a sync message was last sent."""
    last_received_at: float | None = None
    """When a sync message was last received."""
    refused: dict[str, int] = {}
    """Number of discarded entries, by reason."""
    in_sync: bool | None = None
    """Whether this node has all of the master's connections; available only with a sync key."""
    directors: tuple[SyncPeer, ...] = ()
    """Connection sync peers; available only with a sync key."""
    problem: str = ""
    """Why connection sync is failing; empty if it works."""

    @property
    def is_behind(self) -> bool:
        """Whether this node may be missing connections. A master is their source, so only another master can be ahead of it."""
        return self.in_sync is False and (
            SyncRole.MASTER not in self.roles or any(peer.state == "syncing" for peer in self.directors)
        )
