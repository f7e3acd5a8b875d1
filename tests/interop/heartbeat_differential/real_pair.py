"""Runs a scenario with two real daemons, each in a network namespace, and records what the clients get."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import math
import os
import signal
import subprocess
import time
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from pathlib import Path

from tests.interop.heartbeat_differential.clients import Client, Experience, Service
from tests.interop.heartbeat_differential.network import Network
from tests.interop.heartbeat_differential.scenario import FENCE_S, NODES, NUMBER, PEER, Fault, Scenario
from tests.interop.tap_site import TIMEOUT_S, TapSite
from tests.support.daemon import RELEVO
from tests.support.heartbeat_trade_offs.runs import Connectivity, State
from tests.support.network import END_WITH_PARENT, FORWARDING
from tests.support.processes import process_tree

TICK_S = 0.05
"""Interval of the probes and of the samples. All times of a record are tick numbers."""
SYSCTLS = {"ipv6/conf/default/disable_ipv6": 1} | {
    f"ipv4/conf/{scope}/{name}": value
    for scope in ("all", "default")
    for name, value in (("send_redirects", 0), ("promote_secondaries", 1))
}
NORMAL_PRIORITY = ("chrt", "--other", "0")
"""A child keeps this process's real-time priority until it runs ``chrt``, because this process waits for its start."""
FENCE_SCRIPTS = {"works": f'echo "$1" >"$0.fifo"; sleep {FENCE_S + 0.1}', "fails": "exit 1", "hangs": "sleep 30", "": ""}


@dataclass
class Record:
    """The observations of one run. ``max_delay_s`` is the longest scheduling delay of the test process."""

    samples: list[State] = field(default_factory=list)
    episodes: list[range] = field(default_factory=list)
    clients: dict[tuple[str, str], Experience] = field(default_factory=dict)
    """By client and VIP."""
    fenced: list[tuple[int, str]] = field(default_factory=list)
    """The starts of successful fence scripts whose target was running."""
    failovers: list[tuple[int, str]] = field(default_factory=list)
    """The times at which ``relevo failover`` reported success on a node."""
    status: dict[str, dict] = field(default_factory=dict)
    log: list[tuple[float, str]] = field(default_factory=list)
    max_delay_s: float = 0.0


def run(scenario: Scenario, heartbeats: bool, source: Path) -> Record:
    """Run a scenario with the ``relevo`` package in the directory ``source``. This process acts as the network."""

    async def run_episodes() -> Record:
        with contextlib.ExitStack() as stack:
            return await _HeartbeatSite(scenario, heartbeats, source, stack).run()

    gc.disable()  # a collection would delay frames
    with contextlib.suppress(PermissionError):  # real-time priority, like the daemons
        os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))
    return asyncio.run(run_episodes())


class _HeartbeatSite(TapSite):
    poll_interval_s = 0.02

    def __init__(self, scenario: Scenario, heartbeats: bool, source: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(stack)
        self._scenario, self._heartbeats, self._record = scenario, heartbeats, Record()
        self._environment = os.environ | {"PYTHONPATH": str(source)}
        self._network = self.enter_context(contextlib.closing(Network(scenario)))
        self._services: dict[str, Service] = {}
        self._addresses: dict[str, set[str]] = defaultdict(set)
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}
        self._stalled: set[str] = set()
        self._powered = set(NODES)
        self._knows_clients = set(NODES * (not scenario.idle and scenario.transport != "routed"))  # has them in its ARP cache
        self._started_at = time.time()
        self.callback(lambda: [self._kill(node) for node in NODES])

    async def run(self) -> Record:
        scenario, record = self._scenario, self._record
        for host in NUMBER:
            await self._build(host)
        self._write_files()
        await self._start_cluster()
        self.callback(asyncio.create_task(self._probe()).cancel)
        await asyncio.sleep(1.0)
        for episode in scenario.episodes:
            self._network.advert_sent.clear()
            with contextlib.suppress(TimeoutError):  # the next comparison reports that there is no master
                await asyncio.wait_for(self._network.advert_sent.wait(), scenario.master_down_s)
            await asyncio.sleep(scenario.phase * scenario.advert_s)
            first = len(record.samples)
            self._knows_clients.update(*self._holders().values())
            await asyncio.gather(*map(self._inject, episode))
            await asyncio.sleep(FENCE_S * bool(scenario.fence))
            await asyncio.gather(*map(self._start, NODES))  # a fenced node boots
            await asyncio.sleep(scenario.master_down_s + 1.5)
            record.episodes.append(range(first, len(record.samples) - 2))
        for node in NODES * self._heartbeats:
            record.status[node] = json.loads((await self._relevo(node, "status", "--json"))[1] or "{}")
        for node in NODES:
            record.log += _parse_log(self.node(node).log(), node, self._started_at)
        return record

    # -- hosts -------------------------------------------------------------------------------------------------

    async def _build(self, host: str) -> None:
        scenario, lines = self._scenario, []
        with self.add_host(host, SYSCTLS if host in NODES else SYSCTLS | FORWARDING).inside():
            ports = [self._network.plug(host, link) for link in scenario.links(host)]
        for port in ports:
            port.addresses.append(scenario.address(host, port.link))
            if port.link == "eth0":
                port.addresses += {scenario.gateway_address(node) for node in NODES if host in scenario.gateways}
                port.addresses += {scenario.witness_address(node) for node in NODES if host == scenario.witness}
            lines += [f"link set {port.link} address {port.mac.hex(':')} arp {'off' if port.link == 'tunnel' else 'on'} up"]
            lines += (f"address add {address}/24 dev {port.link}" for address in port.addresses)
        assert await self._ip(host, *lines, *self._default_route(host)), lines
        if host in NODES:
            self.add_daemon(self.hosts[host], scenario.address(host), (*NORMAL_PRIORITY, *RELEVO))
            self._watch(host)

    def _default_route(self, host: str) -> list[str]:
        has_route = host in NODES and self._scenario.default_route
        return [f"route replace default via {self._scenario.gateway_address(host)}"] if has_route else []

    def _watch(self, node: str) -> None:
        self._watch_addresses(node, lambda addresses: self._addresses.update({node: addresses}))
        service = self._services[node] = Service(node, partial(self.inside, node))
        self.callback(service.close)
        self._when_readable(service.udp.fileno(), service.receive)

    async def _probe(self) -> None:
        clients = []
        for host, link in self._network.ports:
            for vip in (instance.vip for instance in self._scenario.instances if host not in NODES and instance.link == link):
                clients.append(client := Client(vip, partial(self.inside, host)))
                self.callback(client.close)
                self._when_readable(client.udp.fileno(), client.receive)
                self._record.clients[host, vip] = client.experience
                for node in NODES * (not self._scenario.idle):
                    with contextlib.suppress(OSError):  # the node has no route to the client
                        self._services[node].udp.sendto(b"", (self._scenario.address(host, link), 9))
        self._started_at, started = time.time(), self._loop.time()
        while True:
            # The announcements of a takeover take less than a tick, so only the phase would decide whether a probe sees them.
            await asyncio.sleep(self._network.settles_at - self._loop.time())
            for client in clients:
                client.send(len(self._record.samples))
            self._record.samples.append(self._sample())
            due = started + len(self._record.samples) * TICK_S
            await asyncio.sleep(due - self._loop.time())
            self._record.max_delay_s = max(self._record.max_delay_s, self._loop.time() - due)

    def _holders(self) -> dict[str, str]:
        vips = (instance.vip for instance in self._scenario.instances)
        return {vip: "".join(node for node in NODES if vip in self._addresses[node]) for vip in vips}

    def _sample(self) -> State:
        scenario, network = self._scenario, self._network
        renumbered = any(fault.kind == "address" for fault in network.faults)
        clients = [(host, link) for host, link in network.ports if host not in NODES]
        working = {node for node in NODES if not self._services[node].is_broken}
        reaches = {(host, node, link) for host, link in clients for node in working if network.reaches(host, node, link)}
        content = "witness" if scenario.witness else ""
        witnessed = {node for node in NODES for host in scenario.witnesses if network.gets_arp_reply(node, host, content)}
        with_neighbour = {node for node in self._knows_clients for host in scenario.clients if network.gets_arp_reply(node, host)}
        running = self._daemons.keys() - self._stalled
        state = Connectivity(reaches, witnessed, with_neighbour, running & working, {}, {}, {})
        for node, peer in PEER.items():
            # After a node's address has changed, its peer still uses the old one.
            sends = node in running and not (renumbered and scenario.heartbeat_link == "eth0")
            delay_s = network.delay_to_peer_s(node, scenario.heartbeat_link, "heartbeats")
            state.heartbeat_s[node, peer] = delay_s if sends else math.inf
            for link in {instance.link for instance in scenario.instances}:
                is_moved = renumbered and link == "eth0"
                sends = node in running and not (is_moved and scenario.transport in ("unicast", "routed"))
                delay_s = network.delay_to_peer_s(node, scenario.advert_link(link), "adverts")
                state.advert_s[node, peer, link] = delay_s if sends else math.inf
                delay_s = network.delay_to_peer_s(node, link) + network.delay_to_peer_s(peer, link)
                state.arp_s[node, peer, link] = delay_s if node in self._daemons and not is_moved else math.inf
        return State(len(self._record.samples) * TICK_S, self._holders(), state)

    def logs(self) -> str:
        return f"{self._scenario}\n{super().logs()}"

    def _note(self, text: str) -> None:
        self._record.log.append((time.time() - self._started_at, text))

    # -- daemons -----------------------------------------------------------------------------------------------

    def _write_files(self) -> None:
        (fence := self.directory / "fence").touch(0o700)
        fence.write_text(f"#!/bin/sh\n{FENCE_SCRIPTS[self._scenario.fence]}\n")
        self.directory.chmod(0o755)
        self._watch_fifo(self.directory / "fence.fifo", lambda text: [self._fence(address) for address in text.split()])
        for node in NODES:
            (self.directory / f"{node}.tracker").write_text("0\n")
            self._configure(node, self._heartbeats and not self._scenario.enabled_by_reload)

    def _configure(self, node: str, heartbeats: bool) -> None:
        self.node(node).file.write_text(self._scenario.configuration(node, self.directory, heartbeats=heartbeats))

    async def _start_cluster(self) -> None:
        scenario = self._scenario
        if scenario.nopreempt:  # a must be the first master; without b and the witness, it may lack quorum
            (self.directory / "b.tracker").write_text("1\n")
            await self._start("a")
        await asyncio.gather(*map(self._start, NODES))
        if scenario.enabled_by_reload:
            for node in NODES:
                self._configure(node, self._heartbeats)
                self._signal(node, signal.SIGHUP)
        await self._wait_until(lambda: self._holders() == {instance.vip: instance.preferred for instance in scenario.instances})
        (self.directory / "b.tracker").write_text("0\n")

    async def _start(self, node: str) -> None:
        """Boot a node and start its daemon, unless that is running."""
        if node in self._daemons:
            return
        self._powered.add(node)
        self._network.offline.discard(node)
        self._stalled.add(node)  # until its VRRP process runs
        daemon = self.node(node)
        daemon.start(env=self._environment)
        self._daemons[node] = daemon.process
        await self._wait_until(lambda: "Entering" in daemon.log_since_start() or node not in self._daemons)
        self._stalled.discard(node)

    async def _relevo(self, node: str, *arguments: str) -> tuple[int, str]:
        prefix = (*NORMAL_PRIORITY, "nice", "-n", "-15", *END_WITH_PARENT)
        argv = [*prefix, *RELEVO, *arguments, "--run-dir", self.node(node).run_dir]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = await asyncio.to_thread(subprocess.run, argv, **pipes, env=self._environment, timeout=TIMEOUT_S)
        return done.returncode, done.stdout

    def _signal(self, node: str, number: int) -> None:
        if node in self._daemons:
            (os.killpg if number in (signal.SIGSTOP, signal.SIGCONT) else os.kill)(self._daemons[node].pid, number)

    def _kill(self, node: str) -> None:
        if (daemon := self._daemons.pop(node, None)) is None:
            return
        pids = [daemon.pid]
        with contextlib.suppress(OSError):  # a process has just exited
            os.killpg(daemon.pid, signal.SIGSTOP)  # stop all first, so that no process reacts to the death of another
            pids = process_tree(daemon.pid)  # scripts have their own process groups
        for kill, pid in ((os.killpg, daemon.pid), *((os.kill, pid) for pid in pids)):
            with contextlib.suppress(ProcessLookupError):
                kill(pid, signal.SIGKILL)
        self._loop.run_in_executor(None, daemon.wait)

    def _power_off(self, node: str) -> None:
        self._network.offline.add(node)
        self._powered.discard(node)
        self._kill(node)
        self._services[node].lose_connections()
        self._remove_addresses(node, *self._holders())

    def _fence(self, address: str) -> None:
        node = NODES[int(address[-1]) - 1]
        self._note(f"FENCE {node}")
        self._record.fenced += [(len(self._record.samples), node)] * (node in self._powered)
        self._loop.call_later(FENCE_S, self._power_off, node)

    # -- faults ------------------------------------------------------------------------------------------------

    async def _inject(self, fault: Fault) -> None:
        await asyncio.sleep(fault.at)
        self._note(f"BEGIN {fault}")
        self._network.faults[fault] = self._loop.time()
        await asyncio.gather(self._apply(fault, begins=True), asyncio.sleep(fault.lasts_s))
        self._note(f"END {fault}")
        del self._network.faults[fault]
        await self._apply(fault, begins=False)

    async def _apply(self, fault: Fault, *, begins: bool) -> None:
        node = fault.node
        match fault.kind, begins:
            case "crash", True:
                self._power_off(node)
            case "kill", True:
                self._kill(node)
            case "stop", True if daemon := self._daemons.get(node):
                daemon.terminate()
                await self._wait_until(lambda: daemon.poll() is not None)
                self._daemons.pop(node, None)
            case "crash" | "kill" | "stop", False:
                await self._start(node)
            case "pause_daemon" | "pause_host", _:
                self._pause(node, begins, whole_host=fault.kind == "pause_host")
            case "reload", _:
                self._signal(node, signal.SIGHUP)
            case "tracker", _:
                (self.directory / f"{node}.tracker").write_text(f"{begins:d}\n")
                self._services[node].is_broken = begins
            case "address", _:
                old, new = (self._scenario.address(node, number=NUMBER[node] + n) for n in ((0, 20) if begins else (20, 0)))
                lines = (f"address add {new}/24 dev eth0", f"address del {old}/24 dev eth0", *self._default_route(node))
                assert await self._ip(node, *lines), lines
            case "failover", _:
                status, output = await self._relevo(node, "failover", "V", *["--back"] * (not begins))
                self._note(f"{node}: relevo failover exits with {status}: {' '.join(output.split())}")
                self._record.failovers += [(len(self._record.samples), node)] * (begins and status == 0)

    def _pause(self, node: str, begins: bool, *, whole_host: bool) -> None:
        change = set.add if begins else set.discard
        change(self._stalled, node)
        if whole_host and node in self._powered:
            change(self._network.offline, node)
        self._signal(node, signal.SIGSTOP if begins else signal.SIGCONT)


def _parse_log(text: str, node: str, started_at: float) -> list[tuple[float, str]]:
    lines, at = [], -math.inf
    for line in text.splitlines():
        message = line
        with contextlib.suppress(ValueError):  # a line of a traceback has no time
            at, message = datetime.fromisoformat(line[:23]).timestamp() - started_at, line.partition(": ")[2]
        lines.append((at, f"{node}: {message}"))
    return lines
