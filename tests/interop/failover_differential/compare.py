"""Compares the behaviour of real daemons with the simulator.

Two real runs of one scenario differ: a takeover depends on when the last advert was sent, which depends on how long a daemon took
to start. Each run is therefore compared with its own simulation, which uses the measured event times. Those are only accurate to
a few milliseconds, which can decide a race, so a run passes if any simulation within that uncertainty matches it.

More simulations do not widen the tolerance. It does include the measured duration of each event, such as a start or a reload.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from random import Random

from relevo.node.vrrp.effects import Effect, GroupChanged, GroupHandover, InstanceChanged, InstanceHandover
from relevo.sim.cluster import Cluster, VirtualRouter
from relevo.sim.fault_events import Fault
from tests.interop.failover_differential.known_differences import RESOLUTION_RETRY_S, RESOLUTION_S, ClusterWithDifferences, Known
from tests.interop.failover_differential.real_cluster import PING_S, TOLERANCE_S, Edge, Record

UNCERTAINTY_S = 0.03
"""Maximum delay between an event and its observation by the test."""
JITTERS_S = (0.002, UNCERTAINTY_S)
"""Delay until a daemon reads a packet, on an idle and on a busy host. It decides between backups of equal priority."""
SIMULATIONS = 2000
"""A run with two races can match as few as 1 in 300 simulations. Only a run that differs needs them all."""

Span = tuple[float, float]


@dataclass(frozen=True, order=True)
class Difference:
    at: float
    text: str


@dataclass
class RunResult:
    differences: list[Difference]
    gaps: list[tuple[float, float]] = field(default_factory=list)
    """Simulated and measured durations, in seconds, for which the client could reach no master."""
    avoidable_outage_s: float = 0.0
    """Seconds for which the client got no reply although a reachable node held the VIP."""
    timeline: str = ""
    applied: list[Known] = field(default_factory=list)
    """The known differences without which the run does not match its simulation."""
    simulations: int = 0
    """The number of simulations up to the first that matches; 0 if none does."""


def compare_run(cluster: Cluster, real: Record, is_keepalived: bool) -> RunResult:
    """Return the comparison with the simulation that best matches a real run."""
    known, results = set(Known) if is_keepalived else set(), []
    for number in range(SIMULATIONS):
        results.append(result := _Simulation(cluster, real, number, known).compare())
        if not result.differences:
            result.simulations = number + 1
            result.applied = [one for one in known if _Simulation(cluster, real, number, known - {one}).compare().differences]
            return result
    return max(results, key=lambda result: (round(result.differences[0].at), -len(result.differences)))


class _Simulation:
    """One simulated run. Run 0 uses the measured times unchanged, so only its gaps are predictions."""

    def __init__(self, cluster: Cluster, real: Record, number: int, known: Collection[Known]) -> None:
        self._predicts_gaps = number == 0 and not known
        self._scenario, self._real, self._record = ClusterWithDifferences(cluster, number, known), real, Record()
        self._handovers: dict[tuple[str, str], str] = {}  # by node and name: the state whose scripts have run early
        self._lines: list[tuple[float, str]] = []
        self._served: dict[str, list[float]] = {router.address: [] for router in cluster.routers}
        self._reached: dict[str, list[float]] = {router.address: [] for router in cluster.routers}
        self._reply_delays_s: dict[tuple[str, float], float] = {}  # by VIP and time
        simulation, rng = self._scenario.simulation, Random(number)
        for name, host in self._scenario.hosts.items():
            host.listener = partial(self._record_effect, name)
        before: dict[str, float] = {}  # a node's events keep their order, except for lost adverts
        for edge in real.edges:
            likely = edge.latest if edge.event.fault in (Fault.RELOAD, Fault.EDIT) else edge.earliest  # after the compilation
            at = rng.uniform(edge.earliest - UNCERTAINTY_S, edge.latest + UNCERTAINTY_S) if number else likely
            if edge.event.fault is not Fault.CUT_OUT:
                at = before[edge.event.node] = max(at, before.get(edge.event.node, 0.0))
            simulation.at(at, partial(self._apply_edge, edge))
        if number:
            send, jitter_s = simulation.send, rng.choice(JITTERS_S)
            simulation.send = lambda *packet: simulation.at(simulation.now + rng.uniform(0, jitter_s), partial(send, *packet))
        while (at := simulation.next_event()) <= real.ends_at:
            simulation.run(max(at, simulation.now))
            for router in cluster.routers:
                self._record_vip_state(router)

    def _apply_edge(self, edge: Edge) -> None:
        if not edge.begins and edge.event not in self._scenario.active_faults:  # the first start
            self._scenario.active_faults.append(edge.event)
        if edge.begins and edge.event.fault in (Fault.CRASH, Fault.KILL):
            self._handovers = {key: state for key, state in self._handovers.items() if key[0] != edge.event.node}
        self._scenario.apply(edge.event, begins=edge.begins)
        if description := edge.event.describe(begins=edge.begins):
            self._lines.append((self._scenario.simulation.now, f"{edge.event.node} {description}"))

    def _record_effect(self, node: str, effect: Effect) -> None:
        """Record the scripts that an effect starts. After a handover they do not run again for the change of state."""
        if not isinstance(effect, InstanceChanged | GroupChanged | InstanceHandover | GroupHandover):
            return
        if isinstance(effect, GroupChanged) and not self._scenario.runs_group_scripts:
            return
        key, now = (node, effect.name), self._scenario.simulation.now
        is_handover = isinstance(effect, InstanceHandover | GroupHandover)
        state = effect.target if is_handover else effect.state
        if self._handovers.pop(key, None) != state:
            self._record.scripts[key].append((now, state))
        if is_handover:
            self._handovers[key] = state
        self._lines.append((now, f"    simulated: {node} {effect.name} {'hands over to' if is_handover else 'is'} {state}"))

    def _record_vip_state(self, router: VirtualRouter) -> None:
        stage, address, now = self._scenario, router.address, self._scenario.simulation.now
        holders = [node for node, host in stage.hosts.items() if any(a.set.address == address for a in host.kernel.addresses)]
        reached = [node for node in holders if stage.hosts[node].has(address) and stage.reaches_clients(node, router)]
        segment = stage.simulation.segment(router.segment)
        cache, before = segment.arp_cache, self._reached[address]
        replying_node = reached[0] if reached else cache.get(address, "")  # during a gap, the node that replied last
        self._reply_delays_s[address, now] = segment.delays_s.get(replying_node, 0.0)
        if reached and address in cache and len(before) % 2 == 0 and before and now - before[-1] > RESOLUTION_S:
            # The client's entry may have failed meanwhile. Without an announcement, only its next request restores it.
            stage.simulation.at(now + RESOLUTION_RETRY_S, partial(cache.setdefault, address, cache.pop(address)))
        # The simulator does not model which of two VIP holders a client uses, or when the client replaces a wrong entry.
        is_served = reached == holders == [cache.get(address)]
        facts = [(self._record.holds[node, address], node in holders) for node in stage.hosts]
        for changes, is_true in (*facts, (self._reached[address], bool(reached)), (self._served[address], is_served)):
            if is_true != len(changes) % 2:
                changes.append(now)

    def compare(self) -> RunResult:
        result = RunResult([*self._compare_addresses(), *self._compare_scripts()])
        for address in self._served:
            self._compare_answers(address, result)
        result.differences.sort()
        result.timeline = "\n".join(f"{at:7.3f} {text}" for at, text in sorted(self._lines, key=lambda line: line[0]))
        return result

    def _compare_addresses(self) -> Iterator[Difference]:
        for (node, address), simulated in self._record.holds.items():
            measured = self._real.holds[node, address]
            self._lines += (
                (at, f"        real: {node} {('acquires', 'releases')[n % 2]} {address}") for n, at in enumerate(measured)
            )
            for begins, ends in _spans(sorted((*simulated, *measured)), self._real.ends_at):
                has = sum(at <= begins for at in measured) % 2
                if ends - begins > TOLERANCE_S:
                    yield Difference(begins, f"{node} {('does not hold', 'holds')[has]} {address} for {ends - begins:.2f} s")

    def _compare_scripts(self) -> Iterator[Difference]:
        for node, name in sorted({*self._record.scripts, *self._real.scripts}):
            states, simulated = ([state for _, state in record.scripts[node, name]] for record in (self._real, self._record))
            if states != simulated:
                text = f"{node} runs the script of {name} for {' '.join(states)}; simulated: {' '.join(simulated)}"
                yield Difference(self._real.ends_at, text)

    def _compare_answers(self, address: str, result: RunResult) -> None:
        ends_at, served, reached = self._real.ends_at, self._served[address], self._reached[address]
        gaps = [gap for gap in _spans(reached[1:], ends_at) if _is_between(gap, served)]
        for last, at in pairwise((*self._real.replies[address], ends_at)):
            begins, ends = silence = last + PING_S / 2, at - PING_S / 2
            if ends - begins <= TOLERANCE_S:
                continue
            self._lines.append((begins, f"        real: no reply from {address} for {ends - begins:.2f} s"))
            result.avoidable_outage_s += _overlap_s(silence, reached, ends_at)
            if (unserved_s := _overlap_s(silence, served, ends_at)) > TOLERANCE_S:
                result.differences.append(Difference(begins, f"{address} does not reply for {unserved_s:.2f} s"))
            if self._predicts_gaps:
                matching = [gap for gap in gaps if abs(gap[0] - begins) < TOLERANCE_S]
                result.gaps += [(self._duration_for_client_s(address, gap), ends - begins) for gap in matching]

    def _duration_for_client_s(self, address: str, gap: Span) -> float:
        """Return the time between the replies before and after a gap. An injected delay can apply to only one of them."""
        last_reply_at, next_reply_at = (at + self._reply_delays_s.get((address, at), 0.0) for at in gap)
        return next_reply_at - last_reply_at


def _is_between(gap: Span, served: list[float]) -> bool:
    """Whether the client is served until the gap starts, and again as soon as the new master has announced the VIP."""
    return gap[0] in served and any(0 <= at - gap[1] < PING_S for at in served)


def _spans(changes: list[float], ends_at: float) -> Iterator[Span]:
    return zip(changes[::2], [*changes[1::2], ends_at], strict=False)


def _overlap_s(span: Span, changes: list[float], ends_at: float) -> float:
    return sum(max(0.0, min(span[1], ends) - max(span[0], begins)) for begins, ends in _spans(changes, ends_at))
