"""The HTTP server: uvicorn on sockets that are already open, with timeouts for slow clients."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Iterator, Sequence
from typing import Any, Final

from uvicorn import Config, Server
from uvicorn.protocols.http.h11_impl import H11Protocol

from relevo.web.middleware import AccessMiddleware

HEADER_TIMEOUT_S: Final = 10.0
"""Timeout for receiving the request headers. For the first request, it starts when the connection (and TLS) is established."""
KEEP_ALIVE_S: Final = 75
"""Keep-alive timeout for an idle connection, in seconds."""
MAX_CLIENTS: Final = 4096
"""Maximum connections per socket group. At this limit, requests receive status 503."""
MAX_HEADER_BYTES: Final = 16_384
"""Maximum size of the request line and headers, in bytes."""
SHUTDOWN_TIMEOUT_S: Final = 1
"""Seconds that responses in progress may take during shutdown."""


class _Protocol(H11Protocol):
    """One connection, with a timeout for the request headers. uvicorn itself waits indefinitely for the first request.

    ``cycle`` is uvicorn's attribute for the current request. It is ``None`` before the first one.
    """

    _timeout: asyncio.TimerHandle | None = None

    def connection_made(self, transport: Any) -> None:
        """Start the timeout for the first request."""
        super().connection_made(transport)
        self._timeout = self.loop.call_later(HEADER_TIMEOUT_S, self.transport.abort)

    def data_received(self, data: bytes) -> None:
        """Process received data. Once the headers of a request have begun, they must be complete within the timeout."""
        super().data_received(data)
        if self.cycle is not None and not self.cycle.response_complete:
            self._cancel_timeout()
        elif self._timeout is None:
            self._timeout = self.loop.call_later(HEADER_TIMEOUT_S, self.transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._cancel_timeout()
        super().connection_lost(exc)

    def _cancel_timeout(self) -> None:
        if self._timeout is not None:
            self._timeout.cancel()
            self._timeout = None


class _Server(Server):
    """A server that leaves signals to the supervisor."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class HttpServer:
    """Serves ``groups``, each of which has its sockets, its access control middleware and its TLS context."""

    def __init__(self, groups: Sequence[tuple[Sequence[socket.socket], AccessMiddleware, ssl.SSLContext | None]]) -> None:
        self._servers: list[tuple[Server, list[socket.socket]]] = []
        self._stopping = asyncio.Event()
        for sockets, app, context in groups:
            if not sockets:
                continue
            config = Config(
                app,
                http=_Protocol,
                ws="none",
                lifespan="off",
                loop="asyncio",
                log_config=None,
                access_log=False,
                proxy_headers=False,
                server_header=False,
                limit_concurrency=MAX_CLIENTS,
                timeout_keep_alive=KEEP_ALIVE_S,
                timeout_graceful_shutdown=SHUTDOWN_TIMEOUT_S,
                h11_max_incomplete_event_size=MAX_HEADER_BYTES,
            )
            config.load()  # this resets ``ssl`` from certificate file names, which are not set here
            config.ssl = context
            self._servers.append((_Server(config), list(sockets)))

    async def run(self) -> None:
        """Serve until ``stop``."""
        await asyncio.gather(*(server.serve(sockets) for server, sockets in self._servers))
        if not self._servers:  # no socket could be opened; an exit would be reported as a crash
            await self._stopping.wait()

    def stop(self) -> None:
        """Stop after the responses in progress are sent. Streams never finish, and are closed after ``SHUTDOWN_TIMEOUT_S``."""
        logging.getLogger("uvicorn.error").disabled = True  # uvicorn logs an error for each stream that it closes
        self._stopping.set()
        for server, _ in self._servers:
            server.should_exit = True
