"""The port of a BGP speaker: it is told routes, and asked what it really tells its neighbours."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Protocol

import msgspec

from relevo.model.bgp import BgpRoute


class Present(msgspec.Struct, frozen=True):
    """What a speaker has: our ``routes``, its ``neighbours`` and whether each is connected, and who is told which prefix."""

    routes: frozenset[BgpRoute] = frozenset()
    neighbours: Mapping[str, bool] = {}
    told: Mapping[str, tuple[str, ...]] = {}


class Speaker(Protocol):
    """A program that speaks BGP. Each call raises ``SpeakerError`` if it does not answer, or refuses."""

    name: str
    odd: set[str]
    """Lines of its answers that are not understood, and left out. The caller collects them by putting an empty set here."""

    def expect(self, routes: Collection[BgpRoute]) -> None:
        """Take the routes that may have to be announced: one that must be prepared need not wait for it."""

    async def announce(self, routes: Collection[BgpRoute]) -> None:
        """Have it announce these routes for us, and no others. Routes of its administrator stay as they are.

        One that does not answer finds them when it is started, if it can.
        """

    async def routes(self) -> frozenset[BgpRoute]:
        """Ask which routes it has for us."""

    async def told(self, routes: Collection[BgpRoute]) -> tuple[dict[str, bool], dict[str, tuple[str, ...]]]:
        """Ask for its neighbours and whether each is connected, and for who is told the prefix of each of these routes."""

    async def changed(self) -> None:
        """Return when somebody else may have changed what is announced: it is time to look, not to wait for the next look."""

    async def close(self) -> None:
        """End the connection; the routes stay."""
