"""One virtual router of a node: its VRRP state machine, its socket, and the faults that keep it from being master.

``evaluate`` collects the faults: missing or down interfaces, trackers, no source address, and three kinds of failed operations,
each of which is retried::

    the socket cannot be opened      ``socket_backoff``      an immediate fault; retried after 1, 2, 4 … 60 s
    adverts cannot be sent           ``send_backoff``        a fault while another node is master; retried with priority 0
    the kernel rejects every VIP     ``address_failures``    a fault, unless no other node can take the VIPs either
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.reporting import Incident
from relevo.fsm.tracker_weights import TrackingResult, evaluate
from relevo.fsm.vrrp.machine import VrrpMachine
from relevo.model import VrrpInstance
from relevo.model.link import Link
from relevo.model.problem_kinds import IncidentKind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp import PRIORITY_OWNER, is_link_local
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.address_failures import AddressFailures
from relevo.node.vrrp.build_and_check_adverts import AdvertCodec
from relevo.node.vrrp.effects import CloseSocket, Effect, OpenSocket, SendPacket, SocketSpec
from relevo.node.vrrp.inputs import NetworkState, is_loopback_address
from relevo.node.vrrp.reconcile_addresses import virtual_addresses
from relevo.node.vrrp.reconcile_virtual_links import VirtualLinks, diverting_macvlan
from relevo.node.vrrp.tracker_values import TrackerValues
from relevo.wire.vrrp import PRIORITY_STOP, AdvertDropReason

MAX_DROP_INTERVAL_S: Final = 60.0
"""Rejected adverts that are more than this many seconds apart are stray packets, not the adverts of one master."""
MAX_SOURCES: Final = 16
"""Sources whose last advert is remembered. Any host can send adverts."""
MAX_FAILED_ADVERTS: Final = 3
"""Consecutive failed adverts after which another master causes a fault: backups take over after three intervals."""
RETRY_S: Final = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0)
"""The backoff delays for a failed socket or destination, in seconds. A network change triggers an immediate retry."""


class Backoff:
    """The state of a failing operation: its fault, and the time of the next attempt."""

    def __init__(self, kind: FaultKind) -> None:
        self.kind = kind
        self.fault: Fault | None = None
        self.attempts = 0
        self.retry_at: float | None = None

    def record_failure(self, reason: str, now: float) -> None:
        """Record a failure; each failure in a row makes the pause longer."""
        self.fault = Fault(self.kind, reason)
        self.retry_at = now + RETRY_S[min(self.attempts, len(RETRY_S) - 1)]
        self.attempts += 1

    def suspend(self) -> None:
        """Clear the fault, but keep the number of failures: the next failure continues the back-off."""
        self.fault, self.retry_at = None, None

    def record_success(self) -> None:
        self.suspend()
        self.attempts = 0


class DroppedAdvert(msgspec.Struct, frozen=True):
    """The last rejected advert, for the status output."""

    source: str
    reason: str
    at: float
    interval_s: float
    """Seconds since the previous rejected advert; 0 if there was none within ``MAX_DROP_INTERVAL_S``."""


def _without_state(link: Link) -> Link:
    """Return a virtual link for a ``SocketSpec``, without the properties whose change must not reopen the socket."""
    return replace(link, up=True, raised=True, mode=0, ipv6_disabled=False)


class Router:
    """One ``vrrp_instance`` at run time. ``utc`` returns Unix seconds."""

    def __init__(self, instance: VrrpInstance, *, grouped: bool, utc: Callable[[], float]) -> None:
        self.instance = instance
        self.ordinal = 0  # among the instances with its VRID
        self.machine = VrrpMachine(instance, "", grouped=grouped)
        self.adverts = AdvertCodec(self.machine, utc)
        self.address_failures = AddressFailures()
        self.pending_tracker = ""  # the tracker whose first value is needed before the router starts

        # Set by ``local_services`` and ``outdated_primaries``. ``InstanceStatus`` describes the first four.
        self.suspicion_s = 0.0
        self.may_fail_again = False
        self.has_role = False
        self.is_promoted = False
        self.role_faults: tuple[Fault, ...] = ()

        # The socket:
        self.spec: SocketSpec | None = None  # as requested from the worker
        self.opened = False  # whether the worker has confirmed it
        self.socket_backoff = Backoff(FaultKind.SOCKET)
        # Sending:
        self.send_errors: dict[str, str] = {}  # of the last advert, by destination
        self.failing_since: dict[str, float] = {}  # by destination, the first of its consecutive failures
        self._failed_adverts = 0  # in a row
        self.send_backoff = Backoff(FaultKind.SENDING)
        self._other_master_until = 0.0  # that fault ends at this time, unless the other master sends another advert
        self.is_retrying_send = False  # whether an advert is in flight that tests whether sending works again
        self._delays_priority_zero = False  # whether that advert waits for the socket
        # Receiving:
        self.last_adverts: dict[str, tuple[float, int]] = {}  # time and priority, by source
        self.highest_received_priority = 0  # the highest priority in the adverts of other routers
        self.saw_unlisted_peer = False  # whether an advert was accepted from a source that is not a ``unicast_peer``
        self.dropped: DroppedAdvert | None = None

    @property
    def ignores_adverts(self) -> bool:
        """Whether this address owner ignores the adverts of other routers (keepalived.conf(5), "owner_ignore_adverts")."""
        return self.instance.owner_ignore_adverts and self.instance.priority == PRIORITY_OWNER

    @property
    def may_be_interim_master(self) -> bool:
        """Whether it holds IPv4 addresses whose owner may be absent. Detecting the owner's return costs time for every packet.

        If there is an owner, no other router starts as master, and the highest priority that it receives is 255.
        """
        instance = self.instance
        if not self.machine.has_addresses or instance.is_ipv6 or instance.starts_as_master:
            return False
        return instance.priority != PRIORITY_OWNER and self.highest_received_priority in (0, PRIORITY_OWNER)

    @property
    def shares_source(self) -> bool:
        """Whether the configured source of adverts is one of its VIPs, so that the other routers send from it too."""
        instance = self.instance
        return not instance.is_ipv6 and any(vip.address == instance.source_address for vip in virtual_addresses(instance))

    @property
    def local_source(self) -> str:
        """The source address of adverts if it is on this host; otherwise empty."""
        return "" if self.adverts.has_nonlocal_source else self.machine.own_address

    # -- faults and socket --------------------------------------------------------------------------------------

    def evaluate(
        self,
        network: NetworkState,
        virtual: frozenset[str],
        tracker_values: TrackerValues,
        links: VirtualLinks,
        heartbeat_faults: tuple[Fault, ...],
    ) -> TrackingResult:
        """Return the faults and the effective priority. ``virtual`` are the node's VIPs, which cannot be source addresses."""
        instance = self.instance
        tracked = evaluate(instance.priority, instance.tracked, tracker_values.lookup(network))
        faults = [
            *self._interface_faults(network, tracker_values.bases),
            *links.faults(instance, network),
            *tracked.faults,
            *self.role_faults,
            *heartbeat_faults,
        ]
        if not self.machine.has_addresses:  # a master may still serve its clients, and only offers the VIPs
            faults += (Fault(FaultKind.ROLE_UNKNOWN, name) for name in tracker_values.unknown_roles(instance))
        has_interfaces = not any(fault.kind is FaultKind.INTERFACE_MISSING for fault in faults)
        opens_socket_to_resign = self.machine.has_addresses and self.spec is not None and not self.opened
        if has_interfaces and not self._source(network, virtual) and not opens_socket_to_resign:
            faults.append(self._no_source())
        if instance.unicast_fault_no_peer and not instance.unicast_peers:
            faults.append(Fault(FaultKind.NO_PEER))
        if instance.auth_hmac is not None and not instance.auth_hmac.secret(instance.auth_hmac.active_key):
            faults.append(Fault(FaultKind.NO_KEY, str(instance.auth_hmac.active_key)))
        operations = (self.socket_backoff, self.send_backoff, self.address_failures)
        faults += [operation.fault for operation in operations if operation.fault is not None]
        return TrackingResult(tuple(dict.fromkeys(faults)), self.address_failures.priority(tracked.priority), tracked.failing)

    def _interface_faults(self, network: NetworkState, bases: dict[str, str]) -> list[Fault]:
        instance = self.instance
        primary = instance.interface
        devices = [address.device for address in virtual_addresses(instance) if address.tracked]
        required = [bases.get(device, device) or primary for device in devices]
        if not instance.transport.udp_port or instance.track_primary:
            required.append(primary)
        tolerated = () if instance.track_primary else (primary,)
        faults: list[Fault] = []
        for name in dict.fromkeys(filter(None, required)):
            if name not in network.links:
                faults.append(Fault(FaultKind.INTERFACE_MISSING, name))
            elif not network.links[name].up and name not in tolerated:
                faults.append(Fault(FaultKind.INTERFACE_DOWN, name))
        return faults

    def _no_source(self) -> Fault:
        instance = self.instance
        if instance.source_address:
            return Fault(FaultKind.NO_SOURCE_ADDRESS, f"the source address {instance.source_address} is not on this host")
        kind = "IPv6 link-local" if instance.is_ipv6 and not instance.unicast_peers else f"IPv{6 if instance.is_ipv6 else 4}"
        return Fault(FaultKind.NO_SOURCE_ADDRESS, f"interface {instance.interface} has no {kind} address of its own")

    def _source(self, network: NetworkState, virtual: frozenset[str]) -> str:
        """Return the source address of adverts, empty if there is none now."""
        instance = self.instance
        if instance.source_address:
            return instance.source_address if self._may_borrow_source or not self._source_is_missing(network) else ""
        link = network.links.get(instance.interface)
        if link is None:
            return ""
        excluded = frozenset() if instance.priority == PRIORITY_OWNER else virtual  # an owner's VIP is its own
        candidates = [ip for ip in network.source_addresses(link.index) if (":" in ip) is instance.is_ipv6 and ip not in excluded]
        if instance.is_ipv6:  # multicast adverts must have a link-local source (RFC 9568 §5.1.2.1)
            candidates = [*filter(self._reaches_peers, candidates), *filter(is_link_local, candidates)]
        return candidates[0] if candidates else ""

    @property
    def _may_borrow_source(self) -> bool:
        """Whether adverts may have a configured source that is not on this host. keepalived checks only with ``track_src_ip``.

        With unicast or IPv6 only a master continues. A unicast backup would receive no adverts, and become a second master.
        """
        instance = self.instance
        if instance.track_src_ip:
            return False
        is_ipv4_multicast = not (instance.unicast_peers or instance.is_ipv6)
        return is_ipv4_multicast or (self.machine.has_addresses and not instance.transport.udp_port)

    def _source_is_missing(self, network: NetworkState) -> bool:
        """Whether the configured source address of adverts is missing from this host."""
        source = self.instance.source_address
        return bool(source) and not is_loopback_address(source) and source not in network.source_addresses()

    def _reaches_peers(self, source: str) -> bool:
        """Whether an IPv6 source suits the unicast peers: link-local if all of them are, otherwise global."""
        peers = self.instance.unicast_peers
        return bool(peers) and is_link_local(source) is all(map(is_link_local, peers))

    def desired_socket(self, network: NetworkState, virtual: frozenset[str]) -> SocketSpec | None:
        """Return the socket that this router needs now, ``None`` if it can have none."""
        instance = self.instance
        source = self._source(network, virtual)
        borrowed = not source or self._source_is_missing(network)
        if not source and self.machine.has_addresses and not instance.transport.udp_port:
            source = self.machine.own_address  # for priority 0, without which the backups would wait for three intervals
        if not source:
            return None
        if instance.transport.udp_port:
            return SocketSpec(source, udp_port=instance.transport.udp_port)
        link = network.links.get(instance.interface)
        if link is None:
            return None
        if instance.unicast_peers:
            return SocketSpec(source, link, ttl=instance.unicast_ttl, ah=instance.has_ah, borrowed=borrowed)
        sender = network.links.get(instance.advert_link) if instance.advert_link else link
        if sender is None:
            return None  # the macvlan is still being created
        borrowed |= self.shares_source  # a VIP comes and goes, and the socket must stay
        return SocketSpec(
            source,
            link,
            instance.multicast_group,
            ah=instance.has_ah,
            sender=None if sender is link else _without_state(sender),
            borrowed=borrowed,
            macvlan=diverting_macvlan(instance),
        )

    def reconcile_socket(self, spec: SocketSpec | None) -> list[Effect]:
        """Return the effects that replace the current socket with that of ``spec``; none if they are the same."""
        if spec == self.spec:
            return []
        name = self.instance.name
        effects: list[Effect] = [CloseSocket(name)] if self.spec is not None else []
        self.spec, self.opened = spec, False
        if spec is not None:
            if self.machine.own_address != spec.source:
                self.machine.own_address = spec.source
                self.adverts.clear_cache()
            continues = spec.borrowed and bool(self.instance.source_address) and self._may_borrow_source
            if continues and not (self.adverts.has_nonlocal_source or self.shares_source):
                text = f"Sending adverts from {spec.source}, which is not on this host: the host that has it cannot receive them"
                effects.append(Incident(f"({name}) {text}", kind=IncidentKind.ADVICE))
            self.adverts.has_nonlocal_source = spec.borrowed
            effects.append(OpenSocket(name, spec))
        return effects

    def deadline(self) -> float | None:
        sending = (self.send_backoff.retry_at, self._other_master_until) if self.send_backoff.fault else ()
        return earliest((self.machine.deadline(), self.socket_backoff.retry_at, *sending, self.address_failures.deadline()))

    def retry(self, now: float) -> bool:
        """Start the retries that are due; return whether the socket or the addresses must be tried again.

        For sending it only sets ``is_retrying_send``: the fault stays until an advert has gone out, or no other node is master.
        """
        retried = self.address_failures.expire(now)
        if self.socket_backoff.retry_at is not None and self.socket_backoff.retry_at <= now:
            self.socket_backoff.retry_at, retried = None, True  # the fault stays until the socket is open
        if self.send_backoff.fault is not None and self._other_master_until <= now:
            self.send_backoff.suspend()
            retried = True
        if self.send_backoff.retry_at is not None and self.send_backoff.retry_at <= now:
            self.send_backoff.retry_at, self.is_retrying_send = None, True
        return retried

    def confirm(self) -> None:
        """Record that the retries have succeeded: the worker has executed them, and reported no failure."""
        self.address_failures.confirm()
        if self.is_retrying_send:
            self.is_retrying_send = False
            self.send_backoff.suspend()

    def retry_now(self, now: float) -> None:
        """Retry immediately, after a network change."""
        if self.socket_backoff.fault is not None:
            self.socket_backoff.retry_at = None
        if self.send_backoff.fault is not None:
            self.send_backoff.retry_at = now
        self.address_failures.retry_now(now)

    # -- adverts ------------------------------------------------------------------------------------------------

    def record_advert(self, source: str, priority: int, now: float) -> None:
        self.highest_received_priority = max(self.highest_received_priority, priority)
        if source not in self.last_adverts and len(self.last_adverts) >= MAX_SOURCES:
            del self.last_adverts[min(self.last_adverts, key=self.last_adverts.__getitem__)]
        self.last_adverts[source] = now, priority

    def current_master(self, now: float) -> tuple[str, int]:
        """Return the address and the priority of the master; empty and 0 if none is known.

        The state machine ignores adverts in FAULT. The status needs them, because clients are served while a master exists.
        """
        if self.machine.state is not VrrpState.FAULT or now >= self._other_master_until or not self.last_adverts:
            return self.machine.master_address, self.machine.master_priority
        source = max(self.last_adverts, key=self.last_adverts.__getitem__)
        _, priority = self.last_adverts[source]
        return ("", 0) if priority == PRIORITY_STOP else (source, priority)

    def send(self, priority: int) -> list[SendPacket]:
        """Return the packets of one advert, one for each destination."""
        # The socket is reopened when the carrier returns, which is also when a previous master repeats its priority 0.
        self._delays_priority_zero = not self.opened and priority == PRIORITY_STOP and self.machine.state is VrrpState.BACKUP
        if not self.opened:
            return []
        if self._reached_any():
            self._failed_adverts = 0
            if self.send_backoff.fault is None:
                self.send_backoff.attempts = 0
        self.failing_since = {each: since for each, since in self.failing_since.items() if each in self.send_errors}
        self.send_errors.clear()
        return [
            SendPacket(self.instance.name, self.adverts.packet(priority, destination), destination)
            for destination in self.adverts.destinations
        ]

    def send_delayed(self) -> list[SendPacket]:
        """Return the advert that has waited for the socket, if the socket is open now."""
        return self.send(PRIORITY_STOP) if self._delays_priority_zero and self.machine.state is VrrpState.BACKUP else []

    def record_send_failure(self, destination: str, reason: str, now: float) -> None:
        """Record a packet that could not be sent."""
        if not self.instance.track_primary:  # dont_track_primary: failures on the interface are ignored
            return
        self.send_errors[destination] = reason
        self.failing_since.setdefault(destination, now)
        if self._reached_any():  # that peer stays backup, so this router must stay master
            return
        if self.is_retrying_send:
            self.is_retrying_send = False
            self.send_backoff.record_failure(reason, now)
            return
        self._failed_adverts += 1

    def yield_if_unable_to_send(self, interval_s: float, now: float) -> bool:
        """Record another master's advert; return whether this master gets a fault, because it cannot reply to the advert.

        Without such an advert, it may be the only node that can serve the VIPs.
        """
        self._other_master_until = now + self.instance.down_timer_adverts * interval_s
        if self.machine.state is not VrrpState.MASTER or self._reached_any():
            return False
        had_fault = self.send_backoff.attempts > 0  # after a recent fault, one failure is enough
        if self.send_backoff.fault is None and (had_fault or self._failed_adverts >= MAX_FAILED_ADVERTS):
            self.send_backoff.record_failure(next(iter(self.send_errors.values())), now)
        return self.send_backoff.fault is not None

    @property
    def failed_to_send(self) -> bool:
        """Whether adverts have failed, so that the next failure causes a fault sooner. Only a sent advert clears this."""
        return self._failed_adverts > 0 or self.send_backoff.attempts > 0

    def _reached_any(self) -> bool:
        """Whether the last advert has gone out to at least one destination."""
        return self.send_errors.keys() < set(self.adverts.destinations)

    def count_rejected(self, refusal: AdvertDropReason, source: str, now: float) -> bool:
        """Count a rejected packet; return whether it is the first with this reason."""
        if refusal not in (AdvertDropReason.OWN, AdvertDropReason.OTHER_CLUSTER):  # neither indicates a second master
            interval_s = (
                now - self.dropped.at if self.dropped is not None and now - self.dropped.at <= MAX_DROP_INTERVAL_S else 0.0
            )
            self.dropped = DroppedAdvert(source, refusal.value.replace("_", " "), now, interval_s)
        counted = self.machine.counters.refused
        counted[refusal] = counted.get(refusal, 0) + 1
        return counted[refusal] == 1


def identity_change(previous: VrrpInstance, new: VrrpInstance) -> Reason | None:
    """Return the change by which peers would see a different virtual router; ``None`` if there is none."""
    for name in ("virtual_router_id", "interface", "version", "transport"):
        if getattr(previous, name) != getattr(new, name):
            return Reason(ReasonKind.RECONFIGURED, (name,))
    if previous.advert_link != new.advert_link:
        return Reason(ReasonKind.RECONFIGURED, ("the MAC address of its adverts",))
    return None
