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
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.fsm.base import earliest
from relevo.fsm.vrrp import State
from relevo.node.vrrp.arp_prober import Host
from relevo.node.vrrp.effects import Effect, ProbeAddress
from relevo.node.vrrp.inputs import AddressClaimed
from relevo.node.vrrp.reconcile_addresses import virtual_addresses
from relevo.node.vrrp.shared_context import VrrpContext

INTERVAL_S: Final = 5.0
"""Seconds between two rounds, and from a takeover to the first. A round has no timer: it is sent with the next advert."""
MAX_PER_ROUND: Final = 32
"""Each probe is a broadcast, so a node with more VIPs probes them in turn."""
CONTROL_INTERVAL_S: Final = 0.2
CONTROL_TRIES: Final = 3
"""All control probes are sent before ``address_conflicts`` confirms a conflict."""
REPEAT_S: Final = 1.0
REPEATS: Final = 4
"""The probes after each reply of a second owner, so that a lost packet does not end the conflict."""
MEMORY_S: Final = 600.0
"""Seconds after its last packet until a host is forgotten."""
MAX_HOSTS: Final = 16
"""The hosts that are remembered. Any host on the link can forge MAC addresses."""


class _Claimant(msgspec.Struct):
    """Another host that has claimed a VIP."""

    vip: Host
    own_addresses: frozenset[str]  # of this node
    adjacent: frozenset[str]
    seen_at: float
    probe_at: float | None = None
    controls_left: int = CONTROL_TRIES
    repeats_left: int = 0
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
        self._round_at = 0.0
        self._waiting: deque[Host] = deque()
        self._probed: set[Host] = set()
        self._claimants: dict[tuple[bytes, str, bool], _Claimant] = {}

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

    def record_claim(self, claim: AddressClaimed, source: str, now: float, *, repeat: bool) -> None:
        """Record a claim to the VIP of a master whose adverts come from ``source``. With ``repeat``, probe the VIP again."""
        claimant = self._claimants.get(_key(claim)) or self._add_claimant(claim, source, now)
        claimant.seen_at = now
        if not claim.is_reply:
            claimant.has_used_vip = True
            claimant.controls_left = 0
            return
        claimant.vip = claim.interface, claim.address
        claimant.repeats_left = REPEATS if repeat else 0
        if claimant.probe_at is None:
            claimant.probe_at = now + CONTROL_INTERVAL_S
            self._context.needs_reconcile |= claimant.controls_left > 0  # for ``control_addresses``

    def _add_claimant(self, claim: AddressClaimed, source: str, now: float) -> _Claimant:
        if len(self._claimants) == MAX_HOSTS:
            del self._claimants[next(iter(self._claimants))]
        vips, vip = self._context.vips(), ip_address(claim.address)
        nearest = (str(type(vip)(int(vip) ^ bits)) for bits in itertools.count(1))
        adjacent = itertools.islice((address for address in nearest if address not in vips), 2)
        is_usable = source and source not in vips and (":" in source) is (":" in claim.address)
        claimant = _Claimant((claim.interface, claim.address), frozenset([source] if is_usable else []), frozenset(adjacent), now)
        self._claimants[_key(claim)] = claimant
        return claimant

    def deadline(self) -> float | None:
        return earliest(claimant.probe_at for claimant in self._claimants.values())

    def expire(self, now: float) -> list[Effect]:
        hosts = self._next_round(now) if now >= self._round_at else []
        for claimant in self._claimants.values():
            if claimant.probe_at is not None and claimant.probe_at <= now:
                hosts += _follow_up(claimant, now)
        return list(self._probes(dict.fromkeys(hosts))) if hosts else []

    def _next_round(self, now: float) -> list[Host]:
        self._round_at = now + INTERVAL_S
        self._claimants = {key: each for key, each in self._claimants.items() if now - each.seen_at < MEMORY_S}
        self._probed = set(self._master_vips(now))
        if not self._waiting:
            self._waiting.extend(sorted(self._probed))
        due = [self._waiting.popleft() for _ in range(min(len(self._waiting), MAX_PER_ROUND))]
        return [host for host in due if host in self._probed]

    def _master_vips(self, now: float) -> Iterator[Host]:
        if self._context.configuration.bgp is not None:  # several nodes may have a routed address on purpose
            return
        for router in self._context.routers.values():
            instance, machine = router.instance, router.machine
            if machine.state is State.MASTER and now - machine.since >= INTERVAL_S and not instance.transport.udp_port:
                yield from ((vip.device or instance.interface, vip.address) for vip in virtual_addresses(instance))

    def _probes(self, hosts: Iterable[Host]) -> Iterator[Effect]:
        for interface, address in hosts:
            link = self._context.network.links.get(interface)
            if link is not None and link.neighbours:
                yield ProbeAddress(link, address)


def _follow_up(claimant: _Claimant, now: float) -> list[Host]:
    """Return the probes that are due for a host that has replied, and schedule the next ones."""
    claimant.probe_at = None
    if claimant.is_proxy:
        return []
    if claimant.controls_left:
        claimant.controls_left -= 1
        claimant.probe_at = now + CONTROL_INTERVAL_S
        interface, _ = claimant.vip
        return [(interface, address) for address in sorted(claimant.controls)]
    if claimant.repeats_left:
        claimant.repeats_left -= 1
        claimant.probe_at = now + REPEAT_S
        return [claimant.vip]
    return []


def _key(claim: AddressClaimed) -> tuple[bytes, str, bool]:
    return claim.hardware_address, claim.interface, ":" in claim.address
