"""Capabilities and default methods shared by the user-space data planes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from relevo.model import PlaneTimeouts, Protocol, Sysctl
from relevo.model.ended_connections import EndedConnection
from relevo.model.plane_name import PlaneName
from relevo.model.plane_state import SyncState
from relevo.model.service_table import TRANSLATING, PlaneSettings, SyncTask
from relevo.planes.capacity import FixedCapacity
from relevo.planes.interface import Capabilities, NoAccessLists
from relevo.schedulers import SCHEDULERS

DEFAULT_TIMEOUTS: Final = PlaneTimeouts(tcp_s=900, tcp_fin_s=900, udp_s=300)
"""IPVS's timeouts, except for half-closed connections: a client that waits for a slow response must not be reset."""


def user_space_capabilities(name: str) -> Capabilities:
    """Return the features of a data plane built on ``user_space_table.py``."""
    return Capabilities(
        name=name,
        transports=frozenset((Protocol.TCP, Protocol.UDP)),
        schedulers=frozenset(SCHEDULERS),
        forwarding=TRANSLATING,
        any_port=False,
        translates_versions=True,
        marks=False,
        one_packet=False,
        tunnels=frozenset(),
        connection_sync=False,
        connection_log=name == PlaneName.PROXY,
        timeouts=DEFAULT_TIMEOUTS,
        terminates=True,
        proxy_protocol=True,
    )


class UserSpacePlane(NoAccessLists, FixedCapacity):
    """Base class of the user-space data planes. ``relevo check`` reports the settings that they ignore."""

    def prepare(self, owner: tuple[int, int]) -> None:
        """Do nothing."""

    async def synchronise(self, task: SyncTask | None, in_sync: Callable[[bool], None]) -> str:
        """Do nothing: a connection terminated here cannot be transferred to another node."""
        return ""

    async def ended_connections(self) -> list[EndedConnection]:
        """Wait forever: the data plane has both sockets of a connection, and resets them itself."""
        return await asyncio.Future[list[EndedConnection]]()

    async def complete_sync(self) -> int:
        return 0

    async def untransferable_connections(self, vips: frozenset[str], *, has_new_master: bool) -> list[EndedConnection]:
        """Return none: without connection sync, the new master does not delay its resets."""
        return []

    async def sync_state(self, *, counted: bool) -> SyncState | None:
        return None

    async def settings(self) -> PlaneSettings:
        return PlaneSettings()

    async def set_timeouts(self, timeouts: PlaneTimeouts) -> str:
        return "this data plane has no configurable timeouts" if timeouts != PlaneTimeouts() else ""

    async def set_sysctls(self, sysctls: Sequence[Sysctl]) -> list[str]:
        """Do nothing: ``relevo check`` reports every sysctl as unsupported."""
        return []

    def attachments(self) -> tuple[str, ...]:
        return ()

    def drop_counters(self) -> dict[str, int]:
        """Return nothing: the data plane sees no packets."""
        return {}
