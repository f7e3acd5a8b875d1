"""Controls the data plane's connection sync in the balancer process, and reports its state to the supervisor."""

from __future__ import annotations

from collections.abc import Callable

from relevo.fsm.events import Log
from relevo.model.service_table import SyncTask
from relevo.node.vrrp.inputs import Synced
from relevo.planes.interface import Plane


class SyncControl:
    """Keeps the connection sync of ``plane`` in the roles that the VRRP state requires. ``send`` sends to the supervisor."""

    def __init__(self, plane: Plane, send: Callable[[object], None]) -> None:
        self._plane = plane
        self._send = send

    async def configure(self, task: SyncTask | None) -> str:
        """Run connection sync as ``task`` requires, or stop it with ``None``. Return the error, or an empty string."""
        return await self._plane.synchronise(task, self._report)

    def _report(self, in_sync: bool) -> None:
        state = "all of the master's connections are on this node" if in_sync else "this node may be missing connections"
        self._send(Log(f"connection sync: {state}"))
        self._send(Synced(in_sync))
