"""Runs a scenario once, and measures the service from the clients' side. The causes of events come from the network's state."""

from __future__ import annotations

import math
from collections import Counter
from functools import partial

import msgspec

from relevo.fsm.faults import FaultKind
from relevo.fsm.reporting import RaiseProblem
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.effects import Fence, InstanceChanged
from relevo.sim.fault_events import Fault
from tests.sim.heartbeat_differential.generate import MoreFaults, Scenario
from tests.sim.heartbeat_differential.network import Neighbour, Network

SAMPLE_S = 0.1
"""The longest time between two samples."""
ARP_TIMEOUT_S = 5.0
"""Seconds without service after which a client sends a new ARP request."""


class Result(msgspec.Struct):
    """The counters by client have keys such as "router0 V"."""

    outage_s: Counter[str] = msgspec.field(default_factory=Counter)
    lost: Counter[str] = msgspec.field(default_factory=Counter)
    """Each client holds a connection to the node that serves it, and loses it when another node receives its packets."""
    moves: Counter[str] = msgspec.field(default_factory=Counter)
    """The takeovers by instance."""
    isolated_s: Counter[str] = msgspec.field(default_factory=Counter)
    """The part of ``outage_s`` in which the client reached only a node that reaches no gateway and no known host."""
    silent_takeovers: int = 0
    """The takeovers after all paths from the master had been silent for the detection time."""
    script_lead_s: float = math.inf
    """The shortest time from a stop or a planned failover to the takeover."""
    needs_fencing: bool = False
    """Whether a node has started the fence script, or has reported that fencing is blocked."""
    isolations: int = 0
    lost_quorum: bool = False
    holders: list[object] = []
    """The nodes with each VIP, before each fault edge that follows or overlaps another fault."""
    errors: list[str] = []
    """Events that are wrong whatever VRRP does."""
    timeline: list[str] = []


def sample_s(scenario: Scenario) -> float:
    """Return the time between two samples. It must resolve the outages of fast adverts, which are shorter than ``SAMPLE_S``."""
    return min(SAMPLE_S, scenario.advert_int / 4)


def measure(scenario: Scenario, seed: int, *, heartbeats: bool, phase: float = 0.0) -> Result:
    """Run a scenario. ``phase`` delays all faults by this fraction of an advert interval."""
    return _Run(scenario, Network(scenario, seed, heartbeats=heartbeats)).run(phase)


class _Run:
    def __init__(self, scenario: Scenario, network: Network) -> None:
        self.scenario, self.network, self.simulation = scenario, network, network.simulation
        self.result = Result()
        self.start_at = math.inf  # of the faults
        self.received_at: dict[tuple[str, str, bool], float] = {}  # by sender, receiver, and whether it was ARP
        self.master: dict[str, str] = {}  # by instance: the node that took over last
        self.fencing_until: dict[tuple[str, str], float] = {}  # by node and victim
        self.served_by: dict[str, tuple[str, float]] = {}  # by client: the node that served it last, and when
        self.users = [
            (f"{client.name} {name}", client, vip)
            for client in (*network.routers, *network.clients)
            for name, (link, vip) in scenario.instances.items()
            if link == client.link
        ]
        for node, host in network.hosts.items():
            host.listener = partial(self._on_effect, node)
            host.deliver = partial(self._on_advert, node, host.deliver)
            host.receive_arp = partial(self._on_arp, node, host.receive_arp)
            host.heartbeats._receive = partial(self._on_heartbeat, node, host.heartbeats._receive)
        self.nodes_by_address = network.cluster.nodes_by_address()

    def run(self, phase: float) -> Result:
        scenario, network, simulation = self.scenario, self.network, self.simulation
        for host in network.hosts.values():
            network.start(host)
        simulation.run(scenario.master_down_s + 0.5 + phase * scenario.advert_int)
        self._sample_until(simulation.now + 0.25)
        self.start_at = simulation.now
        for event in scenario.events:
            simulation.at(self.start_at + event.at, partial(self._apply, event, begins=True))
            simulation.at(self.start_at + event.at + event.lasts_s, partial(self._apply, event, begins=False))
        repaired_at = self.start_at + max(event.at + event.lasts_s for event in scenario.events)
        self._sample_until(repaired_at + 2 * scenario.master_down_s + 2.0)
        if network.powered_off:
            for node in sorted(network.powered_off):
                network.power_on(node)
            simulation.run(simulation.now + 2 * scenario.master_down_s + 2.0)
        self.result.errors += [f"ends with masters '{nodes}'" for nodes in self._holders() if len(nodes) != 1]
        return self.result

    def _log(self, text: str) -> None:
        self.result.timeline.append(f"{self.simulation.now - self.start_at:8.3f} {text}")

    def _holders(self) -> list[str]:
        hosts = self.network.hosts
        return ["".join(node for node in hosts if hosts[node].has(vip)) for _, vip in self.scenario.instances.values()]

    def _apply(self, event, *, begins: bool) -> None:
        self._sample(0.0)  # a state that lasts less than a sample can still cost a connection
        if begins or any(other.at != event.at for other in self.network.active_faults):
            # With filtered adverts, only VRRP's master-down timer is already running.
            timer_runs = not self.network.heartbeats and any(
                other.trouble is Fault.FILTER for other in self.network.active_faults
            )
            self.result.holders.append((event.at, begins, timer_runs, *self._holders()))
        self._log(f"{event.node}: {event.trouble} {event.subject} {event.amount or ''} {'begins' if begins else 'ends'}")
        self.network.apply(event, begins=begins)

    # -- clients

    def _sample_until(self, end: float) -> None:
        while self.simulation.now < end:
            self.simulation.run(self.simulation.now + sample_s(self.scenario))
            self._sample(sample_s(self.scenario))

    def _sample(self, duration_s: float) -> None:
        now = self.simulation.now
        for key, client, vip in self.users:
            previous, served_at = self.served_by.get(key, ("", now))
            if node := self._server(client, vip, resolves=now - served_at > ARP_TIMEOUT_S):
                self.result.lost[key] += previous not in ("", node)
                self.served_by[key] = node, now
            else:
                self.served_by[key] = previous, served_at
                self.result.outage_s[key] += duration_s
                self.result.isolated_s[key] += duration_s * self._reaches_isolated_node(client)

    def _server(self, client: Neighbour, vip: str, *, resolves: bool) -> str:
        cached, hosts = client.arp_cache.get(vip), self.network.hosts
        candidates = [cached] if cached else []
        if resolves or self.scenario.peers == "no ARP":
            candidates += hosts
        for node in candidates:
            if hosts[node].has(vip) and self.network.connected(node, client):
                client.arp_cache[vip] = node
                return node
        return ""

    def _reaches_isolated_node(self, client: Neighbour) -> bool:
        network = self.network
        if client.link != "eth0" and self.scenario.layout != "group":
            return False
        return any(
            network.connected(node, client)
            and not any(network.connected(node, other) for other in (*network.routers, *network.known_clients(node, "eth0")))
            and any(network.connected(peer, router) for peer in network.hosts for router in network.routers)
            for node in network.hosts
        )

    # -- packets between the nodes

    def _on_advert(self, node, deliver, segment, source, *packet) -> None:
        if self.network.hosts[node].kernel.links[segment].up:
            self.received_at[self.nodes_by_address.get(source, ""), node, False] = self.simulation.now
        deliver(segment, source, *packet)

    def _on_heartbeat(self, node, receive, sender, payload) -> None:
        receive(sender, payload)
        machine = self.network.hosts[node].heartbeats.heartbeat
        if machine and machine._peers[sender._own].accepted_at == self.simulation.now:  # others may be replays
            self.received_at[sender._name, node, False] = self.simulation.now

    def _on_arp(self, node, receive, segment, sender, address, **how) -> None:
        if self.scenario.peers != "routed":  # ARP does not cross a router
            self.received_at[sender, node, True] = self.simulation.now
            receive(segment, sender, address, **how)

    def _silence_s(self, sender: str, receiver: str, *, with_arp: bool) -> float:
        return self.simulation.now - max(self.received_at.get((sender, receiver, arp), 0.0) for arp in (False, with_arp))

    # -- the nodes' actions

    def _on_effect(self, node: str, effect) -> None:
        if isinstance(effect, InstanceChanged):
            self._track_master(node, effect)
        if self.start_at == math.inf:
            return
        match effect:
            case InstanceChanged(name=name, state=state, reason=reason):
                self._log(f"{node}: {name} is {state}: {reason}")
                self._check_step_down(node, effect)
                self.result.isolations += str(reason).startswith("isolated")
                self.result.lost_quorum |= str(Reason(FaultKind.NO_QUORUM)) in str(reason)
            case Fence(address=address, cancel=True):
                del self.fencing_until[node, self.nodes_by_address[address]]
            case Fence(address=address):
                self._on_fence(node, self.nodes_by_address[address])
            case RaiseProblem(kind=Kind.NOT_FENCED, why=why):
                self._log(f"{node}: not fenced: {why}")
                self.result.needs_fencing = True

    def _track_master(self, node: str, change: InstanceChanged) -> None:
        """Count a move at a takeover, and when a second master steps down and leaves the VIP to the first."""
        previous = self.master.get(change.name, node)
        others = dict(zip(self.scenario.instances, self._holders(), strict=True))[change.name].replace(node, "")
        if change.state == "MASTER":
            self.master[change.name] = node
            if self.start_at < math.inf and previous != node:
                self._on_takeover(node, previous, change.name)
        elif previous == node and others:
            self.master[change.name] = others[0]
            self.result.moves[change.name] += self.start_at < math.inf

    def _on_takeover(self, node: str, previous: str, instance: str) -> None:
        now, faults = self.simulation.now, self.network.active_faults
        self.result.moves[instance] += 1
        silence_s = self._silence_s(previous, node, with_arp=True)
        is_silent = silence_s >= self.scenario.detection_s - 0.01
        queues = [event for event in faults if event.trouble in (MoreFaults.QUEUE_OUT, MoreFaults.QUEUE_IN)]
        # Behind a queue, the silence of an outage continues after its end.
        had_outage = any(
            event.trouble is Fault.CUT and 0 <= now - self.start_at - event.at - event.lasts_s < silence_s
            for event in self.scenario.events
        )
        is_short_queue = bool(faults) and faults == queues and len({event.at for event in queues}) == 1 and not had_outage
        if (is_silent and not is_short_queue) or self.network.hosts[previous].engine is None:
            self.result.silent_takeovers += 1
            return
        for event in faults:
            if event.node == previous and event.trouble in (Fault.STOP, Fault.HAND_OVER):
                self.result.script_lead_s = min(self.result.script_lead_s, now - self.start_at - event.at)

    def _check_step_down(self, node: str, change: InstanceChanged) -> None:
        is_preferred = self.scenario.priority(node, change.name) == 150
        changes = (event for event in self.network.hosts[node].events if isinstance(event, InstanceChanged))
        previous = [event for event in changes if event.name == change.name][-2:-1]
        only_network = all(event.trouble in (Fault.CUT, MoreFaults.TRUNK) for event in self.scenario.events)
        stepped_down = previous and previous[0].state == "MASTER" and change.reason.kind != Why.STARTED
        if stepped_down and is_preferred and only_network and not self.network.active_faults and not self.scenario.yields:
            self.result.errors.append(f"{node} steps down although the network is whole again")

    def _on_fence(self, node: str, victim: str) -> None:
        now = self.simulation.now
        self._log(f"{node}: fences {victim}")
        self.result.needs_fencing = True
        if self._silence_s(victim, node, with_arp=False) < 3 * self.scenario.advert_int:
            self.result.errors.append(f"{node} fences {victim} before the master-down time")
        if now < self.fencing_until.get((victim, node), 0.0):
            self.result.errors.append(f"{node} and {victim} fence each other")
        self.fencing_until[node, victim] = now + self.network.hosts[node].fence_s
