"""The web worker's access to the daemon, and its cache of the daemon's state.

    browser, browser, Prometheus, script ─▶ Feed ── Status, once a second at the most ──▶ daemon

All clients share one ``Feed``, so the load on the daemon does not grow with their number. ``news`` does the same for events.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final, Protocol, TypeVar

import msgspec

from relevo.api import schema
from relevo.api.schema import ANSWERS, Request, _Request
from relevo.observe.snapshot import Snapshot
from relevo.web.snapshot_cache import Seen

A = TypeVar("A")

FRESH_S: Final = 1.0
"""Age up to which a snapshot is shown: however many look, the daemon is asked once a second."""
OTHERS_S: Final = 0.5
"""Age up to which the daemon may answer with what it collected for somebody else: it pauses so long between two collections."""


class Daemon(Protocol):
    """The daemon, as a client of its API sees it."""

    async def ask(self, request: Request) -> bytes:
        """Return the answer as JSON; ``ControlError`` with the reason if it refuses, or does not answer."""


async def ask(daemon: Daemon, request: _Request[A]) -> A:
    """Return the answer to a request."""
    answer: A = msgspec.json.decode(await daemon.ask(request), type=ANSWERS[type(request)])  # type: ignore[arg-type]
    return answer


class Feed:
    """The state of the daemon, at most ``FRESH_S`` old."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._seen = Seen(b"")
        self._fetched_at = -FRESH_S
        self._asking = asyncio.Lock()
        self.name = ""  # the router_id of the node; empty until the first call of ``snapshot``

    async def seen(self) -> Seen:
        """Return the cached state, which is fetched again when it is too old."""
        async with self._asking:  # clients that come meanwhile get the same answer
            if time.monotonic() - self._fetched_at >= FRESH_S:
                self._seen = Seen(await self._daemon.ask(schema.Status(age_s=OTHERS_S)))
                self._fetched_at = time.monotonic()
        return self._seen

    async def raw(self) -> bytes:
        return (await self.seen()).raw

    async def snapshot(self) -> Snapshot:
        snapshot = (await self.seen()).snapshot
        self.name = snapshot.router_id
        return snapshot
