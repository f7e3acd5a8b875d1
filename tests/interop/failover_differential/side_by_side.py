"""Runs one action on a Relevo pair and on a keepalived pair, and reports where Relevo's outcome is worse.

The simulator has no model of script start-up, neighbour resolution or ip(8), so keepalived itself is the reference here. Each
scenario has one action: the programs may rightly elect different masters after it, and a second action would not be comparable.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from multiprocessing import get_context
from random import Random
from typing import NamedTuple

from relevo.api import schema
from relevo.api.client import send_request
from relevo.sim.fault_events import Event, Fault
from tests.interop.failover_differential.known_differences import RESOLUTION_RETRY_S
from tests.interop.failover_differential.real_cluster import TIMEOUT_S, TOLERANCE_S, RealCluster, run_in_real_time
from tests.interop.failover_differential.run_seeds import STAGGER_S

FIRST, SECOND = "lb1", "lb2"
"""The first node has the higher priority, and is master when the action begins."""
SOURCE_ADDRESS_LOST = "a master that loses its source address enters FAULT, and preempts its successor afterwards"
LIMITS = {SOURCE_ADDRESS_LOST: 0.2}


class Action(enum.StrEnum):
    STOP = "stop"
    """The master is stopped."""
    FAILOVER = "failover"
    """``relevo failover``. keepalived has no such command, and is stopped instead."""
    CARRIER_LOSS = "carrier_loss"
    """The master loses its carrier until the new master's neighbour entry for it has expired."""
    FLUSH = "flush"
    """The link with the VIP is reconfigured: ``ip address flush``, then ``ip address add``."""
    RENUMBER = "renumber"
    """The link with the VIP loses its own address and gets another, as with a new DHCP lease."""


@dataclass(frozen=True)
class Scenario:
    action: Action
    interval_s: float = 0.1
    unicast: bool = False
    ipv6: bool = False
    preemption: str = ""
    grouped: bool = False
    vip_link: str = "eth0"
    """Adverts always use eth0."""
    pause_s: float = 0.1
    """Seconds without an own address, or from the new master's first unanswered request until the carrier returns."""
    seed: int | None = None

    def address(self, link: str, host: int) -> str:
        """Return an address in the subnet that ``relevo.sim.build_cluster`` generates for a link."""
        number = {"eth0": 0, "eth1": 2}[link]
        return f"2001:db8:{number + 1}::{host}" if self.ipv6 else f"198.18.{number}.{host}"

    @property
    def prefix_length(self) -> int:
        return 64 if self.ipv6 else 24

    def file(self, number: int) -> str:
        """Return the configuration of the first or second node."""
        lines = ["vrrp_sync_group G {", "group {", "VI_1", "VI_2", "}", "}"] if self.grouped else []
        for index in range(1 + self.grouped):
            lines += [f"vrrp_instance VI_{index + 1} {{", "state BACKUP", "interface eth0", f"virtual_router_id {51 + index}"]
            lines += [f"priority {200 - 50 * number}", "version 3", f"advert_int {self.interval_s}", self.preemption]
            if self.unicast:
                own, peer = self.address("eth0", number), self.address("eth0", 3 - number)
                lines += [f"unicast_src_ip {own}", "unicast_peer {", peer, "}"]
            vip = f"{self.address(self.vip_link, 100 + index)}/{self.prefix_length} dev {self.vip_link}"
            lines += ["virtual_ipaddress {", vip, "}", "}"]
        return "\n".join((*lines, ""))


def scenario_of(seed: int) -> Scenario:
    rng = Random(f"side by side {seed}")
    action = rng.choice(tuple(Action))
    # Only fast unicast adverts miss a neighbour entry, and only a skew time above the tolerance shows the lead of a script.
    loses_carrier, runs_scripts = action is Action.CARRIER_LOSS, action in (Action.STOP, Action.FAILOVER)
    return Scenario(
        action,
        interval_s=rng.choice((0.1, 0.5 if runs_scripts else 0.1, 0.1 if loses_carrier else 0.5, 1.0)),
        unicast=rng.random() < (0.9 if loses_carrier else 0.6),
        ipv6=action not in (Action.FLUSH, Action.RENUMBER) and rng.random() < 0.3,  # only IPv4 has primary addresses
        preemption=rng.choice(("", "nopreempt", "preempt_delay 300")),
        grouped=rng.random() < 0.3,
        vip_link=rng.choice(("eth0", "eth1")),
        pause_s=rng.choice((0.0, 0.1, 0.2, 0.5)),
        seed=seed,
    )


@dataclass
class Outcome:
    """What an action has caused."""

    script_leads_s: dict[str, float] = field(default_factory=dict)
    """By instance and group: seconds from the old master's script to the new master's."""
    takeovers: list[str] = field(default_factory=list)
    """The nodes that have become master, in order."""
    masters: list[str] = field(default_factory=list)
    """The nodes that hold the VIP at the end."""
    ip_succeeded: bool = True
    vip_is_primary: bool = False


class Comparison(NamedTuple):
    scenario: Scenario
    regressions: list[str]
    """A description of each aspect in which Relevo's outcome is worse than keepalived's."""
    applied: list[str]
    """The known differences that explain the other aspects."""


def compare_outcomes(scenario: Scenario, ours: Outcome, theirs: Outcome) -> Comparison:
    found, applied = [], []
    for name, expected_s in theirs.script_leads_s.items():
        if (lead_s := ours.script_leads_s[name]) < expected_s - TOLERANCE_S:
            found.append(f"the old master's script of {name} leads by {lead_s:.2f} s instead of {expected_s:.2f} s")
    if len(ours.takeovers) > len(theirs.takeovers):
        loses_source = scenario.action in (Action.FLUSH, Action.RENUMBER) and scenario.vip_link == "eth0"
        # Both master-down timers may expire at once, so the takeovers have no fixed order.
        if loses_source and (sorted(ours.takeovers), ours.masters, len(theirs.takeovers)) == ([FIRST, SECOND], [FIRST], 1):
            applied.append(SOURCE_ADDRESS_LOST)
        else:
            found.append(f"takeovers by {ours.takeovers} instead of {theirs.takeovers}")
    if len(ours.masters) != 1:
        found.append(f"{len(ours.masters)} nodes hold the VIP at the end")
    if theirs.ip_succeeded and not ours.ip_succeeded:
        found.append("ip(8) fails")
    if ours.vip_is_primary and not theirs.vip_is_primary:
        found.append("the VIP is the primary address of its subnet")
    return Comparison(scenario, found, applied)


def compare_scenarios(
    scenarios: Iterable[Scenario], keepalived: str, relevo: str = "", parallel: int = 4
) -> Iterator[Comparison]:
    """Run each scenario with both programs. ``relevo`` is the command to test, if it is not that of this checkout."""
    with ProcessPoolExecutor(parallel, get_context("fork")) as pool:
        futures = []
        for scenario in scenarios:
            time.sleep(STAGGER_S * (0 < len(futures) < parallel))
            futures.append(pool.submit(_compare, scenario, keepalived, relevo))
        yield from (future.result() for future in futures)


def _compare(scenario: Scenario, keepalived: str, relevo: str) -> Comparison:
    def outcome(program: str) -> Outcome:
        return run_in_real_time(lambda stack: _Pair(scenario, program, relevo, stack).run_action())

    return compare_outcomes(scenario, outcome(""), outcome(keepalived))


class _Pair(RealCluster):
    def __init__(self, scenario: Scenario, keepalived: str, relevo: str, stack: contextlib.ExitStack) -> None:
        super().__init__(lambda _: {FIRST: scenario.file(1), SECOND: scenario.file(2)}, 0, keepalived, stack)
        self.relevo = (relevo,) if relevo else self.relevo
        self._scenario = scenario
        self._vip = scenario.address(scenario.vip_link, 100)
        self._names = ("VI_1", "VI_2", "G") if scenario.grouped else ("VI_1",)

    async def run_action(self) -> Outcome:
        scenario, outcome = self._scenario, Outcome()
        own = (scenario.address(scenario.vip_link, 1), scenario.prefix_length)
        assert own in self._cluster.nodes[FIRST].interfaces[scenario.vip_link].addresses
        await self._build_nodes()
        for node, state in ((FIRST, "MASTER"), (SECOND, "BACKUP")):
            await self._start(node)
            await self._wait_for(node, state)
        await asyncio.sleep(2 * scenario.interval_s)  # the backup receives an advert
        await self._wait_for(FIRST, "MASTER")
        begins_at = self.now
        match scenario.action:
            case Action.STOP | Action.FAILOVER:
                outcome.script_leads_s = await self._hand_over()
            case Action.CARRIER_LOSS:
                await self._lose_carrier()
            case Action.FLUSH | Action.RENUMBER:
                outcome.ip_succeeded = await self._replace_own_address()
        await asyncio.sleep(RESOLUTION_RETRY_S + 5 * scenario.interval_s)  # every takeover that the action causes is due by then
        scripts = sorted((*script, node) for node in self._files for script in self._record.scripts[node, "VI_1"])
        outcome.takeovers = [node for at, state, node in scripts if at > begins_at and state == "MASTER"]
        vips = [
            (node, one) for node, table in self._tables.items() for one in table.addresses({}) if one.set.address == self._vip
        ]
        outcome.masters = [node for node, _ in vips]
        outcome.vip_is_primary = not scenario.ipv6 and not all(observed.secondary for _, observed in vips)
        return outcome

    async def _wait_for(self, node: str, *states: str) -> None:
        """Wait until the last script of every instance and group of a node has run for one of ``states``."""
        scripts = [self._record.scripts[node, name] for name in self._names]
        await self._wait_until(node, lambda: all(ran and ran[-1][1] in states for ran in scripts))

    async def _wait_for_successor(self) -> None:
        """The master rejects a planned failover until the ICMP errors from before the start of its peer have expired."""
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                snapshot = await asyncio.to_thread(send_request, self._directory / f"{FIRST}.run", schema.Status())
                if not any(instance.no_successor for instance in snapshot.vrrp.instances):
                    return
                await asyncio.sleep(0.2)

    async def _hand_over(self) -> dict[str, float]:
        if self._keepalived or self._scenario.action is Action.STOP:
            self._daemons[FIRST].terminate()
        else:
            await self._wait_for_successor()
            await self._loop.run_in_executor(None, self._planned_failover, FIRST, schema.Failover("VI_1"))
        await self._wait_for(FIRST, "STOP", "BACKUP")
        await self._wait_for(SECOND, "MASTER")
        scripts = self._record.scripts
        return {name: scripts[SECOND, name][-1][0] - scripts[FIRST, name][-1][0] for name in self._names}

    async def _lose_carrier(self) -> None:
        loss = Event(0.0, Fault.LINK_DOWN, FIRST, subject="eth0")
        await self._apply_fault(loss, begins=True)
        await self._wait_for(SECOND, "MASTER")
        await self._ip(SECOND, "neighbour flush dev eth0")  # an entry takes about a minute to expire by itself
        await asyncio.sleep(self._scenario.interval_s + self._scenario.pause_s)  # the next advert causes the first request
        await self._apply_fault(loss, begins=False)

    async def _replace_own_address(self) -> bool:
        scenario, link = self._scenario, self._scenario.vip_link
        old = new = f"{scenario.address(link, 1)}/{scenario.prefix_length} dev {link}"
        if scenario.action is Action.RENUMBER and not (scenario.unicast and link == "eth0"):  # peers list the old address
            new = f"{scenario.address(link, 11)}/{scenario.prefix_length} dev {link}"
        removed = await self._ip(FIRST, f"address flush dev {link}" if scenario.action is Action.FLUSH else f"address del {old}")
        await asyncio.sleep(scenario.pause_s)
        return await self._ip(FIRST, f"address add {new}") and removed
