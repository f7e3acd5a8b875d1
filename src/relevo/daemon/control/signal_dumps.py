"""Dump files that are written on keepalived's signals: Relevo's JSON files in the run directory, and keepalived's own formats.

keepalived's files are written to their usual location when Relevo runs as keepalived, or wherever the configuration specifies.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from relevo.daemon.component import Component
from relevo.fsm.reporting import Incident
from relevo.host.files.atomic_write import write_atomically
from relevo.model import Configuration
from relevo.model.configuration import DumpFiles
from relevo.model.problem_kinds import IncidentKind
from relevo.observe import keepalived_dumps
from relevo.observe.snapshot import Snapshot
from relevo.severity import Severity

FILE_MODE: Final = 0o600


class Dump(msgspec.Struct, frozen=True):
    """The files for one signal: Relevo's file name, keepalived's file name, and the configured location of the latter."""

    relevo_file: str
    keepalived_file: str
    declared: Callable[[DumpFiles], str]
    write: Callable[[Configuration, Snapshot], bytes]


DUMPS: Final = {
    signal.SIGUSR1: Dump(
        "relevo.data.json",
        "keepalived.data",
        lambda declared: declared.state,
        lambda configuration, snapshot: keepalived_dumps.data(configuration, snapshot).encode(),
    ),
    signal.SIGUSR2: Dump(
        "relevo.stats.json",
        "keepalived.stats",
        lambda declared: declared.stats,
        lambda _, snapshot: keepalived_dumps.statistics(snapshot).encode(),
    ),
    signal.SIGRTMIN + 2: Dump("relevo.json", "keepalived.json", lambda declared: declared.json, keepalived_dumps.as_json),
}
"""The data, statistics and JSON dumps of keepalived(8), "SIGNALS"."""
CLEAR: Final = signal.SIGRTMAX - 1
NOT_CLEARED: Final = "ignoring the signal to clear statistics: counters cannot be reset; read them twice and subtract"


class DumpsComponent(Component):
    """Writes the snapshot that ``relevo status -j`` prints or, for statistics, only its VRRP section."""

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        for number in DUMPS:
            loop.add_signal_handler(number, self._begin, number)
        loop.add_signal_handler(CLEAR, lambda: self.daemon.log(NOT_CLEARED, Severity.NOTICE))

    def _begin(self, number: int) -> None:
        self.daemon.start_task(self.write(number), "dump")

    async def write(self, number: int) -> str:
        """Write the files of a dump signal. Return the error, or an empty string."""
        dump, configuration = DUMPS[number], self.daemon.configuration
        snapshot = await self.daemon.snapshot()
        content = msgspec.json.encode(snapshot.director if number == signal.SIGUSR2 else snapshot)
        error = self._replace(self.daemon.options.runtime / dump.relevo_file, msgspec.json.format(content, indent=2) + b"\n")
        location = dump.declared(configuration.global_defs.dumps)
        if not location and self.daemon.options.in_place_of_keepalived:
            location = f"{os.environ.get('TMPDIR') or '/tmp'}/"  # noqa: S108 - an existing file is replaced, never opened
        if location:
            path = Path(location) / dump.keepalived_file if location.endswith("/") else Path(location)
            error = self._replace(path, dump.write(configuration, snapshot)) or error
        return error

    def _replace(self, path: Path, content: bytes) -> str:
        """Write a file atomically, and return any error. A symbolic link is replaced, not followed."""
        try:
            write_atomically(path, content, FILE_MODE)
            self.daemon.log(f"wrote {path}", Severity.NOTICE)
        except OSError as error:
            text = f"cannot write {path}: {error.strerror}"
            self.report(Incident(text, severity=Severity.ERROR, kind=IncidentKind.NOT_WRITTEN))
            return text
        return ""
