"""One virtual router of a node: its VRRP state machine, its socket, and the faults that keep it from being master.

``standing`` collects the faults: missing or down interfaces, trackers, no source address, and three kinds of failed operations,
each of which is retried::

    the socket cannot be opened      ``port``      an immediate fault; retried after 1, 2, 4 … 60 s
    adverts cannot be sent           ``sending``   a fault after three in a row; retried with an advert of priority 0
    the kernel rejects an address    ``placing``   a fault, unless no other node can take the address either
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.faults import Fault, FaultKind
from relevo.fsm.reporting import Incident
from relevo.fsm.tracker import Standing, evaluate
from relevo.fsm.vrrp import VrrpMachine
from relevo.model import VrrpInstance
from relevo.model.problems import Mishap
from relevo.model.reason import Reason, Why
from relevo.model.vrrp import PRIORITY_OWNER, is_link_local
from relevo.node.vrrp.address_failures import Placing
from relevo.node.vrrp.adverts import Adverts
from relevo.node.vrrp.effects import ClosePort, Effect, OpenPort, PortSpec, SendPacket
from relevo.node.vrrp.inputs import World, is_local_everywhere
from relevo.node.vrrp.links import Links
from relevo.node.vrrp.reconcile_addresses import virtual_addresses
from relevo.node.vrrp.tracker_values import Sources
from relevo.wire.vrrp import AdvertRefusal

SLOWEST_PACE_S: Final = 60.0
"""Rejected adverts that are more than this many seconds apart are stray packets, not the adverts of one master."""
MAX_FAILED_ADVERTS: Final = 3
"""Consecutive failed adverts after which sending is a fault: backups take over after three intervals."""
RETRY_S: Final = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0)
"""The backoff delays for a failed socket or destination, in seconds. A network change triggers an immediate retry."""


class Backoff:
    """The state of a failing operation: its fault, and the time of the next attempt."""

    def __init__(self, kind: FaultKind) -> None:
        self.kind = kind
        self.fault: Fault | None = None
        self.tries = 0
        self.retry_at: float | None = None

    def begin(self, reason: str, now: float) -> None:
        """Record a failure; each failure in a row makes the pause longer."""
        self.fault = Fault(self.kind, reason)
        self.retry_at = now + RETRY_S[min(self.tries, len(RETRY_S) - 1)]
        self.tries += 1

    def suspend(self) -> None:
        """Clear the fault, but keep the number of failures: the next failure continues the back-off."""
        self.fault, self.retry_at = None, None

    def end(self) -> None:
        """Record a success."""
        self.suspend()
        self.tries = 0


class Dropped(msgspec.Struct, frozen=True):
    """The last rejected advert, for the status output."""

    source: str
    reason: str
    at: float
    pace_s: float
    """Seconds since the previous rejected advert; 0 if there was none within ``SLOWEST_PACE_S``."""


class Router:
    """One ``vrrp_instance`` at run time. ``utc`` returns Unix seconds."""

    def __init__(self, instance: VrrpInstance, *, grouped: bool, utc: Callable[[], float]) -> None:
        self.instance = instance
        self.machine = VrrpMachine(instance, "", grouped=grouped)
        self.adverts = Adverts(self.machine, utc)
        self.placing = Placing()
        self.awaited = ""  # the tracker whose first value is needed before the router starts
        # The socket:
        self.spec: PortSpec | None = None  # as requested from the worker
        self.opened = False  # whether the worker has confirmed it
        self.port = Backoff(FaultKind.SOCKET)
        # Sending:
        self.send_errors: dict[str, str] = {}  # of the last advert, by destination
        self._failed_adverts = 0  # in a row
        self.sending = Backoff(FaultKind.SENDING)
        self.probes = False  # whether a trial advert is in flight, to test whether sending works again
        # Receiving:
        self.advert_source, self.advert_at = "", -math.inf  # of the last advert of a master
        self.highest_heard = 0  # the highest priority in the adverts of other routers
        self.had_stranger = False  # whether an advert was accepted from a source that is not a ``unicast_peer``
        self.dropped: Dropped | None = None

    @property
    def is_deaf(self) -> bool:
        """Whether this address owner ignores the adverts of other routers (keepalived.conf(5), "owner_ignore_adverts")."""
        return self.instance.owner_ignore_adverts and self.instance.priority == PRIORITY_OWNER

    @property
    def may_stand_in(self) -> bool:
        """Whether it holds IPv4 addresses whose owner may be absent. Detecting the owner's return costs time for every packet.

        If there is an owner, no other router starts as master, and the highest priority that it receives is 255.
        """
        instance = self.instance
        if not self.machine.has_addresses or instance.is_ipv6 or instance.starts_as_master:
            return False
        return instance.priority != PRIORITY_OWNER and self.highest_heard in (0, PRIORITY_OWNER)

    @property
    def local_source(self) -> str:
        """The source address of adverts if it is on this host; otherwise empty."""
        return "" if self.adverts.borrows_source else self.machine.own_address

    # -- faults and socket --------------------------------------------------------------------------------------

    def standing(
        self, world: World, virtual: frozenset[str], sources: Sources, links: Links, shared: tuple[Fault, ...]
    ) -> Standing:
        """Return the faults and the effective priority. ``virtual`` are the node's VIPs, which cannot be source addresses."""
        instance = self.instance
        tracked = evaluate(instance.priority, instance.tracked, sources.observed(world))
        faults = [*self._interface_faults(world), *links.faults(instance, world), *tracked.faults, *shared]
        if not any(fault.kind is FaultKind.INTERFACE_MISSING for fault in faults) and not self._source(world, virtual):
            faults.append(self._no_source())
        if instance.unicast_fault_no_peer and not instance.unicast_peers:
            faults.append(Fault(FaultKind.NO_PEER))
        if instance.auth_hmac is not None and not instance.auth_hmac.secret(instance.auth_hmac.active_key):
            faults.append(Fault(FaultKind.NO_KEY, str(instance.auth_hmac.active_key)))
        faults += [operation.fault for operation in (self.port, self.sending, self.placing) if operation.fault is not None]
        return Standing(tuple(dict.fromkeys(faults)), self.placing.priority(tracked.priority), tracked.failing)

    def _interface_faults(self, world: World) -> list[Fault]:
        instance = self.instance
        primary = instance.interface
        # A macvlan is down while its router is backup, so its base interface is checked instead.
        bases = {link.name: link.base for link in instance.virtual_links}
        devices = [address.device for address in virtual_addresses(instance) if address.tracked]
        required = [bases.get(device, device) or primary for device in devices]
        if not instance.transport.udp_port or instance.track_primary:
            required.append(primary)
        tolerated = () if instance.track_primary else (primary,)
        faults: list[Fault] = []
        for name in dict.fromkeys(filter(None, required)):
            if name not in world.links:
                faults.append(Fault(FaultKind.INTERFACE_MISSING, name))
            elif not world.links[name].up and name not in tolerated:
                faults.append(Fault(FaultKind.INTERFACE_DOWN, name))
        return faults

    def _no_source(self) -> Fault:
        instance = self.instance
        if instance.source_address:
            return Fault(FaultKind.NO_SOURCE_ADDRESS, f"the source address {instance.source_address} is not on this host")
        kind = "IPv6 link-local" if instance.is_ipv6 and not instance.unicast_peers else f"IPv{6 if instance.is_ipv6 else 4}"
        return Fault(FaultKind.NO_SOURCE_ADDRESS, f"interface {instance.interface} has no {kind} address of its own")

    def _source(self, world: World, virtual: frozenset[str]) -> str:
        """Return the source address of adverts, empty if there is none now."""
        instance = self.instance
        if instance.source_address:
            # keepalived builds the header of such adverts itself, and checks that their source exists only with track_src_ip.
            may_borrow = not (instance.track_src_ip or instance.unicast_peers or instance.is_ipv6)
            return instance.source_address if may_borrow or not self._lacks_source(world) else ""
        link = world.links.get(instance.interface)
        if link is None:
            return ""
        excluded = frozenset() if instance.priority == PRIORITY_OWNER else virtual  # an owner's VIP is its own
        candidates = [ip for ip in world.usable(link.index) if (":" in ip) is instance.is_ipv6 and ip not in excluded]
        if instance.is_ipv6:  # multicast adverts must have a link-local source (RFC 9568 §5.1.2.1)
            candidates = [*filter(self._reaches_peers, candidates), *filter(is_link_local, candidates)]
        return candidates[0] if candidates else ""

    def _lacks_source(self, world: World) -> bool:
        """Whether the configured source address of adverts is missing from this host."""
        source = self.instance.source_address
        return bool(source) and not is_local_everywhere(source) and source not in world.usable()

    def _reaches_peers(self, source: str) -> bool:
        """Whether an IPv6 source suits the unicast peers: link-local if all of them are, otherwise global."""
        peers = self.instance.unicast_peers
        return bool(peers) and is_link_local(source) is all(map(is_link_local, peers))

    def wanted_spec(self, world: World, virtual: frozenset[str]) -> PortSpec | None:
        """Return the socket that this router needs now, ``None`` if it can have none."""
        instance = self.instance
        source = self._source(world, virtual)
        if not source:
            return None
        if instance.transport.udp_port:
            return PortSpec(source, udp_port=instance.transport.udp_port)
        link = world.links.get(instance.interface)
        if link is None:
            return None
        if instance.unicast_peers:
            return PortSpec(source, link, ttl=instance.unicast_ttl, ah=instance.has_ah)
        sender = world.links.get(instance.advert_link) if instance.advert_link else link
        if sender is None:
            return None  # the macvlan is still being created
        # The macvlan goes up and down with each takeover. Exclude that from the spec, or the socket would be reopened.
        sender = None if sender is link else replace(sender, up=True, raised=True)
        borrowed = self._lacks_source(world)
        return PortSpec(source, link, instance.multicast_group, ah=instance.has_ah, sender=sender, borrowed=borrowed)

    def match_port(self, spec: PortSpec | None) -> list[Effect]:
        """Return the effects that replace the current socket with that of ``spec``; none if they are the same."""
        if spec == self.spec:
            return []
        name = self.instance.name
        effects: list[Effect] = [ClosePort(name)] if self.spec is not None else []
        self.spec, self.opened = spec, False
        if spec is not None:
            if self.machine.own_address != spec.source:
                self.machine.own_address = spec.source
                self.adverts.forget()
            if spec.borrowed and not self.adverts.borrows_source:
                text = (
                    f"({name}) Sending adverts from {spec.source}, which is not on this host: the host that has it cannot "
                    "receive them"
                )
                effects.append(Incident(text, kind=Mishap.ADVICE))
            self.adverts.borrows_source = spec.borrowed
            effects.append(OpenPort(name, spec))
        return effects

    def deadline(self) -> float | None:
        """Return when the state machine's next timer or the next retry is due."""
        return earliest((self.machine.deadline(), self.port.retry_at, self.sending.retry_at, self.placing.deadline()))

    def retry(self, now: float) -> bool:
        """Start the retries that are due; return whether the socket or the addresses must be tried again.

        For sending it only sets ``probes``: the fault stays until a trial advert has gone out.
        """
        retried = self.placing.expire(now)
        if self.port.retry_at is not None and self.port.retry_at <= now:
            self.port.retry_at, retried = None, True  # the fault stays until the socket is open
        if self.sending.retry_at is not None and self.sending.retry_at <= now:
            self.sending.retry_at, self.probes = None, True
        return retried

    def confirm(self) -> None:
        """Record that the trials have succeeded: the worker has executed them, and reported no failure."""
        self.placing.confirm()
        if self.probes:
            self.probes = False
            self.sending.suspend()

    def retry_at_once(self, now: float) -> None:
        """Retry immediately, after a network change."""
        if self.port.fault is not None:
            self.port.retry_at = None
        if self.sending.fault is not None:
            self.sending.retry_at = now
        self.placing.hasten(now)

    # -- adverts ------------------------------------------------------------------------------------------------

    def send(self, priority: int) -> list[SendPacket]:
        """Return the packets of one advert, one for each destination."""
        if not self.opened:
            return []
        if self._reached_any():
            self._failed_adverts = 0
            if self.sending.fault is None:
                self.sending.tries = 0
        self.send_errors.clear()
        return [
            SendPacket(self.instance.name, self.adverts.packet(priority, destination), destination)
            for destination in self.adverts.destinations
        ]

    def failed(self, destination: str, reason: str, now: float) -> None:
        """Record a packet that could not be sent, which may make sending a fault."""
        if not self.instance.track_primary:  # dont_track_primary: failures on the interface are ignored
            return
        self.send_errors[destination] = reason
        if self._reached_any():  # that peer stays backup, so this router must stay master
            return
        if self.probes:
            self.probes = False
            self.sending.begin(reason, now)
            return
        self._failed_adverts += 1
        had_fault = self.sending.tries > 0  # after a recent fault, one failure is enough
        if self.sending.fault is None and (had_fault or self._failed_adverts >= MAX_FAILED_ADVERTS):
            self.sending.begin(reason, now)

    def _reached_any(self) -> bool:
        """Whether the last advert has gone out to at least one destination."""
        return self.send_errors.keys() < set(self.adverts.destinations)

    def refuse(self, refusal: AdvertRefusal, source: str, now: float) -> bool:
        """Count a rejected packet; return whether it is the first with this reason."""
        if refusal not in (AdvertRefusal.OWN, AdvertRefusal.OTHER_CLUSTER):  # neither indicates a second master for these VIPs
            pace_s = now - self.dropped.at if self.dropped is not None and now - self.dropped.at <= SLOWEST_PACE_S else 0.0
            self.dropped = Dropped(source, refusal.value.replace("_", " "), now, pace_s)
        counted = self.machine.counters.refused
        counted[refusal] = counted.get(refusal, 0) + 1
        return counted[refusal] == 1


def identity_change(former: VrrpInstance, new: VrrpInstance) -> Reason | None:
    """Return the change by which peers would see a different virtual router; ``None`` if there is none."""
    for name in ("virtual_router_id", "interface", "version", "transport"):
        if getattr(former, name) != getattr(new, name):
            return Reason(Why.RECONFIGURED, (name,))
    if former.advert_link != new.advert_link:
        return Reason(Why.RECONFIGURED, ("the MAC address of its adverts",))
    return None
