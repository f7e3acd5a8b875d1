"""Runs a scenario of ``pair_scenarios`` with real daemons, and measures what its action has caused."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise, product

from relevo.api import schema
from relevo.sim.fault_events import Event, Fault
from tests.conftest import program
from tests.interop.failover_differential.known_differences import RESOLUTION_RETRY_S
from tests.interop.failover_differential.pair_scenarios import FIRST, SECOND, STARTED_NODE, Action, Scenario
from tests.interop.failover_differential.real_cluster import PING_S, TOLERANCE_S, FaultEventSite
from tests.interop.tap_site import TIMEOUT_S


@dataclass
class Outcome:
    """What an action has caused."""

    script_leads_s: dict[str, float] = field(default_factory=dict)
    """By instance and group: seconds from the old master's script to the new master's."""
    takeovers: list[str] = field(default_factory=list)
    """The nodes that have added the VIP, or have run a script for MASTER if the action removes the VIP, in order."""
    masters: list[str] = field(default_factory=list)
    """The nodes that hold the VIP at the end."""
    scripts: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    """By node and instance or group: the states for which its notify script has run since the daemon started."""
    outages_s: list[float] = field(default_factory=list)
    """The periods in which the client got no reply."""
    two_masters_s: float = 0.0
    """Seconds for which both nodes held the VIP while the switch connected them."""
    ip_succeeded: bool = True
    vip_is_primary: bool = False


class PairActionSite(FaultEventSite):
    """Slow scripts wait for a file lock of this process, so that they end at the same time with both programs."""

    def __init__(self, scenario: Scenario, keepalived: str, relevo: str, stack: contextlib.ExitStack) -> None:
        super().__init__(scenario.files, 0, keepalived, stack)
        self.relevo = (relevo,) if relevo else self.relevo
        self._scenario = scenario
        self._vip = scenario.address(scenario.vip_link, 100)
        self._names = ("VI_1", "VI_2", "G") if scenario.grouped else ("VI_1",)
        self._connected_at = 0.0
        wait, self._end_notify_scripts = self._lock("notify")
        self.after_notifying = f'[ "$3" != MASTER ] || {wait}' if scenario.script_s else ""
        wait, self._end_tracker = self._lock("tracker")
        for node in self._files:
            tracker = scenario.tracker if node == STARTED_NODE.get(scenario.action) else None
            check = self.directory / f"{node}.check"
            check.write_text(f"#!/bin/sh\n{wait}\nexit {tracker.fails:d}\n" if tracker else "#!/bin/sh\n")
            check.chmod(0o755)

    def _lock(self, name: str) -> tuple[str, Callable[[], None]]:
        """Return a shell command that blocks, and the function that releases it. The end of the run releases it too."""
        file = self.enter_context((self.directory / f"{name}.lock").open("w"))
        fcntl.flock(file, fcntl.LOCK_EX)
        return f"{program('flock')} --shared {file.name} true", file.close

    async def run_action(self) -> Outcome:
        scenario, outcome = self._scenario, Outcome()
        await self._prepare()
        begins_at = self.now
        if scenario.action in STARTED_NODE:
            begins_at = await self._start_late(STARTED_NODE[scenario.action])
        else:
            self._end_notify_scripts_later()
        match scenario.action:
            case Action.STOP | Action.FAILOVER:
                outcome.script_leads_s = await self._hand_over()
            case Action.CRASH:
                await self._apply_fault(Event(0.0, Fault.CRASH, FIRST), begins=True)
            case Action.CARRIER_LOSS:
                await self._lose_carrier()
            case Action.FLUSH | Action.RENUMBER:
                outcome.ip_succeeded = await self._replace_own_address()
        # Every takeover that the action causes is due by then, and a script that waits for a slow one has started.
        await asyncio.sleep(RESOLUTION_RETRY_S + 5 * scenario.interval_s + min(scenario.script_s, 1.0))
        self._measure(outcome, begins_at)
        return outcome

    async def _prepare(self) -> None:
        """Start the nodes that run before the action, and return just after an advert: takeovers are timed from the last one."""
        scenario = self._scenario
        interface = self._cluster.nodes[FIRST].interfaces[scenario.vip_link]
        assert (scenario.address(scenario.vip_link, 1), scenario.prefix_length) in interface.addresses
        await self._build_nodes()
        for node in scenario.rejecting:
            self.hosts[node].set_sysctls({"ipv6/conf/eth0/disable_ipv6": 1})
        await self._start_client(interface.segment)
        if scenario.action is Action.START_ALONE:
            return
        running = [node for node in (FIRST, SECOND) if node != STARTED_NODE.get(scenario.action)]
        for node, state in zip(running, ("MASTER", "BACKUP"), strict=False):
            await self._start(node)
            await self._wait_for(node, state)
        await asyncio.sleep(2 * scenario.interval_s)  # the backup receives an advert
        await self._wait_for(running[0], "MASTER")
        if scenario.action is Action.FAILOVER and not self._keepalived:
            await self._wait_for_successor()
        await self._wait_until(lambda: self.now - max(self._record.replies[self._vip][-1:], default=-1) < TOLERANCE_S)
        await self._wait_for_advert(running[0])
        await asyncio.sleep(PING_S)  # the advert of a second instance follows

    def _measure(self, outcome: Outcome, begins_at: float) -> None:
        record, ends_at = self._record, self.now
        outcome.scripts = {key: [state for _, state in scripts] for key, scripts in record.scripts.items()}
        holds = {node: record.holds[node, self._vip] for node in self._files}
        if self._scenario.action in (Action.FLUSH, Action.RENUMBER):
            takeovers = [(at, node) for node in holds for at, state in record.scripts[node, "VI_1"] if state == "MASTER"]
        else:
            takeovers = [(at, node) for node, changes in holds.items() for at in changes[::2]]
        outcome.takeovers = [node for at, node in sorted(takeovers) if at > begins_at]
        replies = (begins_at, *(at for at in record.replies[self._vip] if at > begins_at), ends_at)
        outcome.outages_s = [at - last for last, at in pairwise(replies) if at - last > TOLERANCE_S]
        first, second = ([*zip(changes[::2], [*changes[1::2], ends_at], strict=False)] for changes in holds.values())
        since = max(begins_at, self._connected_at)
        outcome.two_masters_s = sum(max(0.0, min(a[1], b[1]) - max(a[0], b[0], since)) for a in first for b in second)
        vips = [
            (node, one) for node, table in self._tables.items() for one in table.addresses({}) if one.set.address == self._vip
        ]
        outcome.masters = [node for node, _ in vips]
        outcome.vip_is_primary = not self._scenario.ipv6 and not all(observed.secondary for _, observed in vips)

    async def _wait_for(self, node: str, *states: str) -> None:
        """Wait until the last script of every instance and group of a node has run for one of ``states``."""
        scripts = [self._record.scripts[node, name] for name in self._names]
        await self._wait_until(lambda: all(ran and ran[-1][1] in states for ran in scripts))

    async def _wait_for_advert(self, node: str, before_forwarding: Callable[[], object] = lambda: None) -> None:
        port, sent = self._taps[node]["eth0"], asyncio.Event()

        def on_advert() -> None:
            port.before_advert = lambda: None
            before_forwarding()
            sent.set()

        port.before_advert = on_advert
        await asyncio.wait_for(sent.wait(), TIMEOUT_S)

    async def _wait_for_successor(self) -> None:
        """The master rejects a planned failover until the ICMP errors from before the start of its peer have expired."""
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                snapshot = await asyncio.to_thread(self.node(FIRST).snapshot)
                if not any(instance.no_successor for instance in snapshot.vrrp.instances):
                    return
                await asyncio.sleep(0.2)

    def _end_notify_scripts_later(self) -> None:
        if self._scenario.script_s < math.inf:
            self._loop.call_later(self._scenario.script_s, self._end_notify_scripts)

    # -- actions -----------------------------------------------------------------------------------------------

    async def _start_late(self, node: str) -> float:
        """Start a node with its slow tracker and late port; return when it opened its socket, which ends the program's start."""
        scenario, tracker, faults = self._scenario, self._scenario.tracker, self._taps[node]["eth0"].faults
        if scenario.port_delay_s:
            faults[Fault.CUT] = 0.0
            self._keep_neighbour_entries()
        starting = asyncio.create_task(self._start(node))
        await self._wait_until(lambda: node in self._opened_at)
        self._end_notify_scripts_later()
        tracker_s = tracker.delay_s if tracker else 0.0
        self._loop.call_later(tracker_s, self._end_tracker)
        if scenario.port_delay_s:
            await asyncio.sleep(scenario.port_delay_s + (0.0 if tracker and tracker.weight else tracker_s))
            # The port opens for an advert of the master, or the phase of the adverts would decide how long a split brain lasts.
            await self._wait_for_advert(SECOND if node == FIRST else FIRST, partial(faults.pop, Fault.CUT))
            self._connected_at = self.now
        await asyncio.sleep(self._opened_at[node] + tracker_s - self.now)
        return await starting

    def _keep_neighbour_entries(self) -> None:
        """The port is also blocked while the program starts. On a busy host, the entries would expire during that time."""
        for node, family in product(self._files, ("ipv4", "ipv6")):
            self.hosts[node].set_sysctls({f"{family}/neigh/eth0/delay_first_probe_time": round(2 * TIMEOUT_S)})

    async def _hand_over(self) -> dict[str, float]:
        if self._keepalived or self._scenario.action is Action.STOP:
            self._daemons[FIRST].terminate()
        else:
            await self._loop.run_in_executor(None, self._planned_failover, FIRST, schema.Failover("VI_1"))
        await self._wait_for(SECOND, "MASTER")
        await asyncio.sleep(min(self._scenario.script_s, 1.0))
        first, second = ({name: self._record.scripts[node, name][-1] for name in self._names} for node in (FIRST, SECOND))
        return {name: -math.inf if first[name][1] == "MASTER" else second[name][0] - first[name][0] for name in self._names}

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
