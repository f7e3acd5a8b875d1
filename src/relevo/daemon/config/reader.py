"""The reader: the privileged process that opens a configuration's files for the ``compiler``, and parses nothing.

    caller ── forks ──▶ reader ─┬─ forks ──▶ compiler    ``load_protocol`` defines their protocol
                                └─ forks ──▶ inspector   host checks, for a plan or a reload

All three exit after the load, which frees their memory: the daemon never imports the parser. A file that hangs, or that exhausts
the compiler's memory or CPU time, fails the reload but does not affect the daemon.
"""

from __future__ import annotations

import contextlib
import os
import socket
import time
from functools import partial
from typing import Final

from relevo.daemon.config import compiler
from relevo.daemon.config.load_protocol import (
    CHUNK,
    INSPECT,
    READ_S,
    RESULT,
    Include,
    IncludedFile,
    Job,
    MainFile,
    Reading,
    Texts,
    encode,
    next_frame,
)
from relevo.errors import ConfigurationError
from relevo.host import libc
from relevo.host.processes.fork import end, fork_connected, how_it_ended
from relevo.non_utf8 import bytes_of, text_of
from relevo.wire.framing import MAX_BODY, Deframer, Unreadable, decoder, frame

INSPECT_S: Final = 5.0
"""Seconds for which a reload waits for the inspector."""
TOO_SLOW: Final = Reading(error=f"reading the configuration timed out after {READ_S:g} s")

_decode_reading: Final = decoder(Reading)


# -- in the caller ---------------------------------------------------------------------------------------------------


def read_apart(file: str, config_id: str | None, *, strict: bool) -> Reading:
    """Read and compile ``file`` in child processes, and wait for the result."""
    try:
        pid, sock = begin(Job(file, config_id, strict))
    except OSError as error:
        return not_begun(error)
    try:
        return result_of(to_end(sock, READ_S))
    except TimeoutError:
        return TOO_SLOW
    finally:
        end(pid, sock)


def begin(job: Job) -> tuple[int, socket.socket]:
    """Fork a reader. Return its PID and the socket that delivers its ``Reading``; raise ``OSError`` if the fork fails."""
    return fork_connected(partial(_read, job), "relevo-reader")


def to_end(sock: socket.socket, limit_s: float | None = None) -> bytearray:
    """Read from a socket until the other side closes it. Raise ``TimeoutError`` after ``limit_s`` seconds."""
    deadline = None if limit_s is None else time.monotonic() + limit_s
    data = bytearray()
    while len(data) <= MAX_BODY:
        if deadline is not None:
            remaining_s = deadline - time.monotonic()
            if remaining_s <= 0:
                raise TimeoutError
            sock.settimeout(remaining_s)
        chunk = sock.recv(CHUNK)
        if not chunk:
            break
        data += chunk
    return data


def not_begun(error: OSError) -> Reading:
    """Return the result for a reader that could not be forked."""
    return Reading(error=f"cannot start the configuration reader process: {error.strerror}")


def result_of(data: bytearray) -> Reading:
    """Decode a reader's output. Empty or invalid output gives a ``Reading`` with an ``error``."""
    if not data:
        return Reading(error="the configuration reader process exited without a result")
    try:
        reading: Reading = _decode_reading(data)
    except Unreadable as error:
        return Reading(error=f"the configuration reader process sent an invalid result: {error}")
    return reading


# -- in the reader ---------------------------------------------------------------------------------------------------


def _read(job: Job, caller: socket.socket) -> None:
    """Start the compiler, supply it with files, and forward its result."""
    from relevo.host.files.configuration_file import read_configuration

    # Both are forked first, and load their modules while the file is read.
    pid, to_compiler = fork_connected(partial(compiler.serve, job), "relevo-compiler")
    to_inspector = None
    if job.inspected:
        _, to_inspector = fork_connected(_inspect, "relevo-inspect")
    try:
        main = MainFile(read_configuration(job.source) if isinstance(job.source, str) else job.source.files[0].text)
    except ConfigurationError as error:
        main = MainFile(error=str(error), hint=error.hint)
    to_compiler.sendall(frame(encode(main)))
    try:
        result = _serve(to_compiler, job.source, to_inspector)
        if result is None:
            _, status = os.waitpid(pid, 0)
            how = how_it_ended(os.waitstatus_to_exitcode(status))
            result = encode(Reading(error=f"the configuration compiler process {how}"))
    except ConfigurationError as error:
        result = encode(Reading(error=str(error)))
    except (OSError, Unreadable) as error:
        result = encode(Reading(error=f"protocol error from the configuration compiler process: {error}"))
    with contextlib.suppress(BrokenPipeError):  # the caller has been killed
        caller.sendall(result)


def _serve(to_compiler: socket.socket, source: str | Texts, to_inspector: socket.socket | None) -> bytes | None:
    """Handle the compiler's requests. Return its encoded ``Reading``, or ``None`` if it dies first."""
    frames, decode = Deframer(), decoder(Include)
    while (message := next_frame(to_compiler, frames)) is not None:
        kind, body = message[:1], message[1:]
        if kind == RESULT:
            return body
        if kind == INSPECT and to_inspector is not None:
            answer = INSPECT + _ask_inspector(to_inspector, body)
        elif isinstance(source, str):
            answer = encode(_from_disk(decode(body)))
        else:
            answer = encode(_from_texts(decode(body), source))
        to_compiler.sendall(frame(answer))
    return None


def _from_disk(include: Include) -> list[IncludedFile]:
    from relevo.host.files.includes import read_included

    files = read_included(os.fsdecode(include.pattern), os.fsdecode(include.including))
    return [IncludedFile(os.fsencode(file.path), file.text, file.error, file.missing) for file in files]


def _from_texts(include: Include, texts: Texts) -> list[IncludedFile]:
    pattern, including = text_of(include.pattern), text_of(include.including)
    files = [file for file in texts.files[1:] if file.pattern == pattern and file.including == including]
    if not files:  # a variable in the pattern has changed; skipping the files would remove their services
        raise ConfigurationError(f"include {pattern} does not match any file stored for rollback")
    return [IncludedFile(bytes_of(file.path), file.text, file.error, file.missing) for file in files]


def _ask_inspector(to_inspector: socket.socket, question: bytes) -> bytes:
    """Return the inspector's response, or no bytes if it fails or times out."""
    try:
        to_inspector.settimeout(INSPECT_S)
        to_inspector.sendall(frame(question))
        return bytes(to_end(to_inspector, INSPECT_S))
    except OSError:
        return b""


def _inspect(to_reader: socket.socket) -> None:
    """Run the inspector's process."""
    libc.die_with_parent()  # nothing else would end a hung inspector
    from relevo.daemon.config import host_check_process

    host_check_process.serve(to_reader)
