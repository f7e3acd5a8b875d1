"""Probes hosts on this node's links by ARP or neighbour discovery.

IP firewalls do not filter ARP, and a kernel replies regardless of its processes. A reply does not prove that the host itself has
received the request, because a switch or a router may reply on its behalf.

Each user has its own ``Probes``, with a schedule that suits it::

    witnesses = prober.add(Schedule(interval_s=2.0, retry_s=0.5, tries=4))
    witnesses.set_hosts([("eth0", "192.0.2.254")], now)
    witnesses.any_replies(witnesses.hosts)    # True, False, or None while the result is pending

A changed result makes the engine reconcile. The pace of an interface (``arp_pace``) may delay a request, and with it the result.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import ClassVar, NamedTuple

import msgspec

from relevo.node.vrrp.arp_pace import Traffic
from relevo.node.vrrp.effects import Effect, ProbeAddress
from relevo.node.vrrp.inputs import AddressClaimed
from relevo.node.vrrp.shared_context import VrrpContext

Host = tuple[str, str]
"""An interface, and an address on its link."""


class Schedule(NamedTuple):
    """A host is probed every ``interval_s``. An unanswered request is repeated every ``retry_s``, up to ``tries`` requests."""

    interval_s: float
    retry_s: float
    tries: int
    for_vips: bool = False
    """The addresses are this node's own, so the requests have no source address (``wire.arp.probe``)."""
    traffic: Traffic = Traffic.BACKGROUND


class _Probe(msgspec.Struct):
    send_at: float
    unanswered: int = 0
    replies: bool | None = None
    sent: int = 0
    sent_at: float = -math.inf


class Probes:
    """The hosts that one user probes, and their results."""

    def __init__(self, schedule: Schedule) -> None:
        self.schedule = schedule
        self.hosts: dict[Host, _Probe] = {}

    def set_hosts(self, hosts: Iterable[Host], first_at: float) -> None:
        """Probe exactly these hosts. A host that is passed again keeps its result, and a new one is probed at ``first_at``."""
        self.hosts = {host: self.hosts.get(host) or _Probe(first_at) for host in hosts}

    def restart(self, now: float) -> None:
        """Discard all results, because they may predate an event."""
        self.hosts = {host: _Probe(now) for host in self.hosts}

    def recheck(self, now: float) -> None:
        """Send another round of requests to the silent hosts, without discarding their results."""
        for probe in self.hosts.values():
            if probe.replies is False:
                probe.send_at, probe.unanswered = now, 0

    def requests_sent(self, host: Host) -> int:
        return self.hosts[host].sent

    def any_replies(self, hosts: Iterable[Host]) -> bool | None:
        """Return whether any of these hosts replies; ``None`` while that is unknown. One reply is enough; "no" needs all."""
        results = {self.hosts[host].replies if host in self.hosts else None for host in hosts}
        if True in results:
            return True
        return None if None in results else False


class ArpProber:
    """The component that sends the requests of all ``Probes``, and records the replies."""

    INPUTS: ClassVar[tuple[type, ...]] = (AddressClaimed,)

    def __init__(self, context: VrrpContext) -> None:
        self._context = context
        self._users: list[Probes] = []

    def add(self, schedule: Schedule) -> Probes:
        self._users.append(Probes(schedule))
        return self._users[-1]

    @property
    def addresses(self) -> frozenset[str]:
        """The addresses whose replies the driver must report. The engine reads this when it reconciles."""
        return frozenset(address for user in self._users for _, address in user.hosts)

    def can_probe(self, interface: str, address: str, *, is_neighbour: bool = False) -> bool:
        """Whether a missing reply would be meaningful: the host is on the link, and this node can send a request there.

        The host must be in one of the interface's subnets, unless the kernel has listed it (``is_neighbour``).
        """
        link = self._context.network.links.get(interface)
        if link is None or not link.neighbours or (":" not in address and not self._source(link.index)):
            return False
        if is_neighbour or address.startswith("fe80:"):
            return True
        # The subnet of a VIP does not count, because only the master has it.
        own = (each for each in self._context.network.addresses_on(link.index) if each.address not in self._context.vips)
        return any(_shares_subnet(address, each.address, each.prefix_length) for each in own)

    def _source(self, index: int) -> str:
        """Return the IPv4 source of requests on a link. A request from a VIP would announce that this node has the VIP."""
        vips = self._context.vips
        return next((own for own in self._context.network.source_addresses(index) if ":" not in own and own not in vips), "")

    def receive(self, claim: AddressClaimed, now: float) -> list[Effect]:
        if not claim.is_reply:  # only a reply shows that the link works in both directions
            return []
        for user in self._users:
            for (_, address), probe in user.hosts.items():
                if address == claim.address:  # on any interface: a macvlan may receive the reply
                    self._context.needs_reconcile |= not probe.replies
                    probe.send_at, probe.unanswered, probe.replies = now + user.schedule.interval_s, 0, True
        return []

    def deadline(self) -> float | None:
        return min((probe.send_at for user in self._users for probe in user.hosts.values()), default=None)

    def expire(self, now: float) -> list[Effect]:
        due = [(user.schedule, host, probe) for user in self._users for host, probe in user.hosts.items() if probe.send_at <= now]
        due.sort(key=lambda each: (each[0].traffic, each[2].sent_at))  # the hosts take turns if the pace does not allow all
        requests: dict[ProbeAddress, None] = {}  # one request serves all users
        for schedule, host, probe in due:
            self._conclude(probe, schedule)
            request = self._request(host, schedule)
            if request is not None and request not in requests:
                if (retry_at := self._context.reserve_arp(*host, schedule.traffic, now)) is not None:
                    probe.send_at = retry_at
                    continue
                requests[request] = None
            _count_request(probe, schedule, now)
        return [*requests]

    def _request(self, host: Host, schedule: Schedule) -> ProbeAddress | None:
        interface, address = host
        link = self._context.network.links.get(interface)
        if link is None:
            return None
        source = "" if schedule.for_vips or ":" in address else self._source(link.index)
        return ProbeAddress(link, address, source, unicast=bool(source) and self._is_peer(address))

    def _is_peer(self, address: str) -> bool:
        """Whether adverts are sent to an address. A second interface or a proxy that replies to a broadcast would divert them."""
        return any(address in instance.unicast_peers for instance in self._context.configuration.vrrp_instances)

    def _conclude(self, probe: _Probe, schedule: Schedule) -> None:
        """Record that a host does not reply, if enough requests have been sent."""
        # A host that has replied gets twice the tries, because it is probed repeatedly and packet loss must not add up.
        if probe.replies is not False and probe.unanswered >= schedule.tries * (2 if probe.replies else 1):
            probe.replies = False
            self._context.needs_reconcile = True


def _count_request(probe: _Probe, schedule: Schedule, now: float) -> None:
    probe.sent += 1
    probe.sent_at = now
    probe.unanswered += 1
    has_failed = probe.replies is False and probe.unanswered > schedule.tries
    probe.send_at = now + (schedule.interval_s if has_failed else schedule.retry_s)


@lru_cache(maxsize=1024)
def _shares_subnet(address: str, own: str, prefix_length: int) -> bool:
    return address != own and ip_address(address) in ip_network((own, prefix_length), strict=False)
