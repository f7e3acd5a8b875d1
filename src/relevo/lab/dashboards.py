"""Makes the directors' dashboards reachable from the local host, as a browser cannot connect into their namespaces."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from functools import partial
from pathlib import Path
from typing import Final

from relevo.lab.backends import LOCALHOST, Backend
from relevo.lab.topology import Host
from relevo.model.web import DEFAULT_PORT

READ_SIZE: Final = 1 << 16
START_TIMEOUT_S: Final = 10.0
"""Seconds for which a browser's connection waits for a director that is still starting."""


def web_block(backend: Backend, director: Host, token_file: Path) -> str:
    """Return the ``web`` block for a director. It listens on an address that only the director's own host can reach."""
    return f'\nweb {{\n    listen {_address(backend, director)}\n    write_token "{token_file}"\n}}\n'


def _address(backend: Backend, director: Host) -> str:
    return director.address if backend.name == "loopback" else LOCALHOST


class Dashboards:
    """Relays connections from local ports to the directors. ``addresses`` maps each director's name to its dashboard URL."""

    def __init__(self, backend: Backend, directors: list[Host]) -> None:
        self._backend = backend
        self.addresses: dict[str, str] = {}
        self._listeners: list[tuple[socket.socket, Host]] = []
        for director in directors:
            listener = self._listen()
            self._listeners.append((listener, director))
            self.addresses[director.name] = f"http://{LOCALHOST}:{listener.getsockname()[1]}/"
        threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True, name="dashboards").start()

    @staticmethod
    def _listen() -> socket.socket:
        """Listen on the first free port, starting at the default port."""
        for port in range(DEFAULT_PORT, DEFAULT_PORT + 100):
            try:
                return socket.create_server((LOCALHOST, port))
            except OSError:
                continue
        return socket.create_server((LOCALHOST, 0))

    async def _serve(self) -> None:
        for listener, director in self._listeners:
            await asyncio.start_server(partial(self._relay, director), sock=listener)
        await asyncio.Event().wait()

    async def _relay(self, director: Host, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            other_reader, other_writer = await asyncio.open_connection(sock=await self._connect(director))
            await asyncio.gather(_copy(reader, other_writer), _copy(other_reader, writer))
        except OSError:
            pass
        finally:
            writer.close()

    async def _connect(self, director: Host) -> socket.socket:
        """Connect to a director's dashboard, which may still be starting; raise ``OSError`` on timeout."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while True:
            with self._backend.inside(director):  # the socket stays in the namespace after this thread leaves it
                sock = socket.socket()
            sock.setblocking(False)
            try:
                await asyncio.get_running_loop().sock_connect(sock, (_address(self._backend, director), DEFAULT_PORT))
                return sock
            except OSError:
                sock.close()
                if time.monotonic() > deadline:
                    raise
            await asyncio.sleep(0.1)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(READ_SIZE):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()
