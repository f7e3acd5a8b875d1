"""An in-memory BGP speaker."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from relevo.errors import SpeakerError
from relevo.model.bgp import BgpRoute


class MemorySpeaker:
    """Advertises every route to one neighbour. If ``error`` is set, each call fails with that error."""

    name = "memory"

    def __init__(self) -> None:
        self.present: frozenset[BgpRoute] = frozenset()
        self.error = ""
        self.unparsed_lines: set[str] = set()
        self.touched = asyncio.Event()

    def prepare(self, routes: Collection[BgpRoute]) -> None:
        """Do nothing."""

    async def announce(self, routes: Collection[BgpRoute]) -> None:
        """Store the routes."""
        self._raise_if_failing()
        self.present = frozenset(routes)

    async def routes(self) -> frozenset[BgpRoute]:
        """Return the stored routes."""
        self._raise_if_failing()
        return self.present

    async def exports(self, routes: Collection[BgpRoute]) -> tuple[dict[str, bool], dict[str, tuple[str, ...]]]:
        """Report that the neighbour receives all routes."""
        self._raise_if_failing()
        return {"neighbour": True}, {route.prefix: ("neighbour",) for route in routes}

    async def wait_for_change(self) -> None:
        """Wait until ``touched`` is set."""
        await self.touched.wait()
        self.touched.clear()

    async def close(self) -> None:
        """Do nothing."""

    def _raise_if_failing(self) -> None:
        if self.error:
            raise SpeakerError(self.error)
