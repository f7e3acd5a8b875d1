"""``reset_connections`` in a ``virtual_server``: probes the idle clients whose connections may have ended without a packet.

    event                                     the client's response to a probe
    a server returns, and may have rebooted   reaches that server, which resets the connection unless it still has it
    an entry has reached its idle timeout     reaches this node, which resets the connection

The connections of a failed server are kept while no other server passes its checks, because the network may be at fault.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Component, Daemon
from relevo.daemon.local_connections.forwarded_connections import MAX_LISTING_SHARE, list_forwarded, require_small_table
from relevo.daemon.local_connections.measure_numbers import measure_numbers
from relevo.daemon.local_connections.probe_clients import ClientProber, describe_probes
from relevo.errors import ControlError, NoResponse
from relevo.fsm.events import ServerChanged, WriterChanged
from relevo.fsm.reporting import Incident
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.listening_ports import open_tcp_connections
from relevo.model import Configuration, Protocol
from relevo.model.configuration import KERNEL_TIMEOUTS
from relevo.model.local_connections import LocalConnection, services_with_resets
from relevo.model.plane_name import PlaneName
from relevo.model.problem_kinds import IncidentKind
from relevo.model.service_table import Connection
from relevo.node.local_connections.connection_table import MAX_CONNECTIONS
from relevo.node.vrrp.effects import LocalAddresses

RETURN_DELAY_S: Final = 0.5
"""Time for the data plane to add a server that has passed its checks."""
MIN_INTERVAL_S: Final = 1.0
MAX_INTERVAL_S: Final = 60.0


class IdleConnections(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._ports: dict[str, list[tuple[str, range]]] = {}  # the addresses and ports of each service
        self._local: frozenset[str] = frozenset()
        self._returned: set[tuple[str, str]] = set()  # each service with a server; an empty name stands for its writer
        self._after_return = ClientProber(daemon, self.report, describe_probes("Probed clients of a server that has returned"))
        self._after_expiry = ClientProber(daemon, self.report, describe_probes("Probed clients whose idle timeout has passed"))
        self._expiry_task: asyncio.Task[None] | None = None
        self._has_reloaded = asyncio.Event()
        self._limit = ""

    def configure(self, configuration: Configuration) -> None:
        self._ports = {}
        for service, address, ports in services_with_resets(configuration):
            self._ports.setdefault(service.name, []).append((address, ports))

    def start(self) -> None:
        if self._expiry_task is None:
            self._expiry_task = self.daemon.start_task(self._follow_expiry(), "idle timeouts")

    def reloaded(self) -> None:
        self._has_reloaded.set()  # the timeout may be shorter now

    async def prepare_stop(self) -> None:
        if self._expiry_task is not None:
            self._expiry_task.cancel()

    def receive(self, event: object) -> None:
        match event:
            case LocalAddresses(addresses=addresses):
                self._local = addresses
            case ServerChanged(up=True, transition=True) if event.service in self._ports:
                self._record_return(event.service, event.server)
            case WriterChanged() if event.writer is not None and event.service in self._ports:
                self._record_return(event.service, "")

    async def _entries(self, services: Collection[str]) -> list[tuple[str, Connection]]:
        """Return the TCP entries of those services whose VIPs are not on another node, each after its service's name."""
        elsewhere = self.daemon.configuration.virtual_addresses() - self._local
        served = [(name, *each) for name in services for each in self._ports.get(name, ()) if each[0] not in elsewhere]
        if served:
            await require_small_table(self.daemon)
        entries: list[tuple[str, Connection]] = []
        for vip in {address for _, address, _ in served}:
            for entry in await list_forwarded(self.daemon, vip):
                entries += ((name, entry) for name, address, ports in served if address == vip and entry.virtual.port in ports)
        return entries

    def _report_limit(self, text: str) -> None:
        if text and text != self._limit:
            self.report(Incident(f"reset_connections cannot probe idle clients: {text}", kind=IncidentKind.CONTINUED))
        self._limit = text

    # -- a server returns --------------------------------------------------------------------------------------

    def _record_return(self, service: str, server: str) -> None:
        if not self._returned:
            self.daemon.start_task(self._probe_returned(), "clients of a returned server")
        self._returned.add((service, server))

    async def _probe_returned(self) -> None:
        await asyncio.sleep(RETURN_DELAY_S)
        returned, self._returned = self._returned, set()
        try:
            entries = await self._entries({service for service, _ in returned})
            kept = [
                entry
                for service, entry in entries
                if entry.state == "ESTABLISHED" and {(service, entry.server.formatted(Protocol.TCP)), (service, "")} & returned
            ]
            if self.daemon.plane.name == PlaneName.PROXY:
                await in_daemon_thread(partial(_provoke_server_sockets, kept))
            else:
                await self._after_return.probe(_clients(kept))
        except (ControlError, OSError) as error:
            self._report_limit(str(error))

    # -- an entry expires --------------------------------------------------------------------------------------

    async def _follow_expiry(self) -> None:
        """List the entries when the first one is due. The proxy resets both ends by itself."""
        due: dict[LocalConnection, float] = {}
        while True:
            started_at = time.monotonic()
            self._has_reloaded.clear()
            try:
                due = await self._probe_expired(due) if self.daemon.plane.name != PlaneName.PROXY else {}
            except NoResponse:  # the balancer process is starting, or is reported as a problem of its own
                await asyncio.sleep(MIN_INTERVAL_S)
                continue
            except ControlError as error:
                due = {}
                self._report_limit(str(error))
            now = time.monotonic()
            timeout_s = self.daemon.configuration.global_defs.lvs_timeouts.tcp_s or KERNEL_TIMEOUTS.tcp_s
            next_at = min(now + MAX_INTERVAL_S, now + timeout_s / 2, *due.values())
            await is_set_within(self._has_reloaded, max(next_at - now, MIN_INTERVAL_S, (now - started_at) / MAX_LISTING_SHARE))

    async def _probe_expired(self, due: dict[LocalConnection, float]) -> dict[LocalConnection, float]:
        """Return when each established connection expires. One that was closed keeps its entry for a while."""
        entries = {LocalConnection(entry.virtual, entry.client): entry for _, entry in await self._entries(list(self._ports))}
        now = time.monotonic()
        elsewhere = self.daemon.configuration.virtual_addresses() - self._local
        gone = (each for each, at in due.items() if at <= now + MIN_INTERVAL_S and each not in entries)
        if expired := [each for each in gone if each.local.address not in elsewhere]:
            clients = dict.fromkeys(itertools.islice(expired, MAX_CONNECTIONS))
            self.daemon.start_task(self._after_expiry.probe(clients), "clients of expired entries")
        established = ((each, entry.expires_s) for each, entry in entries.items() if entry.state == "ESTABLISHED")
        return {each: now + expires_s for each, expires_s in established if expires_s is not None}


def _clients(entries: Sequence[Connection]) -> dict[LocalConnection, None]:
    return dict.fromkeys(LocalConnection(entry.virtual, entry.client) for entry in entries[:MAX_CONNECTIONS])


def _provoke_server_sockets(entries: Sequence[Connection]) -> None:
    """The proxy has its own connections to the servers. A measurement makes each send an ACK."""
    if entries:
        sockets = open_tcp_connections({entry.server for entry in entries})
        measure_numbers(list(itertools.starmap(LocalConnection, sockets))[:MAX_CONNECTIONS], are_outgoing=True)
