"""Probes the VIPs of each master for a second owner that announces nothing, such as a DR server without ``arp_ignore``.

A router with proxy ARP also replies. A host that has replied therefore gets control probes, for addresses that it cannot all own:

    it also replies for                        so it is
    this node's own address                    a proxy for the hosts on the link
    both of two addresses next to the VIP      a proxy for the subnet of the VIP
    neither                                    a second owner

Invariant: the reply to a periodic probe causes neither an announcement nor a change of state. It is only reported.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.fsm.base import earliest
from relevo.model.extensions import Extension
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.arp_pace import PaceKey, Traffic
from relevo.node.vrrp.arp_prober import Host
from relevo.node.vrrp.effects import Effect, ProbeAddress
from relevo.node.vrrp.inputs import AddressClaimed
from relevo.node.vrrp.reconcile_addresses import virtual_addresses
from relevo.node.vrrp.shared_context import VrrpContext

INTERVAL_S: Final = 5.0
"""The shortest time between two rounds, and from a takeover to the first. A round probes each VIP once."""
BATCH_SIZE: Final = 3
BATCH_INTERVAL_S: Final = 0.9
"""A round is sent in batches per interface, which leave a part of the pace to the other probes.

A batch has no timer: it is sent with the next advert. The interval is therefore a little shorter than the usual ``advert_int``.
"""
CONTROL_INTERVAL_S: Final = 0.2
CONTROL_TRIES: Final = 3
"""All control probes are sent before ``address_conflicts`` confirms a conflict."""
MEMORY_S: Final = 600.0
"""Seconds after its last packet until a host is forgotten."""
MAX_HOSTS: Final = 16
"""Further hosts get no control probes. Any host on the link can forge MAC addresses."""


class _Claimant(msgspec.Struct):
    """Another host that has claimed a VIP."""

    interface: str
    own_addresses: frozenset[str]  # of this node
    adjacent: frozenset[str]
    seen_at: float
    probe_at: float | None = None
    unsent: list[str] = []  # the addresses of its remaining control probes
    answered: set[str] = set()  # the control addresses for which it has replied
    has_used_vip: bool = False  # a proxy only replies

    @property
    def controls(self) -> frozenset[str]:
        return self.own_addresses | self.adjacent

    @property
    def is_proxy(self) -> bool:
        if self.has_used_vip:
            return False
        return self.answered >= self.adjacent or not self.answered.isdisjoint(self.own_addresses)


class VipProbes:
    def __init__(self, context: VrrpContext) -> None:
        self._context = context
        self._round_at = self._batch_at = 0.0
        self._waiting: dict[PaceKey, deque[Host]] = {}  # the rest of each current round
        self._probed: set[Host] = set()
        self._claimants: dict[tuple[bytes, str, bool], _Claimant] = {}

    def configure(self) -> None:
        """Stop all probes if the configuration no longer allows them."""
        if Extension.VIP_PROBES not in self._context.extensions:
            self._waiting.clear()
            self._claimants.clear()

    @property
    def control_addresses(self) -> frozenset[str]:
        """The addresses whose replies the driver must report."""
        return frozenset(address for claimant in self._claimants.values() for address in claimant.controls)

    def is_reply(self, claim: AddressClaimed) -> bool:
        """Whether a claim may be the reply to a periodic probe."""
        return claim.is_reply and (claim.interface, claim.address) in self._probed

    def recognise_proxy(self, claim: AddressClaimed, now: float) -> bool:
        """Record the result of a control probe; return whether a claim is the reply of a proxy."""
        if not claim.is_reply:
            return False
        if claim.is_proxied:
            return True
        claimant = self._claimants.get(_key(claim))
        if claimant is None:
            return False
        claimant.seen_at = now
        if claim.address in claimant.controls:
            claimant.answered.add(claim.address)
        return claimant.is_proxy

    def has_pending_controls(self, claim: AddressClaimed) -> bool:
        """Whether the control probes may still show that the sender of a claim is a proxy."""
        claimant = self._claimants.get(_key(claim))
        return claimant is not None and claimant.probe_at is not None

    def record_claim(self, claim: AddressClaimed, source: str, now: float) -> None:
        """Record a claim to the VIP of a master whose adverts come from ``source``."""
        if Extension.VIP_PROBES not in self._context.extensions:
            return
        if _key(claim) not in self._claimants and len(self._claimants) == MAX_HOSTS:
            return
        claimant = self._claimants.get(_key(claim)) or self._add_claimant(claim, source, now)
        claimant.seen_at = now
        if not claim.is_reply:
            claimant.has_used_vip = True
            claimant.unsent, claimant.probe_at = [], None
        elif claimant.unsent and claimant.probe_at is None:
            claimant.probe_at = now + CONTROL_INTERVAL_S
            self._context.needs_reconcile = True  # for ``control_addresses``

    def _add_claimant(self, claim: AddressClaimed, source: str, now: float) -> _Claimant:
        vips, vip = self._context.vips, ip_address(claim.address)
        nearest = (str(type(vip)(int(vip) ^ bits)) for bits in itertools.count(1))
        adjacent = itertools.islice((address for address in nearest if address not in vips), 2)
        is_usable = source and source not in vips and (":" in source) is (":" in claim.address)
        claimant = _Claimant(claim.interface, frozenset([source] if is_usable else []), frozenset(adjacent), now)
        claimant.unsent = sorted(claimant.controls) * CONTROL_TRIES
        self._claimants[_key(claim)] = claimant
        return claimant

    def deadline(self) -> float | None:
        return earliest(claimant.probe_at for claimant in self._claimants.values())

    def expire(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        for claimant in self._claimants.values():
            if claimant.probe_at is not None and claimant.probe_at <= now:
                effects += self._send_controls(claimant, now)
        if now >= self._round_at:
            self._begin_rounds(now)
        if self._waiting and now >= self._batch_at:
            self._batch_at = now + BATCH_INTERVAL_S
            current = set(self._master_vips(now))  # a router may have stepped down since its round began
            for waiting in self._waiting.values():
                effects += self._send_batch(waiting, current, now)
            self._waiting = {key: waiting for key, waiting in self._waiting.items() if waiting}
        return effects

    def _begin_rounds(self, now: float) -> None:
        """Begin a round on each interface whose previous round is complete."""
        self._round_at = now + INTERVAL_S
        self._claimants = {key: each for key, each in self._claimants.items() if now - each.seen_at < MEMORY_S}
        self._probed = set(self._master_vips(now))
        rounds: dict[PaceKey, deque[Host]] = {}
        for host in sorted(self._probed):
            rounds.setdefault(self._context.pace.key(*host), deque()).append(host)
        self._waiting = rounds | self._waiting

    def _send_batch(self, waiting: deque[Host], current: set[Host], now: float) -> list[Effect]:
        effects: list[Effect] = []
        while waiting and len(effects) < BATCH_SIZE:
            host = waiting[0]
            if host in current and (probe := self._probe(*host)):
                if self._context.reserve_arp(*host, Traffic.BACKGROUND, now) is not None:
                    break
                effects.append(probe)
            waiting.popleft()
        return effects

    def _send_controls(self, claimant: _Claimant, now: float) -> list[Effect]:
        """Return the control probes that are due for a host that has replied, and schedule the next ones."""
        if claimant.is_proxy or not claimant.unsent:
            claimant.unsent, claimant.probe_at = [], None
            return []
        effects: list[Effect] = []
        for address in claimant.unsent[: len(claimant.controls)]:
            if probe := self._probe(claimant.interface, address):
                claimant.probe_at = self._context.reserve_arp(claimant.interface, address, Traffic.BACKGROUND, now)
                if claimant.probe_at is not None:
                    return effects
                effects.append(probe)
            self._count_control(claimant.interface, address, now)
        return effects

    def _count_control(self, interface: str, address: str, now: float) -> None:
        """Count a control probe for every host that waits for it, because all of them receive it."""
        for claimant in self._claimants.values():
            if claimant.interface == interface and address in claimant.unsent:
                claimant.unsent.remove(address)
                claimant.probe_at = now + CONTROL_INTERVAL_S  # also after the last probe, for its reply

    def _master_vips(self, now: float) -> Iterator[Host]:
        if Extension.VIP_PROBES not in self._context.extensions:
            return
        if self._context.configuration.bgp is not None:  # several nodes may have a routed address on purpose
            return
        for router in self._context.routers.values():
            instance, machine = router.instance, router.machine
            is_on_link = not instance.transport.udp_port and instance.address_provider is None
            if machine.state is VrrpState.MASTER and now - machine.since >= INTERVAL_S and is_on_link:
                yield from ((vip.device or instance.interface, vip.address) for vip in virtual_addresses(instance))

    def _probe(self, interface: str, address: str) -> ProbeAddress | None:
        link = self._context.network.links.get(interface)
        return ProbeAddress(link, address) if link is not None and link.neighbours else None


def _key(claim: AddressClaimed) -> tuple[bytes, str, bool]:
    return claim.hardware_address, claim.interface, ":" in claim.address
