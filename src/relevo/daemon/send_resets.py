"""Runs ``ConnectionResets`` in a thread of the supervisor, because the balancer process has no CAP_NET_RAW."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import secrets
import socket
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from typing import Final

from relevo.errors import RelevoError
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident, Reportable, Reporter
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.route_lookup import route_to
from relevo.host.sockets.abort_socket import abort_socket
from relevo.host.sockets.raw_tcp import SegmentSender, TcpCapture
from relevo.host.sockets.socket_filter import accept_port_pairs, port_pair_bit
from relevo.model import Forwarding, Protocol
from relevo.model.ended_connections import EndedConnection
from relevo.model.problem_kinds import IncidentKind
from relevo.model.service_table import Connection, ConnectionFilter
from relevo.node.reset_packets import BURST_S, ConnectionPatterns, ConnectionResets, Direction, Send
from relevo.wire.tcp import RST, Segment

READ_S: Final = 0.02
"""The longest time for which the thread reads segments before it looks for new connections."""

ListConnections = Callable[[ConnectionFilter], Awaitable[Iterable[Connection]]]
Describe = Callable[[ConnectionResets, str], list[Reportable]]
"""Returns the reports for finished work and its last error."""
Entries = dict[Direction, str]
"""The server address of the data plane's entries, by the direction of the client."""


def _describe(resets: ConnectionResets, last_error: str) -> list[Reportable]:
    results: list[Reportable] = []
    if resets.moved:
        text = f"Connections that cannot move to the new master: {resets.moved}"
        results.append(Log(f"{text}. Their clients cannot confirm a reset, because they now send to that node"))
    if resets.unconfirmed_clients or resets.unconfirmed_servers:
        text = (
            f"Sent resets for ended connections: {resets.total}. Not confirmed by the client: {resets.unconfirmed_clients}. "
            f"Not confirmed by the server, which may be down: {resets.unconfirmed_servers}"
        )
        if last_error:
            text += f" ({last_error})"
        results.append(Incident(text, kind=IncidentKind.CONTINUED))
    elif confirmed := resets.total - resets.moved:
        results.append(Log(f"Reset both ends of ended connections: {confirmed}"))
    return results


class ResetSender:
    """Its thread and its sockets exist only while connections are being reset.

    ``may_work_elsewhere`` is for connections that another node may still serve. Such a client is reset only if it has sent a
    segment to this host's MAC address, and only while this host has the VIP.
    """

    def __init__(
        self,
        report: Reporter,
        list_connections: ListConnections,
        describe: Describe = _describe,
        *,
        may_work_elsewhere: bool = False,
    ) -> None:
        self._may_work_elsewhere = may_work_elsewhere
        self._describe = describe
        self._report = report
        self._list_connections = list_connections
        self._queue: deque[EndedConnection] = deque()
        self._is_running = False

    async def reset(self, connections: Iterable[EndedConnection]) -> None:
        """Reset both ends of the connections, or add them to the work of a call that is still running."""
        self._queue.extend(connections)
        if self._is_running:
            return
        self._is_running = True
        cancelled = threading.Event()
        try:
            while self._queue:
                for result in await in_daemon_thread(functools.partial(self._run, cancelled, asyncio.get_running_loop())):
                    self._report(result)
        except OSError as error:
            self._queue.clear()
            self._report(Incident(f"cannot reset ended connections: {error.strerror or error}", kind=IncidentKind.CONTINUED))
        finally:
            cancelled.set()
            self._is_running = False

    async def _read_entries(self, vips: set[str]) -> Entries:
        entries = {}
        for vip in vips:
            listed = await self._list_connections(ConnectionFilter(protocol=Protocol.TCP, virtual=vip, templates=False))
            entries.update({(each.client, each.virtual): each.server.address for each in listed})
        return entries

    def _run(self, cancelled: threading.Event, loop: asyncio.AbstractEventLoop) -> list[Reportable]:
        def read_entries(vips: set[str]) -> Future[Entries]:
            return asyncio.run_coroutine_threadsafe(self._read_entries(vips), loop)

        with (
            contextlib.closing(TcpCapture(accept_port_pairs(0), is_limited=False)) as capture,
            contextlib.closing(SegmentSender()) as sender,
        ):
            run = _Run(capture, sender, read_entries, may_work_elsewhere=self._may_work_elsewhere)
            return self._describe(*run.process(self._queue, cancelled))


class _Run:
    def __init__(
        self,
        capture: TcpCapture,
        sender: SegmentSender,
        read_entries: Callable[[set[str]], Future[Entries]],
        *,
        may_work_elsewhere: bool = False,
    ) -> None:
        self._may_work_elsewhere = may_work_elsewhere
        self._capture = capture
        self._sender = sender
        self._read_entries = read_entries
        self._lookup: tuple[list[EndedConnection], Future[Entries]] | None = None
        self._resets = ConnectionResets(secrets.randbits(31))
        self._patterns = ConnectionPatterns()
        self._route_to = functools.cache(route_to)
        self._port_pairs = 0
        self._last_error = ""

    def process(self, queue: deque[EndedConnection], cancelled: threading.Event) -> tuple[ConnectionResets, str]:
        """Reset the connections in a queue, to which another thread may append. Return the counts and the last error."""
        while True:
            if queue:
                self._add_all(queue)
            self._send(self._resets.expire(time.monotonic()))
            self._look_up_unanswered()
            self._patterns.expire(time.monotonic())
            deadline = self._resets.deadline()
            if deadline is None:
                deadline = self._patterns.deadline()
            if deadline is None or cancelled.is_set():
                return self._resets, self._last_error
            # The responses to a burst must be read before the next one, even if sending it has taken the whole interval.
            read_s = min(max(deadline - time.monotonic(), BURST_S), READ_S)
            for captured in self._capture.read(read_s):
                if self._may_work_elsewhere and captured.packet_type == socket.PACKET_OTHERHOST:  # a switch has flooded it
                    continue
                segment, is_outgoing = captured.segment, captured.packet_type == socket.PACKET_OUTGOING
                self._send(self._resets.receive(segment, is_outgoing=is_outgoing))
                if is_outgoing and not self._resets.has_client(segment.destination, segment.source):
                    queue.extend(self._patterns.match(segment))

    def _look_up_unanswered(self) -> None:
        """Start or finish a listing of the data plane's table. The probes continue meanwhile."""
        if self._lookup is None:
            if unanswered := self._resets.take_unanswered():
                self._lookup = unanswered, self._read_entries({each.virtual.address for each in unanswered})
            return
        unanswered, entries = self._lookup
        if not entries.done() or entries.cancelled():
            return
        self._lookup = None
        try:
            self._send(self._resets.apply_entries(unanswered, entries.result()))
        except RelevoError as error:
            self._last_error = f"cannot list the connections: {error}"

    def _add_all(self, queue: deque[EndedConnection]) -> None:
        while queue:
            connection = queue.popleft()
            if connection.is_pattern:
                self._add_pattern(connection)
                continue
            is_server_open = connection.has_server and not self._abort_local_server(connection)
            for source, destination in self._resets.add(connection, is_server_open=is_server_open):
                self._port_pairs |= port_pair_bit(source.port, destination.port)
        self._capture.set_filter(accept_port_pairs(self._port_pairs, all_resets=self._patterns.deadline() is not None))

    def _add_pattern(self, pattern: EndedConnection) -> None:
        """A remote FULLNAT server does not know the client's address, so only the listing can identify its connections."""
        with contextlib.suppress(OSError):  # without a route, the server cannot be reset
            if pattern.forwarding is not Forwarding.FULLNAT or self._route_to(pattern.server).is_local:
                self._patterns.add(pattern, time.monotonic())

    def _abort_local_server(self, connection: EndedConnection) -> bool:
        """Close the socket of a server on this node; return whether it is closed."""
        try:
            if not self._route_to(connection.server).is_local:
                return False
            existed = abort_socket(connection.destination, connection.source)
        except OSError as error:
            self._last_error = f"{connection.server}: {error.strerror}"
            return False
        # After a translation, the socket may be in a container behind a published port. It is then reset like a remote one.
        return existed or connection.destination == connection.virtual

    def _send_to_client(self, segment: Segment) -> None:
        if self._may_work_elsewhere and segment.flags & RST and not route_to(segment.source.address).is_local:
            return
        self._sender.send_to_client(segment)

    def _send(self, sends: Iterable[Send]) -> None:
        for segment, connection, to_server in sends:
            try:
                if not to_server:
                    self._send_to_client(segment)
                    continue
                route = self._route_to(connection.server)
                if route.is_local and connection.destination == connection.virtual:
                    continue  # the data plane would forward the segment to another server
                self._sender.send_past_firewall(segment, connection.server, route, connection.forwarding, connection.tunnel)
            except OSError as error:
                self._last_error = f"{segment.destination.address}: {error.strerror}"
