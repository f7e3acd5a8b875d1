"""Executes requests on a node: in this process for the local node, and for a peer in a process that replaces the login's shell.

A request to a peer is one line of JSON on the standard input. The response is a line that begins with ``_MARKER``, because
``ssh`` writes its own messages to the same pipe, followed by the status that ``Shell`` waits for. Both need the same ``FORMAT``.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Mapping
from shlex import quote
from typing import Any, Final, TypeVar, cast

import msgspec

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli.membership.host_steps import HostStep
from relevo.cli.reload.distribution import node_files
from relevo.cli.reload.distribution.node_files import Change, Installation, Original
from relevo.cli.reload.distribution.permissions import Permissions
from relevo.cli.reload.distribution.restore_files import RolledBack, list_rolled_back
from relevo.cli.reload.distribution.select_files import PeerFile, Record
from relevo.cli.reload.distribution.shell import COMMAND_TIMEOUT_S, Operator, Shell, ShellError, status_line
from relevo.errors import RelevoError
from relevo.host.files.staged_files import Stage
from relevo.non_utf8 import escape_line

FORMAT: Final = 2
REQUEST_TIMEOUT_S: Final = 3 * COMMAND_TIMEOUT_S
"""It exceeds the limits for a failover and for the start of the service."""
_MARKER: Final = b"relevo-response:"
T = TypeVar("T")


class _Inspect(msgspec.Struct, tag=True):
    """The first name is that of the main file."""

    names: list[str]


class _ListFiles(msgspec.Struct, tag=True):
    directories: list[str]


class _Stage(msgspec.Struct, tag=True):
    stage: Stage
    changes: list[Change]
    directories: dict[str, Permissions]


class _Install(msgspec.Struct, tag=True):
    pass


class _Restore(msgspec.Struct, tag=True):
    pass


class _DiscardBackups(msgspec.Struct, tag=True):
    pass


class _Finish(msgspec.Struct, tag=True):
    main: str
    record: Record


class _ListRolledBack(msgspec.Struct, tag=True):
    pass


class _Control(msgspec.Struct, tag=True):
    request: schema.Request


class _Host(msgspec.Struct, tag=True):
    step: HostStep


_Request = _Inspect | _ListFiles | _Stage | _Install | _Restore | _DiscardBackups | _Finish | _ListRolledBack | _Control | _Host


class NodeProcess:
    """This node. Each method raises ``ShellError`` if it fails."""

    def __init__(self, run_dir: str | None = None) -> None:
        self._run_dir = run_dir
        self._installation = Installation()

    def inspect(self, names: list[str]) -> tuple[Record, list[PeerFile]]:
        return self._call(_Inspect(names), tuple[Record, list[PeerFile]])

    def list_files(self, directories: list[str]) -> list[str]:
        return [os.fsdecode(path) for path in self._call(_ListFiles(directories), list[bytes])]

    def stage(self, stage: Stage, changes: list[Change], directories: dict[str, Permissions]) -> None:
        """Begin another installation. ``directories`` are the parents of the files, which are created if they are missing."""
        self._call(_Stage(stage, changes, directories), object)

    def install(self) -> list[str]:
        """Return the names under which the previous files are kept."""
        return self._call(_Install(), list[str])

    def replace_files(self, files: Mapping[str, Original | None], directories: Mapping[str, Permissions] = {}) -> list[str]:
        """Stage and install the files that differ. ``None`` deletes one."""
        _, present = self.inspect(list(files))
        changes = [Change(name, each.sha256, files[name]) for name, each in zip(files, present, strict=True)]
        self.stage(node_files.new_stage(), [change for change in changes if change.has_effect], dict(directories))
        return self.install()

    def restore(self) -> None:
        self._call(_Restore(), object)

    def discard_backups(self) -> None:
        self._call(_DiscardBackups(), object)

    def finish(self, main: str, record: Record) -> None:
        self._call(_Finish(main, record), object)

    def list_rolled_back(self) -> RolledBack:
        return self._call(_ListRolledBack(), RolledBack)

    def request(self, request: schema._Request[T]) -> T:
        """Send a request to the node's daemon."""
        return cast("T", self._call(_Control(cast("schema.Request", request)), request.response_type()))

    def run(self, step: HostStep) -> list[str]:
        """Return the lines that describe what is in the way."""
        return self._call(_Host(step), list[str])

    def close(self) -> None:
        """Remove whatever is still staged."""
        self._installation.close()

    def _call(self, request: _Request, _: type[T]) -> T:
        try:
            return cast("T", self._execute(request))
        except OSError as error:
            raise ShellError(f"{error.filename}: {error.strerror}" if error.filename else error.strerror or str(error)) from error

    def _execute(self, request: _Request) -> Any:
        match request:
            case _Inspect(names=names):
                return node_files.read_record(names[0]), [node_files.inspect(name) for name in names]
            case _ListFiles(directories=directories):
                return node_files.list_files(directories)
            case _Stage():
                self._installation.close()
                self._installation = Installation()
                self._installation.stage(request.stage, request.changes, request.directories)
            case _Install():
                return self._installation.install()
            case _Restore():
                self._installation.restore()
            case _DiscardBackups():
                self._installation.discard_backups()
            case _Finish(main=main, record=record):
                self._installation.protect_backups()
                node_files.write_record(main, record)
            case _ListRolledBack():
                return list_rolled_back(self._run_dir)
            case _Control():
                return request_daemon(self._run_dir, cast("schema._Request[Any]", request.request))
            case _Host():
                from relevo.cli.membership.host import run_step  # it needs the compiler and the firewall reader

                return run_step(request.step)
        return None


class PeerProcess(NodeProcess):
    """The process removes whatever is still staged when its input ends."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        # The peer usually has the same installation. The packages use /usr/sbin, which is not in every account's PATH.
        search_path = f'{quote(os.path.dirname(sys.executable))}:"$PATH":/usr/sbin'
        try:
            shell.send(os.fsencode(f"PATH={search_path}; exec relevo reload --serve-copy {FORMAT} 2>&1"))
        except ShellError as error:
            shell.close()
            raise ShellError(f"cannot run relevo there: {error}", hint="install the same release on all nodes") from error

    def close(self) -> None:
        self._shell.close()

    def _call(self, request: _Request, response_type: type[T]) -> T:
        output = self._shell.send(msgspec.json.encode(request), REQUEST_TIMEOUT_S)
        try:
            return msgspec.json.decode(output.partition(_MARKER)[2].partition(b"\n")[0], type=response_type)
        except msgspec.DecodeError as error:
            raise ShellError(f"its response is invalid: {error}") from error


class Logins(contextlib.ExitStack):
    """The processes of one command on its peers. Each lasts until the end, so that a password is typed once."""

    def __init__(self, operator: Operator) -> None:
        super().__init__()
        self._operator = operator
        self._processes: dict[str, PeerProcess] = {}

    def process_on(self, address: str, directory: str = "/") -> PeerProcess:
        """Return a process that can write ``directory``. By default, that requires root."""
        if address not in self._processes:
            self._processes[address] = PeerProcess(self._operator.connect(address, directory))
            self.callback(self._processes[address].close)
        return self._processes[address]


def serve(client_format: int) -> None:
    """Execute requests until the standard input ends."""
    if client_format != FORMAT:
        sys.exit("it runs another release")
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))
    _write(status_line(0))
    with contextlib.closing(NodeProcess()) as node:
        for line in sys.stdin.buffer:
            if not line.endswith(b"\n"):  # the connection was lost halfway
                break
            try:
                response = node._call(msgspec.json.decode(line, type=_Request), object)
            except RelevoError as error:
                _write(escape_line(f"{error}; {error.hint}" if error.hint else str(error)).encode() + status_line(1))
            else:
                _write(_MARKER + msgspec.json.encode(response) + status_line(0))


def _write(output: bytes) -> None:
    sys.stdout.buffer.write(output)
    sys.stdout.buffer.flush()
