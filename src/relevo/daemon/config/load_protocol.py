"""The result of loading a configuration, and the protocol between the processes that produce it.

A configuration is untrusted input: other users may write to an included file. So the ``reader_process`` opens files and parses
nothing, and the ``compiler_process`` parses them without privileges. Each frame from the compiler starts with a type byte:

    reader                                  compiler
    MainFile                      ───────▶
                                  ◀───────  INCLUDE   Include("conf.d/*.conf")
    [IncludedFile, …]             ───────▶
                                  ◀───────  INSPECT   a request for the host checks, in a plan or a reload
    INSPECT, and the response     ───────▶
                                  ◀───────  RESULT    ``LoadResult``, which the reader forwards undecoded
"""

import contextlib
import os
import socket
from typing import Final

import msgspec

from relevo.model import Configuration
from relevo.non_utf8 import encode_lossless
from relevo.wire.ipc_framing import Deframer

LOAD_TIMEOUT_S: Final = 120.0
"""Timeout for loading a configuration: ten times what 100 000 real servers take on a slow host."""
CHUNK: Final = 1 << 20

INCLUDE: Final = b"?"
INSPECT: Final = b"!"
RESULT: Final = b"="


class SourceFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """A file's contents or read error. An included file matched ``pattern`` in the file ``including``."""

    path: str
    text: str = ""
    error: str = ""
    missing: bool = False
    pattern: str = ""
    including: str = ""


class SourceFiles(msgspec.Struct, frozen=True, omit_defaults=True):
    """All files of a configuration, main file first. They suffice to compile it again after the files on disk have changed."""

    files: list[SourceFile] = []
    expanded: list[str] = []
    """For ``config_save_dir``: the lines with includes and macros expanded."""

    def clear(self) -> None:
        self.files.clear()
        self.expanded.clear()


class StagedFiles(msgspec.Struct, frozen=True):
    """The main file and its includes, as they are once the files of a stage are installed (``host.files.staged_files``)."""

    path: str
    stage: int


Source = str | StagedFiles | SourceFiles


class ValidationFailure(msgspec.Struct, frozen=True):
    """A diagnostic that fails ``keepalived -t``."""

    position: str
    message: str
    is_warning: bool


class Mistake(msgspec.Struct, frozen=True):
    """An error, or a warning about text that the compiler has not understood. ``block`` and ``label`` are as in ``Outline``."""

    position: str
    message: str
    block: str = ""
    label: str = ""
    is_certain: bool = False
    """Whether a setting is certainly ignored. A wildcard without a match, for example, may be harmless."""


Outline = dict[str, list[str]]
"""The labels of the statements in each block, by the path of that block."""
INCLUDED: Final = "include"
"""The path of an imaginary block, whose statements are the included files that have contents."""


HOST_NOT_CHECKED: Final = "could not check the files, scripts and interfaces that the configuration references: run relevo check"


class LoadResult(msgspec.Struct, frozen=True):
    configuration: Configuration = Configuration()
    diagnostics: tuple[str, ...] = ()  # one log line each; includes the host checks, which never block
    rendered: tuple[str, ...] = ()  # the compiler's diagnostics, with source excerpts
    blocking: str = ""  # why the file must not be used
    include_failed: bool = False  # whether a required file cannot be included
    failures: tuple[ValidationFailure, ...] = ()  # for reload_check_config; only with the host checks
    host_findings: tuple[str, ...] = ()  # the messages of the warnings and errors of the host checks
    status: int = 0  # keepalived's exit status for these diagnostics
    truncated: str = ""  # why the file appears to be partially written
    ignored_errors: str = ""  # the errors that caused parts of the file to be ignored
    harmful_settings: str = ""  # the valid settings from which clients can suffer
    mistakes: tuple[Mistake, ...] = ()  # only with the host checks
    outline: Outline = {}  # only with mistakes, or on request
    error: str = ""  # why there is no configuration at all
    is_faulty: bool = False  # whether the cause of ``error`` is in ``texts``, so that a restart must not load them either
    hint: str = ""
    texts: SourceFiles = msgspec.field(default_factory=SourceFiles)


class LoadRequest(msgspec.Struct, frozen=True):
    """A load request: a file name, or the ``SourceFiles`` of an earlier load, for which no file is opened."""

    source: str | SourceFiles
    config_id: str | None  # selects the lines with ``@id``
    strict: bool  # whether any diagnostic blocks the file
    check_host: bool = False  # whether to run the host checks
    snmp: bool = False  # whether the command line enables SNMP
    includes_required: bool = False  # whether the command line makes every failed include fatal
    stage: int = 0  # the staged files that replace those on disk
    with_outline: bool = False

    @property
    def file(self) -> str:
        """The name of the main file."""
        return self.source if isinstance(self.source, str) else os.fsdecode(encode_lossless(self.source.files[0].path))


class MainFile(msgspec.Struct, frozen=True):
    """The text of the main file, or why it cannot be read."""

    text: str = ""
    error: str = ""
    hint: str = ""


class Include(msgspec.Struct, frozen=True):
    """Requests the files that match ``pattern`` in the file ``including``. Paths are bytes because they need not be UTF-8."""

    pattern: bytes
    including: bytes


class IncludedFile(msgspec.Struct, frozen=True, array_like=True):
    """One file in the response to ``Include``, with the fields of ``relevo.config.Included``."""

    path: bytes
    text: str
    error: str
    missing: bool


encode: Final = msgspec.msgpack.Encoder().encode


def encodable(text: str) -> str:
    """Escape bytes that are not valid UTF-8, which file names may contain and MessagePack would reject."""
    return text.encode("utf-8", "backslashreplace").decode()


def next_frame(sock: socket.socket, frames: Deframer) -> bytes | None:
    """Wait for the next message; return ``None`` if the other side has ended."""
    with contextlib.suppress(ConnectionResetError):  # it died before reading the last response
        while data := sock.recv(CHUNK):
            if bodies := frames.feed(data):
                return bodies[0]  # there is never a second frame: the other side waits for the response first
    return None
