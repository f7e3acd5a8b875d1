"""Passes what arrives from the LAN to the virtual routers: VRRP adverts, and *claims*, the ARP and NDP packets of other hosts.

    advert ─▶ the routers with its virtual router id ─┬─ refused  ─▶ counted, and logged once for each reason
                                                      └─ accepted ─▶ the router's state machine
    claim  ─▶ the routers that have its address       ─────────────▶ the router's state machine

Two objects watch this traffic. ``floods`` counts the adverts that are of no use, and filters a socket that gets too many.
``rivals`` is told of every advert or claim after which a router is still master: two hosts may then have the same address.
"""

from __future__ import annotations

from collections import Counter
from typing import ClassVar, Final

from relevo.machines import vrrp
from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Incident
from relevo.machines.vrrp import State
from relevo.model.problems import Kind, Mishap
from relevo.node.director import observation
from relevo.node.director.effects import Effect, HearClaims
from relevo.node.director.floods import Floods
from relevo.node.director.network import virtual_addresses
from relevo.node.director.peers import Peers
from relevo.node.director.rivals import Rivals
from relevo.node.director.router import Router
from relevo.node.director.situation import Situation
from relevo.node.director.virtual_routers import VirtualRouters
from relevo.wire import vrrp as wire
from relevo.wire.vrrp import AdvertRefusal

OTHER_CLUSTER_S: Final = 30.0
"""Another cluster counts as gone so long after its last advert: its interval may be longer than ours."""


class Hearing:
    """The part of the director that receives. ``unknown`` counts the adverts that are for no router here, by reason."""

    INPUTS: ClassVar[tuple[type, ...]] = (observation.PacketReceived, observation.AddressClaimed, observation.PortOpened)

    def __init__(self, situation: Situation, virtual_routers: VirtualRouters, peers: Peers) -> None:
        self.unknown: Counter[str] = Counter()
        self.floods = Floods()
        self.rivals = Rivals(situation)
        self._situation = situation
        self._routers = virtual_routers
        self._peers = peers
        self._heard = HearClaims(frozenset())  # what the driver was last asked for

    def receive(self, heard: observation.Input, now: float) -> list[Effect]:
        """Process an advert, or the claim of another host to an address. A new socket has had no flood yet."""
        match heard:
            case observation.PacketReceived():
                return self._take_packet(heard, now)
            case observation.AddressClaimed():
                return self._take_claim(heard, now)
            case observation.PortOpened(router=name):
                return self.floods.forget(name)
        raise AssertionError(heard)

    # -- adverts -----------------------------------------------------------------------------------------------

    def _take_packet(self, packet: observation.PacketReceived, now: float) -> list[Effect]:
        routers, router_id = self._situation.routers, wire.virtual_router_id(packet.payload)
        # Every socket of an interface receives the adverts of all virtual routers: count only ids that no local router uses.
        if router_id is not None and router_id not in self._routers.by_number:
            self.unknown[AdvertRefusal.UNKNOWN_ROUTER] += 1
            return [*self._report_unknown(router_id, packet), *self.floods.take(packet, routers, now, useful=False)]
        # A packet that is too short to have an id is refused by all routers of its socket.
        names = packet.routers if router_id is None else self._routers.by_number[router_id]
        # One id may be in use on several interfaces: only the routers whose socket has received the packet get it.
        receivers = [routers[name] for name in names if name in packet.routers and name in routers and not routers[name].is_deaf]
        if not receivers:
            return []

        source = packet.envelope.source if packet.envelope is not None else "?"
        effects: list[Effect] = []
        useful = False  # to any of the receivers
        for router in receivers:
            advert = router.adverts.decode(packet.payload, packet.envelope)
            if isinstance(advert, AdvertRefusal):
                effects += self._refuse(router, advert, source, now)
                continue
            effects += self._accept(router, advert, source, now)
            # An advert of a lower priority than ours is of use only from the master that a backup follows.
            useful |= advert.priority >= router.machine.priority or source == router.machine.master_address
        return [*effects, *self.floods.take(packet, routers, now, useful=useful)]

    def _accept(self, router: Router, advert: wire.Advert, source: str, now: float) -> list[Effect]:
        """Give a valid advert to a router."""
        sender_is_master = advert.priority != wire.PRIORITY_STOP
        router.highest_heard = max(router.highest_heard, advert.priority)
        if sender_is_master:
            router.advert_source, router.advert_at = source, now
        effects = self._routers.feed(router, vrrp.AdvertReceived(advert, source), now)
        effects += self._peers.hear(source)
        if router.instance.unicast_peers and source not in router.instance.unicast_peers and not router.had_stranger:
            router.had_stranger = True
            text = f"adverts of {source} count, though it is no unicast_peer: check_unicast_src would drop them"
            effects.append(Incident(f"({router.instance.name}) {text}", kind=Mishap.ADVICE))
        if sender_is_master and router.machine.state is State.MASTER:  # the machine has had the advert, and has not given way
            effects += self.rivals.hear_advert(router, source, advert.interval_s, now)
        elif sender_is_master:
            router.placing.heard(router.instance, now)
        return effects + self._check_clock(router, source, now)

    def _refuse(self, router: Router, refusal: AdvertRefusal, source: str, now: float) -> list[Effect]:
        """Count a refused advert, and log only the first: anybody on the LAN could fill the log with them."""
        name, is_news = router.instance.name, router.refuse(refusal, source, now)
        if refusal is AdvertRefusal.OTHER_CLUSTER:  # a condition: it lasts until somebody changes a number
            why = f"{source} advertises other addresses with it, and is ignored"
            return self._situation.hold(Hold(Kind.ROUTER_ID_SHARED, name, why, lasts_s=OTHER_CLUSTER_S), now)
        if not is_news or refusal is AdvertRefusal.OWN:
            return []
        text = f"({name}) advert from {source} dropped: {refusal.value.replace('_', ' ')}; further ones are only counted"
        return [Incident(text, kind=Mishap.LEFT_OUT)]

    def _check_clock(self, router: Router, source: str, now: float) -> list[Effect]:
        """Warn before a clock differs by so much that signed adverts are dropped: each node would then be master."""
        signing, name = router.instance.auth_hmac, router.instance.name
        if signing is None or abs(router.adverts.signatures.skew_s) <= signing.time_window_s / 2:
            return []
        window_s = signing.time_window_s
        text = f"the clock of {source} differs by more than {window_s / 2:g} s; from {window_s} s on its adverts are dropped"
        lasts_s = 3 + 3 * router.machine.master_interval_s  # adverts renew it, and a few may be lost
        return self._situation.hold(Hold(Kind.CLOCKS_DIFFER, name, text, lasts_s=lasts_s), now)

    def _report_unknown(self, router_id: int, packet: observation.PacketReceived) -> list[Effect]:
        if not self._situation.configuration.global_defs.log_unknown_vrids or packet.envelope is None:
            return []
        source = packet.envelope.source
        text = f"advert of unknown virtual router {router_id} from {source}"
        return self._situation.warn_once((source, str(router_id)), text, Mishap.LEFT_OUT)

    # -- claims ------------------------------------------------------------------------------------------------

    def _take_claim(self, claim: observation.AddressClaimed, now: float) -> list[Effect]:
        """Tell the routers of an address that another host uses it."""
        situation = self._situation
        if any(link.hardware_address == claim.hardware_address for link in situation.world.links.values()):
            return []  # a loop of the network brings back what this node sends
        effects: list[Effect] = []
        # Without virtual addresses: an address owner sends from one, and a router that stands in for the owner is no clone.
        own_addresses = {router.local_source for router in situation.routers.values()} - situation.virtual()
        if claim.address in own_addresses:
            effects += self.rivals.hear_claim(Kind.ADDRESS_TAKEN, claim.address, claim, now)
        for router in situation.routers.values():
            interface = router.instance.interface
            placed = {(virtual.address, virtual.device or interface) for virtual in virtual_addresses(router.instance)}
            if (claim.address, claim.interface) in placed:
                effects += self._routers.feed(router, vrrp.Claimed(claim.address, claim.hardware_address, claim.announced), now)
                if router.machine.state is State.MASTER:
                    effects += self.rivals.hear_claim(Kind.TWO_MASTERS, router.instance.name, claim, now)
        return effects

    def match_claims(self, asked: frozenset[str]) -> list[Effect]:
        """Have the driver report claims to the virtual addresses, to the sources of adverts, and to the ``asked`` addresses."""
        routers = self._situation.routers.values()
        on_lan = [router.instance for router in routers if not router.instance.transport.udp_port]
        addresses = frozenset(virtual.address for instance in on_lan for virtual in virtual_addresses(instance))
        if addresses:
            addresses |= {router.local_source for router in routers if router.local_source}
        standing_in = [router.instance for router in routers if router.may_stand_in]
        borrowed = frozenset(virtual.address for instance in standing_in for virtual in instance.addresses)
        former, self._heard = self._heard, HearClaims(addresses | asked, borrowed & addresses)
        return [] if self._heard == former else [self._heard]

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest((self.floods.deadline(), self.rivals.deadline()))

    def expire(self, now: float) -> list[Effect]:
        """Listen to everybody again where a flood has ended, and probe for rivals."""
        return [*self.floods.expire(self._situation.routers, now), *self.rivals.expire(now)]
