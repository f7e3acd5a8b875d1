"""The interface that every data plane implements.

The layers above are the same for every data plane: the balancer observes the table, computes the operations that lead to the
desired table with ``reconcile``, and applies them. A data plane rejects an unsupported operation with a reason, and changes
nothing. A rejected operation is reported as a problem of its service, and retried in the next round.

The balancer calls a data plane in this order::

    prepare                                             once, before the process drops its privileges
    set_local, synchronise, observe, apply, events      each round
    required_sizes, prepare_resize, resize              between rounds, if the configuration has outgrown the data plane
    failing_servers, ended_connections                  repeatedly, beside the rounds
    close                                               at exit, if the table is kept for the next balancer
    synchronise(None), remove                           at exit otherwise
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol, runtime_checkable

import msgspec

from relevo.errors import PlaneError
from relevo.fsm.reporting import Incident
from relevo.model import Configuration, Forwarding, PlaneTimeouts, ServiceKey, Sysctl, TunnelChecksum, TunnelKind
from relevo.model import Protocol as Transport
from relevo.model.access_lists import AccessChange, AccessListSummary, AccessPart, ListRead
from relevo.model.configuration import KERNEL_TIMEOUTS
from relevo.model.connection_log import LogBatch
from relevo.model.ended_connections import EndedConnection, EndedServers
from relevo.model.extensions import Extension
from relevo.model.plane_state import SyncState
from relevo.model.service_table import (
    Connection,
    ConnectionFilter,
    Flow,
    Operation,
    PlaneSettings,
    RetainedServers,
    ServerKey,
    ServiceState,
    SyncTask,
    Trace,
)
from relevo.planes.refusals import Refusal

if TYPE_CHECKING:
    from relevo.planes.capacity import Resource, ResourceUse


class RejectReason(enum.StrEnum):
    """The reason why a new connection got no server. The values are stable metric labels."""

    NO_DESTINATION = "no_destination"
    """The service has no server, or all have weight 0 or are overloaded."""
    TOO_MANY_CONNECTIONS = "too_many_connections"
    """This node is out of file descriptors."""
    NO_PORT = "no_port"
    NO_MEMORY = "no_memory"
    NO_ROUTE = "no_route"
    """These three are local failures when connecting to the server."""
    TOO_BUSY = "too_busy"
    """Datagrams arrived faster than the data plane could read them."""
    CONNECT_FAILED = "connect_failed"
    """Every server that was tried refused the connection or timed out."""
    TABLE_FULL = "table_full"
    """The connection table has no free entry."""


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """The features of a data plane; ``unsupported_features.py`` compares them with the configuration."""

    name: str
    transports: frozenset[Transport]
    schedulers: frozenset[str]
    forwarding: frozenset[Forwarding]
    any_port: bool
    """Whether wildcard-port services (port 0) are supported."""
    port_ranges: bool = False
    """Whether a port range is one service. Otherwise the balancer adds a service for each port (``model.port_ranges``)."""
    any_address: bool = False
    """Whether addresses that are not assigned to this node can be served."""
    translates_versions: bool = False
    """Whether clients of one IP version can have servers of the other without a tunnel."""
    marks: bool
    """Whether a service can be selected by a firewall mark."""
    one_packet: bool
    """Whether one-packet scheduling (``ops``) is supported."""
    persistence_engines: bool = False
    """Whether a persistent session can be identified by the contents of its packets (``persistence_engine``)."""
    ftp_helper: bool = False
    """Whether the data connections of FTP work with NAT."""
    proxy_protocol: bool = False
    """Whether it can send a PROXY protocol header to the servers."""
    tunnels: frozenset[TunnelKind]
    tunnel_checksums: frozenset[TunnelChecksum] = frozenset((TunnelChecksum.NONE,))
    connection_sync: bool
    """Whether connections can be synced to another node."""
    flood_protection: bool = False
    """Whether SYN flood protection and deny lists are supported."""
    connection_log: bool = False
    """Whether it is a ``LogSource``."""
    sync_peers: bool = False
    """Whether connection sync messages can be sent by unicast."""
    max_servers: int | None = None
    """The limit of servers per service, if there is one."""
    sync_keys: bool = False
    """Whether connection sync messages can be authenticated with a key."""
    sysctls: frozenset[str] = frozenset()
    """The supported IPVS sysctls (``net.ipv4.vs.*``)."""
    timeouts: PlaneTimeouts = KERNEL_TIMEOUTS
    """The default timeouts."""
    template_lag_s: float = 0.0
    """How long a persistence template may exceed its timeout after its last connection has ended."""
    terminates: bool = False
    """Whether it opens its own connections to the servers, whatever their forwarding method."""
    counts_refusals: bool = True
    """Whether it counts the connections that get no server."""
    groups_by_mark: bool = False
    """Whether persistence across a group (``nftables_ipvs``) needs a firewall-mark service, which cannot translate ports."""
    shared: bool = False
    """Whether the table may hold services of other programs; those are left alone."""


class Refused(msgspec.Struct, frozen=True):
    """An operation that the data plane rejected, and the reason."""

    operation: Operation
    reason: Refusal


class PlaneEvent(msgspec.Struct, frozen=True):
    """A log message or, if ``subject`` is set, a problem. ``affects_traffic`` is set if the problem affects traffic.

    A problem is reported again after each round for as long as it lasts.
    """

    text: str
    subject: str = ""
    affects_traffic: bool = False
    restored: bool = False
    """The message reports that something which another program had removed is in place again."""
    detached: bool = False
    """The problem is that no packet from the interface ``subject`` is forwarded."""
    bug: Incident | None = None
    """The internal error that has caused the problem."""


class LogSource(Protocol):
    """A data plane that supports the connection log."""

    async def read_log(self, *, enabled: bool) -> LogBatch:
        """Remove and return the oldest records of ended connections. ``enabled`` sets whether further ones are recorded."""


@runtime_checkable
class KernelTable(Protocol):
    """The additional methods of a data plane whose table belongs to the kernel, and is shared with other programs."""

    def set_configured(self, keys: frozenset[ServiceKey], extensions: frozenset[Extension]) -> None:
        """Set the services and the allowed extensions of the configuration, before each round. Other services are foreign."""

    async def repair(self) -> None:
        """Bring the optional features in line with the table, after each round. The next round need not wait for this."""

    def expect_takeover(self, at: float | None) -> None:
        """Set the monotonic time at which VRRP will take over from a master that is still running; ``None`` if it will not."""

    async def needs_sync_before_failover(self) -> bool:
        """Return False if ``complete_sync`` would be slow, and the peers have confirmed that they have the connections."""

    async def receive_table(self) -> None:
        """Wait until the masters have sent their connections to a node that has just started. ``PlaneError`` on failure."""

    async def prepare_restart(self) -> None:
        """Protect the open connections from the removal of their services, before ``remove`` with ``keep_connections``."""

    async def end_local_clients(self, ended: EndedServers) -> list[EndedConnection]:
        """End the connections that this node's own clients have with removed servers, and return them for the resets."""

    def is_listing_slow(self) -> bool:
        """Whether ``connections`` would take seconds, as of the last ``observe``."""


class Plane(Protocol):
    """A data plane."""

    def capabilities(self) -> Capabilities:
        """Return the supported features."""

    def prepare(self, owner: tuple[int, int]) -> None:
        """Do the setup that needs root, for a process that will run as ``owner`` (UID, GID). ``PlaneError`` on failure."""

    async def observe(self) -> list[ServiceState]:
        """Return the table with its counters."""

    async def apply(
        self, operations: Sequence[Operation], retained: RetainedServers | None = None, ended: EndedServers | None = None
    ) -> list[Refused]:
        """Apply operations in order; return the rejected ones, as the same objects, because two may be equal.

        A removed server keeps its connections while it is in ``retained``, and regains them when it is added again. ``None``
        leaves that set unchanged.

        ``ended`` are servers that these or earlier operations remove. Both ends of their TCP connections must be reset: the data
        plane either does that itself, or returns the connections from ``ended_connections``. The same applies to ``drop``.
        """

    async def ended_connections(self) -> list[EndedConnection]:
        """Wait until connections have been ended; return those whose ends the caller must reset."""

    async def failing_servers(self) -> list[ServerKey]:
        """Wait until servers refuse TCP handshakes or do not respond to them; return those servers.

        A server is returned again for as long as new handshakes fail. Raises ``PlaneError`` if the data plane is unavailable.
        """

    def resources(self, resized_for: Configuration | None = None) -> list[Resource]:
        """Return the limited resources that all services share: as of the last ``observe``, or after a ``resize``."""

    def usage(self, observed: Sequence[ServiceState]) -> ResourceUse:
        """Return the use of the resources that traffic consumes. ``observed`` is the result of the last ``observe``."""

    def required_sizes(self, configuration: Configuration) -> dict[str, int]:
        """Return the sizes, by name, to which the data plane should grow for a configuration; empty if it need not or cannot."""

    def prepare_resize(self, sizes: Mapping[str, int], owner: tuple[int, int]) -> None:
        """Do the slow part of ``resize``, in another process that has no sandbox. ``PlaneError`` on failure."""

    async def resize(self) -> None:
        """Enlarge the data plane as prepared, and keep its connections. ``PlaneError`` or ``OSError`` on failure."""

    async def connections(self) -> list[Connection]:
        """Return connections and persistence templates."""

    async def drop(self, selection: ConnectionFilter) -> int:
        """Drop the matching connections and templates; return how many. Raises ``PlaneError`` if unsupported."""

    async def change_access(self, change: AccessChange, limit: int) -> AccessListSummary:
        """Deny or allow prefixes; return the lists. Raises ``PlaneError`` if unsupported, or if a prefix is invalid."""

    async def read_access(self, chunk: AccessPart) -> ListRead:
        """Load one chunk of a deny or allow file; after the last chunk, return a summary of the file."""

    def access_counts(self) -> tuple[int, int]:
        """Return how many prefixes are denied, and how many allowed."""

    def fully_denied_families(self) -> tuple[str, ...]:
        """Return the IP versions for which all clients are denied: ``IPv4``, ``IPv6``."""

    async def trace(self, flow: Flow) -> Trace:
        """Return the server that a new connection would get now, and why, without changing any state."""

    async def set_local(self, local: frozenset[str], floating: frozenset[str]) -> None:
        """Set which of the ``floating`` addresses, those that VRRP moves, are on this node now (``local``)."""

    async def synchronise(self, task: SyncTask | None, in_sync: Callable[[bool], None]) -> str:
        """Run connection sync as configured in ``task``, or stop it with ``None``; return an error message or an empty string.

        If the data plane can detect it, ``in_sync`` is called with True once all connections of the masters on other nodes have
        been received, and with False when that is no longer the case.
        """

    async def complete_sync(self) -> int:
        """Send the connections that the peers may be missing, before a planned failover or an exit; return how many were sent.

        ``synchronise`` does the same by itself when this node stops being master of an instance.
        """

    async def untransferable_connections(self, vips: frozenset[str], *, has_new_master: bool) -> list[EndedConnection]:
        """Return the TCP connections to ``vips`` that no peer can continue, after this node has released these addresses.

        Unless VRRP has seen the new master, they are returned only if connection sync shows that a peer has taken over.
        """

    async def sync_state(self, *, counted: bool) -> SyncState | None:
        """Return the state of connection sync; ``None`` if the data plane does not sync.

        With ``counted`` it includes the number of connections, which may take seconds.
        """

    async def settings(self) -> PlaneSettings:
        """Return the size of the connection table, and the timeouts."""

    async def set_timeouts(self, timeouts: PlaneTimeouts) -> str:
        """Change the timeouts; 0 leaves one unchanged. Return an error message or an empty string."""

    async def set_sysctls(self, sysctls: Sequence[Sysctl]) -> list[str]:
        """Set IPVS sysctls, and restore those that are no longer configured; return a message for each failure."""

    def events(self) -> list[PlaneEvent]:
        """Return the events since the last call."""

    def attachments(self) -> tuple[str, ...]:
        """Return one line for ``status`` per attachment point, such as an interface or hook."""

    def drop_counters(self) -> dict[str, int]:
        """Return how many packets were dropped or treated specially, by reason."""

    async def close(self) -> None:
        """Release the data plane. Its table is kept if the data plane persists without the daemon."""

    async def remove(self, *, keep_connections: bool = False) -> None:
        """Release the data plane and remove its services, so that it stops forwarding.

        With ``keep_connections``, established connections are kept, if supported, for a daemon that is started later.

        ``planes.leftovers`` also calls this on an unused instance, which must then find the objects of a previous daemon in the
        kernel. Sysctls that were changed through ``host.network.sysctl`` are restored in either case.
        """


class NoAccessLists:
    """Mixin without access lists. ``relevo check`` reports the keywords that have no effect."""

    async def change_access(self, change: AccessChange, limit: int) -> AccessListSummary:
        raise PlaneError("deny and allow lists require the ebpf data plane", hint="use the host's firewall instead")

    async def read_access(self, chunk: AccessPart) -> ListRead:
        return ListRead()

    def access_counts(self) -> tuple[int, int]:
        return 0, 0

    def fully_denied_families(self) -> tuple[str, ...]:
        return ()
