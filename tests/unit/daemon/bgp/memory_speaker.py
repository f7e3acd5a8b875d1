"""An in-memory BGP speaker."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from relevo.errors import SpeakerError
from relevo.model.bgp import BgpRoute


class MemorySpeaker:
    """Advertises every route to one neighbour. If ``refuses`` is set, each call fails with that error."""

    name = "memory"

    def __init__(self) -> None:
        self.present: frozenset[BgpRoute] = frozenset()
        self.refuses = ""
        self.odd: set[str] = set()
        self.touched = asyncio.Event()

    def expect(self, routes: Collection[BgpRoute]) -> None:
        """Do nothing."""

    async def announce(self, routes: Collection[BgpRoute]) -> None:
        """Store the routes."""
        self._answer()
        self.present = frozenset(routes)

    async def routes(self) -> frozenset[BgpRoute]:
        """Return the stored routes."""
        self._answer()
        return self.present

    async def told(self, routes: Collection[BgpRoute]) -> tuple[dict[str, bool], dict[str, tuple[str, ...]]]:
        """Report that the neighbour receives all routes."""
        self._answer()
        return {"neighbour": True}, {route.prefix: ("neighbour",) for route in routes}

    async def changed(self) -> None:
        """Wait until ``touched`` is set."""
        await self.touched.wait()
        self.touched.clear()

    async def close(self) -> None:
        """Do nothing."""

    def _answer(self) -> None:
        if self.refuses:
            raise SpeakerError(self.refuses)
