"""The control socket: clients are answered while anything else runs."""

from __future__ import annotations

import asyncio
from typing import Any

from relevo.api.schema import Request, limit_s
from relevo.api.server import ControlServer
from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Daemon, Part
from relevo.daemon.control.requests import handle
from relevo.errors import NoAnswer
from relevo.host.files.run_dir import SOCKET_NAME


class ControlPart(Part):
    """Passes requests on. Those that come while the daemon starts wait for that: it has no plane and no workers yet."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._server = ControlServer(daemon.options.runtime / SOCKET_NAME, self._handle)
        self._started = asyncio.Event()

    async def open(self) -> None:
        """Open the socket; ``HostError`` if another daemon listens there."""
        await self._server.open()

    def start(self) -> None:
        self._started.set()  # those who wait go on when the other parts have started too: nothing is awaited in between

    async def _handle(self, request: Request) -> Any:
        if not await is_set_within(self._started, limit_s(request) / 2):  # the other half of the time is for the answer
            raise NoAnswer("the daemon is starting, and has done nothing for this request", hint="ask again")
        return await handle(self.daemon, request)

    async def end(self) -> None:
        await self._server.close()
