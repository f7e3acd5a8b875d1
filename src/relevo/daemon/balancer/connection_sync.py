"""Controls the data plane's connection sync in the balancer process, and reports its state to the supervisor."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from relevo.api.request import LISTING_TIMEOUT_S
from relevo.daemon.balancer.ipc_messages import SyncChanged
from relevo.errors import PlaneError
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident
from relevo.model.problem_kinds import IncidentKind
from relevo.model.service_table import SyncTask
from relevo.node.vrrp.inputs import PlaneReady, Synced
from relevo.planes.interface import KernelTable, Plane

FINISH_TIMEOUT_S: Final = 3.0
"""The limit for the last sync before an exit. The supervisor kills the worker after ``child_wait_time``, by default 5 s."""
TAKEOVER_S: Final = 2.0
"""Seconds before a loss of sync is logged. The loss of the master also ends the sync, and this node may be about to take over."""


class SyncControl:
    """Keeps the connection sync of ``plane`` in the roles that the VRRP state requires. ``send`` sends to the supervisor."""

    def __init__(self, plane: Plane, send: Callable[[object], None]) -> None:
        self._plane = plane
        self._send = send
        self._is_configured = self._was_master = False
        self._loss_report: asyncio.Task[None] | None = None
        self._table_wait: asyncio.Task[None] | None = None

    async def configure(self, task: SyncTask | None) -> str:
        """Run connection sync as ``task`` requires, or stop it with ``None``. Return the error, or an empty string."""
        self._was_master |= task is not None and bool(task.masters)
        problem = await self._plane.synchronise(task, self._report)
        self._is_configured = task is not None
        return problem

    async def follow(self, current: Callable[[], SyncTask | None]) -> None:
        """Apply a change of the VRRP state at once. A running reconciliation may take seconds, and the peer is waiting."""
        if self._is_configured:
            with contextlib.suppress(PlaneError, OSError):  # the next reconciliation repeats this, and reports the error
                await self.configure(current())

    def expect_takeover(self, at: float | None) -> None:
        if isinstance(self._plane, KernelTable):
            self._plane.expect_takeover(at)

    def report_ready(self) -> None:
        """Let VRRP preempt, as soon as this node has the master's connections. A takeover from a failed master never waits."""
        if self._is_configured and isinstance(self._plane, KernelTable):
            self._table_wait = asyncio.create_task(self._report_ready_with_table(self._plane), name="table of the master")
        else:
            self._send(PlaneReady())

    async def _report_ready_with_table(self, plane: KernelTable) -> None:
        try:
            await asyncio.wait_for(plane.receive_table(), LISTING_TIMEOUT_S)
        except (TimeoutError, PlaneError) as error:
            reason = str(error) or f"the master's connections did not arrive within {LISTING_TIMEOUT_S:g} s"
            self._send(Incident(f"connection sync is incomplete: {reason}", kind=IncidentKind.CONTINUED))
        self._send(PlaneReady())

    async def finish(self) -> None:
        """Send the connections that have opened while the VIPs moved. Call this after their release, and before the exit."""
        if self._table_wait is not None:
            self._table_wait.cancel()
        if not self._was_master:
            return
        try:
            async with asyncio.timeout(FINISH_TIMEOUT_S):
                await self._plane.complete_sync()
        except TimeoutError:
            self._report_incomplete(f"it took more than {FINISH_TIMEOUT_S:g} s")
        except (PlaneError, OSError) as error:
            self._report_incomplete(str(error))

    def _report_incomplete(self, reason: str) -> None:
        self._send(Incident(f"the last connection sync is incomplete: {reason}", kind=IncidentKind.AT_STOP))

    def _report(self, in_sync: bool) -> None:
        """Inform VRRP at once. Log a loss of sync only if it lasts."""
        self._send(Synced(in_sync))
        if self._loss_report is not None:
            self._loss_report.cancel()
        if in_sync:
            self._log(in_sync=True)
        else:
            self._loss_report = asyncio.create_task(self._log_lasting_loss(), name="loss of sync")

    async def _log_lasting_loss(self) -> None:
        await asyncio.sleep(TAKEOVER_S)
        with contextlib.suppress(PlaneError, OSError):  # the loss is logged if the state cannot be read
            state = await self._plane.sync_state(counted=False)
            if state is None or not state.is_behind:
                return
        self._log(in_sync=False)

    def _log(self, *, in_sync: bool) -> None:
        state = "all of the master's connections are on this node" if in_sync else "this node may be missing connections"
        self._send(Log(f"connection sync: {state}"))
        self._send(SyncChanged(in_sync))
