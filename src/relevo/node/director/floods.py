"""Gives each socket of adverts a ``FloodGuard``, and turns its findings into a socket filter and a condition.

Routers may share a socket. The first of their names stands for it, in ``LimitSenders`` and as the subject of the condition.
"""

from __future__ import annotations

from collections.abc import Mapping

from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Release
from relevo.model.problems import Kind
from relevo.node.director.effects import Effect, LimitSenders
from relevo.node.director.observation import PacketReceived
from relevo.node.director.router import Router
from relevo.node.flood import SAMPLE, FloodGuard


class Floods:
    """The guards of a director's sockets, by the routers that share each."""

    def __init__(self) -> None:
        self.guards: dict[frozenset[str], FloodGuard] = {}

    def take(self, packet: PacketReceived, routers: Mapping[str, Router], now: float, *, useful: bool) -> list[Effect]:
        """Count a packet, and limit the senders of its socket if it is one too many."""
        if packet.envelope is None or not packet.routers:
            return []

        def of_socket() -> list[Router]:  # looked up when it matters: a socket may have a thousand routers, and hear all of them
            return [routers[name] for name in packet.routers if name in routers]

        def trusted() -> set[str]:
            return {
                sender for router in of_socket() for sender in (router.machine.master_address, *router.instance.unicast_peers)
            }

        guard = self.guards.get(packet.routers)
        if guard is None:
            expected_per_s = 2 * sum(1 / router.instance.advert_interval_s for router in of_socket())
            guard = self.guards[packet.routers] = FloodGuard(expected_per_s)
        begins = guard.limited_to is None
        if not guard.take(packet.envelope.source, useful=useful, trusted=trusted, now=now):
            return []
        assert guard.limited_to is not None
        first = min(packet.routers)
        if not begins:
            return [LimitSenders(first, guard.limited_to)]
        what = f"the last from {packet.envelope.source}"
        only = f"{', '.join(guard.limited_to) or 'nobody'} and one in {SAMPLE} packets of others"
        return [LimitSenders(first, guard.limited_to), Hold(Kind.ADVERTS_FLOOD, first, f"{what}: listening to {only}")]

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(guard.deadline for guard in self.guards.values())

    def expire(self, routers: Mapping[str, Router], now: float) -> list[Effect]:
        """Listen to everybody again where a flood has ended."""
        effects: list[Effect] = []
        for names, guard in list(self.guards.items()):
            left = sorted(name for name in names if name in routers)
            if guard.expire(now):
                effects += [LimitSenders(left[0], None)] if left else []
                effects.append(Release(Kind.ADVERTS_FLOOD, min(names)))
            if not left:  # their socket is closed, and its filter gone with it
                effects += [Release(Kind.ADVERTS_FLOOD, min(names))] if guard.limited_to is not None else []
                del self.guards[names]
        return effects

    def forget(self, router: str) -> list[Effect]:
        """Begin to count anew at a socket that has been opened: one that routers share may still have its filter."""
        shared = {names: self.guards.pop(names) for names in list(self.guards) if router in names}
        ended = [Release(Kind.ADVERTS_FLOOD, min(names)) for names, guard in shared.items() if guard.limited_to is not None]
        return [LimitSenders(router, None), *ended] if ended else []
