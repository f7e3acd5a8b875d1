"""Compares what the clients got with heartbeats and with plain VRRP, episode by episode.

A result that is worse with heartbeats is a difference, unless one of the trade-offs in the guide covers it:

    outage        An outage of every path that is longer than the detection time moves the VIP, and it moves back afterwards.
                  Behind a queue, the move back costs the queueing delay.
    isolation     A node that reaches neither the witness nor a known neighbour does not serve if its peer reaches the witness.
                  Its whole sync group moves.
    second fault  A fault that finds other masters than with plain VRRP can cause one more failover. If it stops a
                  node that has taken over, clients may keep its ARP entry.
    fencing       A takeover waits for the master-down time, its turn and the script, and needs a working script and the witness.
                  One node that has been unreachable for the master-down time may be fenced.
    quorum        With ``no_quorum_policy yield``, a node without quorum does not serve, nor does one side of a partition.

A *useful move* and its return are no cost: one that the operator requested and plain VRRP refuses, or one that ends an outage
which plain VRRP does not end within the master-down time. The summary counts them too.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import groupby, pairwise

from tests.interop.heartbeat_differential.real_pair import TICK_S, Record, Sample
from tests.interop.heartbeat_differential.scenario import FENCE_S, NODES, PEER, Scenario

TRADE_OFFS = ("outage", "isolation", "second fault", "fencing", "quorum", "useful move")
TOLERANCE_S = 0.4
"""Tolerance for the time without service. Each further long fault adds an advert interval, as its phase is unknown."""
UNSERVED, MOVES, LOST = "ticks without service", "VIP moves", "lost connections"


@dataclass
class Result:
    differences: list[tuple[str, str]] = field(default_factory=list)
    """The kind and the description of each difference."""
    trade_offs: set[str] = field(default_factory=set)
    compared: int = 0
    """The number of episodes that began in the same state in both runs."""
    timeline: str = ""


def compare(scenario: Scenario, plain: Record, ours: Record) -> Result:
    result = Result()
    for number, (theirs, ticks) in enumerate(zip(plain.episodes, ours.episodes, strict=True)):
        if _state(plain, theirs.start) == _state(ours, ticks.start):  # otherwise the same faults hit different roles
            result.compared += 1
            _Episode(scenario, number, plain, ours, result).compare()
    result.differences += _final_differences(scenario, ours)
    result.timeline = "\n".join((*_timeline("with heartbeats", ours), *_timeline("plain VRRP", plain)))
    return result


def _state(record: Record, tick: int) -> object:
    return record.samples[tick - 2].holders, [client.responders.get(tick - 2) for client in record.clients.values()]


def _final_differences(scenario: Scenario, record: Record) -> Iterator[tuple[str, str]]:
    for vip, holders in record.samples[-1].holders.items():
        if len(holders) != 1:
            yield "masters", f"{vip} ends with {len(holders)} masters"
    for node, status in record.status.items():
        if scenario.witness == "silent" and "witness" not in json.dumps(status["conditions"]).lower():
            yield "status", f"the status of {node} does not report the silent witness"
        if status["balancer"] and status["balancer"]["plane_attachments"]:
            yield "data plane", f"{node} has loaded the {status['balancer']['plane']} data plane without a virtual server"
        if any(worker["restarts"] for worker in status["workers"]):
            yield "worker", f"a worker process of {node} has crashed"


def _ticks(seconds: float) -> int:
    return round(seconds / TICK_S)


class _Episode:
    """Times are ticks since the start of the episode, so that they apply to both runs."""

    def __init__(self, scenario: Scenario, number: int, plain: Record, ours: Record, result: Result) -> None:
        self._scenario, self._plain, self._ours, self._result = scenario, plain, ours, result
        self._ticks, self._plain_ticks = ours.episodes[number], plain.episodes[number]
        self._name, self._samples = f"episode {number + 1}", ours.samples[self._ticks.start : self._ticks.stop]
        self._faults = scenario.episodes[number]
        unknown_s = sum(scenario.advert_s if fault.lasts_s > scenario.master_down_s else 2 * TICK_S for fault in self._faults[1:])
        self._tolerance = _ticks(TOLERANCE_S + unknown_s)
        self._fenced = [(tick - self._ticks.start, node) for tick, node in ours.fenced if tick in self._ticks]
        # The last advert may be one interval older than the outage.
        shortest_s = 2.4 * scenario.advert_s - 2 * TICK_S
        self._unreachable = {node: self._outages(lambda sample, n=node: sample.message_delay_s[n], shortest_s) for node in NODES}
        self._shortest = _ticks(shortest_s)

    def compare(self) -> None:
        self._check_fencing()
        failovers = [(tick, node) for tick, node in self._ours.failovers if tick in self._ticks]
        if any(tick in self._plain_ticks for tick, _ in self._plain.failovers):
            failovers = []  # only those matter that plain VRRP refuses
        for tick, node in failovers:
            if node in self._ours.samples[tick + _ticks(2)].holders[self._scenario.instances[0].vip]:
                self._differs("failover", f"relevo failover reports success, but {node} has the VIP two seconds later")
        common = min(len(self._ticks), len(self._plain_ticks))
        for key in self._ours.clients:
            ours, plain = _costs(self._ours, key, self._ticks, common), _costs(self._plain, key, self._plain_ticks, common)
            plain[LOST] = max(plain[LOST], plain[MOVES], key=len)  # a connection survives a move only between retransmissions
            ends_outage = self._ends_outage(ours, plain)
            for cost in ours:
                if cost != UNSERVED and (failovers or ends_outage) and 0 < len(ours[cost]) - len(plain[cost]) <= 2:
                    self._result.trade_offs.add("useful move")
                else:
                    self._compare_cost(*key, cost, ours[cost], plain[cost])

    def _ends_outage(self, ours: dict[str, list[int]], plain: dict[str, list[int]]) -> bool:
        limit, unserved = _ticks(self._scenario.master_down_s) + self._tolerance, set(plain[UNSERVED])
        gain, is_overdue = len(unserved) - len(ours[UNSERVED]), lambda tick: unserved.issuperset(range(tick - limit, tick + 1))
        return gain > limit or (gain > self._tolerance and any(map(is_overdue, ours[MOVES])))

    def _compare_cost(self, client: str, vip: str, cost: str, ours: list[int], plain: list[int]) -> None:
        def is_worse(excused: set[int]) -> bool:
            remaining = [tick for tick in ours if tick not in excused]
            if cost != UNSERVED:
                return len(remaining) > len(plain)
            return len(remaining) > sum(tick not in excused for tick in plain) + self._tolerance

        if not is_worse(set()):
            return
        link = next(instance.link for instance in self._scenario.instances if instance.vip == vip)
        excuses = {"outage": self._outage(cost), "fencing": self._fencing(client, link), "quorum": self._quorum(client, link)}
        excuses |= {"isolation": self._isolation(client, link, cost), "second fault": self._second_fault(vip, cost)}
        if is_worse(set().union(*excuses.values())):
            amounts = [f"{len(ticks) * TICK_S:.2f}" if cost == UNSERVED else len(ticks) for ticks in (ours, plain)]
            cost = cost.replace("ticks", "seconds")
            self._differs(cost, f"{client} to {vip}: {amounts[0]} {cost} instead of {amounts[1]}")
        else:
            needed = {name for name, ticks in excuses.items() if ticks.intersection(ours)}
            self._result.trade_offs |= next(({name} for name in excuses if not is_worse(excuses[name])), needed)

    def _check_fencing(self) -> None:
        if len({node for _, node in self._fenced}) > 1:
            self._differs("fencing", "both nodes are fenced")
        for tick, node in self._fenced:
            if any(outage.start + self._shortest <= tick <= outage.stop + 2 for outage in self._unreachable[node]):
                self._result.trade_offs.add("fencing")
            else:
                self._differs("fencing", f"{node} is fenced although it has not been unreachable for the master-down time")

    def _differs(self, kind: str, text: str) -> None:
        self._result.differences.append((kind, f"{self._name}: {text}"))

    def _outages(self, delay_s: Callable[[Sample], float], longer_than_s: float) -> list[range]:
        """Return the periods in which nothing arrives, if a packet is sent at every tick."""
        arrivals = {tick + _ticks(delay) for tick, delay in enumerate(map(delay_s, self._samples)) if delay < math.inf}
        gaps = pairwise(sorted({-1, *arrivals, len(self._samples)}))
        return [range(last + 1, first) for last, first in gaps if (first - last - 1) * TICK_S > longer_than_s]

    # -- trade-offs: each returns the ticks that it covers -----------------------------------------------------

    def _outage(self, cost: str) -> set[int]:
        if self._scenario.fence:
            return set()
        if cost == UNSERVED:
            jumps = (f for f in self._faults if f.kind == "queue_jump" and f.delay_s > self._scenario.detection_s)
            return {tick for f in jumps for tick in range(_ticks(f.at + f.delay_s), _ticks(f.at + 2 * f.delay_s))}
        outages = (
            o for n in NODES for o in self._outages(lambda sample, n=n: sample.path_delay_s[n], self._scenario.detection_s)
        )
        return {tick for outage in outages for tick in range(outage.start, outage.stop + _ticks(self._scenario.advert_s + 0.6))}

    def _isolation(self, client: str, link: str, cost: str) -> set[int]:
        scenario = self._scenario
        for node in NODES * (scenario.heartbeat_link == "eth1"):
            knows_clients = not scenario.idle or any(node in holders for holders in self._samples[0].holders.values())
            for tick, sample in enumerate(self._samples):
                has_neighbour = knows_clients and any(pair[1:] == (node, "eth0") for pair in sample.reaches)
                is_isolated = sample.reaches_witness == {PEER[node]} and not has_neighbour
                if is_isolated and (client, node, link) in sample.reaches and (client, PEER[node], link) not in sample.reaches:
                    return set(range(tick, len(self._ticks)))
                if is_isolated and scenario.layout == "group" and node in "".join(sample.holders.values()):
                    return self._one_failover(tick + _ticks(scenario.advert_s), cost)
        return set()

    def _one_failover(self, tick: int, cost: str) -> set[int]:
        return set(
            range(tick, tick + _ticks(self._scenario.master_down_s + TOLERANCE_S) if cost == UNSERVED else len(self._ticks))
        )

    def _second_fault(self, vip: str, cost: str) -> set[int]:
        for fault in self._faults[1:]:
            tick = _ticks(fault.at) - 1
            ours, plain = self._samples[tick].holders[vip], self._plain.samples[self._plain_ticks[tick]].holders[vip]
            if fault.kind in ("crash", "kill", "stop") and fault.node in set(ours) - set(plain):
                return set(range(tick, len(self._ticks)))
            if ours != plain:
                return self._one_failover(tick, cost)
        return set()

    def _fencing(self, client: str, link: str) -> set[int]:
        scenario, excused = self._scenario, set()
        for node in NODES * bool(scenario.fence):
            for outage in self._unreachable[node]:
                samples = self._samples[outage.start : outage.stop]
                lacks_witness = scenario.witnesses and any(PEER[node] not in sample.reaches_witness for sample in samples)
                waits_s = scenario.master_down_s + FENCE_S + TOLERANCE_S
                if node == "a" and any("b" in holders for holders in samples[0].holders.values()):
                    waits_s += scenario.fencing_turn_s - scenario.master_down_s
                if scenario.fence != "works" or lacks_witness:
                    waits_s += len(outage) * TICK_S
                excused.update(range(outage.start, outage.start + _ticks(waits_s)))
        for fenced_at, node in self._fenced:
            if any((client, PEER[node], link) not in sample.reaches for sample in self._samples[fenced_at:]):
                excused.update(range(fenced_at, len(self._ticks)))  # the client has also missed the gratuitous ARP
        return excused

    def _quorum(self, client: str, link: str) -> set[int]:
        for tick, sample in enumerate(self._samples * self._scenario.yields):
            reached = {node for node in sample.powered if (client, node, link) in sample.reaches}
            others = {node for _, node, its_link in sample.reaches if its_link == link} - reached
            if self._scenario.arp == "suppression" and any(fault.kind == "trunk" for fault in self._faults):
                others = sample.powered - reached  # a switch replies for the clients, so no node knows that its side has none
            if reached - sample.has_quorum or (reached and others):
                return set(range(tick, len(self._ticks)))
        return set()


def _costs(record: Record, key: tuple[str, str], ticks: range, common: int) -> dict[str, list[int]]:
    """Return the times of each cost of a client and a VIP. Time without service counts for the first ``common`` ticks."""
    client, holders = record.clients[key], [sample.holders[key[1]] for sample in record.samples]
    changes = [tick for tick, (before, after) in enumerate(pairwise(holders), 1) if before != after]
    # When one of two masters steps down, a race decides whether it answers one last request. That is not a move.
    stray = {tick for tick, node in client.responders.items() if _is_stray_reply(client.responders, tick, node, holders)}
    replies = pairwise(sorted((tick, node) for tick, node in client.responders.items() if tick not in stray))
    costs = {
        UNSERVED: [tick for tick in ticks[:common] if tick not in client.responders],
        MOVES: [tick for (_, before), (tick, node) in replies if node != before],
        # TCP detects the loss at a retransmission, which may be much later than its cause.
        LOST: [max((tick for tick in changes if tick <= reset), default=reset) for reset in client.resets],
    }
    return {cost: [tick - ticks.start for tick in times if tick in ticks] for cost, times in costs.items()}


def _is_stray_reply(responders: dict[int, str], tick: int, node: str, holders: list[str]) -> bool:
    """Whether a node has answered only this request, after both nodes have held the VIP for the previous two ticks."""
    is_single = node not in (responders.get(tick - 1), responders.get(tick + 1))
    return is_single and [len(each) for each in holders[tick - 2 : tick]] == [2, 2]


def _timeline(title: str, record: Record) -> list[str]:
    lines, ticks = list(record.log), range(record.episodes[-1].stop)
    for vip in record.samples[0].holders:
        for holders, run in groupby(ticks, lambda tick, vip=vip: record.samples[tick].holders[vip]):
            lines.append((next(run) * TICK_S, f"{vip} is on {' and '.join(holders) or 'no node'}"))
    for (name, vip), client in record.clients.items():
        lines += ((tick * TICK_S, f"{name} loses its connection to {vip}") for tick in client.resets)
        for node, run in groupby(ticks, client.responders.get):
            lines.append((next(run) * TICK_S, f"{name} gets {f'replies of {node}' if node else 'no reply'} from {vip}"))
    events = (f"{at:7.2f} {text}" for at, text in sorted(lines, key=lambda line: line[0]) if at >= 0)
    return [f"{title} (longest scheduling delay {record.max_delay_s:.2f} s):", *events]
