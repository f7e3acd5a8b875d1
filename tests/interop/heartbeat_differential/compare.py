"""Compares what the clients got with heartbeats and with plain VRRP, episode by episode.

A result that is worse with heartbeats is a difference, unless ``tests.support.heartbeat_trade_offs`` allows it.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby, pairwise

from tests.interop.heartbeat_differential.real_pair import TICK_S, Record
from tests.interop.heartbeat_differential.scenario import FENCE_S, NODES, PEER, SCRIPT_TIMEOUT_S, Scenario
from tests.support.heartbeat_trade_offs.judge import judge
from tests.support.heartbeat_trade_offs.rules import Cluster, TradeOff, message_s
from tests.support.heartbeat_trade_offs.runs import Run

TOLERANCE_S = 0.4
"""Tolerance for the time without service. Each further fault adds two ticks."""
ARP_TIMEOUT_S = 45.0 + 5.0 + 3.0
"""The longest time for which Linux keeps a wrong entry: it is reachable, then delayed, and then probed three times."""


@dataclass
class Result:
    differences: list[tuple[str, str]] = field(default_factory=list)
    """The kind and the description of each difference."""
    trade_offs: set[TradeOff] = field(default_factory=set)
    timeline: str = ""


def compare(scenario: Scenario, plain: Record, ours: Record) -> Result:
    result = Result()
    for number, faults in enumerate(scenario.episodes):
        length = min(len(record.episodes[number]) for record in (plain, ours))
        plain_run, run = (_run(record, record.episodes[number], length) for record in (plain, ours))
        # A connection survives a move only between two retransmissions.
        plain_run.lost.update({user: max(lost, plain_run.moves[user], key=len) for user, lost in plain_run.lost.items()})
        periods = [(fault.at, fault.at + fault.lasts_s) for fault in faults]
        # Only those planned failovers matter that plain VRRP refuses.
        is_refused = not any(tick in plain.episodes[number] for tick, _ in plain.failovers)
        failovers = [(tick, node) for tick, node in ours.failovers if tick in ours.episodes[number] and is_refused]
        requests = [period for period, fault in zip(periods, faults, strict=True) if fault.kind == "failover" and failovers]
        verdict = judge(_cluster(scenario), plain_run, run, periods, requests, TOLERANCE_S + 2 * TICK_S * len(faults[1:]))
        found = [*verdict.differences, *_fencing_differences(scenario, run)]
        for tick, node in failovers:
            if node in ours.samples[tick + round(2 / TICK_S)].holders[scenario.instances[0].vip]:
                found.append(("failover", f"relevo failover reports success, but {node} has the VIP two seconds later"))
        result.differences += ((kind, f"episode {number + 1}: {text}") for kind, text in found)
        result.trade_offs |= verdict.trade_offs
    result.differences += _final_differences(scenario, ours)
    result.timeline = "\n".join((*_timeline("with heartbeats", ours), *_timeline("plain VRRP", plain)))
    return result


def _cluster(scenario: Scenario) -> Cluster:
    return Cluster(
        nodes="".join(NODES),
        links={instance.vip: instance.link for instance in scenario.instances},
        is_group=scenario.layout == "group",
        advert_s=scenario.advert_s,
        master_down_s=scenario.master_down_s,
        detection_s=scenario.detection_s,
        yields=scenario.yields,
        has_witness=bool(scenario.witness),
        has_gateway=bool(scenario.witnesses),
        fence_s={"": 0.0, "works": FENCE_S}.get(scenario.fence, math.inf),
        script_timeout_s=SCRIPT_TIMEOUT_S,
        arp_timeout_s=ARP_TIMEOUT_S,
        margin_s=TOLERANCE_S / 2,
    )


def _fencing_differences(scenario: Scenario, run: Run) -> Iterator[tuple[str, str]]:
    if len({node for _, node in run.fenced}) > 1:
        yield "fencing", "both nodes are fenced"
    shortest_s = 2.4 * scenario.advert_s - 2 * TICK_S  # the last advert may be one interval older than the outage
    for off_at, node in run.fenced:
        silences = run.silences(partial(message_s, node, PEER[node]))
        if not any(start + shortest_s <= off_at - FENCE_S <= end + 2 * TICK_S for start, end in silences):
            yield "fencing", f"{node} is fenced although it has not been unreachable for the master-down time"


def _final_differences(scenario: Scenario, record: Record) -> Iterator[tuple[str, str]]:
    for vip, holders in record.samples[-1].holders.items():
        if len(holders) != 1:
            yield "masters", f"{vip} ends with {len(holders)} masters"
    for node, status in record.status.items():
        if scenario.witness == "silent" and "witness" not in json.dumps(status["raised_problems"]).lower():
            yield "status", f"the status of {node} does not report the silent witness"
        if status["balancer"] and status["balancer"]["plane_attachments"]:
            yield "data plane", f"{node} has loaded the {status['balancer']['plane']} data plane without a virtual server"
        if any(worker["restarts"] for worker in status["workers"]):
            yield "worker", f"a worker process of {node} has crashed"


def _run(record: Record, ticks: range, length: int) -> Run:
    """Return an episode, with times since its start. Time without service counts for the first ``length`` ticks."""

    def seconds(times: list[int]) -> list[float]:
        return [(tick - ticks.start) * TICK_S for tick in times if tick in ticks]

    samples = record.samples[ticks.start - 1 : ticks.stop]
    changes = (next(same) for _, same in groupby(samples, lambda state: (state.holders, state.network)))
    states = [state._replace(at=state.at - samples[1].at) for state in changes]
    run = Run(TICK_S, states, {}, {}, {}, [(at + FENCE_S, node) for tick, node in record.fenced for at in seconds([tick])])
    for user, client in record.clients.items():
        holders = [sample.holders[user[1]] for sample in record.samples]
        # When one of two masters steps down, a race decides whether it answers one last request. That is not a move.
        replies = (each for each in sorted(client.responders.items()) if not _is_stray_reply(client.responders, *each, holders))
        run.responders[user] = [client.responders.get(tick, "") for tick in ticks[:length]]
        run.moves[user] = seconds([tick for (_, before), (tick, node) in pairwise(replies) if node != before])
        run.lost[user] = seconds(client.resets)
    return run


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
