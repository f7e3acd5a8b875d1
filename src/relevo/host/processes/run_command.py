"""Runs one command: as a given user, in its own session, with a timeout. No shell parses its arguments.

    run_command                returns how the command ended
    run_with_last_line         also returns the last line that it printed
    run_for_error              returns why it failed, and logs the last line of its standard error
    run_for_output             returns its standard output
    start, terminate_session   start and stop a long-running command

``resolve_script`` finds the program and the user. The callers decide which commands run, how many at once, and what a failure
means. The output of a script may contain secrets, so it is written only to the log, and is never part of a reason.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import errno
import os
import re
import signal
import socket
import sys
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from relevo.errors import HostError
from relevo.fsm.events import Log
from relevo.fsm.reporting import Reporter
from relevo.host import libc
from relevo.host.processes import privileges
from relevo.host.processes.resolve_script import FILE_REDIRECTION, SOCKET_REDIRECTION, Command, Identity, needs_shell
from relevo.non_utf8 import decode_lossless, encode_lossless, escape_line

KILL_AFTER_S: Final = 2.0
"""Seconds between SIGTERM and SIGKILL, as in keepalived."""
EXIT_GRACE_S: Final = 0.05
"""Grace period in which the event loop can detect that a command has already exited."""
MAX_OUTPUT_BYTES: Final = 4 << 20
SHELL: Final = "/bin/sh"


class Outcome(enum.StrEnum):
    EXITED = "exited"
    SIGNALLED = "signalled"
    TIMED_OUT = "timed_out"
    NOT_STARTED = "not_started"


class CommandResult(msgspec.Struct, frozen=True):
    """The result of a command. ``reason`` describes it, and is empty for exit status 0.

    ``number`` is the exit status for EXITED, the signal for SIGNALLED, the errno (if any) for NOT_STARTED, and otherwise 0.
    """

    outcome: Outcome
    number: int = 0
    reason: str = ""

    @property
    def succeeded(self) -> bool:
        return self.outcome is Outcome.EXITED and self.number == 0


async def run_command(
    argv: Sequence[str],
    *,
    timeout_s: float,
    identity: Identity | None = None,
    file: str = "",
    starting: asyncio.Semaphore | None = None,
    stdout: int = asyncio.subprocess.DEVNULL,
    stderr: int = asyncio.subprocess.DEVNULL,
) -> CommandResult:
    """Run ``argv`` to completion; ``argv[0]`` is the path of the program, unless ``file`` is set. Arguments are passed unchanged.

    Input and output are /dev/null. After ``timeout_s`` seconds, or when the caller is cancelled, the session receives SIGTERM and
    then SIGKILL. If the command exits in time, its background processes keep running. ``starting`` limits concurrent starts.
    """
    if target := re.fullmatch(SOCKET_REDIRECTION, argv[0]):
        protocol, host, port = target.groups()
        return await _connect_once(protocol, host, port, timeout_s)
    if argv[0].startswith(FILE_REDIRECTION):
        return _open_once(argv[0].removeprefix(FILE_REDIRECTION).strip())
    try:
        async with starting or contextlib.nullcontext():
            process = await start(argv, identity, file=file, stdout=stdout, stderr=stderr)
    except HostError as error:
        return not_started(str(error), getattr(error.__cause__, "errno", None) or 0)
    return await _wait(process, timeout_s)


async def run_with_last_line(command: Command, timeout_s: float, starting: asyncio.Semaphore) -> tuple[CommandResult, str]:
    """Run a command; return its result and the last line of its standard output and standard error, escaped and truncated."""
    try:
        tail = OutputTail()
    except OSError as error:
        return not_started(error.strerror or str(error), error.errno or 0), ""
    try:
        pipe = tail.write_end
        result = await run_command(
            command.argv,
            timeout_s=timeout_s,
            identity=command.identity,
            file=command.file,
            starting=starting,
            stdout=pipe,
            stderr=pipe,
        )
    finally:
        line = await tail.close()
    return result, line


async def run_for_error(command: Command, timeout_s: float, report: Reporter) -> str:
    """Run a command; return the failure reason, or an empty string on success. A failure logs the last line of standard error."""
    try:
        stderr_tail = OutputTail()
    except OSError as error:
        return not_started(error.strerror or str(error)).reason
    try:
        result = await run_command(
            command.argv, timeout_s=timeout_s, identity=command.identity, file=command.file, stderr=stderr_tail.write_end
        )
    finally:
        line = await stderr_tail.close()
    if line and not result.succeeded:
        report(Log(f"Last output of script {command.argv[0]}: {line}"))
    return result.reason


async def run_for_output(command: Command, timeout_s: float) -> bytes:
    """Run a command and return what it writes to its standard output; ``HostError`` if it fails, or writes too much."""
    try:
        process = await start(command.argv, command.identity, file=command.file, stdout=asyncio.subprocess.PIPE)
    except HostError as error:
        raise HostError(not_started(str(error)).reason) from error
    assert process.stdout is not None
    output = b""
    try:
        async with asyncio.timeout(timeout_s):
            while (piece := await process.stdout.read(1 << 16)) and len(output) <= MAX_OUTPUT_BYTES:
                output += piece
            if len(output) > MAX_OUTPUT_BYTES:
                raise HostError(f"the output exceeds {MAX_OUTPUT_BYTES >> 20} MB")
            status = await process.wait()
    except TimeoutError:
        raise HostError(f"timed out after {timeout_s:g} s and was killed") from None
    finally:
        # Also kill background children, which would otherwise accumulate with each run.
        await asyncio.shield(terminate_session(process))
    if status:
        raise HostError(f"killed by signal {-status}" if status < 0 else f"exited with status {status}")
    return output


def not_started(reason: str, number: int = 0) -> CommandResult:
    return CommandResult(Outcome.NOT_STARTED, number, f"not run: {reason}")


def use_pidfd_watcher() -> None:
    """Make the running loop wait for children with pidfds instead of one thread each (the default from Python 3.12).

    The threads remain if this build of Python or the kernel has no pidfd_open(2).
    """
    if sys.version_info < (3, 12):
        try:
            os.close(os.pidfd_open(os.getpid()))
        except (AttributeError, OSError):
            return
        watcher = asyncio.PidfdChildWatcher()
        watcher.attach_loop(asyncio.get_running_loop())
        asyncio.set_child_watcher(watcher)


# -- starting and stopping ---------------------------------------------------------------------------------------------


async def start(
    argv: Sequence[str],
    identity: Identity | None,
    *,
    file: str = "",
    stdout: int = asyncio.subprocess.DEVNULL,
    stderr: int = asyncio.subprocess.DEVNULL,
) -> asyncio.subprocess.Process:
    """Start a command. Raises ``HostError`` on failure."""
    program = file or argv[0]
    try:
        return await asyncio.create_subprocess_exec(
            *map(encode_lossless, argv),
            executable=encode_lossless(program),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,  # also a new process group, through which ``terminate_session`` reaches its children
            **credentials(identity),
        )
    except (OSError, ValueError) as error:  # ValueError: an argument has a NUL byte
        number = getattr(error, "errno", 0)
        # Try execve(2) first: the kernel checks the permissions, and may have an interpreter for the file.
        if number == errno.ENOEXEC and program != SHELL and needs_shell(program):
            return await start((SHELL, "--", program, *argv[1:]), identity, stdout=stdout, stderr=stderr)
        if identity is not None and number == errno.EPERM and not _may_change_groups():
            reason = f"cannot switch to user {identity.uid}: the daemon needs CAP_SETGID and CAP_SETUID"
            raise HostError(reason) from error
        raise HostError(getattr(error, "strerror", None) or str(error)) from error


def credentials(identity: Identity | None) -> dict[str, Any]:
    """Return the arguments with which asyncio starts a process as ``identity``.

    A container may not be permitted to change users, and does not need to for scripts that run as the daemon's user.
    ``extra_groups`` would require the capability even if nothing changes (setgroups(2)).
    """
    if identity is None or (identity.uid == os.geteuid() and identity.gid == os.getegid() and not _may_change_groups()):
        return {}
    return {"user": identity.uid, "group": identity.gid, "extra_groups": list(identity.groups)}


def _may_change_groups() -> bool:
    return bool(libc.effective_capabilities() >> privileges.CAP_SETGID & 1)


async def _wait(process: asyncio.subprocess.Process, timeout_s: float) -> CommandResult:
    try:
        status = await _status(process, timeout_s)
    except asyncio.CancelledError:
        await asyncio.shield(terminate_session(process))  # a second cancellation must not leave the command running
        raise
    if status is None:
        kill_result = "and was killed" if await terminate_session(process) else "but was not killed: the daemon needs CAP_KILL"
        return CommandResult(Outcome.TIMED_OUT, reason=f"timed out after {timeout_s:g} s {kill_result}")
    if status < 0:
        return CommandResult(Outcome.SIGNALLED, -status, f"killed by signal {-status}")
    return CommandResult(Outcome.EXITED, status, f"exited with status {status}" if status else "")


async def _status(process: asyncio.subprocess.Process, timeout_s: float) -> int | None:
    """Return the exit status of a command, or ``None`` if it is still running after the timeout."""
    # Wait twice: if this process was stalled, the timeout fires before the loop has seen that the command exited.
    for wait_s in (timeout_s, EXIT_GRACE_S):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                return await process.wait()
    return None


async def terminate_session(process: asyncio.subprocess.Process) -> bool:
    """Send SIGTERM, then SIGKILL, to a command's process group, even if it has exited; return ``False`` if not permitted."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        try:
            os.killpg(process.pid, number)  # the PID is not reused while the group has members
        except ProcessLookupError:
            break
        except PermissionError:  # the processes belong to another user
            return False
        try:
            async with asyncio.timeout(KILL_AFTER_S):
                await process.wait()
        except TimeoutError:
            continue
    return True


# -- scripts without a program: <FILE and </dev/tcp/HOST/PORT -------------------------------------------------------


def _open_once(path: str) -> CommandResult:
    try:  # without O_NONBLOCK, a FIFO without a writer would block
        os.close(os.open(encode_lossless(path), os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    except (OSError, ValueError) as error:
        return CommandResult(Outcome.EXITED, 1, f"{path}: {getattr(error, 'strerror', None) or error}")
    return CommandResult(Outcome.EXITED)


async def _connect_once(protocol: str, host: str, port: str, timeout_s: float) -> CommandResult:
    """Do what bash does for ``</dev/tcp/HOST/PORT``: try the addresses of the host in turn. The port may be a name."""
    loop, reason = asyncio.get_running_loop(), ""
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    try:
        async with asyncio.timeout(timeout_s):
            for family, *_, address in await _addresses(host, port, kind):
                try:
                    with socket.socket(family, kind) as sock:
                        sock.setblocking(False)
                        await loop.sock_connect(sock, address)
                    return CommandResult(Outcome.EXITED)
                except OSError as error:
                    reason = os.strerror(error.errno or 0)
    except TimeoutError:
        return CommandResult(Outcome.TIMED_OUT, reason=f"{host} port {port}: timed out after {timeout_s:g} s")
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
    return CommandResult(Outcome.EXITED, 1, f"{host} port {port}: {reason}")


async def _addresses(host: str, port: str, kind: int) -> Sequence[tuple[Any, ...]]:
    try:  # numeric addresses need no thread, so they do not queue behind slow DNS lookups
        return socket.getaddrinfo(encode_lossless(host), port, type=kind, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        return await asyncio.get_running_loop().getaddrinfo(encode_lossless(host), port, type=kind)


# -- capturing the last line of the output -----------------------------------------------------------------------------


TAIL_BYTES: Final = 200
_PIPE_SIZE: Final = 1 << 16
"""Capacity of a pipe (pipe(7)): one read empties it."""


class OutputTail:
    """Captures the end of a command's output through a pipe; ``write_end`` is passed to the command.

    A script may start a daemon that inherits the pipe, and that would die of SIGPIPE if the pipe had no reader.
    """

    def __init__(self) -> None:
        self._read_end, self.write_end = os.pipe()
        os.fchmod(self.write_end, 0o666)  # "> /dev/stderr" reopens it as the script's user
        os.set_blocking(self._read_end, False)
        self._kept = b""
        asyncio.get_running_loop().add_reader(self._read_end, self._read)

    async def close(self) -> str:
        """Return the last line, after the command has ended."""
        asyncio.get_running_loop().remove_reader(self._read_end)
        os.close(self.write_end)
        try:
            self._read()  # takes the output that is still in the pipe
            writers_are_gone = self._read()  # the emptied pipe reports its end only if no process has it open for writing
            if not writers_are_gone:
                await self._drain_in_background()
        finally:
            os.close(self._read_end)
        return escape_line(decode_lossless(self._kept).strip().rpartition("\n")[2])

    def _read(self) -> bool:
        """Read the available data; return whether all writers have closed the pipe."""
        try:
            data = os.read(self._read_end, _PIPE_SIZE)
        except BlockingIOError:
            return False
        self._kept = (self._kept + data)[-TAIL_BYTES:]
        return not data

    async def _drain_in_background(self) -> None:
        """Pass the pipe to a detached ``cat``, which discards the output until the last writer exits."""
        os.set_blocking(self._read_end, True)
        devnull = asyncio.subprocess.DEVNULL
        with contextlib.suppress(OSError):  # without a shell, no script can have started a background process
            shell = await asyncio.create_subprocess_exec(
                "/bin/sh",
                "-c",
                # The shell exits at once and orphans cat. A background command gets /dev/null as its standard input (POSIX,
                # "Asynchronous Lists"), so the pipe is passed as descriptor 3.
                "exec 3<&0; cat <&3 &",
                stdin=self._read_end,
                stdout=devnull,
                stderr=devnull,
                start_new_session=True,
            )
            await shell.wait()
