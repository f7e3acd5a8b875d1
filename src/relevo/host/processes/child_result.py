"""Runs a function in a child process, so that its imports, its memory and a crash do not affect the caller."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from typing import Final

from relevo.errors import RelevoError
from relevo.fsm.tracebacks import describe_exception
from relevo.host.processes.fork import fork_connected, kill_and_reap

TIMEOUT_S: Final = 30.0
_DONE: Final = "\0"
_FAILED: Final = "\1"
"""One of these terminates the child's reply. If both are missing, the process has died."""


async def result_of_child(work: Callable[[], str], name: str, activity: str, error_type: type[RelevoError]) -> str:
    """Return the result of ``work``. Raise ``error_type``, with a text about the ``activity``, if the process ``name`` fails."""
    with error_type.wrapping(f"cannot start the process for {activity}"):
        pid, sock = fork_connected(lambda parent: parent.sendall(_reply(work).encode()), name)
    sock.setblocking(False)
    reply = bytearray()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while chunk := await asyncio.get_running_loop().sock_recv(sock, 1 << 16):
                reply += chunk
    except TimeoutError:
        raise error_type(f"{activity} timed out after {TIMEOUT_S:g} s") from None
    finally:
        kill_and_reap(pid, sock)
    text = reply.decode(errors="replace")
    if text.endswith(_FAILED):
        raise error_type(f"{activity} failed: {text.removesuffix(_FAILED)}")
    if not text.endswith(_DONE):
        raise error_type(f"the process that was {activity} died")
    return text.removesuffix(_DONE)


def _reply(work: Callable[[], str]) -> str:
    try:
        return work() + _DONE
    except Exception as error:  # the standard error of a daemon may lead nowhere
        sys.excepthook(*sys.exc_info())
        return describe_exception(error) + _FAILED
