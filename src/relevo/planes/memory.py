"""A data plane without packets, for tests: only the user-space table."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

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
from relevo.planes.interface import Capabilities, PlaneEvent, Refused
from relevo.planes.user_space import UserSpacePlane, user_space_capabilities
from relevo.planes.user_space_table import ServiceTable


class MemoryPlane(UserSpacePlane):
    def __init__(self) -> None:
        self.table = ServiceTable()

    def capabilities(self) -> Capabilities:
        return user_space_capabilities("memory")

    async def observe(self) -> list[ServiceState]:
        return self.table.observe()

    async def apply(
        self, operations: Sequence[Operation], retained: RetainedServers | None = None, ended: EndedServers | None = None
    ) -> list[Refused]:
        return self.table.apply(operations, retained)

    async def failing_servers(self) -> list[ServerKey]:
        """Wait forever: no handshake takes place."""
        return await asyncio.Future[list[ServerKey]]()

    async def connections(self) -> list[Connection]:
        return []

    async def drop(self, selection: ConnectionFilter) -> int:
        return 0

    async def trace(self, flow: Flow) -> Trace:
        return self.table.trace(flow, (), 0.0)

    async def set_local(self, local: frozenset[str], floating: frozenset[str]) -> None:
        """Do nothing: no service depends on an address."""

    def events(self) -> list[PlaneEvent]:
        return []

    async def close(self) -> None:
        """Do nothing."""

    async def remove(self, *, keep_connections: bool = False) -> None:
        self.table = ServiceTable()
