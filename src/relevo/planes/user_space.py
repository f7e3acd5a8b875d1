"""What planes that schedule in user space have in common: they can do the same, and the port's defaults are theirs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from relevo.model import Forwarding, PlaneTimeouts, Protocol, Sysctl
from relevo.model.service_table import PlaneSettings, SyncState, SyncTask
from relevo.planes.interface import Capabilities
from relevo.planes.no_access_lists import NoLists
from relevo.schedulers import SCHEDULERS

IDLE: Final = PlaneTimeouts(tcp_s=900, tcp_fin_s=900, udp_s=300)
"""IPVS's time-outs, but for half-closed connections: who waits for a long answer is not cut off."""


def capabilities_of_user_space(name: str) -> Capabilities:
    """What a plane built on ``table.py`` can do."""
    return Capabilities(
        name=name,
        transports=frozenset((Protocol.TCP, Protocol.UDP)),
        schedulers=frozenset(SCHEDULERS),
        forwarding=frozenset((Forwarding.NAT, Forwarding.FULLNAT)),
        any_port=False,
        translates_versions=True,
        marks=False,
        one_packet=False,
        tunnels=frozenset(),
        keeps_connections=False,
        timeouts=IDLE,
    )


class UserSpace(NoLists):
    """The part of the port that planes of user space share. ``relevo check`` reports what a configuration asks for in vain."""

    def prepare(self, owner: tuple[int, int]) -> None:
        """Do nothing."""

    async def synchronise(self, task: SyncTask | None, in_sync: Callable[[bool], None]) -> str:
        """Do nothing: a connection terminated here cannot be handed over."""
        return ""

    async def complete_sync(self) -> int:
        """Return 0: there is nothing to send."""
        return 0

    async def sync_state(self, *, counted: bool) -> SyncState | None:
        """Return ``None``: the plane does not synchronise."""
        return None

    async def settings(self) -> PlaneSettings:
        """Return zeros: there is no table size and no time-out."""
        return PlaneSettings()

    async def set_timeouts(self, timeouts: PlaneTimeouts) -> str:
        """Refuse any time-out."""
        return "connections of user space have no time-outs to set" if timeouts != PlaneTimeouts() else ""

    async def set_sysctls(self, sysctls: Sequence[Sysctl]) -> list[str]:
        """Do nothing: ``relevo check`` reports every sysctl as unsupported."""
        return []

    def attachments(self) -> tuple[str, ...]:
        """Return nothing: the plane attaches to no interface."""
        return ()

    def drop_counters(self) -> dict[str, int]:
        """Return nothing: the plane sees no packets."""
        return {}
