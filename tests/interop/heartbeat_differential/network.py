"""Two switches and a trunk between TAP devices. This process forwards the frames, as not every kernel has netem."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import socket
from dataclasses import dataclass, field

from tests.interop.failover_differential.switch import VRRP
from tests.interop.heartbeat_differential.scenario import NODES, NUMBER, PEER, SUBNET, Fault, Scenario
from tests.interop.tap_site import open_tap

ARP_REQUEST, ARP_REPLY = bytes.fromhex("0806 0001 0800 0604 0001"), bytes.fromhex("0806 0001 0800 0604 0002")
"""The EtherType and the fixed part of an ARP packet."""
HEARTBEAT_PORT = (8850).to_bytes(2, "big")
RAMP = 0.5
"""Seconds of delay that a filling queue gains per second."""
FIRST_ADVERT_S = 0.02
"""The latency of a new master's first advert. Its announcements then always precede those with which another master responds.
Without it, a race decides which node the clients use, with and without heartbeats."""
WITNESS_FLAP_S = 1.3
"""A flapping witness is alternately silent and reachable for this long."""


@dataclass(eq=False)
class Port:
    host: str
    link: str
    descriptor: int = -1
    addresses: list[str] = field(default_factory=list)

    @property
    def switch(self) -> int:
        return 1 if self.host in ("a", "c1", "switch1") else 2

    @property
    def vlan(self) -> str:
        return self.link.replace("flux", "eth0")

    @property
    def mac(self) -> bytes:
        """Both ends of the tunnel share a MAC address, because an interface without ARP sends to its own."""
        return bytes((2, 0, 0, 0, list(SUBNET).index(self.link), 0 if self.link == "tunnel" else NUMBER[self.host]))


class Network:
    """``faults`` are the active faults with their start times, and ``offline`` are the hosts that are off or paused."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario, self._loop = scenario, asyncio.get_running_loop()
        self.ports: dict[tuple[str, str], Port] = {}
        self.faults: dict[Fault, float] = {}
        self.offline: set[str] = set()
        self.advert_sent = asyncio.Event()  # for the first instance
        self.settles_at = 0.0  # when the responses to the latest takeover have arrived
        self._macs: dict[Port, bytes] = {}
        self._advertised_at: dict[tuple[str, int], float] = {}  # by node and VRID
        self._queued_until: dict[tuple[Port, Port], float] = {}

    def plug(self, host: str, link: str) -> Port:
        """Create a TAP interface in the current thread's namespace and attach it to the host's switch."""
        port = self.ports[host, link] = Port(host, link, open_tap(link))
        self._macs[port] = port.mac
        self._loop.add_reader(port.descriptor, self._receive, port)
        return port

    def close(self) -> None:
        for port in self.ports.values():
            self._loop.remove_reader(port.descriptor)
            os.close(port.descriptor)
            port.descriptor = -1

    def reaches(self, host: str, other: str, link: str = "eth0", content: str = "") -> bool:
        """Return whether frames pass in both directions between two hosts."""
        one, two = self.ports.get((host, link)), self.ports.get((other, link))
        return bool(one and two) and self._delay_s(one, two, content) + self._delay_s(two, one, content) < math.inf

    def gets_arp_reply(self, node: str, host: str, content: str = "") -> bool:
        """Return whether a node's request for a client's address gets a reply, which may come from the node's switch."""
        if self._scenario.arp != "suppression" or host not in self._scenario.clients:
            return self.reaches(node, host, content=content)
        port = self.ports[node, "eth0"]
        switch = Port(f"switch{port.switch}", port.vlan)
        return self._delay_s(port, switch, content) + self._delay_s(switch, port, content) < math.inf

    def delay_to_peer_s(self, node: str, link: str, content: str = "") -> float:
        """Return the delay of a packet from a node to its peer, which is infinite if the packet is dropped."""
        sender, receiver = self.ports[node, link], self.ports[PEER[node], link]
        if self._scenario.transport != "routed" or link != "eth0":
            return self._delay_s(sender, receiver, content)
        router = self.ports[self._scenario.gateways[0], link]
        return self._delay_s(sender, router, content) + self._delay_s(router, receiver, content)

    def _delay_s(self, sender: Port, receiver: Port, content: str) -> float:
        if sender.host in self.offline or receiver.host in self.offline:
            return math.inf
        return sum(self._fault_delay_s(fault, sender, receiver, content) for fault in self.faults)

    def _fault_delay_s(self, fault: Fault, sender: Port, receiver: Port, content: str) -> float:
        ends = [port for port, way in ((sender, "out"), (receiver, "in")) if port.host == fault.node and way in fault.direction]
        on_link, age_s = any(port.link in fault.links for port in ends), self._loop.time() - self.faults[fault]
        match fault.kind:
            case "queue_jump":
                return fault.delay_s * on_link
            case "queue_ramp":
                return min(fault.delay_s, RAMP * age_s) * on_link
            case "port":
                drops = on_link
            case "trunk":
                drops = sender.switch != receiver.switch and sender.link != "eth1"
            case "isolation":
                drops = {sender.host, receiver.host} == set(NODES) and sender.link != "eth1"
            case "witness":
                drops = content == "witness" and age_s // WITNESS_FLAP_S % 2 == 0
            case _:
                drops = bool(ends) and fault.kind == f"drop_{content}"
        return math.inf if drops else 0.0

    def _receive(self, sender: Port) -> None:
        frame = os.read(sender.descriptor, 2048)
        content = _content(frame)
        if content == "adverts" and frame[35] == 51:
            self.advert_sent.set()
        if frame[0] & 1 and frame[12:22] == ARP_REQUEST and self._reply_for_host(sender, frame, content):
            return
        latency_s = 0.0
        if content == "adverts" and self._is_first_advert(sender.host, frame[35]):
            latency_s, self.settles_at = FIRST_ADVERT_S, self._loop.time() + 2 * FIRST_ADVERT_S
        for receiver, mac in self._macs.items():
            if (frame[0] & 1 or frame[:6] == mac) and receiver is not sender and self._share_lan(sender, receiver):
                self._deliver(frame, sender, receiver, latency_s + self._delay_s(sender, receiver, content))

    def _is_first_advert(self, host: str, vrid: int) -> bool:
        previous, now = self._advertised_at.get((host, vrid), -math.inf), self._loop.time()
        self._advertised_at[host, vrid] = now
        return host in NODES and now - previous > 2 * self._scenario.advert_s

    def _share_lan(self, one: Port, other: Port) -> bool:
        are_routed = self._scenario.transport == "routed" and one.vlan == "eth0" and {one.host, other.host} == set(NODES)
        return one.vlan == other.vlan and not are_routed

    def _reply_for_host(self, sender: Port, request: bytes, content: str) -> bool:
        """Reply to an ARP request as a switch or a proxy does, even for a dead host. Return whether the request is suppressed."""
        target, arp = socket.inet_ntoa(request[38:42]), self._scenario.arp
        owner = next((port for port in self.ports.values() if target in port.addresses and self._share_lan(sender, port)), None)
        if owner is None or target in sender.addresses or sender.link == "eth1":
            return False
        if arp == "suppression":
            responder, mac = Port(f"switch{sender.switch}", sender.vlan), owner.mac
        elif arp == "proxy" and owner.host in NODES and sender.host in NODES and sender.vlan == "eth0":
            responder = self.ports[self._scenario.gateways[0], "eth0"]
            mac = responder.mac
        else:
            return False
        round_trip_s = self._delay_s(sender, responder, content) + self._delay_s(responder, sender, content)
        reply = request[6:12] + mac + ARP_REPLY + mac + request[38:42] + request[22:32]
        self._deliver(reply, responder, sender, round_trip_s + 0.002)  # a host that is up replies first
        return arp == "suppression"

    def _deliver(self, frame: bytes, sender: Port, receiver: Port, delay_s: float) -> None:
        now, queued_until = self._loop.time(), self._queued_until.get((sender, receiver), 0.0)
        if delay_s == 0 and queued_until < now:
            _write(receiver, frame)
        elif delay_s < math.inf:
            due = self._queued_until[sender, receiver] = max(now + delay_s, queued_until + 1e-6)  # a queue keeps the order
            self._loop.call_at(due, _write, receiver, frame)


def _write(port: Port, frame: bytes) -> None:
    with contextlib.suppress(OSError):  # the interface is not up yet, or the run has ended
        os.write(port.descriptor, frame)


def _content(frame: bytes) -> str:
    if frame[12:14] == b"\x08\x06":
        return "witness" if 250 in (frame[31], frame[41]) else ""
    if frame[23] == VRRP:
        return "adverts"
    return "heartbeats" if frame[23] == socket.IPPROTO_UDP and frame[36:38] == HEARTBEAT_PORT else ""
