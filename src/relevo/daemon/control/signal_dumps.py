"""Dump files that are written on keepalived's signals: Relevo's JSON files in the run directory, and keepalived's own formats.

keepalived's files are written to their usual location when Relevo runs as keepalived, or wherever the configuration specifies.
The signals may also be sent to the VRRP or the balancer process, whose PID files replace those of keepalived's children.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from relevo.daemon.component import Component, Daemon
from relevo.fsm.reporting import Incident, raise_or_clear
from relevo.host import visibility
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.files.atomic_write import write_atomically
from relevo.host.files.path_security import remove_file
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.snapshot import Snapshot
from relevo.severity import Severity

if TYPE_CHECKING:
    from relevo.observe.keepalived_dumps import Statistics

DATA: Final = signal.SIGUSR1
STATS: Final = signal.SIGUSR2
JSON: Final = signal.SIGRTMIN + 2
STATS_CLEAR: Final = signal.SIGRTMAX - 1
RELEVO_FILES: Final = {
    DATA: "relevo.data.json",
    STATS: "relevo.stats.json",
    STATS_CLEAR: "relevo.stats.json",
    JSON: "relevo.json",
}
"""The dump signals of keepalived(8), "SIGNALS", and Relevo's own file for each."""
DESCRIBED_WORKERS: Final = {"": "vrrp", "_bfd": "vrrp", "_check": "balancer"}
"""The worker whose state is in each of keepalived's state dumps, by the suffix of the file name."""
PRIVATE_MODE: Final = 0o600
"""The mode of Relevo's own files, and of keepalived's if no umask is configured."""


class DumpsComponent(Component):
    """Writes keepalived's files, and the snapshot that ``relevo status -j`` prints or, for statistics, only its VRRP section."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._writing: set[int] = set()
        self._requested: set[int] = set()

    @cached_property
    def _statistics(self) -> Statistics:
        from relevo.observe.keepalived_dumps import Statistics

        return Statistics()

    def start(self) -> None:
        for number in RELEVO_FILES:
            asyncio.get_running_loop().add_signal_handler(number, self._request, number)
        self._report_hidden_files()

    def _report_hidden_files(self) -> None:
        """Raise a problem for each configured file that is written successfully, but that its readers cannot see."""
        declared = self.daemon.configuration.global_defs.dumps
        for kind, location in (("state", declared.state), ("stats", declared.stats), ("json", declared.json)):
            reason = ""
            if location and (path := self._path(location, "keepalived")) and visibility.is_in_private_tmp(path.parent):
                reason = (
                    f"the systemd unit has PrivateTmp=yes, so other programs cannot see its files in {path.parent}. "
                    f"Use a path in {self.daemon.options.runtime}, or run relevo-keepalived.service"
                )
            self.report(raise_or_clear(Kind.NOT_IN_EFFECT, f"{kind}_dump_file", reason))

    def _request(self, number: int) -> None:
        """Start a dump. All signals that arrive while it is being written cause one further dump."""
        self._requested.add(number)
        if number not in self._writing:
            self._writing.add(number)
            self.daemon.start_task(self._write_requested(number), "dump")

    async def _write_requested(self, number: int) -> None:
        try:
            while number in self._requested:
                self._requested.remove(number)
                await self.write(number)
        finally:
            self._writing.remove(number)

    async def write(self, number: int) -> str:
        """Write the files of a dump signal. Return the first error, or an empty string."""
        snapshot = await self.daemon.snapshot()
        umask = self.daemon.configuration.global_defs.processes.umask
        mode = PRIVATE_MODE if umask is None else 0o666 & ~umask
        # keepalived's files come first: an exporter reads them a fixed time after its signal.
        dumps = self._keepalived_files(number, snapshot)
        errors = [await self._replace(path, text, mode, snapshot.missing_reason(role)) for path, text, role in dumps]
        is_statistics = number in (STATS, STATS_CLEAR)  # unlike the whole snapshot, they cannot show that a section is missing
        text = msgspec.json.format(msgspec.json.encode(snapshot.vrrp if is_statistics else snapshot), indent=2).decode() + "\n"
        missing = snapshot.missing_reason("vrrp") if is_statistics else ""
        errors.append(await self._replace(self.daemon.options.runtime / RELEVO_FILES[number], text, PRIVATE_MODE, missing))
        if number == STATS_CLEAR:
            self._statistics.clear(snapshot)
        return next(filter(None, errors), "")

    def _keepalived_files(self, number: int, snapshot: Snapshot) -> Iterator[tuple[Path, str, str]]:
        """Yield the path and content of each file that keepalived writes on a signal, and the worker that it describes."""
        # Imported lazily: most daemons never receive these signals.
        from relevo.observe import keepalived_dumps
        from relevo.observe.keepalived_json import json_dump

        configuration = self.daemon.configuration
        declared, processes = configuration.global_defs.dumps, configuration.global_defs.processes
        if number == JSON:
            if path := self._path(declared.json, "keepalived.json"):
                yield path, json_dump(configuration, snapshot, self._statistics.counters(snapshot)), "vrrp"
        elif number != DATA:
            if path := self._path(declared.stats, "keepalived.stats"):
                yield path, keepalived_dumps.statistics(self._statistics.counters(snapshot)), "vrrp"
        elif path := self._path(declared.state, "keepalived.data"):
            names = (os.path.basename(processes.net_namespace), processes.instance) if declared.use_instance else ()
            instance = f".{'_'.join(filter(None, names))}" if any(names) else ""
            for process, text in keepalived_dumps.state_dumps(configuration, snapshot):
                yield path.parent / f"{path.stem}{process}{instance}{path.suffix}", text, DESCRIBED_WORKERS.get(process, "")

    def _path(self, location: str, name: str) -> Path | None:
        """Return the path for a ``…_dump_file`` value. As in keepalived, a relative one is in the temporary directory."""
        if not location and not self.daemon.options.in_place_of_keepalived:
            return None
        path = Path(os.environ.get("TMPDIR") or "/tmp", location)  # noqa: S108 - an existing file is replaced, never opened
        return path / name if not location or location.endswith("/") else path

    async def _replace(self, path: Path, text: str, mode: int, missing: str) -> str:
        """Write a file atomically, and return any error. A symbolic link is replaced, not followed.

        If the state is ``missing``, the file is removed, because a reader would accept an empty or outdated one.
        """
        cause = missing
        try:
            if missing:
                await in_daemon_thread(partial(remove_file, path))
            else:
                await in_daemon_thread(partial(write_atomically, path, text.encode(), mode))
                self.daemon.log(f"wrote {path}", Severity.NOTICE)
                return ""
        except OSError as error:
            cause = missing or str(error.strerror)
        message = f"cannot write {path}: {cause}"
        self.report(Incident(message, severity=Severity.ERROR, kind=IncidentKind.NOT_WRITTEN))
        return message


class DumpSignalPipe:
    """Passes the dump signals that a worker receives to the supervisor, which the worker has no permission to signal.

    Python's own handler writes each signal number to the pipe (``signal.set_wakeup_fd``), so the worker's loop is not involved.
    """

    def __init__(self) -> None:
        self._reader, self.writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        asyncio.get_running_loop().add_reader(self._reader, self._raise_signals)

    def forwarding(self, entry_point: Callable[[socket.socket], None]) -> Callable[[socket.socket], None]:
        """Return an entry point that also forwards the signals. The worker must inherit ``writer``."""

        def run(sock: socket.socket) -> None:
            signal.set_wakeup_fd(self.writer, warn_on_full_buffer=False)
            for number in RELEVO_FILES:
                signal.signal(number, lambda *_: None)
                signal.siginterrupt(number, False)  # calls through ctypes are not repeated after EINTR
            entry_point(sock)

        return run

    def _raise_signals(self) -> None:
        for number in RELEVO_FILES.keys() & os.read(self._reader, 4096):  # a worker must not cause any other signal
            signal.raise_signal(number)
