"""A speaker without a network."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from relevo.errors import SpeakerError
from relevo.model.bgp import BgpRoute


class MemorySpeaker:
    """Tells one neighbour everything. ``refuses`` is an error with which it answers."""

    name = "memory"

    def __init__(self) -> None:
        self.present: frozenset[BgpRoute] = frozenset()
        self.refuses = ""
        self.odd: set[str] = set()
        self.touched = asyncio.Event()

    def expect(self, routes: Collection[BgpRoute]) -> None:
        """Prepare nothing."""

    async def announce(self, routes: Collection[BgpRoute]) -> None:
        """Keep the routes."""
        self._answer()
        self.present = frozenset(routes)

    async def routes(self) -> frozenset[BgpRoute]:
        """Return them."""
        self._answer()
        return self.present

    async def told(self, routes: Collection[BgpRoute]) -> tuple[dict[str, bool], dict[str, tuple[str, ...]]]:
        """Say that the neighbour hears all."""
        self._answer()
        return {"neighbour": True}, {route.prefix: ("neighbour",) for route in routes}

    async def changed(self) -> None:
        """Wait for whoever sets ``touched``."""
        await self.touched.wait()
        self.touched.clear()

    async def close(self) -> None:
        """Forget nothing."""

    def _answer(self) -> None:
        if self.refuses:
            raise SpeakerError(self.refuses)
