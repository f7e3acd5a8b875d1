"""The trade-offs of docs/reference/failover-rules.md. Each yields the costs that it allows, and when they may occur."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from typing import NamedTuple

from tests.support.heartbeat_trade_offs.runs import Connectivity, Cost, Period, Run, State, User

HEARTBEAT_S = 0.1
"""The heartbeat interval. The last heartbeat is up to this much older than an outage."""
ISOLATED_AFTER_S = 1.0
PROBE_S = 0.6
"""The time in which ARP probes detect that a host has failed or returned."""


class TradeOff(enum.StrEnum):
    EARLY_TAKEOVER = "an outage longer than the detection time moves the VIP"
    ISOLATED_NODE = "an isolated node does not serve"
    SECOND_FAULT = "a second fault hits another master than with VRRP"
    USEFUL_MOVE = "the VIP moves on request, or to shorten an outage"
    ESTABLISHED_MASTER = "with nopreempt, the established master wins a split brain"
    NO_QUORUM = "a node without quorum does not serve"
    PARTITION = "only one side of a partition is served with no_quorum_policy yield"
    FENCING_WAIT = "a takeover waits for fencing"
    FENCED_NODE = "a fenced node does not serve"


class Allowance(NamedTuple):
    """Up to ``amount`` of a cost between two times. An allowed move may also cost each client one connection."""

    cost: Cost
    start: float
    end: float
    amount: float = math.inf


class Cluster(NamedTuple):
    """The configuration, and the properties of the clients and of the measurement."""

    nodes: str
    links: dict[str, str]
    """By VIP. The witness is on eth0."""
    is_group: bool
    advert_s: float
    master_down_s: float
    detection_s: float
    yields: bool
    has_witness: bool
    """Whether ``witness`` is set. The default gateway is no witness for quorum."""
    has_gateway: bool
    fence_s: float
    """The duration of the fence script: 0 without one, and infinite if it fails."""
    script_timeout_s: float
    arp_timeout_s: float
    """The longest time for which a client keeps an ARP entry that does not work."""
    margin_s: float
    """The uncertainty of a measured time."""
    nopreempt: bool = False


@dataclass
class TradeOffs:
    """The allowances for one client and VIP. ``faults`` are the injected ones, and ``requests`` the planned failovers."""

    cluster: Cluster
    plain: Run
    ours: Run
    faults: list[Period]
    requests: list[Period]
    user: User

    def __post_init__(self) -> None:
        self.client, self.vip = self.user
        self.link = self.cluster.links[self.vip]
        self.links = set(self.cluster.links.values()) if self.cluster.is_group else {self.link}
        self.failover_s = self.cluster.master_down_s + self.cluster.margin_s

    def allowances(self) -> dict[TradeOff, list[Allowance]]:
        return {trade_off: list(getattr(self, f"_{trade_off.name.lower()}")()) for trade_off in TradeOff}

    def _early_takeover(self) -> Iterator[Allowance]:
        """One move and its return if all paths from the master are silent. Behind a queue, they cost the queueing delay.

        A client that reaches both masters may change once more between them. If the old master has stepped down for a backup
        that cannot receive, the outage begins up to the master-down time earlier than with VRRP.
        """
        cluster = self.cluster
        for master, backup in permutations(cluster.nodes * (not cluster.fence_s), 2):
            for start, end in self.ours.silences(partial(self._fastest_path_s, master, backup)):
                due, latest = start + cluster.detection_s - HEARTBEAT_S, end + cluster.margin_s
                if end < due + 0.001 or not self._takes_over(self.ours, backup, due - cluster.margin_s, latest):
                    continue
                if not self._takes_over(self.plain, backup, start, latest):
                    yield Allowance(Cost.MOVES, due - cluster.margin_s, end + self.failover_s, 2)
                state = self.ours.before(min(end, due + self.failover_s))
                if master in state.holders[self.vip] and self._reaches(master, state) and self._reaches(backup, state):
                    yield Allowance(Cost.MOVES, due - cluster.margin_s, latest, 2)
                if state.holders[self.vip] == backup and self._reaches(master, state) and not self._reaches(backup, state):
                    yield Allowance(Cost.OUTAGE, due, min(latest, start + self.failover_s))
                if (delay_s := self.ours.before(end).network.advert_s[master, backup, self.link]) < math.inf:
                    yield Allowance(Cost.OUTAGE, due, end + cluster.advert_s + 2 * delay_s, delay_s)

    def _fastest_path_s(self, master: str, backup: str, network: Connectivity) -> float:
        """Fast adverts and ARP probes begin only when a heartbeat is missing."""
        others = (delays[master, backup, link] for delays in (network.advert_s, network.arp_s) for link in self.links)
        return min(network.heartbeat_s[master, backup], HEARTBEAT_S + min(others))

    def _established_master(self) -> Iterator[Allowance]:
        """One move for the clients of the later master, if it wins with VRRP alone."""
        for start, end in self.ours.periods(lambda state: self.cluster.nopreempt and len(state.holders[self.vip]) > 1):
            until = end + self.failover_s
            established = self.ours.before(start - 0.001).holders[self.vip]
            if self.ours.before(end + 0.001).holders[self.vip] == established != self.plain.before(until).holders[self.vip]:
                yield Allowance(Cost.MOVES, end - self.cluster.margin_s, until, 1)

    def _isolated_node(self) -> Iterator[Allowance]:
        def is_isolated(node: str, state: State) -> bool:
            network = state.network
            peers = network.reaches_witness & network.eligible & _heartbeat_peers(node, network)
            return bool(peers) and node not in network.reaches_witness | network.reaches_neighbour

        return self._out_of_service(is_isolated, after_s=ISOLATED_AFTER_S) if "eth0" in self.links else iter(())

    def _no_quorum(self) -> Iterator[Allowance]:
        """A stalled daemon has no quorum. A queue that grows by more than 0.3 s at once is an outage."""
        cluster = self.cluster
        if not (cluster.yields and (cluster.has_witness or len(cluster.nodes) > 2)):
            return

        def lacks_quorum(node: str, state: State) -> bool:
            has_majority = 2 * (1 + len(_heartbeat_peers(node, state.network))) > len(cluster.nodes)
            return not (has_majority or (cluster.has_witness and node in state.network.reaches_witness & state.network.eligible))

        yield from self._out_of_service(lacks_quorum)
        for path in permutations(cluster.nodes, 2):
            for start, end in self.ours.silences(lambda network, path=path: network.heartbeat_s[path]):
                if end > start + 3 * HEARTBEAT_S + 0.001 and 0 < self.ours.before(end).network.heartbeat_s[path] < math.inf:
                    yield Allowance(Cost.MOVES, start, end + PROBE_S + self.failover_s, 2)
                    yield from self._failover(start, end + PROBE_S + self.failover_s)

    def _partition(self) -> Iterator[Allowance]:
        """A node yields to a master from which only heartbeats arrive, unless it alone reaches the witness."""

        def yields(node: str, state: State) -> bool:
            network = state.network
            peers = _heartbeat_peers(node, network).intersection(state.holders[self.vip])
            cut_off = {peer for peer in peers for link in self.links if network.arp_s[peer, node, link] == math.inf}
            wins = self.links == {"eth0"} and node in network.reaches_witness and not cut_off & network.reaches_witness
            return bool(cut_off) and not wins

        # A master that yields releases the VIP a skew time before its peer has it.
        return self._out_of_service(yields, after_s=-self.cluster.advert_s) if self.cluster.yields else iter(())

    def _fenced_node(self) -> Iterator[Allowance]:
        def is_off(node: str, state: State) -> bool:
            periods = self.ours.periods(lambda each: node not in each.network.eligible)
            fenced = (at for at, victim in self.ours.fenced if victim == node)
            return any(first <= at + self.cluster.margin_s and at <= state.at < last for at in fenced for first, last in periods)

        return self._out_of_service(is_off)

    def _out_of_service(self, applies: Callable[[str, State], bool], *, after_s: float = 0.0) -> Iterator[Allowance]:
        """The VIP moves away and back. A client that reaches no other node has no service, until one failover afterwards."""

        def has_no_node(state: State) -> bool:
            return all(applies(node, state) for node in state.network.eligible if self._reaches(node, state))

        for node in self.cluster.nodes:
            for begins, ends in self.ours.periods(partial(applies, node)):
                start, end = begins + after_s, ends + PROBE_S
                holders = (run.holders(self.vip, start, ends + self.failover_s) for run in (self.plain, self.ours))
                if ends < start or node not in set().union(*holders):
                    continue
                yield Allowance(Cost.MOVES, start, end + self.failover_s, 2)
                yield from self._failover(start, end + self.failover_s, skipped=int(self._preempts_first(node, start, ends)))
                for first, last in self.ours.periods(has_no_node):
                    if first < end and start < last:
                        yield Allowance(Cost.OUTAGE, max(start, first), min(end, last + PROBE_S) + self.failover_s)
                    if start < first < min(end, start + self.failover_s) and not self.ours.takeovers(self.vip, start, first):
                        yield Allowance(Cost.OUTAGE, start, first)  # the other nodes went out of service during the failover

    def _preempts_first(self, node: str, start: float, end: float) -> bool:
        """Whether a node preempts before it has noticed that it must not serve. The failover from that node is then the cost."""
        first = self.ours.takeovers(self.vip, start, end)[:1]
        return any(each == node and self.ours.before(at).holders[self.vip] for at, each in first)

    def _failover(self, start: float, end: float, *, skipped: int = 0) -> Iterator[Allowance]:
        """The master-down time before the first takeover, and the ARP timeout if a takeover cannot be announced to the client."""
        takeovers = self.ours.takeovers(self.vip, start, end)
        for at, _ in takeovers[skipped : skipped + 1]:
            yield Allowance(Cost.OUTAGE, max(start, at - self.failover_s), at + self.cluster.margin_s)
        for at, node in takeovers:
            if not self._reaches(node, self.ours.before(at)):
                yield self._lost_announcement(at, node)

    def _lost_announcement(self, at: float, node: str) -> Allowance:
        """The wrong ARP entry expires after the client reaches the new master, and the old one has released the VIP."""
        reachable = self.ours.periods(lambda state: state.holders[self.vip] == node and self._reaches(node, state))
        expires_at = next((first for first, last in reachable if last > at), math.inf) + self.cluster.arp_timeout_s
        released_at = next(last for _, last in self.ours.periods(lambda state: node in state.holders[self.vip]) if last >= at)
        return Allowance(Cost.OUTAGE, at, min(expires_at, released_at + self.cluster.margin_s), self.cluster.arp_timeout_s)

    def _fencing_wait(self) -> Iterator[Allowance]:
        """A sync group waits as a whole, so a released VIP has no node until the wait on another link has ended."""
        for start, until in self._waits_for_fencing(self.link):
            yield Allowance(Cost.OUTAGE, start, until)
            yield Allowance(Cost.MOVES, start, until + self.failover_s, len(self.cluster.nodes) - 2)  # any backup may be first
            yield from self._failover(start, until)
        for link in self.links - {self.link}:
            for start, until in self._waits_for_fencing(link):
                for first, last in self.ours.periods(lambda state: not state.holders[self.vip]):
                    yield Allowance(Cost.OUTAGE, max(start, first), min(until, last + self.cluster.margin_s))

    def _waits_for_fencing(self, link: str) -> Iterator[Period]:
        """The takeover needs the master-down time, the witness, silence on all links, the node's turn and the script."""
        cluster = self.cluster
        turn_s = cluster.script_timeout_s + 2 * (3 * cluster.advert_s + max(1.0, cluster.advert_s))
        for master, backup in permutations(cluster.nodes * bool(cluster.fence_s), 2):

            def is_blocked(state: State, master: str = master, backup: str = backup) -> bool:
                lacks_witness = (cluster.has_witness or cluster.has_gateway) and backup not in state.network.reaches_witness
                return (
                    lacks_witness or backup not in state.network.eligible or message_s(master, backup, state.network) < math.inf
                )

            until = -math.inf
            for start, end in self.ours.silences(partial(message_s, master, backup, link=link)):
                # A master that has restarted as a backup sends no adverts, so only its heartbeats would have ended the wait.
                trial_timed_out = (
                    start < until and self.ours.before(start - 0.001).network.heartbeat_s[master, backup] == math.inf
                )
                if not trial_timed_out and master not in self.ours.holders(self.vip, start - self.failover_s, start):
                    continue
                holders = self.ours.before(start + cluster.margin_s).holders
                wait_s = self.failover_s + cluster.fence_s
                wait_s += turn_s * (len(cluster.nodes) - 1) * any(backup in nodes for nodes in holders.values())
                due = start + wait_s
                for first, last in self.ours.periods(is_blocked):
                    due = max(due, last + PROBE_S + wait_s) if first < due and last > start else due
                until = min(due, end + self.failover_s)
                yield start, until

    def _second_fault(self) -> Iterator[Allowance]:
        """One failover when a fault begins, or ends during another, while the runs have different masters.

        If VRRP would not replace that master either, a client that does not reach it has no service while the fault lasts.
        """

        def has_no_failover(state: State) -> bool:
            network, masters = state.network, state.holders[self.vip]
            reached = [node for node in self.cluster.nodes if self._reaches(node, state)]
            if not masters or set(masters) & set(reached):
                return False
            return all(
                any(network.advert_s[master, node, link] < math.inf for master in masters for link in self.links)
                for node in network.eligible.intersection(reached)
            )

        for start, end in self.faults:
            overlaps = any(first != start and first < end < last for first, last in self.faults)
            for at in (start, end)[: 1 + overlaps]:
                if self._have_diverged(at):
                    yield Allowance(Cost.MOVES, at, end + self.failover_s, 2)
                    yield Allowance(Cost.OUTAGE, at, at + self.failover_s)
                    yield from self._failover(at, at + self.failover_s)
                    periods = self.ours.periods(has_no_failover)
                    yield from (Allowance(Cost.OUTAGE, max(at, first), last) for first, last in periods if first < end)

    def _have_diverged(self, at: float) -> bool:
        """While a firewall drops the adverts, only VRRP's master-down timer is already running."""
        ours, plain = self.ours.before(at - 0.001), self.plain.before(at - 0.001)
        paths = (path for path in ours.network.advert_s if path[0] in ours.holders[self.vip] and path[2] in self.links)
        is_filtered = any(ours.network.arp_s[path] < ours.network.advert_s[path] == math.inf for path in paths)
        return is_filtered or ours.holders[self.vip] != plain.holders[self.vip]

    def _useful_move(self) -> Iterator[Allowance]:
        """A move and its return: on request, or by a takeover that serves a client whom VRRP leaves without a working master."""
        for start, end in self.requests:
            yield Allowance(Cost.MOVES, start, end + self.failover_s, 2)
            yield from self._failover(start, start + self.failover_s)
        outages = [period for user in self.plain.responders if user[1] == self.vip for period in self.plain.outages(user)]
        takeovers = self.ours.takeovers(self.vip)
        for at, node in takeovers:
            next_at = min([at + self.failover_s, *(later for later, _ in takeovers if later > at)])
            if self.plain.before(at).holders[self.vip]:
                ends = [end for start, end in outages if start <= at < end and end - start > self.failover_s]
            else:  # the outage has begun, but an immediate takeover precedes the first tick without service
                ends = [end for start, end in outages if start - self.plain.tick_s <= at < end]
            if ends and not self._takes_over(self.plain, node, at, next_at):
                yield Allowance(Cost.MOVES, at, max(ends) + self.failover_s, 2)
        for start, end in self.plain.outages(self.user):  # VRRP keeps the connection only through a longer outage
            if not any(first <= start and end <= last for first, last in self.ours.outages(self.user)):
                yield Allowance(Cost.LOST, start - self.failover_s, end + self.failover_s, 2)

    def _takes_over(self, run: Run, node: str, start: float, end: float) -> bool:
        return any(each == node for _, each in run.takeovers(self.vip, start, end))

    def _reaches(self, node: str, state: State) -> bool:
        return (self.client, node, self.link) in state.network.reaches


def _heartbeat_peers(node: str, network: Connectivity) -> set[str]:
    delays = network.heartbeat_s
    return {peer for (own, peer), delay_s in delays.items() if own == node and delay_s + delays[peer, own] < math.inf}


def message_s(sender: str, receiver: str, network: Connectivity, link: str = "") -> float:
    """Return the delay of the fastest heartbeat or advert, on one link or on any."""
    adverts = (delay_s for path, delay_s in network.advert_s.items() if path[:2] == (sender, receiver) and link in ("", path[2]))
    return min(network.heartbeat_s[sender, receiver], *adverts)
