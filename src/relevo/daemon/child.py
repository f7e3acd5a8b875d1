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

from relevo.daemon.channel import AsyncChannel, Questions
from relevo.daemon.messages import Answer
from relevo.host.processes.fork import fork_connected, kill
from relevo.wire.framing import Unreadable


class Process:
    """Forks a child that runs ``body`` with its end of the channel. Raises ``OSError`` if the fork fails.

    ``says`` is the type of the messages that the child may send. ``inherits`` lists the other descriptors that it keeps.
    """

    def __init__(self, body: Callable[[socket.socket], None], title: str, says: Any, inherits: Iterable[int] = ()) -> None:
        self.pid, ours = fork_connected(body, title, inherits)
        self.channel: AsyncChannel[Any] = AsyncChannel(ours, says)
        self.questions: Questions[Any] = Questions()
        self.started = time.monotonic()
        self.ended = asyncio.Event()  # set by the owner, which waits with ``end_of``

    async def listen(self, take: Callable[[Any], None], complain: Callable[[str], None]) -> None:
        """Deliver responses to ``questions`` and other messages to ``take`` until the child exits. An invalid one kills it."""
        await self.channel.open()
        try:
            async for message in self.channel.messages():
                if isinstance(message, Answer):
                    self.questions.answer(message.number, message)
                else:
                    take(message)
        except Unreadable as error:
            complain(f"killed after sending an invalid message ({error})")
            self.kill()
        self.channel.close()
        self.questions.answer_all(None)

    def kill(self) -> None:
        """Send SIGKILL."""
        kill(self.pid)


async def end_of(pid: int) -> int:
    """Wait for a child to exit. Return its exit status, or the negated signal number.

    A closed channel is not enough: a thread of the child may still be waiting for a name server or a disk. SIGCHLD is not used
    either: every script raises it too, and a burst would fill Python's signal wakeup socket, so that SIGTERM would be lost.
    """
    descriptor = os.pidfd_open(pid)
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    loop.add_reader(descriptor, ended.set)
    try:
        await ended.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)
    _, status = os.waitpid(pid, 0)
    return os.waitstatus_to_exitcode(status)
