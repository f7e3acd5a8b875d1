"""The process that executes the requests of ``--copy`` on a peer, and its client. It replaces the shell of the login.

A request is one line of JSON on the standard input. The response is a line that begins with ``_MARKER``, because ``ssh`` writes
its own messages to the same pipe, followed by the status that ``Shell`` waits for. Both nodes need the same ``FORMAT``.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from shlex import quote
from typing import Final, TypeVar

import msgspec

from relevo.cli.reload.distribution import node_files
from relevo.cli.reload.distribution.node_files import Change, Installation
from relevo.cli.reload.distribution.permissions import Permissions
from relevo.cli.reload.distribution.select_files import PeerFile, Record
from relevo.cli.reload.distribution.shell import Shell, ShellError, status_line
from relevo.host.files.staged_files import Stage
from relevo.non_utf8 import escape_line

FORMAT: Final = 1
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


class _Finish(msgspec.Struct, tag=True):
    main: str
    record: Record


_Request = _Inspect | _ListFiles | _Stage | _Install | _Restore | _Finish


class PeerProcess:
    """Each method raises ``ShellError`` if it fails. The process removes whatever is still staged when its input ends."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        # The peer usually has the same installation. The packages use /usr/sbin, which is not in every account's PATH.
        search_path = f'{quote(os.path.dirname(sys.executable))}:"$PATH":/usr/sbin'
        try:
            shell.send(os.fsencode(f"PATH={search_path}; exec relevo reload --serve-copy {FORMAT} 2>&1"))
        except ShellError as error:
            raise ShellError(f"cannot run relevo there: {error}", hint="install the same release on all nodes") from error

    def inspect(self, names: list[str]) -> tuple[Record, list[PeerFile]]:
        return self._call(_Inspect(names), tuple[Record, list[PeerFile]])

    def list_files(self, directories: list[str]) -> list[str]:
        return [os.fsdecode(path) for path in self._call(_ListFiles(directories), list[bytes])]

    def stage(self, stage: Stage, changes: list[Change], directories: dict[str, Permissions]) -> None:
        """``directories`` are the parents of the files, which are created if they are missing."""
        self._send(_Stage(stage, changes, directories))

    def install(self) -> None:
        self._send(_Install())

    def restore(self) -> None:
        self._send(_Restore())

    def finish(self, main: str, record: Record) -> None:
        self._send(_Finish(main, record))

    def _send(self, request: _Request) -> bytes:
        return self._shell.send(msgspec.json.encode(request))

    def _call(self, request: _Request, response_type: type[T]) -> T:
        response = self._send(request).partition(_MARKER)[2].partition(b"\n")[0]
        try:
            return msgspec.json.decode(response, type=response_type)
        except msgspec.DecodeError as error:
            raise ShellError(f"its response is invalid: {error}") from error


def serve(client_format: int) -> None:
    """Execute requests until the standard input ends."""
    if client_format != FORMAT:
        sys.exit("it runs another release")
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))
    _write(status_line(0))
    with contextlib.closing(Installation()) as installation:
        for line in sys.stdin.buffer:
            if not line.endswith(b"\n"):  # the connection was lost halfway
                break
            try:
                response = _execute(installation, msgspec.json.decode(line, type=_Request))
            except OSError as error:
                cause = f"{error.filename}: {error.strerror}" if error.filename else error.strerror or str(error)
                _write(escape_line(cause).encode() + status_line(1))
            else:
                _write(_MARKER + msgspec.json.encode(response) + status_line(0))


def _execute(installation: Installation, request: _Request) -> object:
    match request:
        case _Inspect(names=names):
            return node_files.read_record(names[0]), [node_files.inspect(name) for name in names]
        case _ListFiles(directories=directories):
            return node_files.list_files(directories)
        case _Stage():
            installation.stage(request.stage, request.changes, request.directories)
        case _Install():
            installation.install()
        case _Restore():
            installation.restore()
        case _Finish(main=main, record=record):
            installation.protect_backups()
            node_files.write_record(main, record)
    return None


def _write(output: bytes) -> None:
    sys.stdout.buffer.write(output)
    sys.stdout.buffer.flush()
