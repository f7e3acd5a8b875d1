"""A forked child of the supervisor, and the channel to it. The owner decides when to start or replace it.

The child is forked without exec: it shares the imported modules, and is ready within milliseconds.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable, Iterable
from typing import Any

from relevo.daemon.ipc_channel import AsyncChannel, PendingRequests
from relevo.daemon.ipc_messages import Response
from relevo.host.processes.command_processes import POLL_INTERVAL_S, wait_on_pidfd
from relevo.host.processes.fork import fork_connected, kill
from relevo.wire.ipc_framing import InvalidMessage


class Process:
    """Forks a child that runs ``entry_point`` with its end of the channel. Raises ``OSError`` if the fork fails.

    The child may send messages of ``message_type``. Apart from the channel, it keeps only ``inherited_fds``.
    """

    def __init__(
        self, entry_point: Callable[[socket.socket], None], name: str, message_type: Any, inherited_fds: Iterable[int] = ()
    ) -> None:
        self.pid, ours = fork_connected(entry_point, name, inherited_fds)
        self.channel: AsyncChannel[Any] = AsyncChannel(ours, message_type)
        self.requests: PendingRequests[Any] = PendingRequests()
        self.started = time.monotonic()
        self.ended = asyncio.Event()  # set by the owner, which waits with ``wait_for_exit``

    async def listen(self, on_message: Callable[[Any], None], on_error: Callable[[str, BaseException | str], None]) -> None:
        """Pass responses to ``requests`` and other messages to ``on_message`` until the child exits.

        An invalid message or any other error kills the child, which could no longer be monitored.
        """
        try:
            await self.channel.open()
            async for message in self.channel.messages():
                if isinstance(message, Response):
                    self.requests.resolve(message.number, message)
                else:
                    on_message(message)
        except InvalidMessage as error:
            on_error("killed after sending an invalid message", str(error))
            self.kill()
        except Exception as error:
            on_error("killed because its messages cannot be received", error)
            self.kill()
        self.channel.close()
        self.requests.resolve_all(None)

    def kill(self) -> None:
        kill(self.pid)


async def wait_for_exit(pid: int) -> int:
    """Wait for a child to exit. Return its exit status, or the negated signal number.

    A closed channel is not enough: a thread of the child may still be waiting for a name server or a disk. SIGCHLD is not used
    either: every script raises it too, and a burst would fill Python's signal wakeup socket, so that SIGTERM would be lost.
    """
    await wait_on_pidfd(pid)
    while not (result := os.waitpid(pid, os.WNOHANG))[0]:
        await asyncio.sleep(POLL_INTERVAL_S)
    return os.waitstatus_to_exitcode(result[1])
