"""Compares the costs of two runs, after deducting those that a trade-off allows."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import NamedTuple

from tests.support.heartbeat_trade_offs.rules import Allowance, Cluster, TradeOff, TradeOffs
from tests.support.heartbeat_trade_offs.runs import Cost, Period, Run, User


class Verdict(NamedTuple):
    differences: list[tuple[Cost, str]]
    """The costs that are higher with heartbeats, and that no trade-off allows."""
    trade_offs: set[TradeOff]
    """The trade-offs that were needed for the other higher costs."""


def judge(cluster: Cluster, plain: Run, ours: Run, faults: list[Period], requests: list[Period], tolerance_s: float) -> Verdict:
    """``tolerance_s`` is the error of the measured time without service."""
    verdict = Verdict([], set())
    for cost, users in ((Cost.OUTAGE, ours.responders), (Cost.MOVES, ours.moves), (Cost.LOST, ours.lost)):
        for user in users:
            # After the first fault, the adverts of the two runs are out of phase, so a failover may take an interval longer.
            failovers = sum(end - start > 2 * cluster.advert_s for start, end in plain.outages(user))
            phase_s = cluster.advert_s * min(len(faults) - 1, failovers)
            unit, tolerance = (ours.tick_s, tolerance_s + phase_s) if cost is Cost.OUTAGE else (1, 0)
            times, plain_times = (_times(run, cost, user, cluster.margin_s) for run in (ours, plain))
            excess = len(times) - len(plain_times) - tolerance / unit
            if excess <= 0:
                continue
            # A trade-off cannot allow a tick at which VRRP does not serve either.
            extra = sorted(set(times) - set(plain_times)) if cost is Cost.OUTAGE else times
            allowed = TradeOffs(cluster, plain, ours, faults, requests, user).allowances()
            if (covered := _count_allowed(extra, cost, unit, allowed.values())) < excess:
                amounts = f"{len(times) * unit:.4g} {cost} instead of {len(plain_times) * unit:.4g}"
                verdict.differences.append((cost, f"{' to '.join(filter(None, user))}: {amounts}; {covered * unit:.4g} allowed"))
                continue
            for trade_off in (each for each in reversed(TradeOff) if each not in verdict.trade_offs):
                rest = {other: each for other, each in allowed.items() if other is not trade_off}
                allowed = rest if _count_allowed(extra, cost, unit, rest.values()) >= excess else allowed
            verdict.trade_offs.update(allowed)
    return verdict


def _times(run: Run, cost: Cost, user: User, margin_s: float) -> list[float]:
    """Return the times of a cost. A client may notice a move much later, so the last change of the masters is its time."""
    if cost is Cost.OUTAGE:
        return [tick * run.tick_s for tick, node in enumerate(run.responders[user]) if not node]
    changes = [state.at for previous, state in pairwise(run.states) if state.holders[user[1]] != previous.holders[user[1]]]
    noticed = (run.moves if cost is Cost.MOVES else run.lost)[user]
    return [max((at for at in changes if at <= time + margin_s), default=time) for time in noticed]


def _count_allowed(times: list[float], cost: Cost, unit: float, allowances: Iterable[list[Allowance]]) -> int:
    kinds = (cost, Cost.MOVES) if cost is Cost.LOST else (cost,)
    remaining = dict(enumerate(times))
    for allowance in sorted((each for group in allowances for each in group if each.cost in kinds), key=lambda each: each.end):
        within = [number for number, time in remaining.items() if allowance.start <= time <= allowance.end]
        for number in within[: round(min(len(within), allowance.amount / unit))]:
            del remaining[number]
    return len(times) - len(remaining)
