"""Probes the hosts of a master's peers by ARP or NDP: unicast peers, a previous master that has timed out, and lost peers.

Adverts to a dead unicast peer cause no error while the kernel trusts its neighbour entry, which may take 45 s. The results are
effects, and reach the peer table as recorded inputs, so that a recording without ARP replies still replays.
"""

from __future__ import annotations

from typing import ClassVar, Final

from relevo.model.extensions import Extension
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.peer_table import sanitised
from relevo.node.vrrp.arp_prober import ArpProber, Host, Schedule
from relevo.node.vrrp.effects import Effect, HostProbed
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.wire.heartbeat import router_key

SCHEDULE: Final = Schedule(interval_s=5.0, retry_s=1.0, tries=3)
"""The retries are those of the kernel."""
PREVIOUS_MASTER_S: Final = 5.0
"""Seconds after a takeover during which the previous master is probed."""
ERROR_VALID_S: Final = 1.5
"""Seconds, plus an advert interval, for which an error shows that a peer is still absent. Hosts send one error per second."""


def _is_vip(router: Router, address: str) -> bool:
    """Whether an address is a VIP of a router, as that of an address owner or a shared source is."""
    return any(vip.address == address for vip in router.instance.all_addresses)


class PeerProbes:
    """The component that selects the hosts, and reports the results."""

    INPUTS: ClassVar[tuple[type, ...]] = ()

    def __init__(self, context: VrrpContext, prober: ArpProber) -> None:
        self._context, self._prober, self._probes = context, prober, prober.add(SCHEDULE)
        self._lost = prober.add(SCHEDULE)  # the peers whose heartbeats and hellos have stopped
        self._previous: set[Host] = set()  # the previous masters
        self._report_at = 0.0

    def evaluate(self, now: float) -> list[Effect]:
        """Select the hosts whose missing reply would be conclusive. Hellos are more informative than probes."""
        context, unicast, self._previous = self._context, set[Host](), set()
        for router in context.routers.values():
            instance, machine = router.instance, router.machine
            if machine.state is not VrrpState.MASTER or instance.transport.udp_port:
                continue
            unicast.update((instance.interface, address) for address in instance.unicast_peers)
            is_of_macvlan = instance.is_ipv6 and bool(instance.advert_link)  # its address exists only in MASTER state
            just_took_over = machine.reason.kind == ReasonKind.MASTER_TIMED_OUT and now - machine.since < PREVIOUS_MASTER_S
            if just_took_over and not is_of_macvlan:
                master = instance.interface, str(machine.reason.values[0])
                if self._prober.can_probe(*master, is_neighbour=not instance.unicast_peers):  # multicast is not routed
                    self._previous.add(master)
        context.peers.advertised_to = {address for _, address in unicast}
        directors = context.configuration.directors.addresses
        hosts = self._previous | {host for host in unicast if host[1] not in directors and self._prober.can_probe(*host)}
        if Extension.PEER_PROBES not in context.extensions:
            hosts = set()
        # An address owner's address is on this node now.
        self._probes.set_hosts(sorted(host for host in hosts if host[1] not in context.vips), now)
        down = [address for address in directors if address in context.peers.rows and context.peers.rows[address].down]
        masters = (router for router in context.routers.values() if router.machine.has_addresses)
        lost = {host for router in masters for address in down if (host := self._host_of(router, address))} if down else set()
        self._lost.set_hosts(sorted(lost), now)
        return self._results(now)

    def _host_of(self, router: Router, address: str) -> Host | None:
        """Return the address of a peer in ``directors`` on a router's link, if its last heartbeat had one that can be probed."""
        instance, heartbeat = router.instance, self._context.peers.rows[address].heartbeat
        if heartbeat is None or instance.transport.udp_port or (instance.is_ipv6 and instance.advert_link):
            return None
        hosts = ((instance.interface, status.source) for status in heartbeat.statuses if status.router == router_key(instance))
        return next((host for host in hosts if host[1] and self._prober.can_probe(*host) and not _is_vip(router, host[1])), None)

    def absence_reason(self, router: Router, address: str, now: float) -> Reason | None:
        """Return the evidence that a peer's daemon or host is down. Silence alone is none: only VRRP may reach the peer."""
        peer = self._context.peers.rows.get(address)
        if peer is None:
            return None
        if peer.hello and peer.hello.ending:
            return sanitised(peer.hello.ending)
        if not peer.down:
            return None
        if peer.error and peer.error.kind != ReasonKind.PROHIBITED:
            return peer.error if now - peer.error_at <= ERROR_VALID_S + router.instance.advert_interval_s else None
        if (host := self._host_of(router, address)) and self._lost.any_replies([host]) is False:
            return Reason(ReasonKind.HOST_UNREACHABLE)
        return Reason(ReasonKind.NO_VRRP_DAEMON) if peer.heartbeat and peer.heartbeat.refused else None

    def _results(self, now: float) -> list[Effect]:
        self._report_at = now + SCHEDULE.retry_s
        results = ((host, self._probes.any_replies([host])) for host in self._probes.hosts)
        return [
            HostProbed(host[1], replies) for host, replies in results if replies is False or (replies and host in self._previous)
        ]

    def receive(self, observed: object, now: float) -> list[Effect]:
        return []

    def deadline(self) -> None:
        return None  # a master's timers run for every advert

    def expire(self, now: float) -> list[Effect]:
        """Repeat the results, as ICMP errors are repeated, and end the probes of previous masters."""
        if now < self._report_at or not self._probes.hosts:
            return []
        self._context.needs_reconcile |= bool(self._previous)
        return self._results(now)
