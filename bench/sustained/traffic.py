"""Schedules the segments that ``sender.c`` sends, and compares them with the counters of ``receivers.bpf.c``."""

from __future__ import annotations

import contextlib
import ctypes
import enum
import os
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import NamedTuple

from bench.xdp_live_frames import Generator, compile_native
from relevo.model import Endpoint

CLIENTS = 100_000
NETWORK = IPv4Address("100.64.0.0")
SOL_PACKET, PACKET_QDISC_BYPASS = 263, 20
GROUPS, PAYLOAD, MAX_CONNECTIONS = 8, 10, 1 << 25
SYN, ACK, DATA, FIN = 0x02, 0x10, 0x18, 0x11
TICK_S = 0.02
"""The minimum time between two segments of a connection, which stands for the round-trip time."""
MAX_TICK_S = 0.25
"""A generator that has been delayed opens at most the connections of this time at once."""
KEPT_ALIVE_SHARE = 0.1


class Run(ctypes.Structure):
    _fields_ = [(name, ctypes.c_uint32) for name in ("next", "end", "offset", "network", "clients", "vip", "flags", "group")]


class Plan(ctypes.Structure):
    _fields_ = [
        *((name, ctypes.c_uint64 * GROUPS) for name in ("delivered", "replies")),
        ("by_router", ctypes.c_uint64 * 2),
        ("vip", ctypes.c_uint32),
    ]


class Group(enum.IntEnum):
    """Segments that are counted together. The servers ignore those of ``FORGED``."""

    STEADY, PEAK, AFTER_FAILOVER, IDLE, PROBE = range(5)
    FORGED = GROUPS - 1


class Step(NamedTuple):
    """A client's segment, and the pause after it."""

    flags: int
    pause_s: float = 0.0


OPEN = (Step(SYN), Step(ACK), Step(DATA), Step(ACK))
CLOSE = (Step(FIN), Step(ACK))
SHORT = (*OPEN, *CLOSE)
KEPT_ALIVE = (*OPEN, *(Step(DATA), Step(ACK, 1.0)) * 4, *CLOSE)


@dataclass
class Connections:
    """Connections that send their segments at the same times."""

    numbers: range
    group: Group
    steps: Sequence[Step]
    clients: int = CLIENTS
    offset: int = 0
    due_at: float = 0.0


@contextlib.contextmanager
def _own_cpu() -> Iterator[None]:
    """Run before other processes, as a NIC does, and on one CPU: a veth queue overflows if another CPU has to drain it."""
    cpus = os.sched_getaffinity(0)
    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))
    os.sched_setaffinity(0, {max(cpus)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, cpus)
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


class Traffic:
    """The clients and servers. The clients send from the namespace in which this object is created."""

    def __init__(self, vip: str, *, has_replies: bool) -> None:
        self.generator = Generator("sustained/receivers", Plan)
        self.plan = self.generator.plan
        self.plan.vip = int(IPv4Address(vip))
        self.sent: Counter[Group] = Counter()
        self.expected_replies: Counter[Group] = Counter()
        self._has_replies = has_replies
        self._active: list[Connections] = []
        self._opened = 0
        self._sender = ctypes.CDLL(str(compile_native("sustained/sender", "-shared", "-fPIC")))
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        self._socket.setsockopt(SOL_PACKET, PACKET_QDISC_BYPASS, 1)
        self._ethernet = b""
        self._established = threading.Event()
        self._newest = (0, 0.0)  # the last kept-alive connection that has sent its first request, and when

    def close(self) -> None:
        self._socket.close()
        self.generator.close()

    def send_through(self, interface: str, destination_mac: bytes, source_mac: bytes) -> None:
        self._socket.bind((interface, 0))
        self._ethernet = destination_mac + source_mac + b"\x08\x00"

    def open(self, count: int, group: Group, steps: Sequence[Step], clients: int = CLIENTS) -> Connections:
        connections = Connections(range(self._opened, self._opened + count), group, steps, clients)
        self._opened += count
        assert self._opened <= MAX_CONNECTIONS, "the generator is out of connection numbers: lower the rate or the duration"
        if count:
            self._active.append(connections)
        return connections

    @_own_cpu()
    def repeat(self, connections: Connections, group: Group, flags: int, offset: int = 0) -> None:
        """Send one segment on open connections, ``offset`` bytes after their next sequence number."""
        self._send(Connections(connections.numbers, group, [Step(flags)], connections.clients, connections.offset + offset))

    @_own_cpu()
    def load(self, group: Group, rate: float, seconds: float, is_done: Callable[[], bool] = bool) -> float:
        """Open short and kept-alive connections. Return the rate that was reached, which is lower if the CPU is saturated."""
        started, opened = time.monotonic(), 0
        while (elapsed := time.monotonic() - started) < seconds and not is_done():
            count = int(min(rate * (elapsed + TICK_S) - opened, rate * MAX_TICK_S))
            kept_alive = round(count * KEPT_ALIVE_SHARE)
            self.open(count - kept_alive, group, SHORT)
            self.open(kept_alive, group, KEPT_ALIVE)
            opened += count
            self._tick()
        return opened / elapsed

    @_own_cpu()
    def saturate(self, at_once: int, seconds: float) -> int:
        """Open and close short connections without a pause; return how many."""
        until, first = time.monotonic() + seconds, self._opened
        while time.monotonic() < until:
            self.open(at_once, Group.PEAK, SHORT)
            self._tick(0.0)
        self.finish(0.0)
        return self._opened - first

    def await_established(self) -> tuple[Endpoint, float]:
        """Wait in another thread until a kept-alive connection sends its first request; return its client and that time."""
        self._established.clear()
        self._established.wait(1)
        number, since = self._newest
        return Endpoint(str(NETWORK + number % CLIENTS), 1024 + number // CLIENTS), since

    @_own_cpu()
    def finish(self, tick_s: float = TICK_S) -> None:
        """Send all remaining segments."""
        while self._active:
            self._tick(tick_s)

    def lost(self, group: Group) -> int:
        """Return how many segments have not reached the right server, or have had no reply."""
        time.sleep(TICK_S)  # the last frames may still be queued
        return int(max(self.sent[group] - self.plan.delivered[group], self.expected_replies[group] - self.plan.replies[group]))

    def _tick(self, tick_s: float = TICK_S) -> None:
        now = time.monotonic()
        for each in self._active:
            if each.due_at <= now:
                self._send(each)
        self._active = [each for each in self._active if each.steps]
        time.sleep(max(0.0, now + tick_s - time.monotonic()))

    def _send(self, connections: Connections) -> None:
        step, *connections.steps = connections.steps
        numbers, group, clients = connections.numbers, connections.group, connections.clients
        if len(connections.steps) == len(KEPT_ALIVE) - 3:
            self._newest = numbers.start, time.monotonic()
            self._established.set()
        run = Run(numbers.start, numbers.stop, connections.offset, int(NETWORK), clients, self.plan.vip, step.flags, group)
        if error := self._sender.send_run(self._socket.fileno(), self._ethernet, ctypes.byref(run)):
            raise OSError(error, f"cannot send the clients' segments: {os.strerror(error)}")
        connections.offset += {ACK: 0, DATA: PAYLOAD}.get(step.flags, 1)
        connections.due_at = time.monotonic() + step.pause_s
        self.sent[group] += len(numbers)
        if self._has_replies and step.flags != ACK:
            self.expected_replies[group] += len(numbers)
