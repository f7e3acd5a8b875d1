"""Schedules gratuitous ARP and unsolicited neighbour advertisements: at takeovers, and when an address or its link changes.

An announcement is never in the same list of effects as the operation that sets its address. It is due immediately, and ``expire``
returns it after the driver has executed the operation, so that a router that fails in between announces nothing.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from typing import ClassVar, Final, NamedTuple

import msgspec

from relevo.fsm.base import earliest
from relevo.model.extensions import Extension
from relevo.model.problem_kinds import IncidentKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.arp_pace import PaceKey, Traffic
from relevo.node.vrrp.effects import Effect, SendGarp
from relevo.node.vrrp.inputs import AnnouncementFailed, InterfaceAddress, NetworkState
from relevo.node.vrrp.reconcile_addresses import virtual_addresses
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext

MAX_BURST: Final = 100_000
"""The most packets in one burst: five for each of 20 000 addresses. Further repetitions are omitted."""


class Announcement(NamedTuple):
    router: str
    interface: str
    address: str
    is_source: bool = False
    """Whether ``address`` is the source of the router's adverts, instead of a VIP."""


class _Burst(msgspec.Struct, frozen=True, order=True):
    """``count`` announcements of each address. ``number`` orders the bursts that are due at the same time."""

    at: float
    number: int
    router: str
    addresses: frozenset[str]
    count: int
    is_source: bool = False


class _Backlog:
    """The announcements that wait for one pace, each with the number of its remaining packets.

    Every address is announced once before any is repeated. A new burst for a waiting address does not add to the earlier one, so
    bursts that are more frequent than the pace allows do not accumulate.
    """

    def __init__(self) -> None:
        self.send_at = -math.inf
        self._first: OrderedDict[Announcement, int] = OrderedDict()
        self._repeated: OrderedDict[Announcement, int] = OrderedDict()

    def add(self, announcement: Announcement, count: int) -> None:
        self._first[announcement] = max(count, self._first.get(announcement, 0), self._repeated.pop(announcement, 0))

    def peek(self) -> Announcement | None:
        return next(iter(self._first or self._repeated), None)

    def advance(self) -> None:
        """Count one packet of the next announcement."""
        announcement, count = (self._first or self._repeated).popitem(last=False)
        if count > 1:
            self._repeated[announcement] = count - 1

    def retain(self, is_current: Callable[[Announcement], bool]) -> None:
        for waiting in (self._first, self._repeated):
            for announcement in [each for each in waiting if not is_current(each)]:
                del waiting[announcement]


class GarpScheduler:
    """The bursts of all routers, the earliest first, within the pace of each interface."""

    INPUTS: ClassVar[tuple[type, ...]] = (AnnouncementFailed,)

    def __init__(self, context: VrrpContext) -> None:
        self._context = context
        self._queued: list[_Burst] = []
        self._backlogs: dict[PaceKey, _Backlog] = {}
        self._number = 0
        self._announced: set[str] = set()  # the routers that announce all their addresses in this step, and need no more
        self._announced_sources: set[tuple[int, str, float]] = set()  # in this step: many routers may have the same source

    def receive(self, failed: AnnouncementFailed, now: float) -> list[Effect]:
        interface, address = failed.interface, failed.address
        text = f"cannot announce {address} on {interface}: {failed.reason}"
        return self._context.warn_once((interface, address), text, IncidentKind.CONTINUED)

    def deadline(self) -> float | None:
        next_burst_at = self._queued[0].at if self._queued else None
        return earliest((next_burst_at, *(backlog.send_at for backlog in self._backlogs.values())))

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
        if Extension.EXTRA_ANNOUNCEMENTS not in self._context.extensions:
            return
        if not instance.unicast_peers or spec is None or spec.link is None or router.shares_source:
            return
        if (key := (spec.link.index, spec.source, instance.advert_interval_s)) in self._announced_sources:
            return
        self._announced_sources.add(key)
        for index in range(instance.down_timer_adverts):
            self._number += 1
            at = max(now, router.machine.hold_until) + index * instance.advert_interval_s
            heappush(self._queued, _Burst(at, self._number, instance.name, frozenset([spec.source]), 1, is_source=True))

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
        if not router.machine.has_addresses or Extension.EXTRA_ANNOUNCEMENTS not in self._context.extensions:
            return
        changed = []
        for address in virtual_addresses(router.instance):
            name = address.device or router.instance.interface
            before, link = previous.links.get(name), network.links.get(name)
            if before is None or link is None or not link.up or before == link:
                continue
            # Otherwise this node has set it up for a takeover, which announces all.
            if before.raised or before.index != link.index:
                changed.append(address.address)
        self._queue(router, changed, router.instance.garp.repeat, now)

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
        """Drop the announcements of routers that have left the state that caused them, and those of removed VIPs."""
        self._queued = [burst for burst in self._queued if self._is_in_state(burst)]
        heapify(self._queued)  # removing entries breaks the heap invariant
        vips = self._context.vips
        for backlog in self._backlogs.values():
            backlog.retain(lambda each: self._is_in_state(each) and (each.is_source or each.address in vips))

    def _is_in_state(self, queued: _Burst | Announcement) -> bool:
        router = self._context.routers.get(queued.router)
        if router is None:
            return False
        return router.machine.state is VrrpState.BACKUP if queued.is_source else router.machine.has_addresses

    def expire(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        while self._queued and self._queued[0].at <= now:
            effects += self._begin(heappop(self._queued))
        for key, backlog in list(self._backlogs.items()):
            if backlog.send_at <= now:
                effects += self._send_waiting(backlog, now)
            if backlog.peek() is None:
                del self._backlogs[key]
        return effects

    def _begin(self, burst: _Burst) -> list[Effect]:
        """Return the packets of a burst that have no configured pace, and add the others to their backlogs."""
        pace, unpaced = self._context.pace, list[Effect]()
        for announcement in self._announcements_of(burst):
            key = pace.key(announcement.interface, announcement.address)
            if pace.interval_s(key):
                self._backlogs.setdefault(key, _Backlog()).add(announcement, burst.count)
            elif packet := self._packet(announcement):
                unpaced.append(packet)
        return unpaced * burst.count  # round robin, so that every address is announced early

    def _announcements_of(self, burst: _Burst) -> list[Announcement]:
        instance = self._context.routers[burst.router].instance
        if burst.is_source:
            return [Announcement(instance.name, instance.interface, address, is_source=True) for address in burst.addresses]
        vips = (vip for vip in virtual_addresses(instance) if vip.address in burst.addresses)
        return [Announcement(instance.name, vip.device or instance.interface, vip.address) for vip in vips]

    def _send_waiting(self, backlog: _Backlog, now: float) -> list[Effect]:
        effects: list[Effect] = []
        while announcement := backlog.peek():
            if packet := self._packet(announcement):
                retry_at = self._context.reserve_arp(announcement.interface, announcement.address, Traffic.ANNOUNCEMENT, now)
                if retry_at is not None:
                    backlog.send_at = retry_at
                    break
                effects.append(packet)
            backlog.advance()
        return effects

    def _packet(self, announcement: Announcement) -> SendGarp | None:
        link = self._context.network.links.get(announcement.interface)
        if link is None or not link.up or not link.neighbours:
            return None
        return SendGarp(link, announcement.address)

    def _queue(self, router: Router, addresses: list[str], count: int, at: float) -> None:
        if addresses and count:
            self._number += 1
            count = min(count, math.ceil(MAX_BURST / len(addresses)))
            heappush(self._queued, _Burst(at, self._number, router.instance.name, frozenset(addresses), count))
