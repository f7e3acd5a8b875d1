"""Adds the causes that only the supervisor can determine to VRRP transitions, and sends them to the peers.

    this node steps down   requester or fault ─▶ ``StepDownHistory`` ─▶ ``StepDownReasons`` ─▶ the balancer's hellos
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
from relevo.host.network.neighbour_table import NeighbourTable
from relevo.model import Configuration, VrrpInstance
from relevo.model.reason import Reason, Why
from relevo.node.balancer.hello_exchange import HelloTaken
from relevo.node.vrrp.effects import InstanceChanged, PeerChanged
from relevo.observe.event_history import EXPLAINED, Event, EventKind
from relevo.observe.failover_cause import TAKEOVERS, Amended, Takeovers, cause_of, master_of
from relevo.observe.snapshot import InstanceSnapshot, VrrpSnapshot
from relevo.observe.step_down_reasons import StepDownHistory
from relevo.severity import Severity

PROBE_POLL_S: Final = 0.25
PROBE_POLLS: Final = 24
"""Interval and number of polls for a host's ARP or NDP reply. The kernel gives up after three attempts, a second apart."""
_BY_ICMP: Final[dict[str, Why]] = {Why.NO_VRRP_DAEMON: Why.DAEMON_DOWN, Why.HOST_UNREACHABLE: Why.HOST_DOWN}


class _Reasons(NamedTuple):
    """The reason for an instance's state: as the VRRP process reported it, and with the cause added."""

    of_worker: Reason
    with_cause: Reason


class _Takeover(NamedTuple):
    at: float  # in Unix seconds
    reason: Reason


class FailoverReasons:
    """Tracks why instances took over and stepped down. It survives worker restarts."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._takeovers = Takeovers()
        self._step_downs = StepDownHistory()
        self._instances: dict[str, VrrpInstance] = {}
        self._master_vrids: dict[str, int] = {}  # MASTER instances and their VRID at takeover, which a reload may change
        self._reasons: dict[str, _Reasons] = {}  # by instance
        self._last_takeovers: dict[str, _Takeover] = {}  # by instance
        self._peer_causes: dict[str, Reason] = {}  # by peer: the cause that its last hello supplied
        self._neighbours = NeighbourTable()
        self._probing: set[str] = set()  # hosts with a pending ARP or NDP probe
        self._notify_pending = False

    def configure(self, configuration: Configuration) -> None:
        self._instances = {instance.name: instance for instance in configuration.vrrp_instances}

    def recover(self, transitions: Iterable[Event], crash_reason: Reason | None) -> None:
        """Restore the takeovers that previous daemons recorded, and how the last daemon ended if it crashed."""
        for event in transitions:
            if event.why and event.why.kind in TAKEOVERS:
                self._last_takeovers[event.name] = _Takeover(event.at, event.why)
        if crash_reason is not None:  # time 0: the real time is unknown, but precedes any open takeover
            self._step_downs.record(
                ((name, declared.virtual_router_id) for name, declared in self._instances.items()), crash_reason, 0.0
            )
            self._send_notice()  # before the balancer starts

    # -- this node steps down ----------------------------------------------------------------------------------

    def begin_failover(self, instance: str, requester: str) -> None:
        """Send the peers the requester of a planned failover, for an instance and its sync group.

        Call this before the advert with priority 0 is sent, so that the new master's alert includes the name.
        """
        groups = (group.members for group in self._daemon.configuration.sync_groups if instance in group.members)
        held = ((name, self._master_vrids[name]) for name in next(groups, (instance,)) if name in self._master_vrids)
        self._step_downs.record(held, Reason(Why.HANDED_OVER_BY, (requester,)), time.monotonic())
        self.notify_peers()

    def cancel_failover(self) -> None:
        """Retract the notice of a planned failover in which no peer took over."""
        for name in self._master_vrids:
            self._step_downs.forget(name)
        self.notify_peers()

    def record_stop(self, requester: Reason | str) -> None:
        self._step_downs.exit_reason = Reason(Why.STOPPED_BY, (requester,))
        self.notify_peers()

    def notify_peers(self) -> None:
        """Schedule a notice to the peers. A thousand instances that fail together cause one message."""
        if not self._notify_pending:
            self._notify_pending = True
            asyncio.get_running_loop().call_soon(self._send_notice)

    def _send_notice(self) -> None:
        self._notify_pending = False
        self._daemon.broadcast(self._step_downs.report())

    def _step_down(self, change: InstanceChanged) -> Reason:
        """Record why an instance is not master, and return its reason with the requester added."""
        name, reason, exit_reason = change.name, change.reason, self._step_downs.exit_reason
        router_id = self._master_vrids.pop(name, None)
        if reason.kind == Why.HANDED_OVER and (requested := self._step_downs.reason_of(name)) is not None:
            return Reason(Why.HANDED_OVER_TO_BY, (*reason.values, *requested.values))
        if change.state == "STOP" and exit_reason is not None:
            return exit_reason
        if router_id is not None:
            why = {"FAULT": Reason(Why.FAULTED, (reason,)), "DELETED": Reason(Why.REMOVED)}.get(change.state, reason)
            self._step_downs.record([(name, router_id)], why, time.monotonic())
            self.notify_peers()
        return reason

    # -- this node takes over ----------------------------------------------------------------------------------

    def _take_over(self, change: InstanceChanged, instance: VrrpInstance) -> Reason:
        name = change.name
        self._master_vrids[name] = instance.virtual_router_id
        if self._step_downs.forget(name):
            self.notify_peers()
        if change.reason.kind not in TAKEOVERS:
            return change.reason
        reason = self._takeovers.begin(name, instance.virtual_router_id, change.reason, time.monotonic())
        self._last_takeovers[name] = _Takeover(time.time(), reason)
        self._daemon.log(f"({name}) took over: {reason}")
        if reason.kind == Why.MASTER_TIMED_OUT and reason == change.reason:
            self._probe_host(instance, master_of(reason))
        return reason

    def _probe_host(self, instance: VrrpInstance, master: str) -> None:
        """Probe the host of a silent master by ARP or NDP, unless a missing reply would be inconclusive."""
        is_virtual = any(address.address == master for address in instance.addresses)  # an address owner's VIP, now on this node
        is_of_macvlan = instance.is_ipv6 and bool(instance.advert_link)  # its address exists only in MASTER state
        if not (master in self._probing or instance.transport.udp_port or is_virtual or is_of_macvlan):
            self._probing.add(master)
            self._daemon.start_task(self._await_host(instance, master), "former master")

    async def _await_host(self, instance: VrrpInstance, master: str) -> None:
        with contextlib.suppress(OSError):  # the interface is gone: the cause stays unknown
            link = socket.if_nametoindex(instance.interface)
            # Multicast adverts arrived on this link. A unicast peer may be behind a router.
            self._neighbours.probe(link, master, on_link=not instance.unicast_peers)
            for _ in range(PROBE_POLLS):
                await asyncio.sleep(PROBE_POLL_S)
                if (answered := self._neighbours.is_reachable(link, master)) is not None:
                    evidence = Why.HOST_UP if answered else Why.HOST_DOWN
                    self._amend(self._takeovers.add_evidence(master, evidence, time.monotonic()))
                    break
        self._probing.discard(master)

    def receive(self, accepted: HelloTaken) -> None:
        amended = self._takeovers.receive(accepted.address, accepted.hello, time.monotonic())
        self._peer_causes.pop(accepted.address, None)
        if amended:
            self._peer_causes[accepted.address] = cause_of(amended[0].reason)
        self._amend(amended)

    def _amend(self, amended: list[Amended]) -> None:
        for amendment in amended:
            name, previous, reason = amendment.instance, amendment.previous, amendment.reason
            self._last_takeovers[name] = self._last_takeovers[name]._replace(reason=reason)
            if self._reasons[name].with_cause == previous:  # otherwise there has been another transition since
                self._reasons[name] = self._reasons[name]._replace(with_cause=reason)
            self._daemon.history_store.amend(name, previous, reason)
        # Add one event per master for clients that follow the events and have already received the takeovers.
        for master, cause in dict.fromkeys((master_of(later.reason), cause_of(later.reason)) for later in amended):
            self._daemon.log(f"previous master {master}: {cause}", Severity.NOTICE)
            self._daemon.history_store.add(EventKind.DIRECTOR, master, EXPLAINED, cause)

    # -- adding causes to events and snapshots -----------------------------------------------------------------

    def annotate_transition(self, change: InstanceChanged) -> InstanceChanged:
        instance = self._instances.get(change.name)
        reason = self._take_over(change, instance) if change.state == "MASTER" and instance else self._step_down(change)
        self._reasons[change.name] = _Reasons(change.reason, reason)
        return replace(change, reason=reason)

    def annotate_peer_change(self, change: PeerChanged) -> PeerChanged:
        """Return a peer event with the reason that the peer sent before it went silent, or after it returned."""
        if change.reason is not None:
            if (cause := _BY_ICMP.get(change.reason.kind)) is not None:
                self._amend(self._takeovers.add_evidence(change.address, cause, time.monotonic()))
            return change
        reason = self._peer_causes.get(change.address) if change.heard else self._takeovers.exit_reason_of(change.address)
        return replace(change, reason=reason)

    def annotate_snapshot(self, vrrp: VrrpSnapshot) -> VrrpSnapshot:
        return replace(vrrp, instances=tuple(map(self._annotate_instance, vrrp.instances)))

    def _annotate_instance(self, router: InstanceSnapshot) -> InstanceSnapshot:
        reasons, takeover = self._reasons.get(router.name), self._last_takeovers.get(router.name)
        if reasons is not None and reasons.of_worker == router.why:  # a cause belongs to one transition
            router = replace(router, reason=str(reasons.with_cause), why=reasons.with_cause)
        if takeover is not None:
            router = replace(router, took_over_at=takeover.at, took_over=takeover.reason)
        return router
