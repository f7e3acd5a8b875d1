"""Runs a scenario once, and measures the service from the clients' side. The causes of events come from the network's state."""

from __future__ import annotations

import math
from functools import partial

import msgspec

from relevo.fsm.reporting import RaiseProblem
from relevo.model.problem_kinds import Kind
from relevo.model.reason import ReasonKind
from relevo.node.vrrp.effects import Fence, InstanceChanged
from relevo.sim.fault_events import Fault
from tests.sim.heartbeat_differential.generate import MoreFaults, Scenario
from tests.sim.heartbeat_differential.network import Neighbour, Network
from tests.support.heartbeat_trade_offs.runs import Run, State, User

SAMPLE_S = 0.1
"""The longest time between two samples."""
ARP_TIMEOUT_S = 5.0
"""Seconds without service after which a client sends a new ARP request."""


class Result(msgspec.Struct):
    run: Run
    """Each client holds a connection to the node that serves it, and loses it when another node receives its packets.
    The moves are the takeovers, under an empty client name.
    """
    script_lead_s: float = math.inf
    """The shortest time from a stop or a planned failover to the takeover."""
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
        self.start_at = math.inf  # of the faults
        self.received_at: dict[tuple[str, str], float] = {}  # the last advert or heartbeat, by sender and receiver
        self.master: dict[str, str] = {}  # by instance: the node that took over last
        self.fencing_until: dict[tuple[str, str], float] = {}  # by node and victim
        self.served_by: dict[User, tuple[str, float]] = {}  # by client: the node that served it last, and when
        self.users = [
            ((client.name, name), client, vip)
            for client in (*network.routers, *network.clients)
            for name, (link, vip) in scenario.instances.items()
            if link == client.link
        ]
        responders, lost = ({key: [] for key, _, _ in self.users} for _ in range(2))
        self.measured = Run(sample_s(scenario), [], responders, {("", name): [] for name in scenario.instances}, lost, [])
        self.result = Result(self.measured)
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
        network.on_change = partial(self._record_state, network_changed=True)
        network.on_change()
        for event in scenario.events:
            simulation.at(self.start_at + event.at, partial(self._apply, event, begins=True))
            simulation.at(self.start_at + event.at + event.lasts_s, partial(self._apply, event, begins=False))
        repaired_at = self.start_at + max(event.at + event.lasts_s for event in scenario.events)
        self._sample_until(repaired_at + 2 * scenario.master_down_s + 2.0)
        self.measured.fenced.extend((at - self.start_at, node) for node, at in network.powered_off.items())
        if network.powered_off:
            for node in sorted(network.powered_off):
                network.power_on(node)
            simulation.run(simulation.now + 2 * scenario.master_down_s + 2.0)
        self.result.errors += [f"ends with masters '{nodes}'" for nodes in self._holders() if len(nodes) != 1]
        return self.result

    def _log(self, text: str) -> None:
        self.result.timeline.append(f"{self._elapsed_s:8.3f} {text}")

    def _holders(self) -> list[str]:
        hosts = self.network.hosts
        return ["".join(node for node in hosts if hosts[node].has(vip)) for _, vip in self.scenario.instances.values()]

    def _record_state(self, *, network_changed: bool = False) -> None:
        states, holders = self.measured.states, dict(zip(self.scenario.instances, self._holders(), strict=True))
        if network_changed or (states and holders != states[-1].holders):
            state = State(self._elapsed_s, holders, self.network.connectivity() if network_changed else states[-1].network)
            states[len(states) - (len(states) > 1 and states[-1].at == state.at) :] = [state]

    @property
    def _elapsed_s(self) -> float:
        return self.simulation.now - self.start_at

    def _apply(self, event, *, begins: bool) -> None:
        self._sample(is_tick=False)  # a state that lasts less than a sample can still cost a connection
        self._log(f"{event.node}: {event.fault} {event.subject} {event.amount or ''} {'begins' if begins else 'ends'}")
        self.network.apply(event, begins=begins)

    # -- clients

    def _sample_until(self, end: float) -> None:
        while self.simulation.now < end:
            self._sample(is_tick=self.start_at < math.inf)
            self.simulation.run(self.simulation.now + sample_s(self.scenario))

    def _sample(self, *, is_tick: bool) -> None:
        now = self.simulation.now
        self._record_state()
        for key, client, vip in self.users:
            previous, served_at = self.served_by.get(key, ("", now))
            node = self._server(client, vip, resolves=now - served_at > ARP_TIMEOUT_S)
            self.served_by[key] = (node, now) if node else (previous, served_at)
            self.measured.responders[key] += [node] * is_tick
            if node and previous not in ("", node):
                self.measured.lost[key].append(self._elapsed_s)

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

    # -- packets between the nodes

    def _on_advert(self, node, deliver, segment, source, *packet) -> None:
        if self.network.hosts[node].kernel.links[segment].up:
            self.received_at[self.nodes_by_address.get(source, ""), node] = self.simulation.now
        deliver(segment, source, *packet)

    def _on_heartbeat(self, node, receive, sender, payload) -> None:
        receive(sender, payload)
        machine = self.network.hosts[node].heartbeats.heartbeat
        if machine and machine._peers[sender._own].accepted_at == self.simulation.now:  # others may be replays
            self.received_at[sender._name, node] = self.simulation.now

    def _on_arp(self, node, receive, segment, sender, address, **how) -> None:
        if self.scenario.peers != "routed":  # ARP does not cross a router
            receive(segment, sender, address, **how)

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
                self.simulation.at(self.simulation.now, self._record_state)  # after the addresses have changed
            case Fence(address=address, cancel=True):
                del self.fencing_until[node, self.nodes_by_address[address]]
            case Fence(address=address):
                self._on_fence(node, self.nodes_by_address[address])
            case RaiseProblem(kind=Kind.NOT_FENCED, reason=text):
                self._log(f"{node}: not fenced: {text}")

    def _track_master(self, node: str, change: InstanceChanged) -> None:
        """Count a move at a takeover, and when a second master steps down and leaves the VIP to the first."""
        previous = self.master.get(change.name, node)
        others = dict(zip(self.scenario.instances, self._holders(), strict=True))[change.name].replace(node, "")
        if change.state == "MASTER":
            self.master[change.name] = node
            if self.start_at < math.inf and previous != node:
                self._on_takeover(previous, change.name)
        elif previous == node and others:
            self.master[change.name] = others[0]
            self.measured.moves["", change.name] += [self._elapsed_s] * (self.start_at < math.inf)

    def _on_takeover(self, previous: str, instance: str) -> None:
        self.measured.moves["", instance].append(self._elapsed_s)
        if self.network.hosts[previous].engine is None:
            return
        for event in self.network.active_faults:
            if event.node == previous and event.fault in (Fault.STOP, Fault.HAND_OVER):
                self.result.script_lead_s = min(self.result.script_lead_s, self._elapsed_s - event.at)

    def _check_step_down(self, node: str, change: InstanceChanged) -> None:
        is_preferred = self.scenario.priority(node, change.name) == 150
        changes = (event for event in self.network.hosts[node].events if isinstance(event, InstanceChanged))
        previous = [event for event in changes if event.name == change.name][-2:-1]
        only_network = all(event.fault in (Fault.CUT, MoreFaults.TRUNK) for event in self.scenario.events)
        stepped_down = previous and previous[0].state == "MASTER" and change.reason.kind != ReasonKind.STARTED
        if stepped_down and is_preferred and only_network and not self.network.active_faults and not self.scenario.yields:
            self.result.errors.append(f"{node} steps down although the network is whole again")

    def _on_fence(self, node: str, victim: str) -> None:
        now = self.simulation.now
        self._log(f"{node}: fences {victim}")
        if now - self.received_at.get((victim, node), 0.0) < 3 * self.scenario.advert_int:
            self.result.errors.append(f"{node} fences {victim} before the master-down time")
        if now < self.fencing_until.get((victim, node), 0.0):
            self.result.errors.append(f"{node} and {victim} fence each other")
        self.fencing_until[node, victim] = now + self.network.hosts[node].fence_s
