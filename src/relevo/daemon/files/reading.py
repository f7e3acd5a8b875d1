"""Reads a configuration with privilege separation: the *reader* opens files, the *compiler* has no privileges.

A configuration is untrusted input: others may write a file that it includes. The compiler gets texts and returns a
``Reading``; it opens nothing. The reader opens what the compiler asks for, and parses nothing:

    reader (root's)                            compiler
    _Main(text of the file)          ───────▶
                                     ◀───────  ? _Include("conf.d/*.conf")
    [_Included(path, text), …]       ───────▶
                                     ◀───────  = Reading(configuration, findings)
    the same bytes, to the daemon

Both end with the reading, and take their memory along: the daemon never imports the compiler. A file that hangs, or that takes
the compiler's memory or time, costs a reload, not the daemon. For a plan or a reload a third one looks at this
machine (``inspector``).
"""

from __future__ import annotations

import contextlib
import gc
import math
import os
import resource
import socket
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from relevo.daemon import confinement
from relevo.errors import ConfigurationError, RelevoError
from relevo.host import libc
from relevo.host.processes.fork import end, fork_connected, how_it_ended
from relevo.model import Configuration
from relevo.octets import bytes_of, text_of
from relevo.wire.framing import MAX_BODY, Deframer, Unreadable, decoder, frame

if TYPE_CHECKING:
    from relevo.config import Compiled, Included

READ_S: Final = 120.0
"""Seconds that a reading may take: ten times those of 100 000 real servers on a slow machine."""
INSPECT_S: Final = 5.0
"""Seconds for which a reload waits for the inspector."""
MAX_MEMORY: Final = 4 << 30
"""Bytes of address space of the compiler: a file of the largest size takes less."""
_CHUNK: Final = 1 << 20
_QUESTION: Final = b"?"
_INSPECT: Final = b"!"
_RESULT: Final = b"="
"""The first byte of what the compiler says."""
COMPILER: Final = confinement.Role(
    "compiler",
    "relevo-config",
    64845,
    "turns the text of a configuration into a model, and opens nothing",
    ends_with_parent=True,
    modules=(
        "difflib",
        "ipaddress",
        "random",
        "relevo.config.bgp.assembly",
        "relevo.config.web.assembly",
        "relevo.config.language.keepalived_keywords",
        "relevo.config.language.unknown",
        "relevo.config.routes.route_lines",
        "relevo.config.routes.rule_lines",
        "relevo.config.text.repetitions",
        "relevo.wire.dns",
        "unicodedata",
        "urllib.parse",
    ),
)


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


class _Include(msgspec.Struct, frozen=True):
    """A question of the compiler: the files that ``pattern`` in ``including`` names. Paths are bytes, as the system's are."""

    pattern: bytes
    including: bytes


class _Included(msgspec.Struct, frozen=True, array_like=True):
    """One file of the answer, as ``relevo.config.Included``."""

    path: bytes
    text: str
    error: str
    missing: bool


class _Main(msgspec.Struct, frozen=True):
    """The file itself, or why it cannot be read."""

    text: str = ""
    error: str = ""
    hint: str = ""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_reading: Final = decoder(Reading)


def read_apart(file: str, config_id: str | None, *, strict: bool) -> Reading:
    """Read and compile ``file`` and wait for that."""
    try:
        pid, sock = begin(file, config_id, strict=strict)
    except OSError as error:
        return not_begun(error)
    try:
        return result_of(to_end(sock, READ_S))
    except TimeoutError:
        return TOO_SLOW
    finally:
        end(pid, sock)


def to_end(sock: socket.socket, limit_s: float | None = None) -> bytearray:
    """Return everything that comes from a socket until its other side closes; ``TimeoutError`` after ``limit_s`` seconds."""
    deadline = None if limit_s is None else time.monotonic() + limit_s
    data = bytearray()
    while len(data) <= MAX_BODY:
        if deadline is not None:
            remaining_s = deadline - time.monotonic()
            if remaining_s <= 0:
                raise TimeoutError
            sock.settimeout(remaining_s)
        chunk = sock.recv(_CHUNK)
        if not chunk:
            break
        data += chunk
    return data


TOO_SLOW: Final = Reading(error=f"reading the file took longer than {READ_S:g} s")


def not_begun(error: OSError) -> Reading:
    """Return the reading for which the system has no process."""
    return Reading(error=f"the process that reads the file cannot be started: {error.strerror}")


def result_of(data: bytearray) -> Reading:
    """Return the reading that came from the reader, whatever came."""
    if not data:
        return Reading(error="the process that reads the file ended without a result")
    try:
        reading: Reading = _decode_reading(data)
    except Unreadable as error:
        return Reading(error=f"the process that reads the file sent no configuration: {error}")
    return reading


# -- the reader ------------------------------------------------------------------------------------------------------


def begin(file: str | Texts, config_id: str | None, *, strict: bool, inspected: bool = False) -> tuple[int, socket.socket]:
    """Start a reader; return its process and the socket from which a ``Reading`` comes, to the end of the stream.

    With ``Texts`` in place of a file's name it opens no file. ``OSError`` if there can be no process.
    """
    return fork_connected(lambda sock: _read(sock, file, config_id, strict, inspected), "relevo-reader")


def _read(owner: socket.socket, source: str | Texts, config_id: str | None, strict: bool, inspected: bool) -> None:
    """Start the compiler, serve it with files, and pass its result on to the ``owner``."""
    from relevo.host.files.configuration_file import read_configuration

    file = source if isinstance(source, str) else _path(source.files[0].path)
    # Before the file is read: the compiler needs a moment to load the language.
    pid, compiler = fork_connected(lambda sock: _compile(sock, file, config_id, strict, inspected), "relevo-compiler")
    inspector = fork_connected(_inspect, "relevo-inspect")[1] if inspected else None  # it loads its code meanwhile
    try:
        main = _Main(read_configuration(file) if isinstance(source, str) else source.files[0].text)
    except ConfigurationError as error:
        main = _Main(error=str(error), hint=error.hint)
    compiler.sendall(frame(_encode(main)))
    try:
        result = _serve(compiler, source, inspector)
        if result is None:
            _, status = os.waitpid(pid, 0)
            result = _failure(f"the process that compiles the file {how_it_ended(os.waitstatus_to_exitcode(status))}")
    except ConfigurationError as error:
        result = _failure(str(error))
    except (OSError, Unreadable) as error:
        result = _failure(f"the process that compiles the file does not keep to the protocol: {error}")
    with contextlib.suppress(BrokenPipeError):  # whoever asked has been killed
        owner.sendall(result)


def _serve(compiler: socket.socket, source: str | Texts, inspector: socket.socket | None) -> bytes | None:
    """Answer the compiler's questions; return its encoded ``Reading``, or ``None`` if it dies before."""
    frames, decode = Deframer(), decoder(_Include)
    while (message := _next_frame(compiler, frames)) is not None:
        kind, body = message[:1], message[1:]
        if kind == _RESULT:
            return body
        if kind == _INSPECT and inspector is not None:
            answer = _INSPECT + _answer_of(inspector, body)
        elif isinstance(source, str):
            answer = _encode(_from_disk(decode(body)))
        else:
            answer = _encode(_from_texts(decode(body), source))
        compiler.sendall(frame(answer))
    return None


def _failure(error: str) -> bytes:
    return _encode(Reading(error=error))


def _inspect(reader: socket.socket) -> None:
    libc.die_with_parent()  # nobody else ends one that hangs
    from relevo.daemon.files import inspector

    inspector.serve(reader, lambda sock: _next_frame(sock, Deframer()) or b"")


def _answer_of(inspector: socket.socket, question: bytes) -> bytes:
    """Return what the inspector says; nothing if it fails, or is late."""
    try:
        inspector.settimeout(INSPECT_S)
        inspector.sendall(frame(question))
        return bytes(to_end(inspector, INSPECT_S))
    except OSError:
        return b""


def _from_disk(include: _Include) -> list[_Included]:
    from relevo.host.files.includes import read_included

    files = read_included(os.fsdecode(include.pattern), os.fsdecode(include.including))
    return [_Included(os.fsencode(file.path), file.text, file.error, file.missing) for file in files]


def _from_texts(include: _Include, texts: Texts) -> list[_Included]:
    question = text_of(include.pattern), text_of(include.including)
    files = [file for file in texts.files[1:] if (file.pattern, file.including) == question]
    if not files:  # its name has a variable with another value now; to leave it out would remove its services
        raise ConfigurationError(f"include {question[0]} is not among the files that were kept")
    return [_Included(bytes_of(file.path), file.text, file.error, file.missing) for file in files]


def _path(name: str) -> str:
    return os.fsdecode(bytes_of(name))


def _next_frame(sock: socket.socket, frames: Deframer) -> bytes | None:
    """Return the next message; ``None`` if the other side has ended."""
    with contextlib.suppress(ConnectionResetError):  # it died before it read the last answer
        while data := sock.recv(_CHUNK):
            if bodies := frames.feed(data):
                return bodies[0]  # there is no second one: the other side waits for the answer before it goes on
    return None


# -- the compiler ----------------------------------------------------------------------------------------------------


class _Reader:
    """The reader as the compiler sees it. ``included`` keeps all that it has sent, for ``Reading.texts``."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock, self._frames, self._decode = sock, Deframer(), decoder(list[_Included])
        self.included: dict[_Include, list[_Included]] = {}

    def receive(self) -> bytes:
        message = _next_frame(self._sock, self._frames)
        if message is None:
            os._exit(1)  # nobody waits for the result
        return message

    def ask(self, question: bytes) -> bytes:
        self._sock.sendall(frame(question))
        return self.receive()

    def include(self, pattern: str, including: str) -> list[Included]:
        from relevo.config import Included

        include = _Include(os.fsencode(pattern), os.fsencode(including))
        files = self.included[include] = self._decode(self.ask(_QUESTION + _encode(include)))
        return [Included(os.fsdecode(file.path), file.text, file.error, file.missing) for file in files]

    def texts(self) -> Iterator[Text]:
        for include, files in self.included.items():
            question = text_of(include.pattern), text_of(include.including)
            yield from (Text(text_of(file.path), file.text, file.error, file.missing, *question) for file in files)


def _compile(sock: socket.socket, file: str, config_id: str | None, strict: bool, inspected: bool) -> None:
    from relevo.config import Places, compile_text
    from relevo.daemon.files.configuration import blocking_problem
    from relevo.daemon.files.inspector import add_findings
    from relevo.host.files.surroundings import surroundings

    around = surroundings(file, config_id)  # before it is confined: the names of routing tables are in files
    gc.disable()  # the process ends before it has garbage
    refused = _confine()
    reader, places = _Reader(sock), Places()
    main = decoder(_Main)(reader.receive())
    try:
        if main.error:
            raise ConfigurationError(main.error, hint=main.hint)
        compiled = compile_text(main.text, file, reader.include, places=places, surroundings=around)
        reading = _describe(compiled, blocking_problem(compiled, strict=strict), refused)
        if inspected and not reading.blocking:
            add_findings(compiled, places, file, lambda question: reader.ask(_INSPECT + question)[1:])
            reading = msgspec.structs.replace(reading, findings=(*refused, *_lines(compiled)))
        reading.texts.files.extend([Text(text_of(os.fsencode(file)), main.text), *reader.texts()])
    except RelevoError as error:
        reading = Reading(error=_encodable(str(error)), hint=_encodable(error.hint))
    try:
        result = _encode(reading)
    except UnicodeEncodeError:
        result = _failure("a value of the configuration is no text in UTF-8")
    sock.sendall(frame(_RESULT + result))


def _describe(compiled: Compiled, blocking: str, refused: list[str]) -> Reading:
    from relevo.config import Severity, exit_status, render

    findings = compiled.findings.in_order()
    errors = [f"{finding.place}: {finding.message}" for finding in findings if finding.severity is Severity.ERROR]
    more = f", and {len(errors) - 1} more" if len(errors) > 1 else ""
    return Reading(
        configuration=compiled.configuration,
        findings=(*refused, *_lines(compiled)),
        rendered=(*refused, *(_encodable(render(finding, compiled.sources)) for finding in findings)),
        blocking=_encodable(blocking),
        status=exit_status(compiled.findings),
        torn=_encodable(compiled.findings.torn),
        left_out=_encodable(f"{errors[0]}{more}" if errors else ""),
    )


def _lines(compiled: Compiled) -> list[str]:
    findings = compiled.findings.in_order()
    return [_encodable(f"{finding.place}: {finding.severity.value}: {finding.message}") for finding in findings]


def _encodable(text: str) -> str:
    """Return ``text`` with what is no Unicode written out: bytes of file names are."""
    return text.encode("utf-8", "backslashreplace").decode()


def _confine() -> list[str]:
    """Give up what compiling does not need: privileges, files, processes, time and memory without end."""
    limits = {resource.RLIMIT_AS: MAX_MEMORY, resource.RLIMIT_CPU: math.ceil(READ_S), resource.RLIMIT_CORE: 0}
    for kind, limit in limits.items():
        with contextlib.suppress(ValueError, OSError):  # the limit is a lower one already
            resource.setrlimit(kind, (limit, limit))
    return confinement.confine(COMPILER)
