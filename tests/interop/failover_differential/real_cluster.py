"""Runs a generated cluster with real daemons, each in a network namespace, and a client that pings every VIP."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from random import Random
from typing import TypeVar

from msgspec.structs import replace

from relevo.api import schema
from relevo.api.client import send_request
from relevo.config import compile_text
from relevo.errors import ControlError
from relevo.sim.cluster import build_cluster
from relevo.sim.fault_events import DAEMON_FAULTS, Event, Fault
from relevo.sim.invariants import limits_of
from relevo.wire import arp, ndp
from tests.interop.either_daemon import vrrp_pid
from tests.interop.failover_differential.switch import VRRP, Port, Switch
from tests.interop.tap_site import TIMEOUT_S, TapSite, set_tap_carrier
from tests.sim.random_clusters import random_files
from tests.support.daemon import RELEVO

T = TypeVar("T")

PING_S = 0.01
TOLERANCE_S = 0.1
"""Tolerance for the times of a real run: one fifth of the shortest advert interval."""
MAX_DELAY_S = TOLERANCE_S - 2 * PING_S
"""The longest delay of the test process that cannot look like a gap between replies."""
MAX_RUNS = 4
LOSS_WINDOW_S = 0.03
"""A link that loses an advert drops all output for this long, because the simulator cannot drop a given single packet."""
NICENESS = -10
"""Niceness of a daemon that has started, so that other tests do not delay its signal handling, trackers and notify scripts."""
REAL_TIME = (os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(1))
CONCURRENT_PIDS = 100
"""The greatest distance between the process IDs of concurrent scripts. A greater one means that the IDs have wrapped around."""
CLIENT, FOREIGN_MAC = "client", bytes.fromhex("020000000099")


@dataclass(frozen=True)
class Edge:
    """The start or end of an event, which occurred between ``earliest`` and ``latest``."""

    event: Event
    begins: bool
    earliest: float
    latest: float


@dataclass
class Record:
    """The observations of one run."""

    edges: list[Edge] = field(default_factory=list)
    holds: dict[tuple[str, str], list[float]] = field(default_factory=partial(defaultdict, list))
    """By node and VIP: the times at which the node alternately acquired and released it."""
    scripts: dict[tuple[str, str], list[tuple[float, str]]] = field(default_factory=partial(defaultdict, list))
    """By node and instance or group: the time and state of each notify script run."""
    replies: dict[str, list[float]] = field(default_factory=partial(defaultdict, list))
    """By VIP: the times at which the client received a reply."""
    ends_at: float = 0.0


def run(seed: int, events: Sequence[Event], keepalived: str = "") -> Record:
    """Run the cluster of a seed with Relevo, or with the given ``keepalived``. This process acts as the switch."""

    return run_in_real_time(lambda stack: FaultEventSite(partial(random_files, seed), seed, keepalived, stack).run_events(events))


def run_in_real_time(scenario: Callable[[contextlib.ExitStack], Awaitable[T]]) -> T:
    """Run a scenario in an event loop, and then release everything that it has put on the stack.

    This process forwards all packets, so a run in which the host has delayed it is not a run of the scenario. It is replaced,
    without a look at its result.
    """
    delays_s: list[float] = []

    async def measure_delay() -> None:
        while True:
            due = time.monotonic() + PING_S
            await asyncio.sleep(PING_S)
            delays_s[-1] = max(delays_s[-1], time.monotonic() - due)

    async def run_scenario() -> T:
        with contextlib.ExitStack() as stack:
            prepared = scenario(stack)  # with real-time priority, this and later computations would delay other clusters
            with contextlib.suppress(PermissionError):
                os.sched_setscheduler(0, *REAL_TIME)
            stack.callback(asyncio.create_task(measure_delay()).cancel)
            try:
                return await prepared
            finally:
                os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))

    for _ in range(MAX_RUNS):
        delays_s.append(0.0)
        result = asyncio.run(run_scenario())
        if delays_s[-1] < MAX_DELAY_S:
            return result
    raise AssertionError(f"this host is too busy to time a takeover: it delayed the switch by {delays_s} s")


class FaultEventSite(TapSite):
    """``files_in`` returns the configuration of each node, given the directory for the files that it tracks."""

    poll_interval_s = 0.003
    relevo: Sequence[str] = RELEVO
    after_notifying = ""
    """Shell commands that each notify script runs after it has reported its state."""

    def __init__(
        self, files_in: Callable[[str], dict[str, str]], seed: int, keepalived: str, stack: contextlib.ExitStack
    ) -> None:
        super().__init__(stack)
        self._keepalived, self._rng, self._record = keepalived, Random(seed), Record()
        self._files = files_in(str(self.directory))
        self._cluster = build_cluster({node: compile_text(text, node).configuration for node, text in self._files.items()})
        segments = {link.segment for node in self._cluster.nodes.values() for link in node.interfaces.values()}
        self._switches = {segment: self.enter_context(contextlib.closing(Switch())) for segment in segments}
        self._taps: dict[str, dict[str, Port]] = {}
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}
        self._notified_at: dict[str, float] = {}  # time of each node's last notify script
        self._opened_at: dict[str, float] = {}  # when each node's last daemon opened its socket
        self._script_pids: dict[tuple[str, str], list[int]] = defaultdict(list)
        self._started = time.monotonic()
        self.callback(lambda: [self._kill(node) for node in list(self._daemons)])

    @property
    def now(self) -> float:
        return time.monotonic() - self._started

    async def run_events(self, events: Sequence[Event]) -> Record:
        for router in self._cluster.routers:
            peers = (peer for instance in router.instances.values() for peer in instance.unicast_peers)
            self._switches[router.segment].unicast_peers |= {ip_address(peer).packed for peer in peers}
        await self._build_nodes()
        await self._start_client()
        await asyncio.gather(*(self._run_event(Event(0.0, Fault.CRASH, node), begins=False) for node in self._files))
        limits = limits_of(self._cluster)
        await asyncio.sleep(limits.no_master_s)
        edges = [(event.at, True, event) for event in events] + [(event.at + event.lasts_s, False, event) for event in events]
        before = min((event.at for event in events), default=0.0)
        for at, begins, event in sorted(edges, key=lambda edge: (edge[0], not edge[1])):
            await asyncio.sleep(at - before)
            await self._run_event(event, begins=begins)
            before = at
        delay_s = max(i.preempt_delay_s for router in self._cluster.routers for i in router.instances.values())
        await asyncio.sleep(limits.no_master_s + delay_s + 2 * limits.two_masters_s)
        self._record.ends_at = self.now
        return self._record

    # -- hosts -------------------------------------------------------------------------------------------------

    async def _build_nodes(self) -> None:
        program = (self._keepalived, "--vrrp", "--log-detail") if self._keepalived else self.relevo
        for node, declared in self._cluster.nodes.items():
            await self._build(node, {link: (port.segment, port.addresses) for link, port in declared.interfaces.items()})
            self.add_daemon(self.hosts[node], address="", program=program)
            self._watch(node)

    async def _build(self, node: str, links: dict[str, tuple[str, Sequence[tuple[str, int]]]]) -> None:
        with self.add_host(node).inside():
            self._taps[node] = {link: self._switches[segment].plug(link) for link, (segment, _) in links.items()}
        lines = []
        for link, (_, addresses) in links.items():
            lines += [f"link set {link} addrgenmode none", f"link set {link} up"]
            # Without nodad, an IPv6 address is tentative for a moment, and a socket that connects then gets the source ::1.
            lines += (f"address add {address}/{length} dev {link} {'nodad' * (':' in address)}" for address, length in addresses)
        await self._ip(node, *lines)

    async def _start_client(self, segment: str = "") -> None:
        """Ping every VIP from now on. ``segment`` is that of the VIPs, if adverts use another one."""
        links = {}
        for router in self._cluster.routers:
            own = re.sub(r"\d+$", "200", router.address)
            links[segment or router.segment] = (segment or router.segment, [(own, 64 if ":" in own else 24)])
        await self._build(CLIENT, links)
        clients = []
        for router in self._cluster.routers:
            family, protocol = (socket.AF_INET6, 58) if ":" in router.address else (socket.AF_INET, 1)
            with self.inside(CLIENT):
                clients.append(client := self.enter_context(socket.socket(family, socket.SOCK_RAW, protocol)))
            client.setblocking(False)
            client.connect((router.address, 0))
            self._when_readable(client.fileno(), partial(self._receive_reply, client, router.address))
        self.callback(asyncio.create_task(self._ping(clients)).cancel)

    async def _ping(self, clients: list[socket.socket]) -> None:
        requests = {socket.AF_INET: b"\x08\0\xf7\xff\0\0\0\0", socket.AF_INET6: b"\x80\0\0\0\0\0\0\0"}
        while True:
            for client in clients:
                with contextlib.suppress(OSError):  # unreachable
                    client.send(requests[client.family])
            await asyncio.sleep(PING_S)

    def _receive_reply(self, client: socket.socket, address: str) -> None:
        with contextlib.suppress(OSError):
            packet = client.recv(2048)
            if packet[0] == 129 if client.family == socket.AF_INET6 else packet[20] == 0:  # an echo reply
                self._record.replies[address].append(self.now)

    def _watch(self, node: str) -> None:
        self._watch_addresses(node, partial(self._record_vips, node))
        fifo, script = self.directory / f"{node}.pipe", self.directory / f"{node}.sh"
        self._watch_fifo(fifo, partial(self._record_notifications, node))
        script.write_text(f'#!/bin/sh\necho "$2 $3 $$" >{fifo}\n{self.after_notifying}\n')
        script.chmod(0o755)

    def _record_vips(self, node: str, present: set[str]) -> None:
        for router in self._cluster.routers:
            changes = self._record.holds[node, router.address]
            if (router.address in present) != len(changes) % 2:
                changes.append(self.now)

    def _record_notifications(self, node: str, text: str) -> None:
        self._notified_at[node] = self.now
        for name, state, pid in map(str.split, text.splitlines()):
            pids = self._script_pids[node, name]
            # keepalived runs scripts concurrently, so only their process IDs show the order in which it started them.
            overtaken = sum(0 < other - int(pid) < CONCURRENT_PIDS for other in pids[-3:]) if self._keepalived else 0
            self._record.scripts[node, name].insert(len(pids) - overtaken, (self.now, state))
            pids.append(int(pid))

    # -- daemons -----------------------------------------------------------------------------------------------

    def _write_file(self, node: str, priority: int = 0) -> None:
        text = re.sub(r"(?m)^vrrp_(instance|sync_group) .*", rf"\g<0>\n    notify {self.directory}/{node}.sh", self._files[node])
        self.node(node).file.write_text(re.sub(r" priority (?!255)\d+", f" priority {priority}", text) if priority else text)

    async def _start(self, node: str) -> float:
        """Start a daemon and wait for its first script; return when it opened its socket. Instances start between the two."""
        if node in self._daemons:
            await self._wait_until(lambda: self._daemons[node].poll() is not None)
            await asyncio.sleep(0.1)  # let its stop scripts finish
        daemon, spawned_at = self.node(node), self.now
        self._write_file(node)
        daemon.start()
        self._daemons[node] = daemon.process
        tables = [Path(f"/proc/{self._daemons[node].pid}/net/{name}") for name in ("raw", "raw6")]

        def has_notified() -> bool:
            return self._notified_at.get(node, 0.0) > spawned_at

        # An instance in FAULT may have no socket.
        await self._wait_until(lambda: has_notified() or any(f":{VRRP:04X} " in table.read_text() for table in tables))
        self._opened_at[node] = self.now
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PGRP, self._daemons[node].pid, NICENESS)
            if (session := Path(f"/proc/{self._daemons[node].pid}/autogroup")).exists():  # sched(7): it has its own niceness
                session.write_text(str(NICENESS))
            if self._keepalived:  # Relevo does this by default
                os.sched_setscheduler(vrrp_pid(daemon), *REAL_TIME)
        await self._wait_until(has_notified)
        return self._opened_at[node]

    async def _reload(self, node: str, priority: int = 0) -> None:
        line = ": Reloading\n" if self._keepalived else "Reloaded the configuration"
        before = self.node(node).log().count(line)
        self._write_file(node, priority)
        self._daemons[node].send_signal(signal.SIGHUP)
        await self._wait_until(lambda: self.node(node).log().count(line) > before)

    def _kill(self, node: str) -> None:
        daemon = self._daemons.pop(node)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(daemon.pid, signal.SIGSTOP)  # stop all first, so that no process reacts to the death of another
            os.killpg(daemon.pid, signal.SIGKILL)
        self._loop.run_in_executor(None, daemon.wait)

    # -- events ------------------------------------------------------------------------------------------------

    async def _run_event(self, event: Event, *, begins: bool) -> None:
        earliest = self.now
        await self._apply_fault(event, begins)
        if event.fault in (Fault.CRASH, Fault.KILL, Fault.STOP) and not begins:
            earliest = await self._start(event.node)
        latest = self.now
        if event.fault is Fault.EDIT:  # a master advertises its new priority well before the daemon reports the reload
            changes = (port.priority_changed_at - self._started for port in self._taps[event.node].values())
            latest = min((at for at in changes if at > earliest), default=latest)
        if event.fault is not Fault.LOSS:
            self._record.edges.append(Edge(event, begins, earliest, latest))

    async def _apply_fault(self, event: Event, begins: bool) -> None:
        ports = self._taps[event.node]
        for port in (ports[event.subject],) if event.subject in ports else ports.values():
            port.faults.pop(event.fault, None)
            port.faults |= {event.fault: event.amount} if begins else {}
        await (self._on_daemon if event.fault in DAEMON_FAULTS else self._on_host)(event, begins)

    async def _on_daemon(self, event: Event, begins: bool) -> None:
        node = event.node
        match event.fault, begins:
            case Fault.CRASH, True:
                self._kill(node)
                self._remove_addresses(node, *(router.address for router in self._cluster.routers))
                instances = self._cluster.nodes[node].configuration.vrrp_instances
                await self._ip(node, *(f"link del {link.name}" for instance in instances for link in instance.virtual_links))
            case Fault.KILL, True:
                self._kill(node)
            case Fault.STOP, True:
                self._daemons[node].terminate()
            case Fault.PAUSE, _:
                await self._match_carriers(node)
                os.killpg(self._daemons[node].pid, signal.SIGSTOP if begins else signal.SIGCONT)
                if begins:  # wake up select(2): it would resume with its remaining timeout, which a real pause uses up
                    await self._ip(node, f"link set lo alias {self.now}")
            case (Fault.RELOAD, True) | (Fault.EDIT, _):
                await self._reload(node, int(event.amount) * begins)
            case Fault.HAND_OVER, _:
                for instance in self._cluster.nodes[node].configuration.vrrp_instances:
                    self._loop.run_in_executor(
                        None, self._planned_failover, node, schema.Failover(instance.name, back=not begins)
                    )

    async def _on_host(self, event: Event, begins: bool) -> None:
        node, ports = event.node, self._taps[event.node]
        match event.fault, begins:
            case Fault.CHECK_FAILS, _:
                (self.directory / f"{node}.check").write_text(f"{begins:d}\n")
            case Fault.ADDRESS_REMOVED, True:
                self._remove_addresses(node, event.subject)
            case Fault.ADDRESS_CLAIMED, True:
                announcement = ndp.neighbour_advertisement if ":" in event.subject else arp.gratuitous_arp
                segment = next(router.segment for router in self._cluster.routers if router.address == event.subject)
                self._switches[segment].forward(announcement(FOREIGN_MAC, event.subject))
            case Fault.LINK_DOWN, _:
                await self._match_carriers(node)
            case Fault.LOSS, _:
                ports[event.subject].before_advert = partial(self._maybe_drop_advert, event) if begins else lambda: None

    async def _match_carriers(self, node: str) -> None:
        for link, port in self._taps[node].items():
            if Fault.PAUSE not in port.faults:  # the kernel of a paused host does not see carrier changes
                set_tap_carrier(port.descriptor, Fault.LINK_DOWN not in port.faults)
                await self._ip(node, f"link show {link}")  # otherwise the kernel may report the change a second later

    def _planned_failover(self, node: str, request: schema.Failover) -> None:
        with contextlib.suppress(ControlError):  # the node is not master
            send_request(self.node(node).run_dir, request, TIMEOUT_S)

    def _maybe_drop_advert(self, loss: Event) -> None:
        port = self._taps[loss.node][loss.subject]
        if Fault.CUT_OUT not in port.faults and self._rng.random() < loss.amount:
            port.faults[Fault.CUT_OUT] = 0.0
            self._loop.call_later(LOSS_WINDOW_S, port.faults.pop, Fault.CUT_OUT, None)
            cut, begins, ends = replace(loss, fault=Fault.CUT_OUT), self.now - 3 * LOSS_WINDOW_S, self.now + 2 * LOSS_WINDOW_S
            self._record.edges += [Edge(cut, True, begins, begins), Edge(cut, False, ends, ends)]
