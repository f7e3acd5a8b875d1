"""Makes single entries of the kernel's connection table expire.

IPVS has no command for that, but its backup sync daemon sets the timeout of every entry that it receives. The messages have a TTL
of 0, so they never leave the node. If no backup daemon runs, one runs on the loopback interface for the moment.

Invariant: the entries belong to removed servers. No client can then reopen one, and the kernel ignores an inactive entry whose
ports now belong to a connection with another server (ip_vs_proc_conn).
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.errors import PlaneError
from relevo.host.sockets.sync_socket import SyncSender
from relevo.model import Endpoint, Forwarding, Protocol
from relevo.model.endpoint import DNS_PORT
from relevo.model.service_table import ServerEntry, ServerKey, ServiceState
from relevo.model.sysctls import KEEP_NODEST_CONN
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.ending.end_connections import Owners, Target
from relevo.planes.ipvs.handover import sync_daemons
from relevo.planes.ipvs.kernel import KernelIpvs, is_backup_only
from relevo.planes.ipvs.sysctls import IpvsSysctls
from relevo.planes.ipvs.table import IpvsTable
from relevo.wire.ipvs_proc import ConnectionLine
from relevo.wire.netlink.ipvs_netlink import Daemon, DaemonState
from relevo.wire.sync import ipvs_sync

TIMEOUT_S: Final = 1
"""The shortest timeout that a message can have."""
MIN_REMAINING_S: Final = 3
"""An entry that expires sooner is skipped: the message could arrive after its expiry, and create it again."""
BATCH: Final = 10_000
"""The entries that a caller passes to ``expire`` at a time. Sending them holds the lock of the table for 0.1 s."""
IMPORT_S: Final = 0.05
"""The time for a temporary daemon to read its last messages."""
_TCP_CLOSE: Final = 6
_TEMPORARY_PORTS: Final = range(61_000, 65_536)
"""These are above the kernel's ephemeral ports."""
AT_EXIT_S: Final = 3.0
"""The supervisor kills a stopping worker after ``child_wait_time``, by default 5 s."""
EXPIRABLE_STATES: Final = frozenset(("SYN_RECV", "TIME_WAIT", "CLOSE", "LAST_ACK"))
UDP_FLOW, DNS_QUERY = "UDP", "DNS"
"""The kernel's state of every UDP entry, and the one used here for a DNS query, which ends with its response."""

StatesByServer = Mapping[ServerKey, Collection[str]]
"""The states in which the entries of each server expire."""


def encode(line: ConnectionLine) -> bytes | None:
    """Return the sync entry that makes a connection expire; ``None`` if it needs none, or if the protocol cannot express it."""
    if line.expires_s < MIN_REMAINING_S or not line.client_port or sync_daemons.has_two_families(line):
        return None
    entry = sync_daemons.entry_of(line, _TCP_CLOSE if line.protocol == "TCP" else 0)
    return ipvs_sync.encode(replace(entry, flags=ipvs_sync.INACTIVE, seconds=TIMEOUT_S))


def expire(kernel: KernelIpvs, entries: Sequence[bytes]) -> None:
    """Send results of ``encode`` to the kernel. This needs the lock of the table, and raises ``OSError`` on failure."""
    if not entries:
        return
    running = next((daemon for daemon in kernel.daemons() if daemon.state == DaemonState.BACKUP), None)
    if running is not None:
        _send(running, entries)
        return
    if is_backup_only():  # a backup daemon would stop all forwarding
        return
    temporary = Daemon(state=DaemonState.BACKUP, interface="lo", group=ipvs_sync.GROUP, port=secrets.choice(_TEMPORARY_PORTS))
    kernel.start_daemon(temporary)
    try:
        _send(temporary, entries)
        time.sleep(IMPORT_S)
    finally:
        kernel.stop_daemon(DaemonState.BACKUP)


def _send(daemon: Daemon, entries: Sequence[bytes]) -> None:
    with SyncSender(daemon.interface, daemon.group, daemon.port, ttl=0) as sender:
        sender.deliver_locally()
        max_length = min(daemon.max_length or ipvs_sync.MAX_LENGTH, ipvs_sync.MAX_LENGTH)
        sync_daemons.send_paced(sender, ipvs_sync.assemble(daemon.sync_id, entries, max_length))


class _Candidate(NamedTuple):
    target: Target
    state: str
    expiring: bytes


class ClosedEntries:
    """Makes the closed connections and the UDP flows of removed servers expire.

    IPVS drops every packet that matches such an entry. A client that reuses its source port, or that sends UDP from a fixed one,
    would therefore not reach another server until the entry's timeout.

    The table can change between two batches, so each checks again that the server is removed. The coroutines acquire the lock of
    the table, and ``add`` needs it.
    """

    def __init__(
        self, table: IpvsTable, sysctls: IpvsSysctls, awaits_listing: Callable[[], bool], report: Callable[[PlaneEvent], None]
    ) -> None:
        self._table = table
        self._sysctls = sysctls
        self._awaits_listing = awaits_listing
        self._report = report
        self._pending: dict[ServerKey, Collection[str]] = {}
        self._expiry: asyncio.Task[None] | None = None

    def add(self, service: ServiceState, server: ServerEntry) -> None:
        """Queue a server that is being removed."""
        states = _closed_states(server, blocks_syn=service.service.persistence_timeout_s > 0)
        if not self._sysctls.is_configured(KEEP_NODEST_CONN):
            states |= {UDP_FLOW}
        self._pending[service.service.key, server.endpoint] = states

    def start(self) -> None:
        """Call this in the event loop after ``add``, and when the ended servers have been listed."""
        if self._pending and (self._expiry is None or self._expiry.done()):
            self._expiry = asyncio.create_task(self._expire_pending(), name="closed entries")

    async def close(self) -> None:
        if self._expiry is not None and self._expiry.cancel():
            await asyncio.wait([self._expiry])

    async def expire_at_exit(self, deleted: Iterable[ServiceState]) -> None:
        """Make the closed entries of deleted services expire. A failure does not stop the exit: they have a timeout."""
        servers = ((state.service.key, each.server) for state in deleted for each in state.servers)
        states = {(key, server.endpoint): _closed_states(server, blocks_syn=True) for key, server in servers}
        with contextlib.suppress(PlaneError, OSError):
            await asyncio.wait_for(self._expire(states), AT_EXIT_S)

    async def _expire_pending(self) -> None:
        """Ended servers go first, because the deletion of their entries would make this listing outdated."""

        def take(_: KernelIpvs) -> StatesByServer:
            taken, self._pending = self._pending, {}
            return taken

        try:
            while self._pending and not self._awaits_listing():
                await self._expire(await self._table.with_kernel(take))
        except (PlaneError, OSError) as error:
            text = f"cannot expire the closed connections and UDP flows of a removed server, so their ports stay blocked: {error}"
            self._report(PlaneEvent(text, subject="port reuse"))

    async def _expire(self, states: StatesByServer) -> None:
        addresses = {server.address for _, server in states}
        candidates = await listing.read(lambda pages: _inactive_entries(pages, addresses))
        for first in range(0, len(candidates), BATCH):
            await self._table.with_kernel(partial(self._send, candidates[first : first + BATCH], states))

    def _send(self, batch: Sequence[_Candidate], states: StatesByServer, kernel: KernelIpvs) -> None:
        if self._sysctls.always_deletes_entries:  # the kernel is deleting the entries, and a message would create them again
            return
        possible = Owners(self._table.read(kernel), deleted=(key for key, _ in states))
        expiring: dict[Target, set[str]] = {}  # the states
        for target in {candidate.target for candidate in batch}:
            owners = possible.of(target)
            if owners.isdisjoint(possible.present):
                expiring[target] = {state for owner in owners for state in states.get(owner, ())}
        expire(kernel, [each.expiring for each in batch if each.state in expiring.get(each.target, ())])


def _closed_states(server: ServerEntry, *, blocks_syn: bool) -> frozenset[str]:
    """With DR and TUN, FIN_WAIT is nearly always a closed connection. It stays if IPVS replaces it at a SYN by itself."""
    if blocks_syn and server.forwarding in (Forwarding.DR, Forwarding.TUN):
        return EXPIRABLE_STATES | {DNS_QUERY, "FIN_WAIT"}
    return EXPIRABLE_STATES | {DNS_QUERY}


def _inactive_entries(pages: listing.Pages, servers: Collection[str]) -> list[_Candidate]:
    """Return the entries of these server addresses that may be closed."""
    candidates = []
    targets: dict[Target, Target] = {}  # a large table has few targets, so its entries share the objects
    for line in listing.lines_of(pages):
        if line.server not in servers or line.state == "ESTABLISHED":
            continue
        is_dns = line.protocol == "UDP" and line.virtual_port == DNS_PORT
        state = DNS_QUERY if is_dns else line.state
        if line.protocol in ("TCP", "UDP") and (entry := encode(line)):
            virtual, server = Endpoint(line.virtual, line.virtual_port), Endpoint(line.server, line.server_port)
            target = Target(Protocol(line.protocol), virtual, server)
            candidates.append(_Candidate(targets.setdefault(target, target), state, entry))
    return candidates
