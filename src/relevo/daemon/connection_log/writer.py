"""Writes the connection log without blocking the supervisor. After a gap, a line states how many lines are missing."""

from __future__ import annotations

import asyncio
import math
import time
from datetime import UTC, datetime
from functools import partial
from typing import Final

import msgspec

from relevo.alerts.log_output import Journal, append_lines
from relevo.backoff import next_delay
from relevo.daemon.component import LOG_RETRY_S, Daemon
from relevo.daemon.connection_log.records import Record, decode
from relevo.fsm.reporting import Incident
from relevo.host.background_tasks import in_daemon_thread
from relevo.model.connection_log import BUFFER_SIZE, RECORD, ConnectionLog, LogBatch
from relevo.model.problem_kinds import IncidentKind
from relevo.model.snapshot import ConnectionLogSnapshot

CHUNK: Final = 500 * RECORD.size
"""Bytes of records that are formatted at a time, which occupies the event loop for a few milliseconds."""
PAUSE_S: Final = 0.002
LOSS_PROBLEM_S: Final = 60.0
"""Seconds for which a lost line remains a problem. On a nearly full disk, short writes succeed between the failures."""


class Writer:
    def __init__(self, daemon: Daemon, settings: ConnectionLog) -> None:
        self.settings = settings
        self._daemon = daemon
        # Connections must not fill the queue of the daemon's own lines.
        self._journal = Journal(console=daemon.options.console, facility=daemon.options.facility)
        self._journal.start()
        self._backlog = bytearray()
        self._written = self._lost = self._lost_in_log = 0
        self._error = ""
        self._lost_at, self._loss_cause = -math.inf, ""
        self._writing = daemon.start_task(self._write_backlog(), "connection log")  # creates the file, or finds the error

    def add(self, batch: LogBatch) -> None:
        accepted = batch.records if len(self._backlog) < BUFFER_SIZE else b""
        self._backlog += accepted
        if lost := batch.lost + (len(batch.records) - len(accepted)) // RECORD.size:
            self._record_loss(lost, "connections end faster than they can be logged")
        if self._writing.done() and (self._backlog or self._error or self._lost > self._lost_in_log):
            self._writing = self._daemon.start_task(self._write_backlog(), "connection log")

    def _record_loss(self, count: int, cause: str) -> None:
        self._lost += count
        self._lost_at, self._loss_cause = time.monotonic(), cause

    async def _write_backlog(self) -> None:
        await self._write_chunk()
        while self._backlog:
            await asyncio.sleep(PAUSE_S)
            await self._write_chunk()

    async def _write_chunk(self) -> None:
        is_json = self.settings.format == "json"
        lines = list(map(_as_json if is_json else _as_text, decode(bytes(self._backlog[:CHUNK]))))
        count, lost = len(lines), self._lost - self._lost_in_log
        if lost:
            now = datetime.now(UTC)
            lines.insert(0, _as_json({"time": now, "lost": lost}) if is_json else f"{_timestamp(now)} lost={lost}")
        self._error = await self._write(lines)
        del self._backlog[: count * RECORD.size]
        if not self._error:
            self._written += count
            self._lost_in_log += lost
        elif count:
            self._record_loss(count, self._error)

    async def _write(self, lines: list[str]) -> str:
        """Return the error, or an empty string."""
        if self.settings.file:
            error = await in_daemon_thread(partial(append_lines, self.settings.file, "\n".join((*lines, "")).encode()))
            return error and f"cannot write to {self.settings.file}: {error}"
        for line in lines:
            self._journal.write(line, process="connections")
            delay_s = PAUSE_S
            while not self._journal.flush():
                await asyncio.sleep(delay_s)
                delay_s = next_delay(delay_s, LOG_RETRY_S)
        while not await self._journal.wait():
            await asyncio.sleep(LOG_RETRY_S)
        return self._journal.file_error

    def problem(self) -> str:
        return self._error or (self._loss_cause if time.monotonic() - self._lost_at < LOSS_PROBLEM_S else "")

    def snapshot(self) -> ConnectionLogSnapshot:
        return ConnectionLogSnapshot(self.settings.destination, self._written, self._lost)

    async def finish(self, timeout_s: float) -> None:
        await asyncio.wait({self._writing}, timeout=timeout_s)
        if missing := self._lost - self._lost_in_log + len(self._backlog) // RECORD.size:
            self._daemon.report(Incident(f"connection_log: {missing} lines were not written", kind=IncidentKind.AT_STOP))


def _as_json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _as_text(record: Record) -> str:
    endpoints = f"client={record.client} service={record.service} server={record.server or '-'}"
    duration = "-" if record.duration_s is None else f"{record.duration_s:.3f}"
    transferred = "" if record.bytes_in is None else f" bytes_in={record.bytes_in} bytes_out={record.bytes_out}"
    return f"{_timestamp(record.time)} {record.protocol} {endpoints} duration_s={duration} end={record.end}{transferred}"


def _timestamp(moment: datetime) -> str:
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
