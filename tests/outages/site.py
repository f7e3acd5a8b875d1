"""Runs a scenario with a real daemon in network namespaces. This process is all clients and all servers."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final

from relevo.lab.namespaces import NetworkNamespaces, mount_private_bpffs
from tests.conftest import PATH
from tests.outages.judge import LIMIT_S, PARTIAL_LIMIT_S, Attempt, Problem, Record, Verdict
from tests.outages.scenario import BANNED, CLIENTS, INSIDE, NODE, OUTSIDE, ROUTER, WEB_PORT, Scenario
from tests.support.processes import process_tree

RELEVO: Final = (sys.executable, "-m", "relevo")
CLIENT_INTERVAL_S, HEALTH_INTERVAL_S = 0.25, 0.5
CLIENT_TIMEOUT_S: Final = 4.0
"""Long enough for two retransmissions of a SYN."""
SERVING_S: Final = (5.0, 10.0)
"""The time for which the services work before a later fault. The range covers every phase of the node's periodic readings."""
START_LIMIT_S: Final = 90.0
SYSCTLS: Final = {
    "ipv4/conf/all/rp_filter": 0,
    "ipv4/conf/default/rp_filter": 0,
    "ipv4/conf/all/arp_ignore": 1,
    "ipv4/conf/all/arp_announce": 2,
    "ipv6/conf/default/accept_dad": 0,
    "ipv6/ip_nonlocal_bind": 1,
}


def run(scenario: Scenario, relevo: Sequence[str] = RELEVO) -> Record:
    """Run a scenario. Call it in a new process, because that process gets its own BPF file system."""

    async def run_site() -> Record:
        with contextlib.ExitStack() as stack:
            return await _Site(scenario, relevo, stack).run()

    mount_private_bpffs()
    return asyncio.run(run_site())


class _Site:
    def __init__(self, scenario: Scenario, relevo: Sequence[str], stack: contextlib.ExitStack) -> None:
        self._scenario, self._relevo, self._stack = scenario, relevo, stack
        self._loop, self._record, self._started = asyncio.get_running_loop(), Record(), time.monotonic()
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relevo-outage-")))
        self._namespaces = stack.enter_context(contextlib.closing(NetworkNamespaces()))
        self._family = socket.AF_INET if scenario.version == 4 else socket.AF_INET6
        self._tasks: set[asyncio.Task[None]] = set()
        stack.callback(lambda: [task.cancel() for task in self._tasks])

    @property
    def now(self) -> float:
        return time.monotonic() - self._started

    async def run(self) -> Record:
        scenario, record = self._scenario, self._record
        await self._build()
        if scenario.from_start:
            await self._run_fault(scenario.fault.apply)
        self._start_daemon()
        self._in_background(self._poll_health())
        await self._wait_until(lambda: any(verdict.has_started for verdict in record.verdicts), "the daemon has started")
        self._in_background(self._run_clients())
        if not scenario.from_start:
            await self._wait_until(lambda: record.is_healthy(self.now), "clients are served and the node is healthy")
            await asyncio.sleep(Random(scenario.seed).uniform(*SERVING_S))
            await self._run_fault(scenario.fault.apply)
        record.fault_at = self.now
        await asyncio.sleep(LIMIT_S + CLIENT_TIMEOUT_S + 2)
        if not record.is_healthy(self.now):
            await asyncio.sleep(PARTIAL_LIMIT_S - LIMIT_S)
        await self._run_fault(scenario.fault.revert)
        record.reverted_at = self.now
        while not record.is_healthy(self.now) and self.now < record.reverted_at + LIMIT_S + CLIENT_TIMEOUT_S + 2:
            await asyncio.sleep(HEALTH_INTERVAL_S)
        record.attempts = [attempt for attempt in record.attempts if attempt.at < self.now - CLIENT_TIMEOUT_S]
        record.log = self._log()
        return record

    # -- hosts -------------------------------------------------------------------------------------------------

    async def _build(self) -> None:
        scenario = self._scenario
        servers = {number: vip for vip, pool in scenario.services.items() for number in pool}
        hosts = {"node": NODE, "router": ROUTER} | {f"server{number}": number for number in servers}
        for host in ("switch", *hosts):
            self._namespaces.create(host)
            with self._namespaces.inside(host):
                for name, value in SYSCTLS.items():
                    Path("/proc/sys/net", name).write_text(str(value))
        path = {host: f"/proc/{os.getpid()}/fd/{self._namespaces.descriptor(host)}" for host in hosts}
        links = [f"link add {host} up master switch type veth peer inside netns {path[host]}" for host in hosts]
        await self._ip("switch", "link add switch up type bridge mcast_snooping 0", *links)
        await self._ip("node", f"link add outside type veth peer outside netns {path['router']}")
        for host, number in hosts.items():
            values = scenario.addresses(host)
            lines = ["link set lo up"]
            for link, network in (("inside", INSIDE), ("outside", OUTSIDE))[: 1 if number in servers else 2]:
                lines += [f"link set {link} up", f"address add {scenario.address(network, number)}/{values['length']} dev {link}"]
            if host == "router":
                lines += [f"route add local {values[clients]} dev lo" for clients in ("clients", "banned")]
            else:
                lines.append(f"route add default via {values['gateway']}")
            if number in servers and scenario.method == "DR":
                lines.append(f"address add {servers[number]} dev lo")
            await self._ip(host, *lines)
            if number in servers:
                with self._namespaces.inside(host):
                    listener = socket.create_server(("", 80), family=self._family)
                self._stack.callback((await asyncio.start_server(self._serve, sock=listener)).close)
        await self._shell("node", f"echo 1 >/proc/sys/net/{values['forwarding']}")

    async def _ip(self, host: str, *lines: str) -> None:
        await self._shell(host, "\n".join(("ip -batch - <<END", *lines, "END")))

    async def _shell(self, host: str, command: str) -> None:
        with self._namespaces.inside(host):
            shell = subprocess.Popen(["sh", "-ec", command], env={"PATH": PATH}, stderr=subprocess.PIPE, text=True)
        _, errors = await asyncio.to_thread(shell.communicate, timeout=START_LIMIT_S)
        assert shell.returncode == 0, f"{self._scenario}: {command}: {errors}"

    async def _run_fault(self, command: str) -> None:
        scenario, host = self._scenario, self._scenario.fault.host
        for number in scenario.affected if scenario.is_per_server else (0,):
            values = scenario.addresses(host, number) | ({"worker": self._choose_worker()} if "{worker}" in command else {})
            await self._shell(f"server{number}" if host == "server" else host, command.format_map(values))

    # -- daemon ------------------------------------------------------------------------------------------------

    def _start_daemon(self) -> None:
        own = self._directory / "node"
        own.with_suffix(".conf").write_text(self._scenario.configuration())
        arguments = ["run", "-l", "-f", f"{own}.conf", "--run-dir", f"{own}.run", "--state-dir", f"{own}.state"]
        with self._namespaces.inside("node"), own.with_suffix(".log").open("w") as log:
            command = ["setpriv", "--pdeathsig", "KILL", *self._relevo, *arguments]
            self._daemon = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        self._stack.callback(self._daemon.wait)
        self._stack.callback(os.killpg, self._daemon.pid, signal.SIGKILL)

    def _choose_worker(self) -> int:
        workers = {Path(f"/proc/{pid}/comm").read_text().strip(): pid for pid in process_tree(self._daemon.pid)[1:]}
        self._record.worker = Random(self._scenario.seed).choice(sorted(workers))
        return workers[self._record.worker]

    def _log(self) -> str:
        return (self._directory / "node.log").read_text(errors="replace")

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
        for number in itertools.count():
            for vip in self._scenario.services:
                self._in_background(self._run_client(CLIENTS, 1 + number % 50, vip))
                if "{banned}" in self._scenario.fault.apply:
                    self._in_background(self._run_client(BANNED, 1 + number % 50, vip))
            await asyncio.sleep(CLIENT_INTERVAL_S)

    async def _run_client(self, network: int, number: int, vip: str) -> None:
        started_at, response = self.now, b""
        with contextlib.suppress(OSError):
            response = await self._request("router", self._family, self._scenario.address(network, number), (vip, 80), b"?")
        if network == CLIENTS:
            self._record.attempts.append(Attempt(started_at, vip, len(response) == self._scenario.response_bytes))

    async def _request(self, host: str, family: int, source: str, destination: tuple[str, int], request: bytes) -> bytes:
        with self._namespaces.inside(host):
            connection = socket.socket(family)
        with connection:
            connection.setblocking(False)
            connection.bind((source, 0))
            async with asyncio.timeout(CLIENT_TIMEOUT_S):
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
        deadline = self.now + START_LIMIT_S
        while not condition():
            assert self.now < deadline, f"{self._scenario}: not in time: {description}\n{self._record.timeline()}\n{self._log()}"
            await asyncio.sleep(0.1)
