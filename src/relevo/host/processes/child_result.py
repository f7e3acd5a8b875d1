"""Runs a function in a child process, so that its imports, its memory and a crash do not affect the caller."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from relevo.errors import RelevoError
from relevo.host.processes.fork import fork_connected, kill_and_reap

TIMEOUT_S: Final = 30.0
_DONE: Final = "\0"
"""Terminates the child's reply. If it is missing, the process has died."""


async def result_of_child(work: Callable[[], str], name: str, activity: str, error_type: type[RelevoError]) -> str:
    """Return the result of ``work``. Raise ``error_type``, with a text about the ``activity``, if the process ``name`` fails."""
    with error_type.wrapping(f"cannot start the process for {activity}"):
        pid, sock = fork_connected(lambda parent: parent.sendall((work() + _DONE).encode()), name)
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
    if not text.endswith(_DONE):
        raise error_type(f"the process that was {activity} died")
    return text.removesuffix(_DONE)
