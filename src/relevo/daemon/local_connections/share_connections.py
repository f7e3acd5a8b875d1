"""Lists the connections on this node's VIPs, and keeps the peers' copies of that list current.

The VRRP process signs and sends the commands. Each peer has one outstanding, at a limited rate, so they never delay a heartbeat.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Collection, Mapping
from functools import partial
from typing import Final

from relevo.daemon.component import Daemon
from relevo.daemon.local_connections.forwarded_connections import MAX_LISTING_SHARE, list_forwarded, require_small_table
from relevo.daemon.local_connections.measure_numbers import measure_numbers
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.errors import ControlError, HostError, NoResponse
from relevo.fsm.reporting import Reporter, raise_or_clear
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.director_addresses import local_address_and_peers
from relevo.host.network.netlink import describe
from relevo.host.sockets.abort_socket import list_sockets
from relevo.model.cluster_commands import ShareConnections, SharingRefusal
from relevo.model.local_connections import ClientsConnected, LocalConnection, ResetScope
from relevo.model.problem_kinds import Kind
from relevo.node.local_connections.connection_table import MAX_CONNECTIONS, ConnectionTable
from relevo.node.local_connections.replication import SentRecords
from relevo.wire.netlink.sock_diag import SocketId

INTERVAL_S: Final = 1.75
"""The peers know a connection that has been open for 2 s. A listing of 10,000 takes about 10 ms."""
QUICK_INTERVAL_S: Final = 0.25
QUICK_LISTINGS: Final = 20
"""After a takeover, the listings are more frequent until the first client has arrived, because that decides a split brain."""
TRAFFIC_INTERVAL: Final = 32
"""Every so many listings include the transferred bytes, which makes them slower."""
COMMAND_PAUSE_S: Final = 0.004
"""With this pause, the receiver remembers the outcomes of other commands for as long as they are retransmitted."""
_SUBJECT: Final = "reset_connections after a crash"
_LASTING_REFUSALS: Final = (SharingRefusal.NOT_CONFIGURED, SharingRefusal.INVALID)


class ConnectionSharing:
    """Shares the connections of a fixed set of VIPs, while ``run`` runs."""

    def __init__(self, daemon: Daemon, scope: ResetScope, addresses: Collection[str], report: Reporter) -> None:
        self.table = ConnectionTable(scope)
        self._daemon = daemon
        self._scope = scope
        self._addresses = addresses
        self._report = report
        self._listed = asyncio.Condition()
        self._obstacles: dict[str, str] = {}  # by the affected peer or step
        self._with_clients: frozenset[str] = frozenset()  # the instances

    async def run(self) -> None:
        try:
            peers = await self._await_peers()
            async with asyncio.TaskGroup() as tasks:
                for peer in peers:
                    tasks.create_task(self._share_with(peer))
                if sockets := [address for address in self._addresses if address in self._scope.instances]:
                    tasks.create_task(self._list_repeatedly(sockets))
                if forwarded := [address for address in self._addresses if address in self._scope.forwarded_ports]:
                    tasks.create_task(self._list_forwarded_repeatedly(forwarded))
        finally:
            self._report(raise_or_clear(Kind.NOT_IN_EFFECT, _SUBJECT, ""))
            self._daemon.broadcast(ClientsConnected())

    async def _await_peers(self) -> list[str]:
        while True:
            try:
                _, peers = local_address_and_peers(self._daemon.configuration.directors.addresses)
            except HostError:  # the VRRP process reports that this node lacks its address
                await asyncio.sleep(INTERVAL_S)
            else:
                return peers

    def _set_obstacle(self, key: str, text: str) -> None:
        if self._obstacles.get(key, "") != text:
            self._obstacles[key] = text
            self._report(raise_or_clear(Kind.NOT_IN_EFFECT, _SUBJECT, "; ".join(filter(None, self._obstacles.values()))))

    # -- listing -----------------------------------------------------------------------------------------------

    async def _list_repeatedly(self, addresses: Collection[str]) -> None:
        instances = {self._scope.instances[address].name for address in addresses}
        for number in itertools.count(1):
            started_at = time.monotonic()
            await self._list(addresses, with_traffic=number % TRAFFIC_INTERVAL == 0)
            if self._with_clients != instances:
                self._report_clients()
            await self._measure()
            async with self._listed:
                self._listed.notify_all()
            is_quick = number <= QUICK_LISTINGS and not self._with_clients
            interval_s = QUICK_INTERVAL_S if is_quick else INTERVAL_S
            await asyncio.sleep(max(started_at + interval_s - time.monotonic(), interval_s / 3))

    def _report_clients(self) -> None:
        current = {self._scope.instances[address].name for address in self.table.local_addresses()}
        if not current <= self._with_clients:
            self._with_clients |= current
            self._daemon.broadcast(ClientsConnected(self._with_clients))

    async def _list(self, addresses: Collection[str], *, with_traffic: bool) -> None:
        try:
            listed = await in_daemon_thread(partial(_list_limited, addresses, with_traffic=with_traffic))
        except OSError as error:
            self._set_obstacle("listing", f"cannot list the local sockets: {describe(error)}")
            return
        is_full = len(listed) == MAX_CONNECTIONS
        self._set_obstacle("listing", f"only {MAX_CONNECTIONS} of the connections are shared" if is_full else "")
        self.table.update(listed)
        if with_traffic:
            self.table.update_traffic(listed)

    async def _measure(self) -> None:
        socket_ids = self.table.take_unmeasured()
        if not socket_ids:
            return
        try:
            measured = await in_daemon_thread(partial(measure_numbers, list(socket_ids)))
        except OSError as error:
            self._set_obstacle("measurement", f"cannot capture the sequence numbers of the connections: {error.strerror}")
            return
        self._set_obstacle("measurement", "")
        for connection, socket_id in socket_ids.items():
            if connection in measured:
                self.table.set_numbers(socket_id, measured[connection])
            else:
                self.table.record_failure(socket_id)

    async def _list_forwarded_repeatedly(self, addresses: Collection[str]) -> None:
        while True:
            started_at = time.monotonic()
            self._set_obstacle("data plane", await self._list_forwarded(addresses))
            async with self._listed:
                self._listed.notify_all()
            duration_s = time.monotonic() - started_at
            await asyncio.sleep(max(INTERVAL_S, duration_s / MAX_LISTING_SHARE) - duration_s)

    async def _list_forwarded(self, addresses: Collection[str]) -> str:
        """Return the limit or the error that applies. After an error, the peers keep the previous list."""
        try:
            await require_small_table(self._daemon)
            entries = [entry for address in addresses for entry in await list_forwarded(self._daemon, address)]
        except NoResponse:  # the balancer process is starting, or is reported as a problem of its own
            return ""
        except ControlError as error:
            return f"the connections of virtual servers are not shared: {error}"
        covered = (each for each in entries if each.state == "ESTABLISHED" and self._scope.covers_forwarded(each.virtual))
        if self.table.update_forwarded([LocalConnection(each.virtual, each.client) for each in covered]):
            return ""
        return f"only {MAX_CONNECTIONS} of the connections are shared"

    # -- sending -----------------------------------------------------------------------------------------------

    async def _share_with(self, peer: str) -> None:
        """Update a peer after each listing. A slow peer skips listings, and delays no other peer."""
        sent: dict[str, SentRecords] = {}
        while True:
            async with self._listed:
                await self._listed.wait()
            errors = await self._update(peer, sent, self.table.records())
            refusal = next((error for error in errors if error in _LASTING_REFUSALS), "")
            self._set_obstacle(peer, refusal and f"peer {peer} does not accept the connections: {refusal}")

    async def _update(self, peer: str, sent: dict[str, SentRecords], records: Mapping[str, frozenset[bytes]]) -> list[str]:
        errors = []
        for address in self._addresses:
            for changes in sent.setdefault(address, SentRecords(address)).changes(records.get(address, frozenset())):
                if error := await self._send(peer, changes):
                    errors.append(error)
                    del sent[address]
                    break
                await asyncio.sleep(COMMAND_PAUSE_S)
        return errors

    async def _send(self, peer: str, changes: ShareConnections) -> str:
        """Return the error, if any. An unreachable peer or VRRP process is already reported as a problem of its own."""
        try:
            (response,) = await self._daemon.find(VrrpComponent).send_to_peers(changes, time.monotonic(), (peer,))
        except ControlError as error:
            return str(error)
        return response.outcome.error


def _list_limited(addresses: Collection[str], *, with_traffic: bool) -> dict[SocketId, int]:
    listed: dict[SocketId, int] = {}
    for page in list_sockets(addresses, with_traffic=with_traffic):
        listed |= page
        if len(listed) >= MAX_CONNECTIONS:
            return dict(itertools.islice(listed.items(), MAX_CONNECTIONS))
    return listed
