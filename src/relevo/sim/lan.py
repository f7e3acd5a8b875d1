"""A virtual clock, and LAN segments that deliver packets to hosts as bytes.

The clock jumps from one event to the next: the arrival of a packet, a call scheduled by a test, or a host's timer.
"""

from __future__ import annotations

import heapq
import math
import random
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Final, Protocol

import msgspec

LATENCY_S: Final = 0.001
"""One-way latency. Tests add it to their split-brain limits for each packet that has to arrive."""
NEIGHBOURS: Final = ""
"""Name that stands for the clients and routers on a segment. Their own links never fail."""


class Segment(msgspec.Struct):
    """A LAN segment. Tests may change it between simulation steps."""

    name: str
    cut: set[str] = set()
    """Names of hosts that can neither send nor receive. Their links keep the carrier."""
    vrrp_blocked: set[str] = set()
    """Names of hosts whose adverts are dropped in both directions, as by a firewall. Other traffic passes, so the neighbours
    receive the gratuitous ARPs of both masters.
    """
    cut_in: set[str] = set()
    cut_out: set[str] = set()
    """Names of hosts that are disconnected in one direction."""
    island: set[str] = set()
    """Names of hosts behind a switch that has lost its uplink. They reach each other, but no other host."""
    isolated: set[str] = set()
    """Names of hosts on isolated ports. They reach all other hosts, but not each other."""
    losses: dict[str, float] = {}
    """By host: the fraction of its outgoing packets, of any protocol, that is lost."""
    delays_s: dict[str, float] = {}
    """By host: the delay of its outgoing packets, in addition to ``LATENCY_S``."""
    delays_in_s: dict[str, float] = {}
    """By host: the delay of its incoming packets."""
    duplicating: set[str] = set()
    """Names of hosts whose packets arrive twice."""
    gateways: set[str] = set()
    """Addresses of neighbours that answer ARP."""
    has_distributed_gateways: bool = False
    """Whether each hypervisor answers for ``gateways`` itself, and so even if it is cut off."""
    arp_cache: dict[str, str] = {}
    """The neighbours' ARP caches: for each address, the host that announced it last."""

    def connects(self, sender: str, receiver: str) -> bool:
        if (sender in self.island) is not (receiver in self.island) or (sender in self.isolated and receiver in self.isolated):
            return False
        return not (sender in self.cut or sender in self.cut_out or receiver in self.cut or receiver in self.cut_in)

    def carries_adverts(self, sender: str, receiver: str) -> bool:
        return self.connects(sender, receiver) and sender not in self.vrrp_blocked and receiver not in self.vrrp_blocked


class Member(Protocol):
    """A host on the segments of a simulation."""

    name: str

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called."""

    def expire(self) -> None:
        """Process the timers that are due."""

    def receive_arp(self, segment: str, sender: str, address: str, *, announced: bool = True) -> None:
        """Receive another host's gratuitous ARP or ARP reply for an address."""

    def answers_arp(self, address: str) -> bool:
        """Whether the host answers ARP for an address."""

    def deliver(self, segment: str, source: str, destination: str, payload: bytes) -> None:
        """Receive a packet."""


class Simulation:
    """Hosts, segments and scheduled events on a virtual clock that starts at 0."""

    def __init__(self, seed: int = 0) -> None:
        self.now = 0.0
        self.hosts: dict[str, Member] = {}
        self.segments: dict[str, Segment] = {}
        self.random = random.Random(seed)  # noqa: S311 - reproducible on purpose
        self._events: list[tuple[float, int, Callable[[], None]]] = []  # a heap: time, order, call
        self._order = count()  # orders simultaneous events; without it the heap would compare the calls and fail
        self._last_arrival: dict[tuple[str, str, str], float] = {}  # by segment, sender and receiver

    def segment(self, name: str) -> Segment:
        """Return the segment of a name; create it on first use."""
        return self.segments.get(name) or self.segments.setdefault(name, Segment(name))

    def at(self, time: float, call: Callable[[], None]) -> None:
        """Schedule a call; calls of the same time run in the order of scheduling."""
        heapq.heappush(self._events, (time, next(self._order), call))

    def send(self, lan: Segment, sender: str, receiver: str, arrive: Callable[[], None]) -> None:
        """Send one packet of any protocol. ``arrive`` is called for each copy that is delivered."""
        loss = lan.losses.get(sender)
        if lan.connects(sender, receiver) and not (loss and self.random.random() < loss):
            delay_s = LATENCY_S + lan.delays_s.get(sender, 0.0) + lan.delays_in_s.get(receiver, 0.0)
            path = lan.name, sender, receiver
            self._last_arrival[path] = max(self.now + delay_s, self._last_arrival.get(path, 0.0))  # a queue does not reorder
            for _ in range(2 if sender in lan.duplicating else 1):
                self.at(self._last_arrival[path], arrive)

    def send_advert(self, sender: Member, segment: str, destination: str, source: str, payload: bytes) -> None:
        """Deliver an advert to the other hosts of a segment."""
        lan = self.segment(segment)
        for host in self._others(sender):
            if lan.carries_adverts(sender.name, host.name):
                self.send(lan, sender.name, host.name, partial(host.deliver, segment, source, destination, payload))

    def announce(self, sender: Member, segment: str, address: str) -> None:
        """Send a gratuitous ARP for an address to the neighbours and the other hosts on a segment."""
        lan = self.segment(segment)
        self.send(lan, sender.name, NEIGHBOURS, lambda: lan.arp_cache.update({address: sender.name}))
        for host in self._others(sender):
            self.send(lan, sender.name, host.name, partial(host.receive_arp, segment, sender.name, address))

    def send_arp_request(self, requester: Member, segment: str, address: str) -> None:
        """Send an ARP request; every other host with the address replies. The neighbours' caches are not updated."""
        lan = self.segment(segment)
        holders = [host.name for host in self._others(requester) if host.answers_arp(address)]
        for name in [NEIGHBOURS] if address in lan.gateways else holders:
            reply = partial(requester.receive_arp, segment, name, address, announced=False)
            if name == NEIGHBOURS and lan.has_distributed_gateways:
                self.at(self.now + LATENCY_S, reply)
            else:  # the request and the reply can each be dropped
                self.send(lan, requester.name, name, partial(self.send, lan, name, requester.name, reply))

    def _others(self, sender: Member) -> list[Member]:
        return [host for host in self.hosts.values() if host is not sender]

    def run(self, until: float) -> Simulation:
        """Process all events up to ``until``."""
        while self.step(until):
            pass
        return self

    def step(self, until: float) -> bool:
        """Process the events of the next instant. If there are none up to ``until``, advance to that time and return false."""
        time = self.next_event()
        self.now = max(min(time, until), self.now)  # an event may have been scheduled in the past
        if time > until:
            return False
        while self._events and self._events[0][0] <= self.now:
            heapq.heappop(self._events)[2]()
        for host in list(self.hosts.values()):
            host.expire()
        return True

    def next_event(self) -> float:
        """Return the time of the next event; infinite if there is none."""
        time = self._events[0][0] if self._events else math.inf
        for host in self.hosts.values():  # a plain loop: this is the most frequent call of a simulation
            if (deadline := host.deadline()) is not None and deadline < time:
                time = deadline
        return time
