"""The HTTP server: uvicorn on sockets that are open already, with limits for clients that dawdle."""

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
"""Seconds that the head of a request may take; the first one has them from when its connection is there, by TLS too."""
KEPT_S: Final = 75
"""Seconds that a connection without a request stays open."""
MAX_CLIENTS: Final = 4096
"""Connections to each group of sockets; from this number on, a request is told to come back later (503)."""
MAX_HEAD: Final = 16_384
"""Longest head of a request in bytes."""
LEAVE_S: Final = 1
"""Seconds that answers may take after a stop."""


class _Protocol(H11Protocol):
    """One connection. Who opens one and asks for nothing is disconnected: uvicorn waits for ever for the first request.

    ``cycle`` is uvicorn's: the request that is being answered, ``None`` before the first one.
    """

    _patience: asyncio.TimerHandle | None = None

    def connection_made(self, transport: Any) -> None:
        """Begin to wait for a request."""
        super().connection_made(transport)
        self._patience = self.loop.call_later(REQUEST_S, self.transport.abort)

    def data_received(self, data: bytes) -> None:
        """Take a part of a request; a head that has begun must end in time."""
        super().data_received(data)
        if self.cycle is not None and not self.cycle.response_complete:
            self._stop_waiting()
        elif self._patience is None:
            self._patience = self.loop.call_later(REQUEST_S, self.transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop waiting."""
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
        """Capture none."""
        yield


class Serving:
    """Serves ``groups``: sockets with the guard that stands before them, and the certificate that they show."""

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
            config.load()  # sets ``ssl`` too, by names of files, of which it has none
            config.ssl = context
            self._servers.append((_Server(config), list(sockets)))

    async def run(self) -> None:
        """Serve until ``stop``."""
        await asyncio.gather(*(server.serve(sockets) for server, sockets in self._servers))

    def stop(self) -> None:
        """End, after the answers that are being sent. Streams, which have no end, are cut off after ``LEAVE_S``."""
        logging.getLogger("uvicorn.error").disabled = True  # it calls each stream that is cut off an error
        for server, _ in self._servers:
            server.should_exit = True
