"""Extra packets that a master sends when its heartbeats (``fsm.heartbeat``) fail, so that no backup takes over.

A backup that receives neither heartbeats nor adverts may conclude within half a second that its master is dead.

    when                               the master sends     because
    heartbeats fail                    fast adverts         the next regular advert would arrive after the takeover
    a backup receives no heartbeats    gratuitous ARP       its firewall may block adverts too, but not ARP

Both are ordinary packets, which keepalived and the neighbours treat like any other.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import ClassVar, Final

from relevo.fsm import vrrp
from relevo.fsm.base import earliest
from relevo.fsm.vrrp import State
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.garp import GarpScheduler
from relevo.node.vrrp.heartbeat.peers import HeartbeatPeers
from relevo.node.vrrp.inputs import AddressClaimed
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.virtual_routers import VirtualRouters

FAST_DURATION_S: Final = 0.5
"""Duration of fast adverts: until a backup that detected the failure one heartbeat later has also decided."""
FAST_INTERVAL_S: Final = 0.025
"""Seconds between fast adverts. One that arrives is enough."""
MISSING_AFTER_INTERVALS: Final = 1.5
"""Advert intervals after which an advert is missing."""


class FastAdverts:
    """Sends fast adverts and announcements for master routers, and lets backup routers react to an announcement."""

    INPUTS: ClassVar[tuple[type, ...]] = (AddressClaimed,)

    def __init__(
        self, context: VrrpContext, routers: VirtualRouters, announcements: GarpScheduler, peers: HeartbeatPeers
    ) -> None:
        self._context = context
        self._routers = routers
        self._announcements = announcements
        self._peers = peers
        # The routers that send fast adverts; a copy, as they continue if a reload disables heartbeats.
        self._fast_routers: tuple[str, ...] = ()
        self._send_at: float | None = None  # when they send next
        self._fast_until = 0.0
        self._announce_at: float | None = None

    def start(self, now: float) -> None:
        self._fast_routers, self._send_at, self._fast_until = tuple(self._peers.numbers), now, now + FAST_DURATION_S

    def schedule_announcement(self, now: float) -> None:
        """Schedule the next announcement, if a master needs one."""
        if self._announce_at is None:
            self._announce_at = earliest(
                now + router.instance.advert_interval_s for router in self._masters_with_lost_heartbeats()
            )

    def receive(self, claim: AddressClaimed, now: float) -> list[Effect]:
        """Restart the timer of a backup that receives an announcement from its master, but neither heartbeats nor adverts."""
        if not claim.announced:  # the kernel of a master whose daemon is dead still answers ARP, but announces nothing
            return []
        effects: list[Effect] = []
        for name in self._peers.lost:
            router = self._context.routers[name]
            misses_adverts = now - router.advert_at > MISSING_AFTER_INTERVALS * router.machine.master_interval_s
            is_its_address = any(virtual.address == claim.address for virtual in router.instance.addresses)
            if misses_adverts and is_its_address and router.machine.state is State.BACKUP:
                effects += self._routers.feed(router, vrrp.GroupCommand(State.BACKUP), now)  # this restarts a backup's timer
        return effects

    def deadline(self) -> float | None:
        if self._announce_at is None:  # the usual case, and this is called after every input
            return self._send_at
        return earliest((self._send_at, self._announce_at))

    def expire(self, now: float) -> list[Effect]:
        if self._announce_at is not None and self._announce_at <= now:
            self._announce_at = None
            for router in self._masters_with_lost_heartbeats():
                self._announcements.announce_all(router, 1, now)
            self.schedule_announcement(now)
        return self._due_adverts(now)

    def _due_adverts(self, now: float) -> list[Effect]:
        if self._send_at is None or self._send_at > now:
            return []
        self._send_at = now + FAST_INTERVAL_S if now < self._fast_until else None
        return [packet for router in self._masters(self._fast_routers) for packet in router.send(router.machine.priority)]

    def _masters(self, names: Iterable[str]) -> list[Router]:
        routers = map(self._context.routers.get, names)
        return [router for router in routers if router is not None and router.machine.state is State.MASTER]

    def _masters_with_lost_heartbeats(self) -> list[Router]:
        """Return the masters with a live backup that does not receive this node's heartbeats."""
        return [
            router
            for router in self._masters(self._peers.numbers)
            if any(not peer.peer.hears_us and not peer.status.master for peer in self._peers.instances_of(router))
        ]
