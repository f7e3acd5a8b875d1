"""The web process's interface to the daemon, and its cache of the daemon's state.

    browsers, scripts ─▶ cache ── Status, at most once a second ──▶ daemon

Pages and the API share one ``SnapshotCache``, and scrapes another, so the load on the daemon does not grow with the number of
clients. ``event_cache`` does the same for events.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final, Protocol, TypeVar

import msgspec

from relevo.api import schema
from relevo.api.schema import RESPONSE_TYPES, Request, _Request
from relevo.observe.snapshot import Snapshot
from relevo.web.snapshot_cache import CachedSnapshot

A = TypeVar("A")

MAX_AGE_S: Final = 1.0
"""Maximum age of the cached snapshot. A cache queries the daemon at most once a second, regardless of the number of clients."""
MAX_REUSE_AGE_S: Final = 0.5
"""Maximum age of a snapshot that the daemon may reuse from another request. It equals the pause between two collections."""


class Daemon(Protocol):
    """The daemon's API, as used by the web process."""

    async def request(self, request: Request) -> bytes:
        """Return the response as JSON; ``ControlError`` with the reason if the daemon rejects the request or does not respond."""


async def send_request(daemon: Daemon, request: _Request[A]) -> A:
    """Send a request and return the decoded response."""
    response: A = msgspec.json.decode(await daemon.request(request), type=RESPONSE_TYPES[type(request)])  # type: ignore[arg-type]
    return response


class SnapshotCache:
    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._cached = CachedSnapshot(b"")
        self._fetched_at = -MAX_AGE_S
        self._lock = asyncio.Lock()
        self.name = ""  # the router_id of the node; empty until the first call of ``snapshot``

    async def get(self) -> CachedSnapshot:
        """Return the cached state, and fetch it again if it has expired."""
        async with self._lock:  # concurrent clients share one fetch
            if time.monotonic() - self._fetched_at >= MAX_AGE_S:
                self._cached = CachedSnapshot(await self._daemon.request(schema.Status(age_s=MAX_REUSE_AGE_S)))
                self._fetched_at = time.monotonic()
        return self._cached

    async def raw(self) -> bytes:
        return (await self.get()).raw

    async def snapshot(self) -> Snapshot:
        snapshot = (await self.get()).snapshot
        self.name = snapshot.router_id
        return snapshot
