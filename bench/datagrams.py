"""Small datagrams that the client sends from XDP without a socket, so that load balancing takes nearly all of the time."""

from __future__ import annotations

import contextlib
import socket
import sys
import time

from bench.forwarding_paths import WAYS, Service, counting, taking_frames, through_relevo
from bench.measure import in_turn
from bench.rig import SERVERS, VIP, Rig
from bench.xdp_live_frames import Generator
from relevo.lab.namespaces import index_of, netlink
from relevo.model import Protocol

DOMAIN = Service(Protocol.UDP, 53, SERVERS, 5353)
FLOWS = 1000
EVERY_FLOW = (1 << 32) - 1
"""A flow count so large that no flow number is reused."""


def frame(rig: Rig) -> bytes:
    """Return a 64-byte Ethernet frame with a UDP packet from the client to the VIP."""
    from scapy.layers.inet import IP, UDP
    from scapy.layers.l2 import Ether

    macs = {}
    for space, name in (("client", "c0"), ("director", "c0d")):
        with rig.inside(space), netlink() as ip:
            macs[space] = ip.get_links(index_of(ip, name))[0].get_attr("IFLA_ADDRESS")
    ether = Ether(src=macs["client"], dst=macs["director"])
    return bytes(ether / IP(src="10.1.0.2", dst=VIP) / UDP(sport=1024, dport=DOMAIN.port, chksum=0) / (b"x" * 22))


def know_servers(rig: Rig) -> None:
    """Add permanent neighbour entries for the servers on the director, because the sinks do not answer ARP."""
    for number, address in enumerate(SERVERS, 1):
        with rig.inside(f"server-{number}"), netlink() as ip:
            mac = ip.get_links(index_of(ip, f"s{number}"))[0].get_attr("IFLA_ADDRESS")
        with rig.inside("director"), netlink() as ip:
            ip.neigh("replace", dst=address, lladdr=mac, ifindex=index_of(ip, f"s{number}d"), state=128)


def rates(rig: Rig, peers: list[str], rounds: int, count: int, *, fresh: bool) -> dict[str, list[float]]:
    """Return the datagrams received per second for each path. With ``fresh``, every datagram starts a new flow."""
    know_servers(rig)
    packet = frame(rig)
    arrived: dict[str, list[float]] = {way: [] for way in ("Relevo", *peers)}
    with rig.inside("client"):
        generator = Generator()
        generator.plan.interface = socket.if_nametoindex("c0")
    generator.plan.flows = EVERY_FLOW if fresh else FLOWS
    for number in range(rounds):
        for way in in_turn(arrived, number):
            with contextlib.ExitStack() as there:
                sinks = there.enter_context(counting(rig, early=way == "Relevo"))
                if way == "Relevo":
                    there.enter_context(through_relevo(rig, [DOMAIN], "xdp"))
                else:
                    there.enter_context(taking_frames(rig, "c0d"))
                    there.enter_context(WAYS[way](rig, [DOMAIN]))
                arrived[way].append(_send(rig, sinks, generator, packet, count))
            print(f"  datagrams{' of new flows' if fresh else ''}, {way}: {arrived[way][-1]:.0f}/s", file=sys.stderr, flush=True)
    generator.close()
    return arrived


def _send(rig: Rig, sinks: list[Generator], generator: Generator, packet: bytes, count: int) -> float:
    with rig.inside("client"):
        generator.send("traffic_send", packet, FLOWS * 2)  # warm-up: resolves the routes to the servers and creates the flows
        time.sleep(0.2)
        before, begun = sum(sink.plan.received for sink in sinks), time.monotonic()
        generator.send("traffic_send", packet, count)
        taken = time.monotonic() - begun
        time.sleep(0.2)
    return (sum(sink.plan.received for sink in sinks) - before) / taken
