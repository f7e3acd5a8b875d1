"""A child process that may outlive the daemon. asyncio kills its own child processes when the event loop is closed."""

from __future__ import annotations

import asyncio
import os
import subprocess
from typing import Any, Final

from relevo.host import libc

POLL_INTERVAL_S: Final = 0.05
"""Interval at which the process is polled if the kernel has no pidfd_open(2)."""


class IndependentProcess:
    """Has the ``pid`` and ``wait`` of ``asyncio.subprocess.Process``."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self.pid = process.pid

    @classmethod
    async def spawn(cls, *argv: bytes, **options: Any) -> IndependentProcess:
        """Start a program, with the arguments of ``asyncio.create_subprocess_exec``."""
        return cls(subprocess.Popen(argv, **options))

    def terminate(self) -> None:
        """Send SIGTERM to this process only."""
        self._process.terminate()

    async def wait(self) -> int:
        while (status := self._process.poll()) is None:
            try:
                descriptor = libc.pidfd_open(self.pid)
            except OSError:
                await asyncio.sleep(POLL_INTERVAL_S)
                continue
            loop, exited = asyncio.get_running_loop(), asyncio.Event()
            loop.add_reader(descriptor, exited.set)
            try:
                await exited.wait()
            finally:
                loop.remove_reader(descriptor)
                os.close(descriptor)
        return status
