"""Runs a scenario with a real daemon in network namespaces. This process is all clients and all servers."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import socket
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final

from relevo.lab.namespaces import mount_private_bpffs
from tests.deployments.node_faults.judge import Problem, Record, Verdict
from tests.deployments.node_faults.scenario import BANNED, CLIENTS, INSIDE, NODE, OUTSIDE, ROUTER, WEB_PORT, Scenario
from tests.deployments.rules import PARTIAL_LIMIT_S, STATUS_LIMIT_S, Attempt
from tests.support.daemon import RELEVO
from tests.support.network import NO_ARP_FOR_LOOPBACK
from tests.support.processes import process_tree
from tests.support.site import Site
from tests.support.waiting import async_wait_until

CLIENT_INTERVAL_S, HEALTH_INTERVAL_S = 0.25, 0.5
CLIENT_TIMEOUT_S: Final = 4.0
"""Long enough for two retransmissions of a SYN."""
SLOW_CLIENT_TIMEOUT_S: Final = 30.0
SERVING_S: Final = (5.0, 10.0)
"""The time for which the services work after ``judge.SETTLE_S``, before a later fault. The range covers every phase of the node's
periodic readings. The sum gives a service steady successes; without those, the manual promises only a warning.
"""
START_LIMIT_S: Final = 90.0
SYSCTLS: Final = NO_ARP_FOR_LOOPBACK | {"ipv6/ip_nonlocal_bind": 1}


def run(scenario: Scenario, relevo: Sequence[str] = RELEVO) -> Record:
    """Run a scenario. Call it in a new process, because that process gets its own BPF file system."""

    async def run_site() -> Record:
        with tempfile.TemporaryDirectory(prefix="relevo-outage-") as directory, _FaultSite(Path(directory), scenario) as site:
            return await site.run(relevo)

    mount_private_bpffs()
    return asyncio.run(run_site())


class _FaultSite(Site):
    def __init__(self, directory: Path, scenario: Scenario) -> None:
        super().__init__(directory, nodes=0, has_client=False)
        self._scenario = scenario
        self._loop, self._record, self._started = asyncio.get_running_loop(), Record(), time.monotonic()
        self._family = socket.AF_INET if scenario.version == 4 else socket.AF_INET6
        self._tasks: set[asyncio.Task[None]] = set()
        self.callback(lambda: [task.cancel() for task in self._tasks])

    @property
    def now(self) -> float:
        return time.monotonic() - self._started

    async def run(self, relevo: Sequence[str]) -> Record:
        scenario, record = self._scenario, self._record
        await self._build()
        if scenario.from_start:
            await self._run_fault(scenario.fault.apply)
        self._daemon = self.add_daemon(self.hosts["node"], scenario.address(INSIDE, NODE), relevo)
        self._daemon.start_with(scenario.configuration())
        self._in_background(self._poll_health())
        await self._wait_until(lambda: any(verdict.has_started for verdict in record.verdicts), "the daemon has started")
        self._in_background(self._run_clients())
        if not scenario.from_start and scenario.client_addresses:
            await self._wait_until(lambda: record.is_healthy(self.now), "clients are served and the node is healthy")
        if not scenario.from_start:
            await asyncio.sleep(Random(scenario.seed).uniform(*SERVING_S))
            await self._run_fault(scenario.fault.apply)
        record.fault_at = self.now
        await asyncio.sleep(STATUS_LIMIT_S + CLIENT_TIMEOUT_S + 2)
        if scenario.client_addresses and not record.is_healthy(self.now):
            await asyncio.sleep(PARTIAL_LIMIT_S - STATUS_LIMIT_S)
        await self._run_fault(scenario.fault.revert)
        record.reverted_at = self.now
        recovery_s = 0.0 if scenario.is_slow or not scenario.client_addresses else STATUS_LIMIT_S + CLIENT_TIMEOUT_S + 2
        while not record.is_healthy(self.now) and self.now < record.reverted_at + recovery_s:
            await asyncio.sleep(HEALTH_INTERVAL_S)
        record.attempts = [attempt for attempt in record.attempts if attempt.at < self.now - CLIENT_TIMEOUT_S]
        record.log = self._daemon.log()
        return record

    # -- hosts -------------------------------------------------------------------------------------------------

    async def _build(self) -> None:
        scenario = self._scenario
        servers = {number: vip for vip, pool in scenario.services.items() for number in pool}
        hosts = {"node": NODE, "router": ROUTER} | {f"server{number}": number for number in servers}
        for host in hosts:
            self.connect(self.add_host(host, SYSCTLS), "lan", interface="inside")
        self.hosts["node"].ip(f"link add outside type veth peer outside netns {self.hosts['router'].path}")
        for host, number in hosts.items():
            values = scenario.addresses(host)
            lines = []
            for link, network in (("inside", INSIDE), ("outside", OUTSIDE))[: 1 if number in servers else 2]:
                lines += [f"link set {link} up", f"address add {scenario.address(network, number)}/{values['length']} dev {link}"]
            if host == "router":
                lines += [f"route add local {values[clients]} dev lo" for clients in ("clients", "banned")]
            else:
                lines.append(f"route add default via {values['gateway']}")
            if number in servers and scenario.method == "DR":
                lines.append(f"address add {servers[number]} dev lo")
            self.hosts[host].ip(*lines)
            if number in servers:
                with self.hosts[host].inside():
                    listener = socket.create_server(("", 80), family=self._family)
                self.callback((await asyncio.start_server(self._serve, sock=listener)).close)
        await self._shell("node", f"echo 1 >/proc/sys/net/{values['forwarding']}")

    async def _shell(self, host: str, command: str) -> None:
        await asyncio.to_thread(self.hosts[host].shell, command)

    async def _run_fault(self, command: str) -> None:
        scenario, host = self._scenario, self._scenario.fault.host
        for number in scenario.affected if scenario.is_per_server else (0,):
            values = scenario.addresses(host, number) | ({"worker": self._choose_worker()} if "{worker}" in command else {})
            if "{daemon}" in command:
                values["daemon"] = self._daemon.process.pid
            if host == "switch":
                values["port"] = self.port_of(self.hosts[f"server{number}"], "inside")
            await self._shell(f"server{number}" if host == "server" else host, command.format_map(values))

    # -- daemon ------------------------------------------------------------------------------------------------

    def _choose_worker(self) -> int:
        workers = {Path(f"/proc/{pid}/comm").read_text().strip(): pid for pid in process_tree(self._daemon.process.pid)[1:]}
        self._record.worker = Random(self._scenario.seed).choice(sorted(workers))
        return workers[self._record.worker]

    async def _poll_health(self) -> None:
        while True:
            with contextlib.suppress(OSError, ValueError):  # no response is no verdict
                request = b"GET /api/v1/health HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n"
                response = await self._request("node", socket.AF_INET, "127.0.0.1", ("127.0.0.1", WEB_PORT), request)
                problems = json.loads(response.partition(b"\r\n\r\n")[2]).get("problems")
                if problems is not None:
                    self._record.verdicts.append(Verdict(self.now, tuple(map(Problem.of, problems))))
            await asyncio.sleep(HEALTH_INTERVAL_S)

    # -- traffic -----------------------------------------------------------------------------------------------

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            if await reader.read(1):
                writer.write(bytes(self._scenario.response_bytes))

    async def _run_clients(self) -> None:
        if self._scenario.is_slow:
            await asyncio.gather(*map(self._run_slow_client, self._scenario.services))
        for number in itertools.count() if self._scenario.client_addresses else ():
            for vip in self._scenario.services:
                self._in_background(self._run_client(CLIENTS, 1 + number % self._scenario.client_addresses, vip))
                if "{banned}" in self._scenario.fault.apply:
                    self._in_background(self._run_client(BANNED, 1 + number % 50, vip))
            await asyncio.sleep(CLIENT_INTERVAL_S)

    async def _run_slow_client(self, vip: str) -> None:
        while True:
            await self._run_client(CLIENTS, 1, vip)
            await asyncio.sleep(2 * CLIENT_INTERVAL_S)

    async def _run_client(self, network: int, number: int, vip: str) -> None:
        started_at, response = self.now, b""
        with contextlib.suppress(OSError):
            response = await self._request("router", self._family, self._scenario.address(network, number), (vip, 80), b"?")
        if network == CLIENTS:
            self._record.attempts.append(Attempt(started_at, vip, len(response) == self._scenario.response_bytes))

    async def _request(self, host: str, family: int, source: str, destination: tuple[str, int], request: bytes) -> bytes:
        with self.hosts[host].socket(family) as connection:
            connection.setblocking(False)
            connection.bind((source, 0))
            async with asyncio.timeout(SLOW_CLIENT_TIMEOUT_S if self._scenario.is_slow else CLIENT_TIMEOUT_S):
                await self._loop.sock_connect(connection, destination)
                await self._loop.sock_sendall(connection, request)
                response = b""
                while data := await self._loop.sock_recv(connection, 65536):
                    response += data
                return response

    def _in_background(self, coroutine: Awaitable[None]) -> None:
        self._tasks.add(task := asyncio.ensure_future(coroutine))
        task.add_done_callback(self._tasks.discard)

    async def _wait_until(self, condition: Callable[[], bool], description: str) -> None:
        def describe() -> str:
            return f"{self._scenario}: {description}\n{self._record.timeline()}\n{self._daemon.log()}"

        await async_wait_until(condition, START_LIMIT_S, describe, interval_s=0.1)
