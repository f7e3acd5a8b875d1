"""Follows the VIPs of this node: shares their connections, and ends those that a release or a takeover leaves behind."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from relevo.daemon.component import Component, Daemon
from relevo.daemon.local_connections.forwarded_connections import list_forwarded
from relevo.daemon.local_connections.probe_clients import ClientProber, abort_local_clients, describe_probes, describe_takeover
from relevo.daemon.local_connections.released_vips import ReleasedVips
from relevo.daemon.local_connections.share_connections import ConnectionSharing
from relevo.errors import ControlError
from relevo.fsm.reporting import raise_or_clear
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.local_addresses import local_addresses_if_known
from relevo.host.network.netlink import describe
from relevo.host.sockets.abort_socket import require_abort
from relevo.model import Configuration
from relevo.model.cluster_commands import ShareConnections, SharingRefusal
from relevo.model.local_connections import LocalConnection, ResetScope
from relevo.model.problem_kinds import Kind
from relevo.model.readiness import AttachmentChanged
from relevo.model.vrrp_state import VrrpState
from relevo.node.local_connections.connection_table import ConnectionTable
from relevo.node.local_connections.replication import ReceivedRecords
from relevo.node.vrrp.effects import InstanceChanged, LocalAddresses, VipsHandedOver

TAKEOVER_DELAY_S: Final = 0.5
"""A takeover that is undone within this time resets no connection."""
POLL_S: Final = 0.2


class LocalConnections(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._scope = ResetScope(daemon.configuration)
        self._local: frozenset[str] = frozenset()  # all VIPs of this node
        self._routed_here: frozenset[str] = frozenset()  # the instances whose provider has attached the VIPs
        self._received = ReceivedRecords()
        self._after_takeover = ClientProber(daemon, self.report, describe_takeover)
        self._after_restart = ClientProber(daemon, self.report, describe_probes("Probed clients that the master no longer lists"))
        self._released = ReleasedVips(daemon, self.report)
        self._restarts: set[str] = set()  # the VIPs for which ``_probe_forgotten`` runs
        self._sharing: ConnectionSharing | None = None
        self._sharing_task: asyncio.Task[None] | None = None
        self._takeovers: dict[str, asyncio.Task[None]] = {}  # by VIP, while the probes have not begun

    def configure(self, configuration: Configuration) -> None:
        self._scope = ResetScope(configuration)
        self._received.keep_only(self._scope.shared)
        self._report_limits()
        self._restart_sharing()

    def receive(self, event: object) -> None:
        match event:
            case LocalAddresses(addresses=addresses) if addresses != self._local:
                self._follow_addresses(addresses)
            case VipsHandedOver(name=name):
                self._released.handed_over.add(name)
            case InstanceChanged(name=name, state=VrrpState.MASTER):
                self._released.handed_over.discard(name)
            case AttachmentChanged(routed_here=routed_here):
                self._routed_here = routed_here

    def store(self, peer: str, changes: ShareConnections) -> SharingRefusal | None:
        if changes.address not in self._scope.shared:
            return SharingRefusal.NOT_CONFIGURED
        refusal = self._received.receive(peer, changes, time.monotonic())
        if self._received.has_replaced(changes.address) and changes.address not in self._restarts:
            self._restarts.add(changes.address)
            self.daemon.start_task(self._probe_forgotten(changes.address), "clients of a restarted master")
        return refusal

    async def snapshot(self) -> Mapping[str, Any]:
        return {"shared_connections": self._received.counts(time.monotonic())}

    async def shutdown(self) -> None:
        await self._released.finish()

    def _report_limits(self) -> None:
        limits = []
        try:
            if self._scope.instances:
                require_abort()
        except OSError as error:
            limits.append(f"the kernel cannot abort sockets ({describe(error)}), so only their clients are reset")
        if served := sorted(filter(self._scope.is_served_entirely, self._scope.instances)):
            limits.append(f"a virtual server may use any port of {', '.join(served)}, so no local connection there is reset")
        self.report(raise_or_clear(Kind.NOT_IN_EFFECT, "reset_connections", "; ".join(limits)))

    def _follow_addresses(self, addresses: frozenset[str]) -> None:
        released, acquired = self._local - addresses, addresses - self._local
        self._local = addresses
        for address in released & self._takeovers.keys():
            self._takeovers.pop(address).cancel()
        self._released.cancel(acquired)
        table = ConnectionTable(self._scope) if self._sharing is None else self._sharing.table
        self._released.end_connections(released & self._scope.shared.keys(), self._scope, table)
        for address in acquired & self._scope.shared.keys():
            self._takeovers[address] = self.daemon.start_task(self._probe_after_takeover(address), "clients of a new VIP")
        if (released | acquired) & self._scope.shared.keys():
            self._restart_sharing()

    def _restart_sharing(self) -> None:
        if self._sharing_task is not None:
            self._sharing_task.cancel()
        self._sharing = self._sharing_task = None
        directors = self.daemon.configuration.directors
        addresses = sorted(self._local & self._scope.shared.keys())
        if addresses and directors.addresses and directors.key_file:
            self._sharing = ConnectionSharing(self.daemon, self._scope, addresses, self.report)
            self._sharing_task = self.daemon.start_task(self._sharing.run(), "sharing of connections")

    # -- the clients of another master -------------------------------------------------------------------------

    async def _probe_after_takeover(self, address: str) -> None:
        """This also runs after a planned move, because the old master cannot know whether its resets have arrived."""
        instance = self._scope.shared[address]
        await asyncio.sleep(TAKEOVER_DELAY_S)
        while instance.address_provider is not None and instance.name not in self._routed_here:
            await asyncio.sleep(POLL_S)
        del self._takeovers[address]
        clients = self._received.take(address, time.monotonic())
        if clients and address in self._scope.forwarded_ports:
            with contextlib.suppress(ControlError):  # a probe does not harm a connection that sync has transferred
                for entry in await list_forwarded(self.daemon, address):
                    clients.pop(LocalConnection(entry.virtual, entry.client), None)
        remote = await in_daemon_thread(partial(abort_local_clients, clients, local_addresses_if_known() or ()))
        if len(remote) < len(clients):
            self.daemon.log(f"Aborted connections of local programs to the previous master: {len(clients) - len(remote)}")
        await self._after_takeover.probe(remote)

    async def _probe_forgotten(self, address: str) -> None:
        """A master that has rebooted and has the VIP again cannot know its former clients, but this node does."""
        try:
            while self._received.has_replaced(address):
                await asyncio.sleep(POLL_S)
                await self._after_restart.probe(self._received.take_forgotten(address, time.monotonic()))
        finally:
            self._restarts.discard(address)
