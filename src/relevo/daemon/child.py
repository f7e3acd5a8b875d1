"""A forked child of the supervisor, and the channel to it. When to start or replace a child is up to its owner.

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
    """Forks a child that runs ``body`` with its end of the channel; ``OSError`` if the fork fails.

    ``says`` is the type of the messages that the child may send, ``inherits`` the descriptors that it keeps besides the channel.
    """

    def __init__(self, body: Callable[[socket.socket], None], title: str, says: Any, inherits: Iterable[int] = ()) -> None:
        self.pid, ours = fork_connected(body, title, inherits)
        self.channel: AsyncChannel[Any] = AsyncChannel(ours, says)
        self.questions: Questions[Any] = Questions()
        self.started = time.monotonic()
        self.ended = asyncio.Event()  # set by the owner, who waits by ``end_of``

    async def listen(self, take: Callable[[Any], None], complain: Callable[[str], None]) -> None:
        """Deliver answers to ``questions`` and other messages to ``take`` until the child ends. An invalid message kills it."""
        await self.channel.open()
        try:
            async for message in self.channel.messages():
                if isinstance(message, Answer):
                    self.questions.answer(message.number, message)
                else:
                    take(message)
        except Unreadable as error:
            complain(f"a message that is none ({error}): killed")
            self.kill()
        self.channel.close()
        self.questions.answer_all(None)

    def kill(self) -> None:
        """Send SIGKILL."""
        kill(self.pid)


async def end_of(pid: int) -> int:
    """Wait for the end of a child; return its exit status, negative for a signal.

    The end of the channel is no proof: a thread of the child may still wait for a name server or a disk. Nor is SIGCHLD used: it
    comes for every script too, and a burst would fill the socket by which Python passes signals on, so that SIGTERM is lost.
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
