"""Sends the connection table to the peers: before and after a release of VIPs, and when a peer requests it."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.errors import PlaneError
from relevo.model.service_table import SyncTask
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.handover import sync_daemons, table_transfer
from relevo.planes.sync_transitions import HANDOVER_S
from relevo.wire.sync.sync_notice import UNREQUESTED, Kind, Notice

SETTLE_S: Final = 0.1
"""The pause before the table is read a second time after a release, for the packets that were still on their way."""
MAX_REQUESTS: Final = 2
"""Requests that are served at the same time. Each occupies a CPU. Another node receives the table when it takes over."""


class TableSender:
    """``update_kernel`` is called when ``is_slow`` is set or ``has_unsent_release`` is cleared."""

    def __init__(self, report: Callable[[PlaneEvent], None], update_kernel: Callable[[], Awaitable[None]]) -> None:
        self.services = sync_daemons.Services()
        self.has_unsent_release = False
        self.finished_at = -math.inf
        self._report = report
        self._update_kernel = update_kernel
        self._sending = asyncio.Lock()
        self._sent: set[int] = set()  # the connections sent in this handover
        self._handover_ends_at = -math.inf
        self._release: asyncio.Task[None] | None = None
        self._released: frozenset[str] = frozenset()  # the instances for which ``_release`` runs
        self._requests: dict[int, asyncio.Task[None]] = {}
        self._slow_transfers: set[asyncio.Task[int]] = set()

    @property
    def is_slow(self) -> bool:
        return bool(self._slow_transfers)

    @property
    def in_handover(self) -> bool:
        return time.monotonic() < self._handover_ends_at or self._sending.locked()

    def stop(self) -> None:
        for pending in filter(None, (self._release, *self._requests.values())):
            pending.cancel()

    def take_over(self, masters: frozenset[str]) -> None:
        """End the handover of instances that have returned. The next one sends the whole table again."""
        self._sent = set()
        self._released -= masters
        if self._release is not None and not self._released:
            self._release.cancel()

    def release(self, task: SyncTask, instances: frozenset[str]) -> None:
        """Begin to send the connections that were not sent in this handover."""
        if self._release is not None:
            self._release.cancel()
        self._forget_finished_handover()
        self.has_unsent_release = True
        self._released |= instances
        self._handover_ends_at = time.monotonic() + HANDOVER_S
        self._release = asyncio.create_task(self._send_after_release(task, time.monotonic()), name="synchronisation: release")

    def _forget_finished_handover(self) -> None:
        if not self.in_handover:
            self._sent = set()

    def serve(self, task: SyncTask, request: int) -> None:
        """Begin to send the whole table for a peer's request."""
        self._requests = {number: running for number, running in self._requests.items() if not running.done()}
        if request not in self._requests and len(self._requests) < MAX_REQUESTS:
            self._requests[request] = asyncio.create_task(self._send_requested(task, request), name="synchronisation: request")

    async def send_remaining(self, task: SyncTask, released_at: float = math.inf) -> int:
        """Send the connections that were not sent in this handover; return their number. Raise ``PlaneError`` on failure."""
        self._forget_finished_handover()
        async with self._sending:
            try:
                return await self._transfer(task, UNREQUESTED, self._sent, released_at)
            except PlaneError:
                self._sent = set()
                raise
            finally:
                self._handover_ends_at = time.monotonic() + HANDOVER_S

    async def _send_after_release(self, task: SyncTask, released_at: float) -> None:
        try:
            await self.send_remaining(task, released_at)
            self.has_unsent_release = False
            await self._update_kernel()
            await asyncio.sleep(SETTLE_S)
            await self.send_remaining(task, released_at)
        except PlaneError as error:  # the interface may be down, which is a common reason to release the VIPs
            self._report(PlaneEvent(f"connection sync: {error}"))

    async def _send_requested(self, task: SyncTask, request: int) -> None:
        table_transfer.send(task, Notice(Kind.SENDING, request))
        try:
            await self._transfer(task, request, set(), math.inf)
        except PlaneError as error:
            self._report(PlaneEvent(f"connection sync: {error}"))

    async def _transfer(self, task: SyncTask, request: int, sent: set[int], released_at: float) -> int:
        def send(pages: listing.Pages) -> int:
            return sync_daemons.send_connections(task, pages, sent, self.services, released_at)

        transfer = asyncio.create_task(listing.read(send), name="synchronisation: transfer")
        try:
            while True:
                await asyncio.wait([transfer], timeout=table_transfer.REPEAT_S)
                if transfer.done():
                    break
                table_transfer.send(task, Notice(Kind.SENDING, request))
                if transfer not in self._slow_transfers:
                    self._slow_transfers.add(transfer)
                    await self._update_kernel()
            count = transfer.result()
        except OSError as error:
            raise PlaneError(f"cannot send all connections on {task.interface}: {error.strerror or error}") from error
        finally:
            transfer.cancel()
            self._slow_transfers.discard(transfer)
        self.finished_at = time.monotonic()
        table_transfer.send(task, Notice(Kind.FINISHED, request))
        return count
