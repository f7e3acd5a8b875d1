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

from relevo.web.middleware import Guard

REQUEST_S: Final = 10.0
"""Timeout for receiving the request headers. For the first request, it starts when the connection (and TLS) is established."""
KEPT_S: Final = 75
"""Keep-alive timeout for an idle connection, in seconds."""
MAX_CLIENTS: Final = 4096
"""Maximum connections per socket group. At this limit, requests receive status 503."""
MAX_HEAD: Final = 16_384
"""Maximum size of the request line and headers, in bytes."""
LEAVE_S: Final = 1
"""Seconds that responses in progress may take during shutdown."""


class _Protocol(H11Protocol):
    """One connection, with a timeout for the request headers. uvicorn itself waits indefinitely for the first request.

    ``cycle`` is uvicorn's attribute for the current request. It is ``None`` before the first one.
    """

    _patience: asyncio.TimerHandle | None = None

    def connection_made(self, transport: Any) -> None:
        """Start the timeout for the first request."""
        super().connection_made(transport)
        self._patience = self.loop.call_later(REQUEST_S, self.transport.abort)

    def data_received(self, data: bytes) -> None:
        """Process received data. Once the headers of a request have begun, they must be complete within the timeout."""
        super().data_received(data)
        if self.cycle is not None and not self.cycle.response_complete:
            self._stop_waiting()
        elif self._patience is None:
            self._patience = self.loop.call_later(REQUEST_S, self.transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the timeout."""
        self._stop_waiting()
        super().connection_lost(exc)

    def _stop_waiting(self) -> None:
        if self._patience is not None:
            self._patience.cancel()
            self._patience = None


class _Server(Server):
    """A server that leaves signals to the supervisor."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Install no signal handlers."""
        yield


class Serving:
    """Serves ``groups``, each of which has its sockets, its access control middleware and its TLS context."""

    def __init__(self, groups: Sequence[tuple[Sequence[socket.socket], Guard, ssl.SSLContext | None]]) -> None:
        self._servers: list[tuple[Server, list[socket.socket]]] = []
        for sockets, guard, context in groups:
            if not sockets:
                continue
            config = Config(
                guard,
                http=_Protocol,
                ws="none",
                lifespan="off",
                loop="asyncio",
                log_config=None,
                access_log=False,
                proxy_headers=False,
                server_header=False,
                limit_concurrency=MAX_CLIENTS,
                timeout_keep_alive=KEPT_S,
                timeout_graceful_shutdown=LEAVE_S,
                h11_max_incomplete_event_size=MAX_HEAD,
            )
            config.load()  # this resets ``ssl`` from certificate file names, which are not set here
            config.ssl = context
            self._servers.append((_Server(config), list(sockets)))

    async def run(self) -> None:
        """Serve until ``stop``."""
        await asyncio.gather(*(server.serve(sockets) for server, sockets in self._servers))

    def stop(self) -> None:
        """Stop after the responses in progress are sent. Streams never finish, and are closed after ``LEAVE_S``."""
        logging.getLogger("uvicorn.error").disabled = True  # uvicorn logs an error for each stream that it closes
        for server, _ in self._servers:
            server.should_exit = True
