"""The data-plane port: the interface that every plane implements.

Everything above it is the same for every plane: the balancer observes the table, has ``reconcile`` compute the operations
that lead to the desired one, and applies them. A plane refuses an operation it cannot do with a reason, and changes nothing.
What it refused is tried again in the next round, and logged once.

A balancer calls a plane in this order::

    prepare                                             once, before the process gives up its rights
    set_local, synchronise, observe, apply, events      each round
    close                                               at the end, if the table stays for another balancer
    synchronise(None), remove                           at the end, if it does not
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from relevo.model import Forwarding, PlaneTimeouts, Sysctl, TunnelChecksum, TunnelKind
from relevo.model import Protocol as Transport
from relevo.model.access_lists import AccessChange, AccessPart, Listings, ListRead
from relevo.model.configuration import KERNEL_TIMEOUTS
from relevo.model.service_table import (
    Connection,
    ConnectionFilter,
    Flow,
    Operation,
    PlaneSettings,
    ServiceState,
    Spared,
    SyncState,
    SyncTask,
    Trace,
)
from relevo.planes.errors import Refusal


class PickRefusal(enum.StrEnum):
    """Why a new connection got no server. The values are names in metrics; they do not change."""

    NO_DESTINATION = "no_destination"
    """The service has no server, or all have weight 0 or are overloaded."""
    NO_SERVICE = "no_service"
    """No service has the address and port."""
    TOO_MANY = "too_many_connections"
    """This node has no descriptor for it."""
    NO_PORT = "no_port"
    NO_MEMORY = "no_memory"
    NO_ROUTE = "no_route"
    """These three are what this node lacks for its own connection to the server."""
    TOO_BUSY = "too_busy"
    """More datagrams came than the plane could read."""
    CONNECT_FAILED = "connect_failed"
    """Every server that was tried refused, or did not answer."""


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """What a plane can do; ``shortcomings.py`` compares it with what a configuration asks for."""

    name: str
    transports: frozenset[Transport]
    schedulers: frozenset[str]
    forwarding: frozenset[Forwarding]
    any_port: bool
    """Whether a service can have port 0, and so serve every port."""
    any_address: bool = False
    """Whether it serves addresses that this node does not have."""
    translates_versions: bool = False
    """Whether clients of one IP version can have servers of the other without a tunnel."""
    marks: bool
    """Whether a service can be chosen by a firewall mark."""
    one_packet: bool
    """Whether each datagram can be scheduled by itself (``ops``)."""
    tunnels: frozenset[TunnelKind]
    tunnel_checksums: frozenset[TunnelChecksum] = frozenset((TunnelChecksum.NONE,))
    keeps_connections: bool
    """Whether connections can be handed over to another director."""
    shield: bool = False
    """Whether unknown clients can be asked to prove their address, and prefixes be denied."""
    sync_keys: bool = False
    """Whether messages of connection synchronisation can have a key."""
    sysctls: frozenset[str] = frozenset()
    """Sysctls of IPVS (``net.ipv4.vs.*``) that the plane has."""
    timeouts: PlaneTimeouts = KERNEL_TIMEOUTS
    """Those that the plane has unless others are set."""
    template_lag_s: float = 0.0
    """How much longer than its time-out a persistence template may live after its last connection has ended."""
    shared: bool = False
    """Whether the table may hold services of other programs; those are left alone."""


class Refused(msgspec.Struct, frozen=True):
    """An operation that the plane refused, and why."""

    operation: Operation
    reason: Refusal


class PlaneEvent(msgspec.Struct, frozen=True):
    """A line for the log, or something that is wrong: then ``about`` says with what, and ``felt`` whether clients feel it.

    What is wrong comes again with each ``observe``, as long as it lasts.
    """

    text: str
    about: str = ""
    felt: bool = False


class ConnectionSync(Protocol):
    """A plane's part in connection synchronisation."""

    async def synchronise(self, task: SyncTask | None, in_sync: Callable[[bool], None]) -> str:
        """Synchronise connections as ``task`` says, or with ``None`` stop; return why it could not be done, or an empty string.

        Where the plane can know it, ``in_sync`` is called with True when it has received every connection of the other
        directors' masters, and with False when that is no longer so.
        """

    async def complete_sync(self) -> int:
        """Send every connection to the peers at once, before a planned hand-over; return how many were sent."""

    async def sync_state(self, *, counted: bool) -> SyncState | None:
        """Return the state of synchronisation; ``None`` where the plane does not synchronise.

        With ``counted`` it includes the number of connections, which may take seconds.
        """


class Plane(ConnectionSync, Protocol):
    """A data plane."""

    def capabilities(self) -> Capabilities:
        """What the plane can do."""

    def prepare(self, owner: tuple[int, int]) -> None:
        """Do what needs root, for a process that will be ``owner``, a user and a group; ``PlaneError`` if that fails."""

    async def observe(self) -> list[ServiceState]:
        """Return the table with its counters."""

    async def apply(self, operations: Sequence[Operation], spared: Spared | None = None) -> list[Refused]:
        """Carry operations out, in order; return those refused, the objects themselves: two may be equal.

        A removed server keeps its connections while it is ``spared``, and has them again when it is added. ``None``: as before.
        """

    async def connections(self) -> list[Connection]:
        """Return connections and persistence templates."""

    async def drop(self, selection: ConnectionFilter) -> int:
        """Drop connections and templates that match; return how many. ``PlaneError`` where the plane cannot."""

    async def change_access(self, change: AccessChange, limit: int) -> Listings:
        """Deny or always allow prefixes; return what is listed. ``PlaneError`` where the plane cannot, or if one is no prefix."""

    async def read_access(self, part: AccessPart) -> ListRead:
        """Deny or allow what some lines of a file have; after the last ones return what it had."""

    def access_counts(self) -> tuple[int, int]:
        """Return how many prefixes are denied, and how many allowed."""

    def everybody_denied(self) -> tuple[str, ...]:
        """Return the IP versions of which no client is let in: ``IPv4``, ``IPv6``."""

    async def trace(self, flow: Flow) -> Trace:
        """Return which server the first packet of a connection would get now, and why. Nothing changes."""

    async def set_local(self, local: frozenset[str], floating: frozenset[str]) -> None:
        """Set which of the ``floating`` addresses, those that VRRP moves, are on this node now (``local``)."""

    async def settings(self) -> PlaneSettings:
        """Return the size of the connection table, and the time-outs."""

    async def set_timeouts(self, timeouts: PlaneTimeouts) -> str:
        """Change time-outs; 0 leaves one as it is. Return why it could not be done, or an empty string."""

    async def set_sysctls(self, sysctls: Sequence[Sysctl]) -> list[str]:
        """Set sysctls of IPVS, and restore those that are no longer wanted; return a line for each that failed."""

    def events(self) -> list[PlaneEvent]:
        """Return what happened since the last call, as lines for the log."""

    def attachments(self) -> tuple[str, ...]:
        """Return where the plane is attached, such as interfaces and hooks, a line each, for ``status``."""

    def drop_counters(self) -> dict[str, int]:
        """Return how many packets were dropped or treated specially, by reason."""

    async def close(self) -> None:
        """Release the plane. Its table stays if the plane survives the daemon."""

    async def remove(self, *, keep_connections: bool = False) -> None:
        """Release the plane and remove its services, so that it forwards nothing any more.

        With ``keep_connections`` established connections are kept, where the plane can, for a daemon that is started later.
        """
