"""Polls the data plane for ended connections while ``connection_log`` is set or a client watches.

The data plane only appends to a bounded buffer, and counts the records that do not fit. Forwarding therefore never waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from relevo.api import schema
from relevo.daemon.balancer.find_component import balancer_of
from relevo.daemon.balancer.ipc_messages import ReadLog
from relevo.daemon.component import Component, Daemon
from relevo.errors import ControlError
from relevo.fsm.reporting import raise_or_clear
from relevo.model.connection_log import BUFFER_SIZE, LogBatch
from relevo.model.problem_kinds import Kind
from relevo.planes import registry

if TYPE_CHECKING:  # imported on first use, to save memory
    from relevo.daemon.connection_log.writer import Writer

POLL_S: Final = 0.25
MAX_FAILURES: Final = 40
"""Consecutive failed reads that are not yet a problem: the records stay in the data plane while the balancer restarts."""
WATCH_S: Final = 2 * schema.LONG_TIMEOUT_S
"""Seconds of recording after a ``Watch`` request. Between two requests, the client lists the table, which may be slow."""
STOP_TIMEOUT_S: Final = 2.0
"""Seconds for which the last read, and then the last write, may delay the daemon's stop."""


class ConnectionLogComponent(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._writer: Writer | None = None
        self._watched_until = 0.0
        self._recent, self._position, self._gaps = b"", 0, 0  # see ``EndedConnections``
        self._polling: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._problem = ""

    def _is_supported(self) -> bool:
        return bool(self.daemon.configuration.virtual_servers) and registry.capabilities(self.daemon.plane.name).connection_log

    def start(self) -> None:
        settings = self.daemon.configuration.global_defs.connection_log
        if settings is not None and self._is_supported() and (self._writer is None or self._writer.settings != settings):
            from relevo.daemon.connection_log.writer import Writer

            self._writer = Writer(self.daemon, settings)
            self._start_polling()

    def _start_polling(self) -> None:
        if self._polling is None or self._polling.done():
            self._polling = self.daemon.start_task(self._poll(), "connection log")

    async def _poll(self) -> None:
        enabled, failures = True, 0
        while (enabled or self._writer or self._is_watched()) and not self._is_stopped:
            enabled = self._writer is not None or self._is_watched()  # the last read disables the recording
            try:
                await self._read(enabled=enabled)
                failures, problem = 0, ""
            except ControlError as error:
                enabled, failures = True, failures + 1
                problem = f"cannot read from the data plane: {error}" if failures > MAX_FAILURES else ""
            if self.daemon.configuration.global_defs.connection_log is None:  # after the read, which has its last records
                self._writer = None
            if (problem := (problem or self._writer.problem()) if self._writer else "") != self._problem:
                self._problem = problem
                self.report(raise_or_clear(Kind.LOG_INCOMPLETE, "connection_log", problem))
            await asyncio.sleep(POLL_S)

    async def _read(self, *, enabled: bool = True, timeout_s: float = schema.LONG_TIMEOUT_S) -> None:
        if self._is_supported():
            self.receive((await balancer_of(self.daemon).call(ReadLog(enabled), timeout_s)).log)

    def receive(self, event: object) -> None:
        if isinstance(event, LogBatch):
            if self._writer is not None:
                self._writer.add(event)
            self._position += len(event.records)
            self._gaps += bool(event.lost)
            self._recent = (self._recent + event.records)[-BUFFER_SIZE:] if self._is_watched() else b""

    def _is_watched(self) -> bool:
        return time.monotonic() < self._watched_until

    async def watch(self, after: int | None) -> schema.EndedConnections:
        if self.daemon.configuration.virtual_servers and not self._is_supported():
            raise ControlError(f"data plane {self.daemon.plane.name} does not report the end of a connection")
        self._gaps += not self._is_watched()  # a client that was suspended must notice the gap
        self._watched_until = time.monotonic() + WATCH_S
        self._start_polling()
        await self._read()
        records = b"" if after is None or after >= self._position else self._recent[after - self._position :]
        return schema.EndedConnections(records, self._position, self._gaps)

    async def prepare_stop(self) -> None:
        self._is_stopped = True  # a response that is in transit when the balancer exits would be lost
        if self._writer is not None:
            with contextlib.suppress(ControlError):
                await self._read(timeout_s=STOP_TIMEOUT_S)

    async def shutdown(self) -> None:
        if self._writer is not None:
            await self._writer.finish(STOP_TIMEOUT_S)

    async def snapshot(self) -> Mapping[str, Any]:
        return {"balancer.connection_log": self._writer.snapshot()} if self._writer else {}
