"""Probes the hosts of a master's peers by ARP or NDP: its unicast peers, and a previous master that has timed out.

Adverts to a dead unicast peer cause no error while the kernel trusts its neighbour entry, which may take 45 s. The results are
effects, and reach the peer table as recorded inputs, so that a recording without ARP replies still replays.
"""

from __future__ import annotations

from typing import ClassVar, Final

from relevo.fsm.vrrp import State
from relevo.model.reason import Why
from relevo.node.vrrp.arp_prober import ArpProber, Host, Schedule
from relevo.node.vrrp.effects import Effect, HostProbed
from relevo.node.vrrp.shared_context import VrrpContext

SCHEDULE: Final = Schedule(interval_s=5.0, retry_s=1.0, tries=3)
"""The retries are those of the kernel."""
PREVIOUS_MASTER_S: Final = 5.0
"""Seconds after a takeover during which the previous master is probed."""


class PeerProbes:
    """The component that selects the hosts, and reports the results."""

    INPUTS: ClassVar[tuple[type, ...]] = ()

    def __init__(self, context: VrrpContext, prober: ArpProber) -> None:
        self._context, self._prober, self._probes = context, prober, prober.add(SCHEDULE)
        self._previous: set[Host] = set()  # the previous masters
        self._report_at = 0.0

    def evaluate(self, now: float) -> list[Effect]:
        """Select the hosts whose missing reply would be conclusive. Hellos are more informative than probes."""
        context, unicast, self._previous = self._context, set[Host](), set()
        for router in context.routers.values():
            instance, machine = router.instance, router.machine
            if machine.state is not State.MASTER or instance.transport.udp_port:
                continue
            unicast.update((instance.interface, address) for address in instance.unicast_peers)
            is_of_macvlan = instance.is_ipv6 and bool(instance.advert_link)  # its address exists only in MASTER state
            if machine.reason.kind == Why.MASTER_TIMED_OUT and now - machine.since < PREVIOUS_MASTER_S and not is_of_macvlan:
                master = instance.interface, str(machine.reason.values[0])
                if self._prober.can_probe(*master, is_neighbour=not instance.unicast_peers):  # multicast is not routed
                    self._previous.add(master)
        context.peers.advertised_to = {address for _, address in unicast}
        directors = context.configuration.directors.addresses
        hosts = self._previous | {host for host in unicast if host[1] not in directors and self._prober.can_probe(*host)}
        vips = context.vips() if hosts else ()  # an address owner's address is on this node now
        self._probes.set_hosts(sorted(host for host in hosts if host[1] not in vips), now)
        return self._results(now)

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
