"""The ``ipvs`` data plane: the kernel's IP Virtual Server, configured over netlink. Packets never pass through this process.

``table`` has the services and servers, which is all that forwarding needs. The other features are optional parts:

    groups/       firewall marks that give the members of a group one persistence
    nat/          source NAT for FULLNAT, and routes for the node's own clients
    ending/       the entries that the kernel keeps for removed servers
    handover/     connection sync, and the reset filter for a change of the master
    handshakes/   the outcomes of the clients' handshakes
    restart       the placeholder service that keeps connections through a restart
    sysctls       the one owner of the sysctls

Invariants:

1. ``observe`` and the other queries change nothing on the host. Only ``apply``, ``repair`` and the setters do.
2. The error of a part becomes a problem, and affects neither the table nor another part.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from relevo.errors import PlaneError, RelevoError
from relevo.fsm.reporting import internal_error
from relevo.model import Endpoint, Forwarding, PlaneTimeouts, Protocol, ServiceKey, Sysctl, TunnelChecksum, TunnelKind, sysctls
from relevo.model.ended_connections import EndedConnection, EndedServers
from relevo.model.extensions import Extension
from relevo.model.plane_state import SyncState
from relevo.model.scheduling import ALGORITHMS
from relevo.model.service_table import (
    Connection,
    ConnectionFilter,
    DeleteService,
    Flow,
    Operation,
    PlaneSettings,
    RetainedServers,
    ServerKey,
    ServiceState,
    SyncTask,
    Trace,
    TraceDecision,
)
from relevo.planes.capacity import FixedCapacity
from relevo.planes.interface import Capabilities, NoAccessLists, PlaneEvent, Refused
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.ending.end_local_clients import end_local_clients
from relevo.planes.ipvs.ending.removed_entries import RemovedEntries
from relevo.planes.ipvs.ending.untransferable import untransferable_connections
from relevo.planes.ipvs.groups.marked_services import Groups
from relevo.planes.ipvs.handover import tc_filters
from relevo.planes.ipvs.handover.connection_sync import KernelSync
from relevo.planes.ipvs.handshakes.observer import HandshakeCounters
from relevo.planes.ipvs.kernel import COUNTERS_FROZEN, SYSCTLS, KernelIpvs, are_counters_frozen, read_sysctl
from relevo.planes.ipvs.nat.nat_support import NatOwner, NatSupport
from relevo.planes.ipvs.optional_part import Change, Context, OptionalPart
from relevo.planes.ipvs.restart import Placeholders
from relevo.planes.ipvs.sysctls import IpvsSysctls, ReservedPorts
from relevo.planes.ipvs.table import IpvsTable
from relevo.planes.ipvs.timeouts import change_timeouts, restore_timeouts
from relevo.planes.ipvs.trace import may_have_entries, trace
from relevo.planes.run_in_thread import in_thread

TIME_WAIT_S: Final = 120.0
"""How long a closed connection stays in the table, and keeps its persistence template alive (ip_vs_proto_tcp.c)."""
TEMPLATE_EXTENSION_S: Final = 60.0
"""The kernel extends a template by this if it expires while it still has connections (ip_vs_conn_expire)."""


def ipvs_capabilities() -> Capabilities:
    return Capabilities(
        name="ipvs",
        transports=frozenset(Protocol),
        schedulers=frozenset(ALGORITHMS),
        forwarding=frozenset(Forwarding),
        any_port=True,
        marks=True,
        one_packet=True,
        persistence_engines=True,
        ftp_helper=True,
        tunnels=frozenset(TunnelKind),
        tunnel_checksums=frozenset(TunnelChecksum),
        connection_sync=True,
        sysctls=frozenset(sysctls.RANGES),
        template_lag_s=TIME_WAIT_S + TEMPLATE_EXTENSION_S,
        counts_refusals=False,
        shared=True,
        groups_by_mark=True,
    )


class IpvsPlane(NoAccessLists, FixedCapacity):
    """IPVS of this network namespace. ``prepare`` loads the BPF programs of the extensions in ``programs``."""

    def __init__(
        self, timeouts: PlaneTimeouts | None = None, owner: NatOwner | None = None, programs: frozenset[Extension] = frozenset()
    ) -> None:
        self._timeouts = timeouts or PlaneTimeouts()
        self._has_timeouts: KernelIpvs | None = None  # the socket through which they were set; a reloaded module has none
        self._programs = programs
        self._events: list[PlaneEvent] = []
        self._context = context = Context()
        self._table = IpvsTable(self._queue_event)
        self._described: list[ServiceState] | None = None  # the last reading, unless the table has changed since
        self._is_large = False
        self._listing = listing.SharedListing()
        self._before_restart: Sequence[ServiceState] = ()

        self._sysctls = IpvsSysctls(SYSCTLS, context, self._queue_event)
        self._groups = Groups(self._table.read_service, self._table.write, self._queue_event)
        self._nat = NatSupport(owner or NatOwner(), self._sysctls, context, self._queue_event)
        self._placeholders = Placeholders(context)
        self._removed = RemovedEntries(self._table, self._sysctls, context, self._queue_event)
        self._sync = KernelSync(self._table.with_kernel, self._sysctls, context, self._queue_event)
        self._reserved_ports = ReservedPorts(context, self._queue_event)
        self._handshakes = HandshakeCounters(context, self._queue_event)
        # Each part sees the table as the parts before it describe it.
        self._parts: tuple[OptionalPart, ...] = (
            self._groups,
            self._nat,
            self._placeholders,
            self._removed,
            self._sync,
            self._reserved_ports,
            self._handshakes,
            self._sysctls,
        )

    def capabilities(self) -> Capabilities:
        return ipvs_capabilities()

    def prepare(self, owner: tuple[int, int]) -> None:
        """The balancer keeps CAP_NET_ADMIN, which is all that the table itself needs."""
        with self._isolated(self._sync):
            tc_filters.remove_abandoned()
        with self._isolated(self._nat):
            self._nat.prepare()
        if Extension.RESET_FILTER in self._programs:
            self._sync.reset_filter.load()
        if Extension.HANDSHAKE_OBSERVER in self._programs:
            self._handshakes.observer.load()

    @contextlib.contextmanager
    def _isolated(self, part: OptionalPart) -> Iterator[None]:
        try:
            yield
        except (RelevoError, OSError) as error:
            self._queue_event(PlaneEvent(f"cannot update the {part.subject}: {error}", subject=part.subject))
        except Exception as error:  # a bug in a part must not keep a failed server in the table either
            bug = internal_error(f"cannot update the {part.subject}", error)
            self._queue_event(PlaneEvent(bug.text, subject=part.subject, bug=bug))

    # -- the table ---------------------------------------------------------------------------------------------

    def set_configured(self, keys: frozenset[ServiceKey], extensions: frozenset[Extension]) -> None:
        self._context.configured = keys
        self._context.extensions = extensions

    async def observe(self) -> list[ServiceState]:
        """Return the kernel's services, including those of other programs, except for unsupported protocols."""
        return await self._table.with_kernel(self._observe)

    def _observe(self, kernel: KernelIpvs) -> list[ServiceState]:
        table = self._table.read(kernel)
        for part in self._parts:
            with self._isolated(part):
                table = part.describe(table)
        if are_counters_frozen():
            self._queue_event(PlaneEvent(COUNTERS_FROZEN, subject="counters"))
            table = [msgspec.structs.replace(state, counters_frozen=True) for state in table]
        self._is_large = listing.is_large(table)
        self._described = table
        return table

    async def apply(
        self, operations: Sequence[Operation], retained: RetainedServers | None = None, ended: EndedServers | None = None
    ) -> list[Refused]:
        """Change the table. The kernel keeps the connections of every removed server."""
        try:
            return await self._table.with_kernel(partial(self._apply, Change(operations, retained, ended)))
        finally:
            self._removed.start_pending_work()

    def _apply(self, change: Change, kernel: KernelIpvs) -> list[Refused]:
        self._described = None
        self._ensure_timeouts(kernel)
        for part in self._parts:
            with self._isolated(part):
                part.before_change(change)
        accepted: list[Operation] = []
        try:
            refused = self._table.write(change.operations)
            rejected = {id(each.operation) for each in refused}
            accepted = [operation for operation in change.operations if id(operation) not in rejected]
        finally:
            for part in self._parts:
                with self._isolated(part):
                    part.after_change(accepted)
        return refused

    async def repair(self) -> None:
        await self._table.with_kernel(self._follow)
        await in_thread(self._repair_parts)
        with self._isolated(self._sync):
            await self._sync.reset_filter.update()

    def _follow(self, kernel: KernelIpvs) -> None:
        self._ensure_timeouts(kernel)
        table = self._observe(kernel) if self._described is None else self._described
        for part in self._parts:
            with self._isolated(part):
                part.follow(kernel, table)

    def _repair_parts(self) -> None:
        for part in self._parts:
            with self._isolated(part):
                part.repair()

    async def failing_servers(self) -> list[ServerKey]:
        return await self._handshakes.observer.failing_servers()

    # -- connections -------------------------------------------------------------------------------------------

    async def connections(self) -> list[Connection]:
        await self._table.with_kernel(lambda kernel: None)  # opening the socket loads the module, which has the listing
        return await self._listing.connections()

    def is_listing_slow(self) -> bool:
        return self._is_large

    async def ended_connections(self) -> list[EndedConnection]:
        return await self._removed.ended_connections()

    async def end_local_clients(self, ended: EndedServers) -> list[EndedConnection]:
        return await end_local_clients(ended, self._table)

    async def trace(self, flow: Flow) -> Trace:
        table = await self._table.with_kernel(self._table.read)
        connections = await self.connections() if may_have_entries(flow, table) else []
        return await in_thread(self._trace, flow, table, connections)

    def _trace(self, flow: Flow, table: Sequence[ServiceState], connections: Sequence[Connection]) -> Trace:
        keeps_quiesced = read_sysctl("expire_quiescent_template") == "0"
        result = trace(flow, table, connections, keeps_quiesced=keeps_quiesced)
        mark = self._groups.mark_of(result.service) if result.service is not None else 0
        if not mark or result.by is TraceDecision.CONNECTION:
            return result
        marked = trace(msgspec.structs.replace(flow, mark=mark), table, connections, keeps_quiesced=keeps_quiesced)
        server = marked.server and Endpoint(marked.server.address, flow.virtual.port)
        candidates = tuple(Endpoint(candidate.address, flow.virtual.port) for candidate in marked.candidates)
        return msgspec.structs.replace(marked, service=result.service, server=server, candidates=candidates)

    async def drop(self, selection: ConnectionFilter) -> int:
        raise PlaneError(
            "the kernel's IPVS cannot drop connections",
            hint="to end all connections of a server, run relevo server SERVICE SERVER maint",
        )

    # -- synchronisation ---------------------------------------------------------------------------------------

    async def synchronise(self, task: SyncTask | None, in_sync: Callable[[bool], None]) -> str:
        self._context.has_sync = task is not None
        return await self._sync.configure(task)

    def expect_takeover(self, at: float | None) -> None:
        self._sync.reset_filter.expect_takeover(at)

    async def complete_sync(self) -> int:
        """Send the connections that the peers may be missing; return their number."""
        return await self._sync.handover.complete()

    async def untransferable_connections(self, vips: frozenset[str], *, has_new_master: bool) -> list[EndedConnection]:
        """The kernel's sync does not show a takeover. A second listing of a large table would delay the handover."""
        if not has_new_master or self._is_large:
            return []
        return await untransferable_connections(self._context.own(await self.observe()), vips, self._context.floating)

    async def needs_sync_before_failover(self) -> bool:
        return not self._is_large or not await self._sync.handover.peers_have_table()

    async def receive_table(self) -> None:
        await self._sync.handover.receive_table()

    async def sync_state(self, *, counted: bool) -> SyncState | None:
        return await self._sync.state(counted=counted and not self._is_large)

    # -- settings and shutdown ---------------------------------------------------------------------------------

    async def set_local(self, local: frozenset[str], floating: frozenset[str]) -> None:
        """Record the VIPs. The kernel serves all packets that reach this node."""
        self._context.floating = floating
        self._context.elsewhere = floating - local

    async def settings(self) -> PlaneSettings:
        return await self._table.with_kernel(lambda kernel: PlaneSettings(kernel.info().table_size, kernel.timeouts()))

    async def set_timeouts(self, timeouts: PlaneTimeouts) -> str:
        """Change the timeouts. They apply to all services in the table, including those of other programs."""
        self._timeouts = timeouts
        self._has_timeouts = None
        await self._table.with_kernel(self._ensure_timeouts)
        return ""

    def _ensure_timeouts(self, kernel: KernelIpvs) -> None:
        if self._has_timeouts is not kernel:
            change_timeouts(kernel, self._timeouts)
            self._has_timeouts = kernel

    async def set_sysctls(self, sysctls: Sequence[Sysctl]) -> list[str]:
        # With the kernel, because the files exist only after opening the socket has loaded the module.
        return await self._table.with_kernel(lambda kernel: self._sysctls.configure(sysctls))

    def _queue_event(self, event: PlaneEvent) -> None:
        self._events.append(event)

    def events(self) -> list[PlaneEvent]:
        events, self._events = self._events, []
        return events

    def attachments(self) -> tuple[str, ...]:
        """Return where handshakes are not observed, and why there is no reset filter. IPVS itself works on every interface."""
        return (*self._handshakes.observer.notes, *self._sync.reset_filter.notes)

    def drop_counters(self) -> dict[str, int]:
        """Return nothing: the kernel has no such counters."""
        return {}

    async def close(self) -> None:
        await self._sync.close()
        await self._removed.close()
        self._nat.close()
        self._table.close()
        self._handshakes.observer.close()

    async def prepare_restart(self) -> None:
        """With connection sync, a peer continues the connections, and this node's copies must not drop their segments."""
        if self._sync.task is not None or Extension.RESTART_PLACEHOLDER not in self._context.extensions:
            return
        self._before_restart = self._context.own(await self.observe())
        await self._table.with_kernel(lambda kernel: self._placeholders.add(kernel, self._before_restart))
        self._nat.prepare_restart()

    async def remove(self, *, keep_connections: bool = False) -> None:
        """Remove our services. Those of other programs stay, and so do the connections in the kernel's table."""
        with_kernel = self._table.with_kernel
        if written := self._table.written_services:
            await self.apply([DeleteService(key) for key in written])
        await with_kernel(lambda kernel: self._groups.remove())
        await with_kernel(restore_timeouts)
        if self._placeholders.is_added and not self._is_large:
            await self._removed.closed_entries.expire_at_exit(self._before_restart)
        if self._placeholders.is_recorded and not keep_connections:
            await with_kernel(self._placeholders.remove)
        await with_kernel(lambda kernel: self._nat.remove(keep_connections=self._placeholders.is_added))
        self._reserved_ports.restore()
        await self.close()
        self._sysctls.restore()
        with PlaneError.wrapping("ipvs: cannot remove the tc filters of a previous daemon"):
            tc_filters.remove_abandoned()
