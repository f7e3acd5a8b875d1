"""Keeps connections when the master changes, on the ``ipvs`` data plane.

The kernel's sync daemon sends a connection only after its third packet, buffers for two seconds, and discards the buffer when it
stops. The previous master therefore sends its table itself, and the new master drops resets until that table has arrived.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, NamedTuple

from relevo.errors import PlaneError
from relevo.host.sockets.sync_socket import SyncReceiver, interface_index
from relevo.model.service_table import ServiceState, SyncTask
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs import reset_filter, sync
from relevo.planes.ipvs.reset_filter import Endpoints
from relevo.planes.run_in_thread import in_thread
from relevo.planes.sync_transitions import HANDOVER_S, Phase, Transitions
from relevo.wire import ipvs_sync

SETTLE_S: Final = 0.1
"""The pause before the table is read a second time after a release, for the packets that were still on their way."""
LISTEN_PAUSE_S: Final = 0.2
"""The pause after a peer's message was seen. Only its arrival matters here: the kernel's daemon imports it."""
READ_LIMIT: Final = 64
"""Datagrams that are examined for a peer's entries at a time."""


class _Interface(NamedTuple):
    """An interface that is recreated has another index, and needs its filters again."""

    name: str
    number: int


def _interfaces(task: SyncTask) -> set[_Interface]:
    return {_Interface(name, index) for name in task.vrrp_interfaces if (index := interface_index(name))}


class Handover:
    """Follows the tasks of ``configure``. ``report`` receives the failures that no caller waits for."""

    def __init__(self, report: Callable[[PlaneEvent], None]) -> None:
        self._report = report
        self._task: SyncTask | None = None
        self._transitions = Transitions()
        self._background: set[asyncio.Task[None]] = set()
        # Sending.
        self.table: Sequence[ServiceState] = ()  # as last observed; it has the marks of the connections
        self._sending = asyncio.Lock()
        self._sent: set[int] = set()  # the connections sent in this handover
        self._handover_ends_at = -math.inf
        # Receiving.
        self._filtering = asyncio.Lock()
        self._endpoints = Endpoints()
        self._filters: dict[_Interface, Endpoints | None] = {}  # ``None`` if a previous worker may have left one
        self._listener: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def configure(self, task: SyncTask | None) -> None:
        """Follow a change of the task, or with ``None`` stop and remove the filters."""
        previous, self._task = self._task, task
        now = time.monotonic()
        if task is None:
            for pending in self._background:
                pending.cancel()
            self._transitions = Transitions()
        else:
            if previous is None:
                self._filters = dict.fromkeys(_interfaces(task))
            if not self._in_handover or self._transitions.is_takeover(task):
                self._sent.clear()
            if self._transitions.update(task, now):
                self._handover_ends_at = now + HANDOVER_S
                self._spawn(self._send_after_release(task))
        if self._listener is not None and (task != previous or self._listener.done()):
            self._listener.cancel()
            self._listener = None
        if task is not None and self._listener is None and self._transitions.is_sole_master:
            self._listener = self._spawn(self._listen(task))
        await self._update_filters()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work, name="synchronisation: handover")
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        return task

    # -- the previous master -----------------------------------------------------------------------------------

    @property
    def _in_handover(self) -> bool:
        return time.monotonic() < self._handover_ends_at or self._sending.locked()

    async def complete(self) -> int:
        """Send the connections that were not sent in this handover; return their number. Raise ``PlaneError`` on failure."""
        if self._task is None or not (self._transitions.is_master or self._in_handover):
            return 0
        if not self._in_handover:
            self._sent.clear()
        return await self._send(self._task)

    async def _send(self, task: SyncTask) -> int:
        async with self._sending:
            try:
                return await in_thread(sync.send_connections, task, self._sent, self.table)
            except OSError as error:
                self._sent.clear()
                raise PlaneError(f"cannot send all connections on {task.interface}: {error.strerror or error}") from error
            finally:
                self._handover_ends_at = time.monotonic() + HANDOVER_S

    async def _send_after_release(self, task: SyncTask) -> None:
        try:
            await self._send(task)
            await asyncio.sleep(SETTLE_S)
            await self._send(task)
        except PlaneError as error:  # the interface may be down, which is a common reason to release the VIPs
            self._report(PlaneEvent(f"connection sync: {error}"))

    # -- the new master ----------------------------------------------------------------------------------------

    async def protect(self, endpoints: Endpoints) -> None:
        """Set the endpoints whose resets are dropped while the master changes."""
        self._endpoints = endpoints
        await self._update_filters()

    async def _listen(self, task: SyncTask) -> None:
        """Detect the entries of another master. If the socket fails, so does the kernel's daemon, which is reported."""
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        with contextlib.suppress(OSError):
            while True:
                with contextlib.closing(SyncReceiver(task.interface, task.group, task.port)) as receiver:
                    loop.add_reader(receiver.fileno(), readable.set)
                    try:
                        await readable.wait()
                    finally:
                        loop.remove_reader(receiver.fileno())
                    readable.clear()
                    messages = [message for message, _ in receiver.receive(READ_LIMIT)]
                if any(ipvs_sync.decode(message, task.sync_id).entries for message in messages):
                    self._transitions.record_peer(time.monotonic())
                    await self._update_filters()
                await asyncio.sleep(LISTEN_PAUSE_S)

    async def _update_filters(self) -> None:
        async with self._filtering:
            phase = self._transitions.phase(time.monotonic())
            if self._timer is not None:
                self._timer.cancel()
            if phase is Phase.TRANSFER:
                ends_at = self._transitions.transfer_ends_at
                self._timer = asyncio.get_running_loop().call_at(ends_at, lambda: self._spawn(self._update_filters()))
            wanted: set[_Interface] = set()
            if self._task is not None and phase is not Phase.STEADY and self._endpoints.services:
                wanted = _interfaces(self._task)
            for interface in self._filters.keys() | wanted:
                await self._set_filter(interface, self._endpoints if interface in wanted else None)

    async def _set_filter(self, interface: _Interface, endpoints: Endpoints | None) -> None:
        try:
            if endpoints is None:
                await in_thread(reset_filter.remove, interface.number)
                del self._filters[interface]
            elif endpoints != self._filters.get(interface):
                self._filters[interface] = None
                await in_thread(reset_filter.install, interface.number, endpoints)
                self._filters[interface] = endpoints
        except OSError as error:
            action, effect = ("remove", "") if endpoints is None else ("install", "; new connections may be reset in a failover")
            text = f"cannot {action} the tc filter for TCP resets on {interface.name}: {error.strerror or error}{effect}"
            self._report(PlaneEvent(text, subject="connection sync"))
