"""Sends the entries that the programs write to the sync ring, either as packets arrive or for a full sync of the table.

The programs decide when a connection is synced (``bpf/sync_export.h``). This module only batches entries and paces messages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from relevo.planes.ebpf.control_calls import SyncExport
from relevo.planes.ebpf.layout import SettingFlag
from relevo.planes.ebpf.loaded_instance import Instance
from relevo.planes.ebpf.ring_buffer import RingBuffer
from relevo.planes.run_in_thread import in_thread

BATCH_S: Final = 0.02
"""How long entries are collected for one batch. A crash loses the entries that are younger than this."""
EAGER_BATCH_S: Final = 0.002
"""How long entries are collected during a handover, when the next packet of a connection may reach the new master."""
READ_LIMIT: Final = 2048
"""Entries processed at a time. This many block the event loop for a few milliseconds."""
BURST_MESSAGES: Final = 16
BURST_PAUSE_S: Final = 0.01
"""A full sync is sent in bursts, because a receiver's socket buffer may hold barely a hundred messages."""


class Exporter:
    """Drains an instance's sync ring while enabled. ``assemble`` packs entries into messages, and ``send`` sends a message."""

    def __init__(
        self, instance: Instance, assemble: Callable[[Sequence[bytes]], list[bytes]], send: Callable[[bytes], None]
    ) -> None:
        self._instance = instance
        self._assemble, self._send = assemble, send
        self._ring = RingBuffer(instance.maps["sync_ring"])
        self._left_over = bool(instance.settings.flags & SettingFlag.SYNC)  # set by a worker that crashed
        self._timer: asyncio.TimerHandle | None = None
        self._full_sync_lock = asyncio.Lock()
        self.is_enabled = self.is_eager = False
        self.entries_sent = 0
        self.set_eager(on=False)

    def set_enabled(self, *, on: bool) -> None:
        """Start or stop the programs writing entries to the ring."""
        if on and not self.is_enabled:
            if not self._left_over:
                self._ring.discard_all()  # discard old entries, whose connections may have ended while export was off
            self._instance.set_flag(SettingFlag.SYNC, on=True)
            self._watch()
        elif not on and (self.is_enabled or self._left_over):
            self._instance.set_flag(SettingFlag.SYNC, on=False)  # clear the flag first, so that the loop terminates
            while self._send_batch():
                pass
            self._unwatch()
        self.is_enabled, self._left_over = on, False

    def set_eager(self, *, on: bool) -> None:
        """Start or stop sending each connection at its first packet and without delay."""
        self.is_eager = on
        self._instance.set_flag(SettingFlag.SYNC_EAGER, on=on)

    def close(self) -> None:
        self.set_eager(on=False)
        self.set_enabled(on=False)
        self._ring.close()

    # -- incremental sync --------------------------------------------------------------------------------------

    def _watch(self) -> None:
        asyncio.get_running_loop().add_reader(self._ring.descriptor, self._wait_for_more)

    def _unwatch(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        asyncio.get_running_loop().remove_reader(self._ring.descriptor)

    def _wait_for_more(self) -> None:
        """Schedule a read after ``BATCH_S``, so that enough entries for a message can accumulate."""
        self._unwatch()
        self._timer = asyncio.get_running_loop().call_later(EAGER_BATCH_S if self.is_eager else BATCH_S, self._export)

    def _export(self) -> None:
        """Send the entries in the ring, ``READ_LIMIT`` at a time, so that other tasks can run in between."""
        self._timer = None
        if self._send_batch():
            self._timer = asyncio.get_running_loop().call_later(0, self._export)
        elif self.is_enabled:
            self._watch()

    def _send_batch(self) -> bool:
        """Send up to ``READ_LIMIT`` entries; return whether there may be more."""
        entries = self._ring.read(READ_LIMIT)
        for message in self._messages(entries):
            self._send(message)
        return len(entries) >= READ_LIMIT

    def _messages(self, entries: Sequence[bytes]) -> list[bytes]:
        self.entries_sent += len(entries)
        return self._assemble(entries)

    # -- full sync ---------------------------------------------------------------------------------------------

    async def send_table(self, which: SyncExport) -> int:
        """Send the table entries that ``which`` selects; return how many were sent, including concurrent incremental updates."""
        async with self._full_sync_lock:
            if not self.is_enabled:
                return 0
            self._unwatch()
            before = self.entries_sent
            try:
                await self._send_in_bursts()
                bucket: int | None = 0
                while bucket is not None and self.is_enabled:
                    # Leave half of the ring for incremental updates, which would otherwise be lost.
                    bucket = await in_thread(self._instance.export_connections, bucket, self._ring.capacity // 2, which)
                    await self._send_in_bursts()
            finally:
                if self.is_enabled:
                    self._watch()
            return self.entries_sent - before

    async def _send_in_bursts(self) -> None:
        while entries := self._ring.read(READ_LIMIT):
            for number, message in enumerate(self._messages(entries), 1):
                self._send(message)
                if number % BURST_MESSAGES == 0:
                    await asyncio.sleep(BURST_PAUSE_S)
