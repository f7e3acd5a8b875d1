"""A data plane without packets, for tests: the user-space table, with connections that the caller opens.

Usage::

    plane = MemoryPlane()
    await plane.apply([AddService(ServiceEntry(key=key)), AddServer(key, ServerEntry(endpoint=server))])
    handle, server = plane.connect(key, client)
    plane.disconnect(handle)
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.ended_connections import EndedServers
from relevo.model.service_table import (
    Connection,
    ConnectionFilter,
    Flow,
    Operation,
    RetainedServers,
    ServerKey,
    ServiceState,
    Trace,
)
from relevo.planes.interface import Capabilities, PlaneEvent, Refused, RejectReason
from relevo.planes.user_space import UserSpacePlane, user_space_capabilities
from relevo.planes.user_space_server import Server, address_number
from relevo.planes.user_space_table import Assignment, ServiceTable


class MemoryPlane(UserSpacePlane):
    """A data plane without packets. ``clock`` returns seconds; ``connect`` acts as a client."""

    def __init__(self, clock: Callable[[], float] = lambda: 0.0) -> None:
        self._clock = clock
        self._open: dict[int, tuple[Assignment, Endpoint]] = {}
        self._next = 1
        self.table = ServiceTable(self._reset)

    def capabilities(self) -> Capabilities:
        return user_space_capabilities("memory")

    async def observe(self) -> list[ServiceState]:
        self.table.expire(self._clock())
        return self.table.observe()

    async def apply(
        self, operations: Sequence[Operation], retained: RetainedServers | None = None, ended: EndedServers | None = None
    ) -> list[Refused]:
        return self.table.apply(operations, retained)

    async def failing_servers(self) -> list[ServerKey]:
        """Wait forever: no handshake takes place."""
        return await asyncio.Future[list[ServerKey]]()

    async def connections(self) -> list[Connection]:
        return [*map(_to_connection, self._open.values()), *self.table.templates(self._clock())]

    async def drop(self, selection: ConnectionFilter) -> int:
        matches = selection.predicate()
        handles = [handle for handle, opened in self._open.items() if matches(_to_connection(opened))]
        return sum(map(self.disconnect, handles)) + self.table.drop_templates(matches, self._clock())

    async def trace(self, flow: Flow) -> Trace:
        return self.table.trace(flow, map(_to_connection, self._open.values()), self._clock())

    async def set_local(self, local: frozenset[str], floating: frozenset[str]) -> None:
        """Do nothing: no service depends on an address."""

    def events(self) -> list[PlaneEvent]:
        return []

    async def close(self) -> None:
        """Do nothing."""

    async def remove(self, *, keep_connections: bool = False) -> None:
        """Discard the table and all open connections; no later daemon could take them over."""
        self._open.clear()
        self.table = ServiceTable(self._reset)

    def connect(self, key: ServiceKey, client: Endpoint) -> tuple[int, Endpoint] | RejectReason:
        """Open a connection; return its handle and server, or the reason why it was rejected."""
        service = self.table.services.get(key)
        if service is None:
            return RejectReason.NO_SERVICE
        address = address_number(client.address)
        assignment = self.table.open(service, address, client.port, self._clock(), active=key.protocol is Protocol.TCP)
        if isinstance(assignment, RejectReason):
            return assignment
        handle, self._next = self._next, self._next + 1
        self._open[handle] = (assignment, client)
        return handle, assignment.server.entry.endpoint

    def disconnect(self, handle: int) -> bool:
        """Close a connection; return False if it was already closed, or reset when its server was removed."""
        if handle not in self._open:
            return False
        self.table.close(self._open.pop(handle)[0], self._clock())
        return True

    def _reset(self, server: Server) -> None:
        for handle in [handle for handle, (assignment, _) in self._open.items() if assignment.server is server]:
            self.disconnect(handle)


def _to_connection(opened: tuple[Assignment, Endpoint]) -> Connection:
    assignment, client = opened
    return Connection(
        protocol=assignment.service.entry.key.protocol,
        client=client,
        virtual=assignment.service.entry.key.endpoint,
        server=assignment.server.entry.endpoint,
        state="ESTABLISHED" if assignment.service.entry.key.protocol is Protocol.TCP else "UDP",
    )
