"""The control socket. It serves clients for as long as any other component runs."""

from __future__ import annotations

import asyncio
from typing import Any

from relevo.api.schema import Request
from relevo.api.server import ControlServer
from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Component, Daemon
from relevo.daemon.control.request_handlers import execute_peer_command, handle
from relevo.errors import NoResponse
from relevo.host.files.run_dir import SOCKET_NAME
from relevo.node.cluster.command_exchange import CommandReceived


class ControlComponent(Component):
    """Dispatches requests. During startup they wait, because there is no data plane or worker yet."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._server = ControlServer(daemon.options.runtime / SOCKET_NAME, self._handle, self.report)
        self._started = asyncio.Event()

    async def open(self) -> None:
        """Raise ``HostError`` if another daemon is listening on the socket."""
        await self._server.open()

    def start(self) -> None:
        self._started.set()  # waiting requests resume after all components have started: nothing is awaited in between

    def receive(self, event: object) -> None:
        if isinstance(event, CommandReceived):
            self.daemon.start_task(execute_peer_command(self.daemon, event), "cluster command")

    async def _handle(self, request: Request) -> Any:
        if not await is_set_within(self._started, request.response_timeout_s / 2):  # the other half is for the response
            raise NoResponse("the daemon is still starting and has not executed the request", hint="try again")
        return await handle(self.daemon, request)

    async def shutdown(self) -> None:
        await self._server.close()
