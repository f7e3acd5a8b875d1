"""The interface of a BGP speaker: it announces routes, and reports which routes it actually exports to its neighbours."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Protocol

import msgspec

from relevo.model.bgp import BgpRoute


class SpeakerState(msgspec.Struct, frozen=True):
    """A speaker's state: our ``routes``, its ``neighbours`` with their session state, and the neighbours that get each prefix."""

    routes: frozenset[BgpRoute] = frozenset()
    neighbours: Mapping[str, bool] = {}
    exported_to: Mapping[str, tuple[str, ...]] = {}


class Speaker(Protocol):
    """A routing daemon. Each call raises ``SpeakerError`` if the daemon does not respond or rejects a command."""

    name: str
    unparsed_lines: set[str]
    """Reply lines that could not be parsed and were ignored. The caller collects them by assigning an empty set."""

    def prepare(self, routes: Collection[BgpRoute]) -> None:
        """Declare routes that may be announced later, so that the speaker can then announce them without delay."""

    async def announce(self, routes: Collection[BgpRoute]) -> None:
        """Announce exactly these routes for Relevo. The administrator's routes are not changed.

        If the daemon is not running, it picks the routes up when it starts, where that is possible.
        """

    async def routes(self) -> frozenset[BgpRoute]:
        """Return Relevo's routes that the daemon currently has."""

    async def exports(self, routes: Collection[BgpRoute]) -> tuple[dict[str, bool], dict[str, tuple[str, ...]]]:
        """Return whether each neighbour is connected, and the neighbours to which each of these routes is exported."""

    async def wait_for_change(self) -> None:
        """Wait until another program may have changed the routes, so that the caller can reconcile before its next poll."""

    async def close(self) -> None:
        """Close the connection. The routes stay."""
