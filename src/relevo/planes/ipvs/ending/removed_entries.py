"""Handles the entries that the kernel keeps for removed and drained servers.

IPVS drops the packets of these entries, and has no command to delete one. Setting ``expire_nodest_conn`` permanently would end
the connections of retained servers too, and delete the entries of ended ones before their clients are known.

    server                      its entries
    ended                       are listed for the resets, and then deleted (``end_connections``)
    ended, slow listing         also expire with their next packet, so that busy clients do not wait for the listing
    removed                     expire if they are closed or UDP (``expire_entries``)
    drained, with persistence   expire with a SYN that reuses their ports, because IPVS would send it to that server

All but the third set that sysctl for a time. It has three effects, on the services of all programs:

- The removal of any server deletes the entries of all removed servers (since Linux 5.9).
- A packet for a removed server deletes its entry, so the host resets the client.
- A SYN that matches an entry of a server with weight 0 is scheduled again, even with persistence.

It has only the last two if it is off during every change of the table. Only Relevo's keywords and commands cause it to be set.

Invariants:

1. While ended servers wait for their listing, no change of the table deletes entries.
2. A server that ends is in exactly one listing that begins afterwards, unless it returns first.
3. A server that returns to the table is UNTRACKED, so nothing ends the connections that it has regained.
4. No entry expires while a listing reads the translated sources, because its tracking entry would be deleted with it.
"""

from __future__ import annotations

import asyncio
import enum
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final

from relevo.host.background_tasks import in_daemon_thread
from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.configuration import KERNEL_TIMEOUTS
from relevo.model.ended_connections import EndedConnection, EndedServers
from relevo.model.extensions import Extension
from relevo.model.service_table import (
    AddServer,
    DeleteServer,
    Operation,
    RetainedServers,
    ServerEntry,
    ServerKey,
    ServerState,
    ServiceState,
)
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.ending import end_connections
from relevo.planes.ipvs.ending.end_connections import Clients, TranslatedSources
from relevo.planes.ipvs.ending.expire_entries import ClosedEntries
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.optional_part import Change, Context, OptionalPart
from relevo.planes.ipvs.sysctls import IpvsSysctls, Purpose
from relevo.planes.ipvs.table import IpvsTable

SLOW_LISTING_S: Final = 0.25
"""After twice this time, busy clients of an ended server no longer wait for the listing."""


class State(enum.Enum):
    UNTRACKED = enum.auto()
    """The server is in the table, or its entries need no protection."""
    REMOVED = enum.auto()
    """It had established connections, which continue if it returns before their timeout. Their entries must stay."""
    ENDED = enum.auto()
    """Its connections end. Their entries must stay until a listing has found the clients, which need a reset."""
    IN_LISTING = enum.auto()
    LISTED = enum.auto()
    """Its connections have been reset. Remaining entries may be deleted with those of another server."""


class Symbol(enum.Enum):
    ADDED = enum.auto()
    REMOVED_WITH_CONNECTIONS = enum.auto()
    CONNECTIONS_TIMED_OUT = enum.auto()
    ENDED = enum.auto()
    LISTING_BEGAN = enum.auto()
    LISTING_FINISHED = enum.auto()
    LISTING_FAILED = enum.auto()


TRANSITIONS: Final[Mapping[tuple[State, Symbol], State]] = {
    (State.UNTRACKED, Symbol.REMOVED_WITH_CONNECTIONS): State.REMOVED,
    (State.UNTRACKED, Symbol.ENDED): State.ENDED,
    (State.REMOVED, Symbol.ADDED): State.UNTRACKED,
    (State.REMOVED, Symbol.CONNECTIONS_TIMED_OUT): State.UNTRACKED,
    (State.REMOVED, Symbol.ENDED): State.ENDED,
    (State.ENDED, Symbol.ADDED): State.UNTRACKED,
    (State.ENDED, Symbol.LISTING_BEGAN): State.IN_LISTING,
    (State.IN_LISTING, Symbol.ADDED): State.UNTRACKED,
    (State.IN_LISTING, Symbol.ENDED): State.ENDED,
    (State.IN_LISTING, Symbol.LISTING_FINISHED): State.LISTED,
    (State.IN_LISTING, Symbol.LISTING_FAILED): State.UNTRACKED,
    (State.LISTED, Symbol.ADDED): State.UNTRACKED,
    (State.LISTED, Symbol.REMOVED_WITH_CONNECTIONS): State.REMOVED,  # another program had added it
    (State.LISTED, Symbol.ENDED): State.ENDED,
}
"""Any other pair leaves the state unchanged."""


class RemovedServers:
    """The state of each removed server. ``now`` is in seconds of the monotonic clock.

    UNTRACKED ── removed with connections ──▶ REMOVED
        └──────────────── ended ─────────────────┴──▶ ENDED ──▶ IN_LISTING ──▶ LISTED
    """

    def __init__(self) -> None:
        self._members: dict[State, set[ServerKey]] = {state: set() for state in State if state is not State.UNTRACKED}
        self._entries: dict[ServerKey, ServerEntry] = {}  # of the servers that have ended
        self._timeout_at: dict[ServerKey, float] = {}

    def state_of(self, server: ServerKey) -> State:
        return next((state for state, members in self._members.items() if server in members), State.UNTRACKED)

    def servers(self, state: State) -> frozenset[ServerKey]:
        return frozenset(self._members[state])

    def entries(self, *states: State) -> EndedServers:
        """Return the ended servers in these states."""
        return {server: self._entries[server] for state in states for server in self._members[state]}

    @property
    def await_listing(self) -> bool:
        return bool(self._members[State.ENDED] or self._members[State.IN_LISTING])

    def added(self, server: ServerKey) -> None:
        self._move(server, Symbol.ADDED)

    def removed_with_connections(self, server: ServerKey, now: float) -> None:
        if self._move(server, Symbol.REMOVED_WITH_CONNECTIONS) is State.REMOVED:
            self._timeout_at[server] = now + KERNEL_TIMEOUTS.tcp_s

    def ended(self, server: ServerKey, entry: ServerEntry) -> None:
        self._move(server, Symbol.ENDED)
        self._entries[server] = entry

    def listing(self, symbol: Symbol) -> None:
        """Pass the beginning, the end or the failure of a listing to all servers that it concerns."""
        for server in self._members[State.ENDED] | self._members[State.IN_LISTING]:
            self._move(server, symbol)

    def expire(self, now: float) -> None:
        for server in [server for server, until in self._timeout_at.items() if until <= now]:
            self._move(server, Symbol.CONNECTIONS_TIMED_OUT)

    def _move(self, server: ServerKey, symbol: Symbol) -> State:
        before = self.state_of(server)
        after = TRANSITIONS.get((before, symbol), before)
        if before is not State.UNTRACKED:
            self._members[before].remove(server)
        if after is not State.UNTRACKED:
            self._members[after].add(server)
        if after is not State.REMOVED:
            self._timeout_at.pop(server, None)
        if after not in (State.ENDED, State.IN_LISTING):
            self._entries.pop(server, None)
        return after


class RemovedEntries(OptionalPart):
    """The coroutines acquire the lock of the table."""

    subject = "entries of removed servers"

    def __init__(self, table: IpvsTable, sysctls: IpvsSysctls, context: Context, report: Callable[[PlaneEvent], None]) -> None:
        self._table = table
        self._sysctls = sysctls
        self._context = context
        self._report = report
        self._servers = RemovedServers()
        self.closed_entries = ClosedEntries(table, sysctls, lambda: self._servers.await_listing, report)
        self._services: dict[ServiceKey, ServiceState] = {}  # the configured ones, as last read
        self._is_large = False
        self._retained: RetainedServers = frozenset()
        self._has_ended = asyncio.Event()
        self._listing: asyncio.Task[list[EndedConnection]] | None = None
        self._is_listing_slow = False
        self._is_reading_sources = False

    def describe(self, table: list[ServiceState]) -> list[ServiceState]:
        """Remember the connection counts, which the kernel no longer shows for a removed server."""
        self._services = {state.service.key: state for state in self._context.own(table)}
        self._is_large = listing.is_large(table)
        return table

    def before_change(self, change: Change) -> None:
        removed = set()
        for operation in change.operations:
            if isinstance(operation, DeleteServer):
                removed.add((operation.key, operation.endpoint))
            elif isinstance(operation, AddServer):
                self._servers.added((operation.key, operation.server.endpoint))
        self._record_removals(removed)
        if change.retained is not None:
            self._retained = change.retained
        for server, entry in (change.ended or {}).items():
            self._servers.ended(server, entry)
        self._sysctls.select_nodest(Purpose.KEEP_ENTRIES if self._servers.await_listing else None)

    def _record_removals(self, removed: Collection[ServerKey]) -> None:
        for key in {key for key, _ in removed} & self._services.keys():
            service = self._services[key]
            for server in service.servers:
                if (key, server.server.endpoint) in removed:
                    self._record_removal(service, server)

    def _record_removal(self, service: ServiceState, server: ServerState) -> None:
        key, endpoint = service.service.key, server.server.endpoint
        if server.active:
            self._servers.removed_with_connections((key, endpoint), time.monotonic())
        has_entries = server.active or server.inactive
        if not has_entries or Extension.ENTRY_EXPIRY not in self._context.extensions:
            return
        if not self._is_large:
            self.closed_entries.add(service, server.server)
        elif key.protocol is Protocol.UDP and not self._sysctls.always_deletes_entries:
            text = f"ipvs: the UDP flows of {endpoint} in {key} stay until their timeout, because the table is too large to list"
            self._report(PlaneEvent(text))

    def after_change(self, accepted: Sequence[Operation]) -> None:
        self._update_sysctl()

    def follow(self, kernel: KernelIpvs, table: Sequence[ServiceState]) -> None:
        self._servers.expire(time.monotonic())
        self._update_sysctl()

    def start_pending_work(self) -> None:
        """Call this in the event loop after a change of the table."""
        if self._servers.servers(State.ENDED):
            self._has_ended.set()
        self.closed_entries.start()

    async def close(self) -> None:
        if self._listing is not None and self._listing.cancel():
            await asyncio.wait([self._listing])
        await self.closed_entries.close()
        self._sysctls.select_nodest(None)

    # -- expire_nodest_conn ------------------------------------------------------------------------------------

    def _update_sysctl(self) -> None:
        self._sysctls.select_nodest(self._nodest_purpose())

    def _nodest_purpose(self) -> Purpose | None:
        with_connections = self._servers.servers(State.REMOVED)
        if self._servers.await_listing:
            may_expire = self._is_listing_slow and not self._is_reading_sources
            if may_expire and self._retained.isdisjoint(with_connections):
                return Purpose.DELETE_ENTRIES  # the next packet of a busy client causes its reset
            return Purpose.KEEP_ENTRIES
        if self._retained or with_connections or not self._sysctls.drains_persistent_clients:
            return None
        return Purpose.DRAINED_PORT_REUSE if any(map(_drains_persistent_clients, self._services.values())) else None

    # -- ended servers -----------------------------------------------------------------------------------------

    async def ended_connections(self) -> list[EndedConnection]:
        """Return the next listed connections or, for as long as a listing is slow, the patterns of the others."""
        if self._listing is None or self._listing.cancelled():
            await self._has_ended.wait()
            self._has_ended.clear()
            self._listing = asyncio.create_task(self._list_ended(), name="ended connections")
        await asyncio.wait([self._listing], timeout=SLOW_LISTING_S)
        if not self._listing.done():
            return await self._table.with_kernel(self._continue_slow_listing)
        finished, self._listing = self._listing, None
        self.start_pending_work()
        return finished.result()

    def _continue_slow_listing(self, _: KernelIpvs) -> list[EndedConnection]:
        """The supervisor must have the patterns before the host resets a client, so the sysctl is set with the second call."""
        self._update_sysctl()
        self._is_listing_slow = self._servers.await_listing
        return end_connections.connection_patterns(self._servers.entries(State.IN_LISTING, State.ENDED))

    async def _list_ended(self) -> list[EndedConnection]:
        ended = await self._table.with_kernel(self._begin_listing)
        try:
            sources = await in_daemon_thread(lambda: TranslatedSources(ended))
            self._is_reading_sources = False
            clients = await listing.read(lambda pages: end_connections.clients_by_target(listing.connections_of(pages)))
            connections = await self._table.with_kernel(partial(self._end, clients))
            return await in_daemon_thread(lambda: sources.complete(connections, clients.open))
        finally:
            await self._table.with_kernel(self._leave_listing)

    def _begin_listing(self, _: KernelIpvs) -> EndedServers:
        self._servers.listing(Symbol.LISTING_BEGAN)
        self._is_reading_sources = True
        self._update_sysctl()
        return self._servers.entries(State.IN_LISTING)

    def _end(self, clients: Clients, kernel: KernelIpvs) -> list[EndedConnection]:
        """Return the connections of the listed servers, and delete their entries if that ends no other connection."""
        servers = self._servers
        table, ended, ended_earlier = self._table.read(kernel), servers.entries(State.IN_LISTING), servers.servers(State.LISTED)
        selection = end_connections.select_targets(clients.open, table, ended, ended_earlier)
        selected = [(target, entry, clients.open[target]) for target, entry in selection.targets.items()]
        for target, entry in end_connections.select_targets(clients.after_reset, table, ended, ended_earlier).targets.items():
            if entry.forwarding in (Forwarding.DR, Forwarding.TUN):
                selected.append((target, entry, clients.after_reset[target]))
        servers.listing(Symbol.LISTING_FINISHED)
        may_delete = self._sysctls.always_deletes_entries or not selection.affects_others
        is_deleted = False
        if may_delete and not servers.await_listing:
            is_deleted = end_connections.delete_entries(kernel, self._sysctls)
        return [
            end_connections.ended_connection(client, target, entry, is_deleted=is_deleted)
            for target, entry, its_clients in selected
            for client in its_clients
        ]

    def _leave_listing(self, _: KernelIpvs) -> None:
        self._servers.listing(Symbol.LISTING_FAILED)  # after ``_end``, no server is in the listing
        self._is_reading_sources = False
        self._is_listing_slow &= self._servers.await_listing
        self._update_sysctl()


def _drains_persistent_clients(state: ServiceState) -> bool:
    if not state.service.persistence_timeout_s or state.service.key.protocol is Protocol.UDP:
        return False
    return any(each.active or each.inactive for each in state.servers if not each.server.weight)
