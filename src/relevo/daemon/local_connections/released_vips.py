"""Ends the connections that remain on a VIP after its release.

These are the sockets that the VRRP process has not aborted, and the entries of the data plane that sync does not transfer.

Invariant: nothing ends until the VIP has really left. If it returns first, its connections continue.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import time
from collections.abc import Collection, Iterable
from functools import partial
from typing import Final

from relevo.daemon.component import Daemon
from relevo.daemon.local_connections.forwarded_connections import list_forwarded
from relevo.daemon.local_connections.probe_clients import ClientProber, Clients, abort_local_clients, describe_probes
from relevo.errors import ControlError
from relevo.fsm.reporting import Incident, Reporter
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.interfaces import Interfaces
from relevo.host.network.netlink import BATCH, describe
from relevo.host.network.route_lookup import route_to
from relevo.host.sockets.abort_socket import abort_sockets, list_sockets
from relevo.model.ended_connections import SequenceNumbers
from relevo.model.local_connections import LocalConnection, ResetScope
from relevo.model.plane_name import PlaneName
from relevo.model.problem_kinds import IncidentKind
from relevo.model.snapshot import Snapshot
from relevo.model.vrrp_state import VrrpState
from relevo.node.local_connections.connection_table import MAX_CONNECTIONS, ConnectionTable
from relevo.observe.health import other_masters
from relevo.wire.netlink.sock_diag import SocketId, connection_of

POLL_S: Final = 0.2
SLOW_POLL_S: Final = 1.0
"""The interval after ``FAST_POLLING_S``, because a cluster may be without a master for long."""
FAST_POLLING_S: Final = 5.0
STOP_WAIT_S: Final = 2.0
"""Seconds for which a stopping daemon continues to probe the clients of the released VIPs."""
STAYS_S: Final = 1.0
"""Seconds for which another node must be master before this one ends its connections. A split brain resolves in less."""


class ReleasedVips:
    def __init__(self, daemon: Daemon, report: Reporter) -> None:
        self._daemon = daemon
        self._report = report
        text = "Probed clients of the released VIPs, whose responses go to the next master"
        self._prober = ClientProber(daemon, report, describe_probes(text))
        self._tasks: set[asyncio.Task[None]] = set()
        self._waiting: dict[asyncio.Task[None], Collection[str]] = {}  # the tasks that have ended nothing yet, with their VIPs
        self.handed_over: set[str] = set()
        """The instances that a successor has taken over at this node's request, until they are master again."""

    def end_connections(self, addresses: Collection[str], scope: ResetScope, table: ConnectionTable) -> None:
        """``table`` has the sequence numbers that were measured before the release."""
        for instance in {scope.shared[address].name for address in addresses}:
            own = [address for address in addresses if scope.shared[address].name == instance]
            task = self._daemon.start_task(self._end(instance, own, scope, table), "connections of released VIPs")
            self._tasks.add(task)
            self._waiting[task] = own
            task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._waiting.pop(task, None)

    def cancel(self, returned: frozenset[str]) -> None:
        """Keep the connections of the VIPs that have returned before another node has taken them."""
        for task, addresses in self._waiting.items():
            if not returned.isdisjoint(addresses):
                task.cancel()

    async def finish(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_WAIT_S)

    async def _end(self, instance: str, addresses: Collection[str], scope: ResetScope, table: ConnectionTable) -> None:
        interfaces = {scope.client_interface(address) for address in addresses}
        if not await self._await_departure(instance, addresses):
            return
        task = asyncio.current_task()
        assert task is not None
        del self._waiting[task]
        names = ", ".join(sorted(addresses))
        try:
            sockets = await in_daemon_thread(partial(_list_covered, addresses, scope))
        except OSError as error:
            self._report_limit(f"cannot list the connections that remain on {names}: {describe(error)}")
            sockets = {}
        clients: dict[LocalConnection, SequenceNumbers | None] = dict.fromkeys(await self._forwarded(addresses, scope))
        clients |= {connection: table.numbers_of(socket_id) for socket_id, connection in sockets.items()}
        if len(clients) > MAX_CONNECTIONS:
            self._report_limit(
                f"{len(clients)} connections remain on {names}, and only {MAX_CONNECTIONS} clients receive a probe"
            )
            clients = dict(itertools.islice(clients.items(), MAX_CONNECTIONS))
        gone = [address for address in addresses if not _is_local(address)]
        remote = await in_daemon_thread(partial(abort_local_clients, clients, gone))
        await asyncio.gather(self._abort(list(sockets), names), self._probe(remote, interfaces))

    async def _await_departure(self, name: str, addresses: Collection[str]) -> bool:
        """Wait until another master has stayed, or a reload has removed the VIPs. Return false if the daemon stops first."""
        started_at, seen_since, pause_s = time.monotonic(), math.inf, 0.0
        while name not in self.handed_over:
            if self._daemon.stopping:
                return False
            has_other_master = _has_other_master(name, await self._daemon.snapshot(pause_s))
            now = time.monotonic()
            seen_since = min(seen_since, now) if has_other_master else math.inf
            if now - seen_since >= STAYS_S or self._daemon.configuration.virtual_addresses().isdisjoint(addresses):
                break
            pause_s = POLL_S if has_other_master or now - started_at < FAST_POLLING_S else SLOW_POLL_S
            await asyncio.sleep(pause_s)
        return True

    async def _forwarded(self, addresses: Iterable[str], scope: ResetScope) -> list[LocalConnection]:
        """With connection sync, ``daemon.balancer.handover_resets`` ends the connections that cannot move."""
        if self._daemon.configuration.global_defs.lvs_sync_daemon is not None and self._daemon.plane.name != PlaneName.PROXY:
            return []
        try:
            served = (address for address in addresses if address in scope.forwarded_ports)
            entries = [entry for address in served for entry in await list_forwarded(self._daemon, address)]
        except ControlError as error:
            self._report_limit(f"cannot list the connections of the virtual servers on a released VIP: {error}")
            return []
        covered = (each for each in entries if each.state == "ESTABLISHED" and scope.covers_forwarded(each.virtual))
        return [LocalConnection(each.virtual, each.client) for each in covered]

    async def _abort(self, sockets: list[SocketId], names: str) -> None:
        if not sockets:
            return
        try:
            aborted = await in_daemon_thread(partial(_abort_all, sockets))
        except OSError as error:
            self._report_limit(f"cannot abort the connections that remain on {names}: {describe(error)}")
        else:
            self._daemon.log(f"Aborted local connections after the release of {names}: {aborted}")

    async def _probe(self, clients: Clients, interfaces: Collection[str]) -> None:
        """Wait for a failed link, because without ``directors`` no other node knows these clients."""
        while clients and not _have_carrier(interfaces):
            await asyncio.sleep(POLL_S)
        await self._prober.probe(clients)

    def _report_limit(self, text: str) -> None:
        self._report(Incident(text, kind=IncidentKind.CONTINUED))


def _has_other_master(name: str, snapshot: Snapshot) -> bool:
    """Without a carrier, only the hellos on another link show a master."""
    for instance in snapshot.vrrp.instances:
        if instance.name == name and instance.state != VrrpState.MASTER:
            return bool(instance.master_address or other_masters(instance, snapshot))
    return False


def _have_carrier(names: Iterable[str]) -> bool:
    with contextlib.closing(Interfaces()) as interfaces:
        return all((link := interfaces.find(name)) and link.up for name in names)


def _list_covered(addresses: Collection[str], scope: ResetScope) -> dict[SocketId, LocalConnection]:
    """Omit a VIP that the host still has, as after a stop with ``--dont-release-vrrp``: its connections may still work."""
    covered: dict[SocketId, LocalConnection] = {}
    addresses = [address for address in addresses if address in scope.instances and not _is_local(address)]
    if not addresses:
        return covered
    for page in list_sockets(addresses, with_handshakes=True):
        for socket_id in page:
            connection = connection_of(socket_id)
            if connection.local.address in addresses and scope.covers(connection.local):
                covered[socket_id] = connection
    return covered


def _is_local(address: str) -> bool:
    try:
        return route_to(address).is_local
    except OSError:  # there is no route, for example because the link is down
        return False


def _abort_all(sockets: list[SocketId]) -> int:
    return sum(abort_sockets(sockets[first : first + BATCH]) for first in range(0, len(sockets), BATCH))
