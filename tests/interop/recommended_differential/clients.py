"""The clients of a VIP. They run in one thread, and record what they experience.

An active session sends a request every half second. An idle one sends a single request, and then only waits. Once served,
neither has a timeout, and both reconnect when their connection ends. A new client with one request arrives at a fixed interval.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import re
import threading
import time
from collections.abc import Coroutine, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import groupby, pairwise
from typing import Any, Final

from tests.support.daemon import LIMIT_S
from tests.support.network import Host
from tests.support.site import VIP

SESSIONS: Final = 10
"""The number of active sessions, and also that of idle ones."""
REQUEST_INTERVAL_S: Final = 0.5
RETRY_S: Final = 0.1
CONNECT_TIMEOUT_S: Final = 0.5
"""A client tries again before the kernel's retransmission after 1 s, whose backoff would be measured otherwise."""
FIRST_RESPONSE_TIMEOUT_S: Final = 2.0
"""A client that a full server has queued tries again. It would otherwise stay behind at a move, which ends an overload."""
MIN_OUTAGE_S: Final = 0.15
"""A shorter gap between two responses may be due to the scheduler."""
LASTING_S: Final = 2.0
"""The VIP has moved if another node serves all new clients for this time."""
FINAL_REQUEST_S: Final = 5.0
MAX_REORDERED_WRITES: Final = 100
"""A response can be late, and a promoted replica can lack the latest writes. An outdated primary lacks several hundred."""


def use_real_time_priority() -> None:
    """Keep this thread on time beside busy programs, if that is allowed. The programs that it starts have the usual priority."""
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(1))


@dataclass(frozen=True)
class Protocol:
    port: int
    request: bytes
    success: bytes
    """A pattern with the group ``node``. A database also returns the number of its ``writes``."""


HTTP: Final = Protocol(80, b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n", rb"(?s)HTTP/1.1 200.*\r\n(?P<node>\w+)$")
REDIS: Final = Protocol(6379, b"INCR writes\r\nCONFIG GET dbfilename\r\n", rb"(?s):(?P<writes>\d+).*\n(?P<node>\w+)\r\n$")


class Kind(Enum):
    ACTIVE = auto()
    IDLE = auto()


@dataclass
class Session:
    """A connection on which a request has succeeded."""

    client: int
    kind: Kind
    node: str
    opened_at: float
    ended_at: float = math.inf
    is_dead: bool = False
    """Whether the client still took it for open at the end, although it no longer worked."""


@dataclass
class Record:
    """What the clients have experienced."""

    arrival_interval_s: float
    sessions: list[Session] = field(default_factory=list)
    responses: list[tuple[float, str]] = field(default_factory=list)
    """The time and the node of each successful response to a new client."""
    ended_at: float = math.inf
    outdated_responses: int = 0
    """The responses of a database that lacks the earlier writes."""
    max_delay_s: float = 0.0
    """The longest time by which the host has delayed the clients."""

    def ended(self, kind: Kind) -> int:
        return sum(each.kind is kind and (each.is_dead or each.ended_at < self.ended_at) for each in self.sessions)

    def dead(self) -> int:
        return sum(each.is_dead for each in self.sessions)

    def gaps_s(self, since: float) -> list[float]:
        """Return by how much the time between two responses has exceeded that between two new clients."""
        times = [since, *(at for at, _ in self.responses if since < at < self.ended_at), self.ended_at]
        return [later - earlier - self.arrival_interval_s for earlier, later in pairwise(times)]

    def wait_s(self, since: float) -> float:
        """Return the total time in which no new client was served."""
        return sum(gap for gap in self.gaps_s(since) if gap >= MIN_OUTAGE_S)

    def is_served_at_end(self) -> bool:
        return any(self.ended_at - 1 < at <= self.ended_at for at, _ in self.responses)

    def reconnect_s(self, since: float) -> float | None:
        """Return the longest time from a move until an idle client has a session on the new node; ``None`` without a move."""
        idle = [each for each in self.sessions if each.kind is Kind.IDLE]
        delays = []
        for moved_at, node in self._moves():
            if moved_at < since:
                continue
            for client in {each.client for each in idle}:
                there = [each for each in idle if (each.client, each.node) == (client, node) and each.ended_at > moved_at]
                delays.append(max(0.0, there[0].opened_at - moved_at) if there else math.inf)
        return max(delays, default=None)

    def _moves(self) -> Iterator[tuple[float, str]]:
        current = self.responses[0][1]
        for node, responses in groupby(self.responses, key=lambda response: response[1]):
            times = [at for at, _ in responses]
            if node != current and times[-1] - times[0] >= LASTING_S:
                current = node
                yield times[0], node


class Clients(contextlib.AbstractContextManager):
    def __init__(self, host: Host, protocol: Protocol, arrival_interval_s: float) -> None:
        self.record = Record(arrival_interval_s)
        self._host, self._protocol = host, protocol
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._tasks: set[asyncio.Task[None]] = set()
        self._load: list[asyncio.Task[None]] = []
        self._open: dict[int, tuple[Session, asyncio.StreamWriter]] = {}
        self._answered_at: dict[int, float] = {}
        self._writes = 0

    def __enter__(self) -> Clients:
        self._thread.start()
        self._call(self._begin())
        return self

    def __exit__(self, *_: object) -> None:
        self._call(self._cancel(list(self._tasks)))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(LIMIT_S)
        self._loop.close()

    def are_connected(self) -> bool:
        return len(self._open) == 2 * SESSIONS and bool(self.record.responses)

    def add_load(self, count: int) -> None:
        """Start further active sessions."""
        self._call(self._add_load(count))

    def remove_load(self) -> None:
        self._call(self._cancel(self._load))

    def finish(self) -> Record:
        """End the observation, and test each session that seems to be open with a request."""
        self._call(self._find_dead_sessions())
        return self.record

    def _run(self) -> None:
        use_real_time_priority()
        with self._host.inside():
            self._loop.run_forever()

    def _call(self, coroutine: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(LIMIT_S)

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _begin(self) -> None:
        self._spawn(self._arrivals())
        for client, kind in enumerate([*Kind] * SESSIONS):
            self._spawn(self._stay_connected(client, kind))

    async def _add_load(self, count: int) -> None:
        self._load = [self._spawn(self._stay_connected(2 * SESSIONS + number, Kind.ACTIVE)) for number in range(count)]

    async def _cancel(self, tasks: list[asyncio.Task[None]]) -> None:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _find_dead_sessions(self) -> None:
        self.record.ended_at = began_at = time.monotonic()
        sessions = [session for session, _ in self._open.values()]
        for _, writer in self._open.values():
            writer.write(self._protocol.request)

        def is_pending(session: Session) -> bool:
            return session.ended_at == math.inf and self._answered_at[session.client] < began_at

        while any(map(is_pending, sessions)) and time.monotonic() < began_at + FINAL_REQUEST_S:
            await asyncio.sleep(0.05)
        for session in sessions:
            session.is_dead = session.ended_at != math.inf or is_pending(session)

    def _node_of(self, response: bytes) -> str:
        """Return the node that has sent a response; empty unless the request has succeeded."""
        match = re.match(self._protocol.success, response)
        if match is None:
            return ""
        writes = int(match.groupdict().get("writes", 0))
        self.record.outdated_responses += writes < self._writes - MAX_REORDERED_WRITES
        self._writes = max(self._writes, writes)
        return match["node"].decode()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(VIP, self._protocol.port)
        writer.write(self._protocol.request)
        return reader, writer

    async def _arrivals(self) -> None:
        while True:
            self._spawn(self._new_client())
            due_at = time.monotonic() + self.record.arrival_interval_s
            await asyncio.sleep(self.record.arrival_interval_s)
            self.record.max_delay_s = max(self.record.max_delay_s, time.monotonic() - due_at)

    async def _new_client(self) -> None:
        with contextlib.suppress(OSError):
            reader, writer = await self._connect()
            with contextlib.closing(writer):
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    response = await reader.read(4096)
                if node := self._node_of(response):
                    self.record.responses.append((time.monotonic(), node))

    async def _stay_connected(self, client: int, kind: Kind) -> None:
        while True:
            with contextlib.suppress(OSError):
                reader, writer = await self._connect()
                with contextlib.closing(writer):
                    async with asyncio.timeout(FIRST_RESPONSE_TIMEOUT_S):
                        response = await reader.read(4096)
                    if node := self._node_of(response):
                        await self._hold(Session(client, kind, node, time.monotonic()), reader, writer)
            await asyncio.sleep(RETRY_S)

    async def _hold(self, session: Session, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Use a session until the server or the network ends it."""

        def send_request() -> None:
            if not writer.is_closing():
                writer.write(self._protocol.request)

        self.record.sessions.append(session)
        self._open[session.client] = session, writer
        try:
            with contextlib.suppress(OSError):
                while True:
                    self._answered_at[session.client] = time.monotonic()
                    if session.kind is Kind.ACTIVE:
                        self._loop.call_later(REQUEST_INTERVAL_S, send_request)
                    if not await reader.read(4096):
                        break
            session.ended_at = time.monotonic()
        finally:
            del self._open[session.client]
