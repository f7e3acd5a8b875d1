"""The result of reading a configuration, and the protocol between the processes that produce it.

A configuration is untrusted input: others may write a file that it includes. So the ``reader`` opens files and parses nothing,
and the ``compiler`` parses them without privileges. Each frame of the compiler begins with a byte that says its kind:

    reader                                  compiler
    MainFile                      ───────▶
                                  ◀───────  INCLUDE   Include("conf.d/*.conf")
    [IncludedFile, …]             ───────▶
                                  ◀───────  INSPECT   a question for the ``inspector``, at a plan or a reload
    INSPECT, and its answer       ───────▶
                                  ◀───────  RESULT    Reading, which the reader passes on undecoded
"""

from __future__ import annotations

import contextlib
import os
import socket
from typing import Final

import msgspec

from relevo.model import Configuration
from relevo.non_utf8 import bytes_of
from relevo.wire.framing import Deframer

READ_S: Final = 120.0
"""Seconds that a reading may take: ten times those of 100 000 real servers on a slow machine."""
CHUNK: Final = 1 << 20
"""Bytes that are received at once."""

INCLUDE: Final = b"?"
INSPECT: Final = b"!"
RESULT: Final = b"="


class Text(msgspec.Struct, frozen=True, omit_defaults=True):
    """A file as it was read, or why it could not be. An included one is an answer to ``pattern`` in the file ``including``."""

    path: str
    text: str = ""
    error: str = ""
    missing: bool = False
    pattern: str = ""
    including: str = ""


class Texts(msgspec.Struct, frozen=True):
    """All that was read for a configuration, the main file first: enough to compile it again when the files are others."""

    files: list[Text] = []


class Reading(msgspec.Struct, frozen=True):
    """The result of reading a configuration file."""

    configuration: Configuration = Configuration()
    findings: tuple[str, ...] = ()  # a line each, for the log; with those about this machine, which never block
    rendered: tuple[str, ...] = ()  # the compiler's findings, with an excerpt of the text
    blocking: str = ""  # why the file must not be used
    status: int = 0  # keepalived's exit status for that
    torn: str = ""  # why it looks as if somebody were still writing it
    left_out: str = ""  # the errors that have cost a part of it
    error: str = ""  # why there is no configuration at all
    hint: str = ""
    texts: Texts = msgspec.field(default_factory=Texts)


class Job(msgspec.Struct, frozen=True):
    """What to read: the name of a file, or the ``Texts`` of an earlier reading, for which no file is opened."""

    source: str | Texts
    config_id: str | None  # selects the lines with ``@id``
    strict: bool  # whether any finding blocks the file
    inspected: bool = False  # whether findings about this machine are added

    @property
    def file(self) -> str:
        """The name of the main file."""
        return self.source if isinstance(self.source, str) else os.fsdecode(bytes_of(self.source.files[0].path))


class MainFile(msgspec.Struct, frozen=True):
    """The text of the main file, or why it cannot be read."""

    text: str = ""
    error: str = ""
    hint: str = ""


class Include(msgspec.Struct, frozen=True):
    """Asks for the files that ``pattern`` in the file ``including`` names. Paths are bytes: they need not be UTF-8."""

    pattern: bytes
    including: bytes


class IncludedFile(msgspec.Struct, frozen=True, array_like=True):
    """One file of the answer to ``Include``, with the fields of ``relevo.config.Included``."""

    path: bytes
    text: str
    error: str
    missing: bool


encode: Final = msgspec.msgpack.Encoder().encode


def next_frame(sock: socket.socket, frames: Deframer) -> bytes | None:
    """Wait for the next message; return ``None`` if the other side has ended."""
    with contextlib.suppress(ConnectionResetError):  # it died before it read the last answer
        while data := sock.recv(CHUNK):
            if bodies := frames.feed(data):
                return bodies[0]  # there is no second one: the other side waits for the answer before it goes on
    return None
