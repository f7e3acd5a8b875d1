"""The reader: the privileged process that opens a configuration's files for the ``compiler_process``, and parses nothing.

    caller ── forks ──▶ reader ─┬─ forks ──▶ compiler    ``load_protocol`` defines their protocol
                                └─ forks ──▶ inspector   host checks, for a plan or a reload

All three exit after the load, which frees their memory: the daemon never imports the parser. A file that hangs, or that exhausts
the compiler's memory or CPU time, fails the reload but does not affect the daemon.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import os
import socket
import time
from functools import partial
from typing import Final

from relevo.daemon.config import compiler_process
from relevo.daemon.config.load_protocol import (
    CHUNK,
    INSPECT,
    LOAD_TIMEOUT_S,
    RESULT,
    Include,
    IncludedFile,
    LoadRequest,
    LoadResult,
    MainFile,
    SourceFiles,
    encode,
    next_frame,
)
from relevo.errors import ConfigurationError
from relevo.host import libc
from relevo.host.files.staged_files import Stage
from relevo.host.processes.fork import describe_exit, fork_connected, kill_and_reap
from relevo.non_utf8 import decode_lossless, encode_lossless
from relevo.wire.ipc_framing import MAX_BODY, Deframer, InvalidMessage, decoder, frame

HOST_CHECK_TIMEOUT_S: Final = 5.0
TIMED_OUT: Final = LoadResult(error=f"reading the configuration timed out after {LOAD_TIMEOUT_S:g} s")

_decode_result: Final = decoder(LoadResult)


# -- in the caller ---------------------------------------------------------------------------------------------------


def load_in_child(
    file: str | SourceFiles, config_id: str | None, *, strict: bool, snmp: bool = False, includes_required: bool = False
) -> LoadResult:
    """Read and compile ``file`` in child processes, and wait for the result."""
    try:
        pid, sock = fork_reader(LoadRequest(file, config_id, strict, snmp=snmp, includes_required=includes_required))
    except OSError as error:
        return fork_failure(error)
    try:
        return decode_result(read_to_end(sock, LOAD_TIMEOUT_S))
    except TimeoutError:
        return TIMED_OUT
    finally:
        kill_and_reap(pid, sock)


def fork_reader(job: LoadRequest) -> tuple[int, socket.socket]:
    """Fork a reader. Return its PID and the socket that delivers its ``LoadResult``; raise ``OSError`` if the fork fails."""
    return fork_connected(partial(_read, job), "relevo-reader")


def read_to_end(sock: socket.socket, limit_s: float | None = None) -> bytearray:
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


def fork_failure(error: OSError) -> LoadResult:
    return LoadResult(error=f"cannot start the configuration reader process: {error.strerror}")


def decode_result(data: bytearray) -> LoadResult:
    """Decode a reader's output. Empty or invalid output gives a ``LoadResult`` with an ``error``."""
    if not data:
        return LoadResult(error="the configuration reader process exited without a result")
    try:
        result: LoadResult = _decode_result(data)
    except InvalidMessage as error:
        return LoadResult(error=f"the configuration reader process sent an invalid result: {error}")
    return result


# -- in the reader ---------------------------------------------------------------------------------------------------


def _read(job: LoadRequest, caller: socket.socket) -> None:
    """Start the compiler, supply it with files, and forward its result."""
    from relevo.host.files.configuration_file import read_configuration

    gc.disable()  # all three processes are too short-lived to need garbage collection
    if job.check_host:  # both children need this module and its imports, which take most of the time for a small file
        importlib.import_module("relevo.daemon.config.host_check_process")
    pid, to_compiler = fork_connected(partial(compiler_process.serve, job), "relevo-compiler")
    to_inspector = None
    if job.check_host:
        _, to_inspector = fork_connected(_inspect, "relevo-inspect")
    source = Stage(job.stage) if isinstance(job.source, str) else job.source
    try:
        main = MainFile(read_configuration(source.source_of(job.file)) if isinstance(source, Stage) else source.files[0].text)
    except ConfigurationError as error:
        main = MainFile(error=str(error), hint=error.hint)
    to_compiler.sendall(frame(encode(main)))
    try:
        result = _serve(to_compiler, source, to_inspector)
        if result is None:
            _, status = os.waitpid(pid, 0)
            exit_reason = describe_exit(os.waitstatus_to_exitcode(status))
            result = encode(LoadResult(error=f"the configuration compiler process {exit_reason}"))
    except ConfigurationError as error:
        result = encode(LoadResult(error=str(error)))
    except (OSError, InvalidMessage) as error:
        result = encode(LoadResult(error=f"protocol error from the configuration compiler process: {error}"))
    with contextlib.suppress(BrokenPipeError):  # the caller has been killed
        caller.sendall(result)


def _serve(to_compiler: socket.socket, source: Stage | SourceFiles, to_inspector: socket.socket | None) -> bytes | None:
    """Handle the compiler's requests. Return its encoded ``LoadResult``, or ``None`` if it dies first."""
    frames, decode = Deframer(), decoder(Include)
    while (message := next_frame(to_compiler, frames)) is not None:
        kind, body = message[:1], message[1:]
        if kind == RESULT:
            return body
        if kind == INSPECT and to_inspector is not None:
            response = INSPECT + _request_host_checks(to_inspector, body)
        elif isinstance(source, Stage):
            response = encode(_from_disk(decode(body), source))
        else:
            response = encode(_from_texts(decode(body), source))
        to_compiler.sendall(frame(response))
    return None


def _from_disk(include: Include, stage: Stage) -> list[IncludedFile]:
    from relevo.host.files.read_includes import read_included

    files = read_included(os.fsdecode(include.pattern), os.fsdecode(include.including), stage)
    return [IncludedFile(os.fsencode(file.path), file.text, file.error, file.missing) for file in files]


def _from_texts(include: Include, texts: SourceFiles) -> list[IncludedFile]:
    pattern, including = decode_lossless(include.pattern), decode_lossless(include.including)
    files = [file for file in texts.files[1:] if file.pattern == pattern and file.including == including]
    # A variable in the pattern has changed, and skipping the files would remove their services. Files that are not included,
    # such as routing table names, were not stored by every release.
    if not files and including:
        raise ConfigurationError(f"include {pattern} does not match any file stored for rollback")
    return [IncludedFile(encode_lossless(file.path), file.text, file.error, file.missing) for file in files]


def _request_host_checks(to_inspector: socket.socket, request: bytes) -> bytes:
    """Return the inspector's response, or no bytes if it fails or times out."""
    try:
        to_inspector.settimeout(HOST_CHECK_TIMEOUT_S)
        to_inspector.sendall(frame(request))
        return bytes(read_to_end(to_inspector, HOST_CHECK_TIMEOUT_S))
    except OSError:
        return b""


def _inspect(to_reader: socket.socket) -> None:
    libc.die_with_parent()  # nothing else would end a hung inspector
    from relevo.daemon.config import host_check_process

    host_check_process.serve(to_reader)
