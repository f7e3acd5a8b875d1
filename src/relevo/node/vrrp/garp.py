"""Schedules gratuitous ARP and unsolicited neighbour advertisements: at takeovers, and when an address or its link changes.

An announcement is never in the same list of effects as the operation that sets its address. It is due immediately, and ``expire``
returns it after the driver has executed the operation, so that a router that fails in between announces nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from typing import ClassVar, Final

import msgspec

from relevo.fsm.vrrp import State
from relevo.model.problem_kinds import IncidentKind
from relevo.node.vrrp.effects import Effect, SendGarp
from relevo.node.vrrp.inputs import AnnouncementFailed, InterfaceAddress, NetworkState
from relevo.node.vrrp.reconcile_addresses import virtual_addresses
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext

MAX_QUEUED: Final = 100_000
"""Maximum queue length: five for each of 20 000 addresses. Further announcements are dropped; the next burst repeats them."""


class QueuedGarp(msgspec.Struct, frozen=True, order=True):
    """One announcement. ``number`` orders those that are due at the same time."""

    at: float
    number: int
    router: str
    address: str
    is_source: bool = False
    """Whether ``address`` is the source of the router's adverts, instead of a VIP."""


class GarpScheduler:
    """The queue of all routers: bursts at the interval of the instance, the earliest first."""

    INPUTS: ClassVar[tuple[type, ...]] = (AnnouncementFailed,)

    def __init__(self, context: VrrpContext) -> None:
        self._context = context
        self._queued: list[QueuedGarp] = []
        self._number = 0
        self._announced: set[str] = set()  # the routers that announce all their addresses in this step, and need no more
        self._announced_sources: set[tuple[int, str, float]] = set()  # in this step: many routers may have the same source

    def receive(self, failed: AnnouncementFailed, now: float) -> list[Effect]:
        interface, address = failed.interface, failed.address
        text = f"cannot announce {address} on {interface}: {failed.reason}"
        return self._context.warn_once((interface, address), text, IncidentKind.CONTINUED)

    def deadline(self) -> float | None:
        return self._queued[0].at if self._queued else None

    def announce_all(self, router: Router, count: int, now: float) -> None:
        """Announce every address of a router ``count`` times."""
        self._announced.add(router.instance.name)
        self._queue(router, [address.address for address in virtual_addresses(router.instance)], count, now)

    def announce_source(self, router: Router, now: float) -> None:
        """Announce the source address of a unicast router that begins to wait for a master, once per advert interval.

        While this node was unreachable, the master's neighbour entry for it may have expired. The master's kernel retries only
        once per second and queues the adverts meanwhile, so a shorter master-down timer would fire although the master is alive.
        """
        instance, spec = router.instance, router.spec
        if not instance.unicast_peers or spec is None or spec.link is None or router.shares_source:
            return
        if (key := (spec.link.index, spec.source, instance.advert_interval_s)) in self._announced_sources:
            return
        self._announced_sources.add(key)
        for index in range(instance.down_timer_adverts):
            self._number += 1
            at = max(now, router.machine.hold_until) + index * instance.advert_interval_s
            heappush(self._queued, QueuedGarp(at, self._number, instance.name, spec.source, is_source=True))

    def announce_on_other_links(self, router: Router, now: float) -> None:
        """Announce the addresses that are on interfaces other than the one on which the router sends adverts."""
        instance = router.instance
        advert_link = instance.advert_link or instance.interface  # on this link the adverts themselves update the switches
        on_other_links = (
            virtual for virtual in virtual_addresses(instance) if (virtual.device or instance.interface) != advert_link
        )
        self._queue(router, [virtual.address for virtual in on_other_links], 1, now)

    def link_changed(self, router: Router, previous: NetworkState, network: NetworkState, now: float) -> None:
        """Announce the addresses of links whose MAC address has changed or whose carrier has returned."""
        if not router.machine.has_addresses:
            return
        for address in virtual_addresses(router.instance):
            name = address.device or router.instance.interface
            before, link = previous.links.get(name), network.links.get(name)
            if before is None or link is None or not link.up or before == link:
                continue
            # Otherwise this node has set it up for a takeover, which announces all.
            if before.raised or before.index != link.index:
                self._queue(router, [address.address], router.instance.garp.repeat, now)

    def announce_added(self, address: InterfaceAddress, active: Iterable[Router], now: float) -> list[Router]:
        """Announce an address that a master gets without a takeover; return the routers that have it."""
        holders = []
        for router in active:
            name, garp, declared = router.instance.name, router.instance.garp, virtual_addresses(router.instance)
            if name in self._announced or all(virtual.address != address.address for virtual in declared):
                continue
            self._queue(router, [address.address], garp.repeat, now)
            if garp.delay_s:
                self._queue(router, [address.address], garp.repeat, now + garp.delay_s)
            holders.append(router)
        return holders

    def begin_step(self) -> None:
        """Begin a step of the engine: one call of ``receive`` or ``expire``."""
        self._announced.clear()
        self._announced_sources.clear()

    def drop_stale(self) -> None:
        """Drop the announcements of routers that have left the state that caused them."""
        if not self._queued:
            return
        active = {name for name, router in self._context.routers.items() if router.machine.has_addresses}
        waiting = {name for name, router in self._context.routers.items() if router.machine.state is State.BACKUP}
        kept = [queued for queued in self._queued if queued.router in (waiting if queued.is_source else active)]
        if len(kept) < len(self._queued):
            heapify(kept)  # removing entries breaks the heap invariant
            self._queued = kept

    def expire(self, now: float) -> list[Effect]:
        routers, network = self._context.routers, self._context.network
        effects: list[Effect] = []
        while self._queued and self._queued[0].at <= now:
            queued = heappop(self._queued)
            router = routers[queued.router]
            devices = [vip.device for vip in virtual_addresses(router.instance) if vip.address == queued.address]
            for device in [""] if queued.is_source else devices:
                link = network.links.get(device or router.instance.interface)
                if link is not None and link.up and link.neighbours:
                    effects.append(SendGarp(link, queued.address))
        return effects

    def _queue(self, router: Router, addresses: list[str], count: int, at: float) -> None:
        garp = router.instance.garp
        for ipv6, interval_s in ((False, garp.interval_s), (True, garp.gna_interval_s)):
            listed = [address for address in addresses if (":" in address) is ipv6]
            for index in range(min(count * len(listed), MAX_QUEUED - len(self._queued))):
                self._number += 1
                address = listed[index % len(listed)]  # round robin, so that every address is announced early
                heappush(self._queued, QueuedGarp(at + index * interval_s, self._number, router.instance.name, address))
