"""Gives each socket of adverts a ``FloodGuard``, and turns its findings into a socket filter and a condition.

Routers may share a socket, so a socket is known by the set of their names. Effects need a single name, and use the first::

    a flood begins          LimitSenders("VI_1", the senders that are still read), Hold(ADVERTS_FLOOD, "VI_1")
    the senders change      LimitSenders("VI_1", …)
    the flood ends          LimitSenders("VI_1", None), Release(ADVERTS_FLOOD, "VI_1")
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Release
from relevo.model.problems import Kind
from relevo.node.director.effects import Effect, LimitSenders
from relevo.node.director.observation import PacketReceived
from relevo.node.director.router import Router
from relevo.node.flood import SAMPLE, FloodGuard

Socket = frozenset[str]
"""The names of the routers that share a socket."""


class Floods:
    """The guards of a director's sockets."""

    def __init__(self) -> None:
        self.guards: dict[Socket, FloodGuard] = {}

    def take(self, packet: PacketReceived, routers: Mapping[str, Router], now: float, *, useful: bool) -> list[Effect]:
        """Count a packet, and limit the senders of its socket if it is one too many."""
        if packet.envelope is None or not packet.routers:
            return []
        socket, source = packet.routers, packet.envelope.source
        guard = self.guards.get(socket)
        if guard is None:
            adverts_per_s = sum(1 / routers[name].instance.advert_interval_s for name in socket if name in routers)
            guard = self.guards[socket] = FloodGuard(expected_per_s=2 * adverts_per_s)
        was_flooded = guard.limited_to is not None
        # The trusted senders are looked up only in a flood: a socket may have a thousand routers.
        if not guard.take(source, useful=useful, trusted=partial(_trusted_senders, socket, routers), now=now):
            return []
        assert guard.limited_to is not None
        effects: list[Effect] = [LimitSenders(min(socket), guard.limited_to)]
        if not was_flooded:
            senders = ", ".join(guard.limited_to) or "nobody"
            why = f"the last from {source}: listening to {senders} and one in {SAMPLE} packets of others"
            effects.append(Hold(Kind.ADVERTS_FLOOD, min(socket), why))
        return effects

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(guard.deadline for guard in self.guards.values())

    def expire(self, routers: Mapping[str, Router], now: float) -> list[Effect]:
        """Listen to everybody again where a flood has ended, and drop the guards of sockets whose routers are all gone."""
        effects: list[Effect] = []
        for socket, guard in list(self.guards.items()):
            remaining = [name for name in socket if name in routers]
            if not remaining:  # the socket is closed, and its filter is gone with it
                effects += self._drop(socket)
            elif guard.expire(now):
                effects += [LimitSenders(min(remaining), None), Release(Kind.ADVERTS_FLOOD, min(socket))]
        return effects

    def forget(self, router: str) -> list[Effect]:
        """Count anew when a router has opened its socket. A shared socket may still have a filter, which is removed."""
        releases: list[Effect] = []
        for socket in list(self.guards):
            if router in socket:
                releases += self._drop(socket)
        return [LimitSenders(router, None), *releases] if releases else []

    def _drop(self, socket: Socket) -> list[Effect]:
        """Drop the guard of a socket, and end its condition if it was in a flood."""
        guard = self.guards.pop(socket)
        return [] if guard.limited_to is None else [Release(Kind.ADVERTS_FLOOD, min(socket))]


def _trusted_senders(socket: Socket, routers: Mapping[str, Router]) -> set[str]:
    """Return the masters and the unicast peers of the routers of a socket."""
    senders: set[str] = set()
    for name in socket & routers.keys():
        senders.update((routers[name].machine.master_address, *routers[name].instance.unicast_peers))
    return senders
