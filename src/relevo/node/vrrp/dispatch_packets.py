"""Passes packets from the LAN to the virtual routers: VRRP adverts, and *claims* (ARP and NDP packets of other hosts).

    advert ─▶ the routers with its virtual router ID ─┬─ rejected ─▶ counted, and logged once for each reason
                                                      └─ accepted ─▶ the router's state machine
    claim  ─▶ the routers that have its address       ─────────────▶ the router's state machine

Two objects monitor this traffic. ``floods`` counts useless adverts, and filters a socket that receives too many. ``conflicts``
gets every advert or claim after which a router is still master, because two hosts may then have the same address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import ClassVar, Final

from relevo.fsm.base import earliest
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem
from relevo.fsm.vrrp.states_and_inputs import AdvertReceived, VipClaimed
from relevo.model import VrrpInstance
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.subject import SubjectKind, owners
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.model.vrrp_state import VrrpState
from relevo.node.socket_flood_guard import SAMPLE, FloodGuard
from relevo.node.vrrp import inputs
from relevo.node.vrrp.address_conflicts import AddressConflicts
from relevo.node.vrrp.arp_prober import ArpProber
from relevo.node.vrrp.effects import Effect, LimitSenders, WatchAddresses
from relevo.node.vrrp.inputs import PacketReceived
from relevo.node.vrrp.reconcile_addresses import virtual_addresses
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.vip_probes import VipProbes
from relevo.node.vrrp.virtual_routers import VirtualRouters
from relevo.wire import vrrp as wire
from relevo.wire.vrrp import AdvertDropReason

OTHER_CLUSTER_S: Final = 30.0
"""Seconds after its last advert until another cluster is considered gone: its interval may be longer than this one's."""
VIPS_DIFFER_AFTER_S: Final = 10.0
"""Seconds until different VIPs are a problem. The nodes of a cluster are reloaded one after the other."""
MAX_NAMED: Final = 3


class PacketReceiver:
    """The component that receives packets. ``unknown`` counts the adverts that match no local router, by reason."""

    INPUTS: ClassVar[tuple[type, ...]] = (inputs.PacketReceived, inputs.AddressClaimed, inputs.SocketOpened)

    def __init__(self, context: VrrpContext, virtual_routers: VirtualRouters, prober: ArpProber) -> None:
        self.unknown: Counter[str] = Counter()
        self.floods = AdvertFloodGuards()
        self.conflicts = AddressConflicts(context, prober)
        self._vip_probes = VipProbes(context)
        self._context = context
        self._routers = virtual_routers
        self._watched = WatchAddresses(frozenset())  # as last requested from the driver
        self._vips_differ_since: dict[str, float] = {}  # by router

    def configure(self) -> None:
        self._vips_differ_since.clear()
        self.conflicts.configure()
        self._vip_probes.configure()

    def receive(self, observed: inputs.Input, now: float) -> list[Effect]:
        """Process an advert, or another host's claim to an address. A newly opened socket resets the flood state."""
        match observed:
            case inputs.PacketReceived():
                return self._receive_packet(observed, now)
            case inputs.AddressClaimed():
                return self._receive_claim(observed, now)
            case inputs.SocketOpened(router=name):
                return self.floods.reset(name)
        raise AssertionError(observed)

    # -- adverts -----------------------------------------------------------------------------------------------

    def _receive_packet(self, packet: inputs.PacketReceived, now: float) -> list[Effect]:
        routers, router_id = self._context.routers, wire.virtual_router_id(packet.payload)
        # Every socket of an interface receives the adverts of all virtual routers: count only ids that no local router uses.
        if router_id is not None and router_id not in self._routers.by_vrid:
            self.unknown[AdvertDropReason.UNKNOWN_VIRTUAL_ROUTER] += 1
            return [*self._report_unknown(router_id, packet), *self.floods.count_packet(packet, routers, now, useful=False)]
        # A packet that is too short to have an id is rejected by all routers of its socket.
        names = packet.routers if router_id is None else self._routers.by_vrid[router_id]
        # One id may be in use on several interfaces: only the routers whose socket has received the packet get it.
        receivers = [
            routers[name] for name in names if name in packet.routers and name in routers and not routers[name].ignores_adverts
        ]
        if not receivers:
            return []

        source = packet.envelope.source if packet.envelope is not None else "?"
        effects: list[Effect] = []
        useful = False  # to any of the receivers
        for router in receivers:
            advert = router.adverts.decode(packet.payload, packet.envelope)
            if isinstance(advert, AdvertDropReason):
                effects += self._reject(router, advert, source, now)
                continue
            effects += self._accept(router, advert, source, now)
            # An advert with a lower priority than this router's is useful only if it comes from the master that a backup follows.
            useful |= advert.priority >= router.machine.priority or source == router.machine.master_address
        return [*effects, *self.floods.count_packet(packet, routers, now, useful=useful)]

    def _accept(self, router: Router, advert: wire.Advert, source: str, now: float) -> list[Effect]:
        sender_is_master = advert.priority != wire.PRIORITY_STOP
        router.record_advert(source, advert.priority, now)
        if sender_is_master and router.yield_if_unable_to_send(advert.interval_s, now):
            self._context.needs_reconcile = True
            return []  # the state machine would announce the VIPs, which this node is about to release
        if sender_is_master:
            self._routers.cancel_resume(router.instance.name)
        followed_last_resort = router.machine.master_priority == PRIORITY_LAST_RESORT
        effects = self._routers.feed(router, AdvertReceived(advert, source), now)
        if followed_last_resort != (router.machine.master_priority == PRIORITY_LAST_RESORT):
            self._context.needs_reconcile = True  # ``local_services`` counts the moves from such a master
        effects += self._context.peers.record_advert(source)
        if router.instance.unicast_peers and source not in router.instance.unicast_peers and not router.saw_unlisted_peer:
            router.saw_unlisted_peer = True
            text = f"Accepting adverts from {source}, which is not a unicast_peer; set check_unicast_src to drop them"
            effects.append(Incident(f"({router.instance.name}) {text}", kind=IncidentKind.ADVICE))
        # The state machine has processed the advert and has not stepped down.
        if sender_is_master and router.machine.state is VrrpState.MASTER:
            effects += self.conflicts.record_advert(router, source, advert.interval_s, now)
        elif sender_is_master:
            router.address_failures.record_other_master(router.instance, now)
            effects += self._check_vips(router, advert, source, now)
        return effects + self._check_clock(router, source, now)

    def _reject(self, router: Router, refusal: AdvertDropReason, source: str, now: float) -> list[Effect]:
        """Count a rejected advert, and log only the first: any host on the LAN could fill the log with them."""
        name, is_first = router.instance.name, router.count_rejected(refusal, source, now)
        if refusal is AdvertDropReason.OTHER_CLUSTER:  # a problem: it lasts until an operator changes a virtual router ID
            reason = f"{source} advertises different addresses with this ID, and its adverts are ignored"
            problem = RaiseProblem(
                Kind.ROUTER_ID_SHARED, name, reason, expires_after_s=OTHER_CLUSTER_S, owners=owners(SubjectKind.INSTANCE, name)
            )
            return self._context.raise_throttled(problem, now)
        if not is_first or refusal is AdvertDropReason.OWN:
            return []
        cause = refusal.value.replace("_", " ")
        text = f"({name}) Dropped an advert from {source}: {cause}; further ones are counted but not logged"
        return [Incident(text, kind=IncidentKind.IGNORED)]

    def _check_vips(self, router: Router, advert: wire.Advert, source: str, now: float) -> list[Effect]:
        """Report a master with other VIPs. Its adverts are accepted, because two masters would both hold the common VIPs."""
        name = router.instance.name
        difference = _vip_difference(router.instance, advert)
        if not difference:
            self._vips_differ_since.pop(name, None)
            return []
        if now < self._vips_differ_since.setdefault(name, now) + VIPS_DIFFER_AFTER_S:
            return []
        lasts_s = 3 + 3 * router.machine.master_interval_s  # adverts renew it, and a few may be lost
        text = f"{source} {difference}"
        problem = RaiseProblem(Kind.VIPS_DIFFER, name, text, expires_after_s=lasts_s, owners=owners(SubjectKind.INSTANCE, name))
        return self._context.raise_throttled(problem, now)

    def _check_clock(self, router: Router, source: str, now: float) -> list[Effect]:
        """Warn before the clock skew is so large that signed adverts are dropped, which would cause split brain."""
        signing, name = router.instance.auth_hmac, router.instance.name
        if signing is None or abs(router.adverts.signatures.skew_s) <= signing.time_window_s / 2:
            return []
        window_s = signing.time_window_s
        text = f"the clock of {source} differs by more than {window_s / 2:g} s; its adverts are dropped at {window_s} s"
        lasts_s = 3 + 3 * router.machine.master_interval_s  # adverts renew it, and a few may be lost
        problem = RaiseProblem(Kind.CLOCKS_DIFFER, name, text, expires_after_s=lasts_s, owners=owners(SubjectKind.INSTANCE, name))
        return self._context.raise_throttled(problem, now)

    def _report_unknown(self, router_id: int, packet: inputs.PacketReceived) -> list[Effect]:
        if not self._context.configuration.global_defs.log_unknown_vrids or packet.envelope is None:
            return []
        source = packet.envelope.source
        text = f"Received an advert for unknown virtual router ID {router_id} from {source}"
        return self._context.warn_once((source, str(router_id)), text, IncidentKind.IGNORED)

    # -- claims ------------------------------------------------------------------------------------------------

    def _receive_claim(self, claim: inputs.AddressClaimed, now: float) -> list[Effect]:
        """Notify the routers whose address another host is using."""
        context = self._context
        if any(link.hardware_address == claim.hardware_address for link in context.network.links.values()):
            return []  # a network loop has returned this node's own packet
        if self._vip_probes.recognise_proxy(claim, now):
            return []
        effects: list[Effect] = []
        # Exclude VIPs: an address owner sends from one, and an interim master for the owner is not a clone.
        own_addresses = {router.local_source for router in context.routers.values()} - context.vips
        if claim.address in own_addresses:
            effects += self.conflicts.record_claim(Kind.ADDRESS_CONFLICT, claim.address, claim, now)
        for router in context.routers.values():
            interface = router.instance.interface
            placed = {(virtual.address, virtual.device or interface) for virtual in virtual_addresses(router.instance)}
            if (claim.address, claim.interface) in placed:
                effects += self._receive_vip_claim(router, claim, now)
        return effects

    def _receive_vip_claim(self, router: Router, claim: inputs.AddressClaimed, now: float) -> list[Effect]:
        if router.instance.address_provider is not None:
            return []  # a former master keeps the VIPs until the provider has moved them
        claimed = VipClaimed(claim.address, claim.hardware_address, claim.announced)
        if router.machine.state is not VrrpState.MASTER:
            return self._routers.feed(router, claimed, now)
        is_periodic = self._vip_probes.is_reply(claim) and not self.conflicts.is_probing(claim)
        self._vip_probes.record_claim(claim, router.local_source, now)
        if is_periodic:
            return self.conflicts.record_reply(router, claim, now, may_be_proxy=self._vip_probes.has_pending_controls(claim))
        effects = self._routers.feed(router, claimed, now)
        return effects + self.conflicts.record_claim(Kind.TWO_MASTERS, router.instance.name, claim, now)

    def update_watched_addresses(self, peers: frozenset[str], probed: frozenset[str]) -> list[Effect]:
        """Make the driver report claims to the VIPs, to the sources of adverts and to ``peers``, and replies from ``probed``."""
        routers = self._context.routers.values()
        on_lan = [router.instance for router in routers if not router.instance.transport.udp_port]
        addresses = frozenset(virtual.address for instance in on_lan for virtual in virtual_addresses(instance))
        if addresses:
            addresses |= {router.local_source for router in routers if router.local_source}
        interim_masters = [router.instance for router in routers if router.may_be_interim_master]
        borrowed = frozenset(virtual.address for instance in interim_masters for virtual in instance.addresses)
        masters = (router for router in routers if router.machine.has_addresses)
        shared = frozenset(router.instance.source_address for router in masters if router.shares_source)
        probed |= self._vip_probes.control_addresses
        previous, self._watched = (
            self._watched,
            WatchAddresses(addresses | peers, borrowed & addresses, shared & addresses, probed - addresses),
        )
        return [] if self._watched == previous else [self._watched]

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        return earliest((self.floods.deadline(), self.conflicts.deadline(), self._vip_probes.deadline()))

    def expire(self, now: float) -> list[Effect]:
        """Remove the filter of each socket whose flood has ended, and probe for address conflicts."""
        return [*self.floods.expire(self._context.routers, now), *self.conflicts.expire(now), *self._vip_probes.expire(now)]


# Advert floods. Each advert socket has a ``FloodGuard``, whose state is turned into a socket filter and a problem.
#
# Routers may share a socket, so a socket is identified by the set of their names. Effects need one name, and use the first::
#
#     a flood begins          LimitSenders("VI_1", the senders that are still read), RaiseProblem(ADVERTS_FLOOD, "VI_1")
#     the senders change      LimitSenders("VI_1", …)
#     the flood ends          LimitSenders("VI_1", None), ClearProblem(ADVERTS_FLOOD, "VI_1")


Socket = frozenset[str]
"""The names of the routers that share a socket."""


class AdvertFloodGuards:
    def __init__(self) -> None:
        self.guards: dict[Socket, FloodGuard] = {}

    def count_packet(self, packet: PacketReceived, routers: Mapping[str, Router], now: float, *, useful: bool) -> list[Effect]:
        """Count a packet, and filter the senders of its socket if a threshold is exceeded."""
        if packet.envelope is None or not packet.routers:
            return []
        socket, source = packet.routers, packet.envelope.source
        guard = self.guards.get(socket)
        if guard is None:
            adverts_per_s = sum(1 / routers[name].instance.advert_interval_s for name in socket if name in routers)
            guard = self.guards[socket] = FloodGuard(expected_per_s=2 * adverts_per_s)
        was_flooded = guard.limited_to is not None
        # The trusted senders are looked up only in a flood: a socket may have a thousand routers.
        if not guard.count_packet(source, useful=useful, trusted=partial(_trusted_senders, socket, routers), now=now):
            return []
        assert guard.limited_to is not None
        effects: list[Effect] = [LimitSenders(min(socket), guard.limited_to)]
        if not was_flooded:
            senders = ", ".join(guard.limited_to) or "none"
            reason = f"last sender {source}; reading only known senders ({senders}) and 1 in {SAMPLE} other packets"
            effects.append(
                RaiseProblem(Kind.ADVERTS_FLOOD, min(socket), reason, owners=owners(SubjectKind.INSTANCE, *sorted(socket)))
            )
        return effects

    def deadline(self) -> float | None:
        return earliest(guard.deadline for guard in self.guards.values())

    def expire(self, routers: Mapping[str, Router], now: float) -> list[Effect]:
        """Remove the filter where a flood has ended, and drop the guards of sockets whose routers have all been removed."""
        effects: list[Effect] = []
        for socket, guard in list(self.guards.items()):
            remaining = [name for name in socket if name in routers]
            if not remaining:  # the socket is closed, and its filter is gone with it
                effects += self._drop(socket)
            elif guard.expire(now):
                effects += [LimitSenders(min(remaining), None), ClearProblem(Kind.ADVERTS_FLOOD, min(socket))]
        return effects

    def reset(self, router: str) -> list[Effect]:
        """Reset the counters when a router has opened its socket. A shared socket may still have a filter, which is removed."""
        cleared: list[Effect] = []
        for socket in list(self.guards):
            if router in socket:
                cleared += self._drop(socket)
        return [LimitSenders(router, None), *cleared] if cleared else []

    def _drop(self, socket: Socket) -> list[Effect]:
        """Drop the guard of a socket, and clear its problem if it was flooded."""
        guard = self.guards.pop(socket)
        return [] if guard.limited_to is None else [ClearProblem(Kind.ADVERTS_FLOOD, min(socket))]


def _trusted_senders(socket: Socket, routers: Mapping[str, Router]) -> set[str]:
    """Return the masters and the unicast peers of the routers of a socket."""
    senders: set[str] = set()
    for name in socket & routers.keys():
        senders.update((routers[name].machine.master_address, *routers[name].instance.unicast_peers))
    return senders


def _vip_difference(instance: VrrpInstance, advert: wire.Advert) -> str:
    """Describe how an advert differs from an instance; empty if it does not. Some routers add their link-local address."""
    advertised = {address for address in advert.addresses if not address.startswith("fe80:")}
    expected = {vip.address for vip in instance.addresses if (":" in vip.address) is instance.is_ipv6}
    if missing := {address for address in expected - advertised if not address.startswith("fe80:")}:
        return f"does not advertise {_named(missing)}"
    if unknown := advertised - expected - {vip.address for vip in instance.excluded_addresses}:
        return f"also advertises {_named(unknown)}, which this node would not take over"
    return ""


def _named(addresses: set[str]) -> str:
    more = f" and {len(addresses) - MAX_NAMED} more" if len(addresses) > MAX_NAMED else ""
    return ", ".join(sorted(addresses)[:MAX_NAMED]) + more
