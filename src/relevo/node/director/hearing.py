"""Passes received adverts to the virtual routers that they are for, and the ARP and neighbour claims of other hosts too.

An advert that a router refuses is counted, and logged once. ``floods`` limits useless adverts; ``rivals`` finds two masters.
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
    """Finds the routers that a packet is for. ``unknown`` counts those that are for none, by reason."""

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

    def _take_packet(self, packet: observation.PacketReceived, now: float) -> list[Effect]:
        routers, number = self._situation.routers, wire.virtual_router_id(packet.payload)
        # Every socket of an interface receives the adverts of all virtual routers: count only VRIDs that no local router uses.
        if number is not None and number not in self._routers.by_number:
            self.unknown[AdvertRefusal.UNKNOWN_ROUTER] += 1
            return [*self._tell_of_unknown(number, packet), *self.floods.take(packet, routers, now, useful=False)]
        names = packet.routers if number is None else self._routers.by_number[number]  # too short for a number: all refuse it
        # One number may be in use on several interfaces: only the routers whose socket has received the packet get it.
        hearers = [routers[name] for name in names if name in packet.routers and name in routers]
        hearers = [router for router in hearers if not router.is_deaf]
        if not hearers:
            return []
        effects, useful = list[Effect](), False
        for router in hearers:
            was_useful, following = self._give_packet(router, packet, now)
            useful |= was_useful  # a refusal does not make an advert useless that another router of the same number has taken
            effects += following
        return [*effects, *self.floods.take(packet, routers, now, useful=useful)]

    def _give_packet(self, router: Router, packet: observation.PacketReceived, now: float) -> tuple[bool, list[Effect]]:
        """Give a router an advert; return whether it was of use, and what follows."""
        source = packet.envelope.source if packet.envelope is not None else "?"
        advert = router.adverts.decode(packet.payload, packet.envelope)
        if isinstance(advert, AdvertRefusal):
            return False, self._refuse(router, advert, source, now)
        stays_master = advert.priority != wire.PRIORITY_STOP
        router.highest_heard = max(router.highest_heard, advert.priority)
        if stays_master:
            router.advert_source, router.advert_at = source, now
        effects = self._routers.feed(router, vrrp.AdvertReceived(advert, source), now)
        effects += self._peers.hear(source)
        if router.instance.unicast_peers and source not in router.instance.unicast_peers and not router.had_stranger:
            router.had_stranger = True
            text = f"adverts of {source} count, though it is no unicast_peer: check_unicast_src would drop them"
            effects.append(Incident(f"({router.instance.name}) {text}", kind=Mishap.ADVICE))
        if stays_master and router.machine.state is State.MASTER:  # the machine has had the advert, and has not given way
            effects += self.rivals.hear_advert(router, source, advert.interval_s, now)
        elif stays_master:
            router.placing.heard(router.instance, now)
        # Adverts of lower priority than ours are of use only from the master that a backup follows.
        useful = advert.priority >= router.machine.priority or source == router.machine.master_address
        return useful, [*effects, *self._look_at_clock(router, source, now)]

    def _refuse(self, router: Router, refusal: AdvertRefusal, source: str, now: float) -> list[Effect]:
        """Count a refused advert, and tell of the first one only: anybody on the LAN could fill the log with them."""
        name, is_news = router.instance.name, router.refuse(refusal, source, now)
        if refusal is AdvertRefusal.OTHER_CLUSTER:  # a condition: it lasts until somebody changes a number
            why = f"{source} advertises other addresses with it, and is ignored"
            return self._situation.hold(Hold(Kind.ROUTER_ID_SHARED, name, why, lasts_s=OTHER_CLUSTER_S), now)
        if not is_news or refusal is AdvertRefusal.OWN:
            return []
        text = f"({name}) advert from {source} dropped: {refusal.value.replace('_', ' ')}; further ones are only counted"
        return [Incident(text, kind=Mishap.LEFT_OUT)]

    def _look_at_clock(self, router: Router, source: str, now: float) -> list[Effect]:
        """Warn before a clock differs by so much that signed adverts are dropped: each node would then be master."""
        signing, name = router.instance.auth_hmac, router.instance.name
        if signing is None or abs(router.adverts.signatures.skew_s) <= signing.time_window_s / 2:
            return []
        window_s = signing.time_window_s
        text = f"the clock of {source} differs by more than {window_s / 2:g} s; from {window_s} s on its adverts are dropped"
        lasts_s = 3 + 3 * router.machine.master_interval_s  # adverts renew it, and a few may be lost
        return self._situation.hold(Hold(Kind.CLOCKS_DIFFER, name, text, lasts_s=lasts_s), now)

    def _tell_of_unknown(self, number: int, packet: observation.PacketReceived) -> list[Effect]:
        if not self._situation.configuration.global_defs.log_unknown_vrids or packet.envelope is None:
            return []
        source = packet.envelope.source
        text = f"advert of unknown virtual router {number} from {source}"
        return self._situation.warn_once((source, str(number)), text, Mishap.LEFT_OUT)

    def _take_claim(self, claim: observation.AddressClaimed, now: float) -> list[Effect]:
        """Tell the routers of an address that somebody else uses it."""
        situation, effects = self._situation, list[Effect]()
        if any(link.hardware_address == claim.hardware_address for link in situation.world.links.values()):
            return []  # a loop of the network brings back what this node sends
        # The owner of a virtual address has it as its own, and whoever stands in for the owner is no clone.
        if claim.address in {router.local_source for router in situation.routers.values()} - situation.virtual():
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
        """Hear who else has the virtual addresses, and who has those that are ``asked`` for. With UDP they are on no LAN."""
        routers = self._situation.routers.values()
        instances = [router.instance for router in routers if not router.instance.transport.udp_port]
        addresses = frozenset(address.address for instance in instances for address in virtual_addresses(instance))
        if addresses:  # and who else has an address that adverts come from
            addresses |= frozenset(filter(None, (router.local_source for router in routers)))
        standing_in = [router.instance for router in routers if router.may_stand_in]
        borrowed = frozenset(virtual.address for instance in standing_in for virtual in instance.addresses)
        former, self._heard = self._heard, HearClaims(addresses | asked, borrowed & addresses)
        return [] if self._heard == former else [self._heard]

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest((self.floods.deadline(), self.rivals.deadline()))

    def expire(self, now: float) -> list[Effect]:
        """Listen to everybody again where a flood has ended, and ask after rivals."""
        return [*self.floods.expire(self._situation.routers, now), *self.rivals.expire(now)]
