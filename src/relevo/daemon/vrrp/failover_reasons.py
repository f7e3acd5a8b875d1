"""Adds the causes that only the supervisor can determine to VRRP transitions, and sends them to the peers.

    this node steps down   requester or fault ─▶ ``Departures`` ─▶ ``Parting`` ─▶ the balancer's hellos
    this node takes over   hellos, ARP, ICMP  ─▶ ``Takeovers`` ─▶ the reason in the event, the alert and the status

An alert is sent immediately, with the cause known at that time. Later information amends the event, and is a new event too.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.daemon.component import Daemon
from relevo.host.network.neighbours import Neighbours
from relevo.model import Configuration, VrrpInstance
from relevo.model.reason import Reason, Why
from relevo.node.balancer.hello_exchange import HelloTaken
from relevo.node.vrrp.effects import DirectorChanged, InstanceChanged
from relevo.observe.event_history import EXPLAINED, Event, EventKind
from relevo.observe.failover_cause import TAKEOVERS, Amended, Takeovers, cause_of, master_of
from relevo.observe.snapshot import DirectorSnapshot, InstanceSnapshot
from relevo.observe.step_down_reasons import Departures
from relevo.severity import Severity

LOOK_S: Final = 0.25
LOOKS: Final = 24
"""Interval and number of polls for a host's ARP or NDP reply. The kernel gives up after three attempts, a second apart."""
_BY_ICMP: Final[dict[str, Why]] = {Why.NO_PROGRAM: Why.DAEMON_GONE, Why.HOST_SILENT: Why.HOST_GONE}


class _Reasons(NamedTuple):
    """The reason for an instance's state: as the VRRP process reported it, and with the cause added."""

    of_worker: Reason
    with_cause: Reason


class _Takeover(NamedTuple):
    at: float  # in Unix seconds
    reason: Reason


class Causes:
    """Tracks why instances took over and stepped down. It survives worker restarts."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._takeovers = Takeovers()
        self._departures = Departures()
        self._instances: dict[str, VrrpInstance] = {}
        self._mastered: dict[str, int] = {}  # MASTER instances and their VRID at takeover, which a reload may change
        self._reasons: dict[str, _Reasons] = {}  # by instance
        self._last_takeovers: dict[str, _Takeover] = {}  # by instance
        self._causes_heard: dict[str, Reason] = {}  # by peer: the cause that its last hello supplied
        self._neighbours = Neighbours()
        self._asked: set[str] = set()  # hosts with a pending ARP or NDP probe
        self._telling = False

    def configure(self, configuration: Configuration) -> None:
        """Use this configuration."""
        self._instances = {instance.name: instance for instance in configuration.vrrp_instances}

    def recover(self, transitions: Iterable[Event], death: Reason | None) -> None:
        """Restore the takeovers that previous daemons recorded, and how the last daemon ended if it crashed."""
        for event in transitions:
            if event.why and event.why.kind in TAKEOVERS:
                self._last_takeovers[event.name] = _Takeover(event.at, event.why)
        if death is not None:  # time 0: the real time is unknown, but precedes any open takeover
            self._departures.leave(((name, declared.virtual_router_id) for name, declared in self._instances.items()), death, 0.0)
            self._tell()  # before the balancer starts

    # -- this node steps down ----------------------------------------------------------------------------------

    def hand_over(self, instance: str, who: str) -> None:
        """Send the peers the requester of a planned failover, for an instance and its sync group.

        Call this before the advert with priority 0 is sent, so that the new master's alert includes the name.
        """
        groups = (group.members for group in self._daemon.configuration.sync_groups if instance in group.members)
        held = ((name, self._mastered[name]) for name in next(groups, (instance,)) if name in self._mastered)
        self._departures.leave(held, Reason(Why.HANDED_OVER_BY, (who,)), time.monotonic())
        self.tell()

    def stay(self) -> None:
        """Retract the notice of a planned failover in which no peer took over."""
        for name in self._mastered:
            self._departures.forget(name)
        self.tell()

    def end(self, who: Reason | str) -> None:
        """Record the requester of the daemon's stop."""
        self._departures.ending = Reason(Why.STOPPED_BY, (who,))
        self.tell()

    def tell(self) -> None:
        """Schedule a notice to the peers. A thousand instances that fail together cause one message."""
        if not self._telling:
            self._telling = True
            asyncio.get_running_loop().call_soon(self._tell)

    def _tell(self) -> None:
        self._telling = False
        self._daemon.tell(self._departures.parting())

    def _leave(self, change: InstanceChanged) -> Reason:
        """Record why an instance is not master, and return its reason with the requester added."""
        name, reason, ending = change.name, change.reason, self._departures.ending
        router_id = self._mastered.pop(name, None)
        if reason.kind == Why.HANDED_OVER and (asked := self._departures.reason_of(name)) is not None:
            return Reason(Why.HANDED_OVER_TO_BY, (*reason.values, *asked.values))
        if change.state == "STOP" and ending is not None:
            return ending
        if router_id is not None:
            why = {"FAULT": Reason(Why.FAULTED, (reason,)), "DELETED": Reason(Why.REMOVED)}.get(change.state, reason)
            self._departures.leave([(name, router_id)], why, time.monotonic())
            self.tell()
        return reason

    # -- this node takes over ----------------------------------------------------------------------------------

    def _take_over(self, change: InstanceChanged, instance: VrrpInstance) -> Reason:
        name = change.name
        self._mastered[name] = instance.virtual_router_id
        if self._departures.forget(name):
            self.tell()
        if change.reason.kind not in TAKEOVERS:
            return change.reason
        reason = self._takeovers.begin(name, instance.virtual_router_id, change.reason, time.monotonic())
        self._last_takeovers[name] = _Takeover(time.time(), reason)
        self._daemon.log(f"({name}) took over: {reason}")
        if reason.kind == Why.MASTER_SILENT and reason == change.reason:
            self._ask_host(instance, master_of(reason))
        return reason

    def _ask_host(self, instance: VrrpInstance, master: str) -> None:
        """Probe the host of a silent master by ARP or NDP, unless a missing reply would be inconclusive."""
        is_virtual = any(address.address == master for address in instance.addresses)  # an address owner's VIP, now on this node
        is_of_macvlan = instance.is_ipv6 and bool(instance.advert_link)  # its address exists only in MASTER state
        if not (master in self._asked or instance.transport.udp_port or is_virtual or is_of_macvlan):
            self._asked.add(master)
            self._daemon.begin(self._await_host(instance, master), "former master")

    async def _await_host(self, instance: VrrpInstance, master: str) -> None:
        with contextlib.suppress(OSError):  # the interface is gone: the cause stays unknown
            link = socket.if_nametoindex(instance.interface)
            # Multicast adverts arrived on this link. A unicast peer may be behind a router.
            self._neighbours.probe(link, master, on_link=not instance.unicast_peers)
            for _ in range(LOOKS):
                await asyncio.sleep(LOOK_S)
                if (answered := self._neighbours.has_answered(link, master)) is not None:
                    self._amend(self._takeovers.learn(master, Why.HOST_THERE if answered else Why.HOST_GONE, time.monotonic()))
                    break
        self._asked.discard(master)

    def hear(self, taken: HelloTaken) -> None:
        """Process a peer's hello."""
        amended = self._takeovers.hear(taken.address, taken.hello, time.monotonic())
        self._causes_heard.pop(taken.address, None)
        if amended:
            self._causes_heard[taken.address] = cause_of(amended[0].reason)
        self._amend(amended)

    def _amend(self, amended: list[Amended]) -> None:
        for amendment in amended:
            name, former, reason = amendment.instance, amendment.former, amendment.reason
            self._last_takeovers[name] = self._last_takeovers[name]._replace(reason=reason)
            if self._reasons[name].with_cause == former:  # otherwise there has been another transition since
                self._reasons[name] = self._reasons[name]._replace(with_cause=reason)
            self._daemon.record.amend(name, former, reason)
        # Add one event per master for clients that follow the events and have already received the takeovers.
        for master, cause in dict.fromkeys((master_of(later.reason), cause_of(later.reason)) for later in amended):
            self._daemon.log(f"previous master {master}: {cause}", Severity.NOTICE)
            self._daemon.record.add(EventKind.DIRECTOR, master, EXPLAINED, cause)

    # -- adding causes to events and snapshots -----------------------------------------------------------------

    def of_instance(self, change: InstanceChanged) -> InstanceChanged:
        """Return a transition with its known cause added."""
        instance = self._instances.get(change.name)
        reason = self._take_over(change, instance) if change.state == "MASTER" and instance else self._leave(change)
        self._reasons[change.name] = _Reasons(change.reason, reason)
        return replace(change, reason=reason)

    def of_director(self, change: DirectorChanged) -> DirectorChanged:
        """Return a peer event with the reason that the peer sent before it went silent, or after it returned."""
        if change.reason is not None:
            if (cause := _BY_ICMP.get(change.reason.kind)) is not None:
                self._amend(self._takeovers.learn(change.address, cause, time.monotonic()))
            return change
        reason = self._causes_heard.get(change.address) if change.heard else self._takeovers.ending_of(change.address)
        return replace(change, reason=reason)

    def of_snapshot(self, director: DirectorSnapshot) -> DirectorSnapshot:
        """Return the snapshot of the worker with the causes, and with the last takeovers."""
        return replace(director, instances=tuple(map(self._of_router, director.instances)))

    def _of_router(self, router: InstanceSnapshot) -> InstanceSnapshot:
        reasons, takeover = self._reasons.get(router.name), self._last_takeovers.get(router.name)
        if reasons is not None and reasons.of_worker == router.why:  # a cause belongs to one transition
            router = replace(router, reason=str(reasons.with_cause), why=reasons.with_cause)
        if takeover is not None:
            router = replace(router, took_over_at=takeover.at, took_over=takeover.reason)
        return router
