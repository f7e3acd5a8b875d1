"""Keeps connections when the master changes, on the ``ipvs`` data plane.

The kernel's sync daemon sends a connection only when it has traffic, buffers for up to 3 s, and discards the buffer when
it stops. The previous master therefore sends its table itself, and the new master drops resets until that table has arrived.

A large table takes long to list, so established connections do not depend on that: a starting node requests the table before it
preempts, the kernel sends every later connection, and its daemon keeps running until it has sent its buffer.

The messages have no key, and an entry can redirect a connection. Invariant: only a takeover makes a master accept entries. The
notices of the previous master can prolong that time up to ``LIMIT_S``, but no message can begin it.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.errors import PlaneError
from relevo.host.sockets.sync_socket import interface_index
from relevo.model.service_table import SyncTask
from relevo.planes.capacity import table_entries
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.handover import sync_daemons, table_transfer
from relevo.planes.ipvs.handover.filter_window import LIMIT_S
from relevo.planes.ipvs.handover.reset_filter import ResetFilter
from relevo.planes.ipvs.handover.table_sender import TableSender
from relevo.planes.ipvs.handover.table_transfer import TableRequest
from relevo.planes.sync_transitions import Transitions
from relevo.wire.sync.sync_notice import UNREQUESTED, Kind, Notice

FLUSH_S: Final = 3.5
"""The time in which the kernel's master daemon sends its buffer."""
ACCEPT_S: Final = 5.0
"""How long a new master accepts entries after its takeover, or after a notice of a transfer. This includes ``FLUSH_S``."""
RECENT_SHARE: Final = 0.5
"""A transfer is recent for this share of the TCP timeout. Later, the copies of connections with little traffic may expire."""
MIN_ENTRY_SHARE: Final = 0.9
"""A node with a smaller share of the master's entries lacks the table. The kernel sends no UDP flow with a single datagram."""
ATTACH_S: Final = 0.1
"""The time that a master leaves its peers to attach their reset filters, before it gives up its VIPs."""


class Handover:
    """Follows the tasks of ``configure``. ``report`` receives the failures that no caller waits for.

    ``update_kernel`` is called when the kernel's sync must change before the next ``configure``.
    """

    def __init__(
        self, reset_filter: ResetFilter, report: Callable[[PlaneEvent], None], update_kernel: Callable[[], Awaitable[None]]
    ) -> None:
        self._filter = reset_filter
        self._task: SyncTask | None = None
        self._transitions = Transitions()
        self._listener: asyncio.Task[None] | None = None
        self._interface_index = 0  # to which its socket is bound
        # Sending.
        self.sender = TableSender(report, update_kernel)
        self._released_at = -math.inf
        self._responses: set[Kind] = set()  # to the last query
        # Receiving.
        self._received_at = -math.inf
        self._took_over_at = -math.inf
        self._accepts_until = -math.inf
        self._request: TableRequest | None = None

    def configure(self, task: SyncTask | None) -> None:
        """Follow a change of the task, or with ``None`` stop. This never waits, because a round of the table calls it."""
        previous, self._task = self._task, task
        if task is None:
            self._stop_listening()
            self.sender.stop()
            self._transitions = Transitions()
        else:
            self._follow_roles(previous, task, time.monotonic())
            self._listen(task, has_changed=task != previous)
        if task != previous:
            self._filter.interfaces = frozenset() if task is None else task.vrrp_interfaces
            self._filter.wake()

    def _follow_roles(self, previous: SyncTask | None, task: SyncTask, now: float) -> None:
        if self._transitions.is_takeover(task):
            self.sender.take_over(task.masters)
            self._filter.window.took_over(now)
            self._took_over_at = now
            self._accepts_until = now + ACCEPT_S
        if self._transitions.update(task, now) and previous is not None:
            self._released_at = now
            self.sender.release(task, previous.masters - task.masters)

    def _listen(self, task: SyncTask, *, has_changed: bool) -> None:
        index = interface_index(task.interface)
        is_listening = self._listener is not None and not self._listener.done()
        if is_listening and not has_changed and index == self._interface_index:
            return
        self._stop_listening()
        self._interface_index = index
        self._listener = asyncio.create_task(table_transfer.listen(task, self._receive_notice), name="synchronisation: notices")

    def _stop_listening(self) -> None:
        if self._listener is not None:
            self._listener.cancel()
            self._listener = None

    def _receive_notice(self, notice: Notice, source: str) -> None:
        if self._request is not None:
            self._request.receive(notice, source)
        task, is_master = self._task, self._transitions.is_master
        if task is None or sync_daemons.unsupported_reason(task):
            return
        match notice.kind:
            case Kind.REQUEST if is_master:
                self.sender.serve(task, notice.number)
            case Kind.SENDING if task.masters and notice.number == UNREQUESTED:
                self._prolong_acceptance(time.monotonic())
                self._filter.window.transfer_continues(time.monotonic(), table_transfer.SILENCE_S)
                self._filter.wake()
            case Kind.FINISHED:
                self._received_at = time.monotonic()
                if notice.number == UNREQUESTED:
                    self._expect_handover(task)
            case Kind.QUERY:
                response = Kind.HAS_TABLE if self._has_table(notice.number) else Kind.LACKS_TABLE
                table_transfer.send(task, Notice(response, UNREQUESTED))
                if response is Kind.HAS_TABLE:  # otherwise a transfer comes first
                    self._expect_handover(task)
            case Kind.HAS_TABLE | Kind.LACKS_TABLE:
                self._responses.add(notice.kind)

    def _expect_handover(self, task: SyncTask) -> None:
        self._filter.window.handover_announced(time.monotonic(), is_backup=not task.masters)
        self._filter.wake()

    def _has_table(self, master_entries: int) -> bool:
        """Whether this node has recently sent or received a whole table. The kernel has synchronised all later connections."""
        if table_entries(self.sender.services.own) < MIN_ENTRY_SHARE * master_entries:
            return False
        age_s = time.monotonic() - max(self._received_at, self.sender.finished_at)
        return self._request is None and age_s < RECENT_SHARE * self.sender.services.tcp_timeout_s

    # -- the previous master -----------------------------------------------------------------------------------

    @property
    def needs_master_daemon(self) -> bool:
        """Whether the kernel's buffer may have connections that the peers lack. After a transfer, it has only older states."""
        return self.sender.has_unsent_release and time.monotonic() < self._released_at + FLUSH_S

    async def peers_have_table(self) -> bool:
        """Whether a peer confirms that it has the established connections, and none denies it."""
        if self._task is None or not sync_daemons.sends_every_connection():
            return False
        self._responses.clear()
        table_transfer.send(self._task, Notice(Kind.QUERY, table_entries(self.sender.services.own)))
        await asyncio.sleep(table_transfer.RESPONSE_S)
        return self._responses == {Kind.HAS_TABLE}

    async def complete(self) -> int:
        """Send the connections that were not sent in this handover; return their number. Raise ``PlaneError`` on failure."""
        if self._task is None or not (self._transitions.is_master or self.sender.in_handover):
            return 0
        is_before_release = bool(self._task.masters)
        count = await self.sender.send_remaining(self._task)
        if is_before_release:
            await asyncio.sleep(ATTACH_S)
        return count

    # -- the new master ----------------------------------------------------------------------------------------

    @property
    def needs_backup_daemon(self) -> bool:
        """Whether another master may send connections. The first reconciliation after that time stops the daemon."""
        return self._task is not None and (self._task.is_backup or time.monotonic() < self._accepts_until)

    def _prolong_acceptance(self, now: float) -> None:
        if now < self._accepts_until:
            self._accepts_until = min(now + ACCEPT_S, self._took_over_at + LIMIT_S)

    async def receive_table(self) -> None:
        """Request the tables of the masters, and wait for them. Raise ``PlaneError`` if a master stops sending its table."""
        if self._task is not None and self._task.masters:  # only this process has restarted, or there is no other master
            return
        request = self._request = TableRequest()
        try:
            while self._task is not None and request.is_pending:
                if not request.has_response:
                    table_transfer.send(self._task, request.notice)
                await asyncio.sleep(table_transfer.REPEAT_S)
        finally:
            self._request = None
        if request.has_unfinished_transfer:
            raise PlaneError("the master did not finish sending its connections")
