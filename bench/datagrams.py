"""Small datagrams that the client sends from XDP without a socket, so that load balancing takes nearly all of the time."""

from __future__ import annotations

import contextlib
import socket
import sys
import time

from bench.forwarding_paths import PATHS, Service, accepting_xdp_frames, counting_sinks, through_relevo
from bench.measure import round_order
from bench.rig import SERVERS, VIP, RoutedNetwork
from bench.xdp_live_frames import Generator
from relevo.lab.namespaces import index_of, netlink
from relevo.model import Protocol

DNS_SERVICE = Service(Protocol.UDP, 53, SERVERS, 5353)
FLOWS = 1000
UNLIMITED_FLOWS = (1 << 32) - 1
"""A flow count so large that no flow number is reused."""


def frame(rig: RoutedNetwork) -> bytes:
    """Return a 64-byte Ethernet frame with a UDP packet from the client to the VIP."""
    from scapy.layers.inet import IP, UDP
    from scapy.layers.l2 import Ether

    macs = {}
    for namespace, name in (("client", "c0"), ("director", "c0d")):
        with rig.inside(namespace), netlink() as ip:
            macs[namespace] = ip.get_links(index_of(ip, name))[0].get_attr("IFLA_ADDRESS")
    ether = Ether(src=macs["client"], dst=macs["director"])
    return bytes(ether / IP(src="10.1.0.2", dst=VIP) / UDP(sport=1024, dport=DNS_SERVICE.port, chksum=0) / (b"x" * 22))


def add_server_neighbours(rig: RoutedNetwork) -> None:
    """Add permanent neighbour entries for the servers on the director, because the sinks do not answer ARP."""
    for number, address in enumerate(SERVERS, 1):
        with rig.inside(f"server-{number}"), netlink() as ip:
            mac = ip.get_links(index_of(ip, f"s{number}"))[0].get_attr("IFLA_ADDRESS")
        with rig.inside("director"), netlink() as ip:
            ip.neigh("replace", dst=address, lladdr=mac, ifindex=index_of(ip, f"s{number}d"), state=128)


def rates(rig: RoutedNetwork, peers: list[str], rounds: int, count: int, *, new_flows: bool) -> dict[str, list[float]]:
    """Return the datagrams received per second for each path. With ``new_flows``, every datagram starts a new flow."""
    add_server_neighbours(rig)
    packet = frame(rig)
    arrived: dict[str, list[float]] = {path: [] for path in ("Relevo", *peers)}
    with rig.inside("client"):
        generator = Generator()
        generator.plan.interface = socket.if_nametoindex("c0")
    generator.plan.flows = UNLIMITED_FLOWS if new_flows else FLOWS
    for number in range(rounds):
        for path in round_order(arrived, number):
            with contextlib.ExitStack() as stack:
                sinks = stack.enter_context(counting_sinks(rig, at_xdp=path == "Relevo"))
                if path == "Relevo":
                    stack.enter_context(through_relevo(rig, [DNS_SERVICE], "xdp"))
                else:
                    stack.enter_context(accepting_xdp_frames(rig, "c0d"))
                    stack.enter_context(PATHS[path](rig, [DNS_SERVICE]))
                arrived[path].append(_send(rig, sinks, generator, packet, count))
            print(
                f"  datagrams{' of new flows' if new_flows else ''}, {path}: {arrived[path][-1]:.0f}/s",
                file=sys.stderr,
                flush=True,
            )
    generator.close()
    return arrived


def _send(rig: RoutedNetwork, sinks: list[Generator], generator: Generator, packet: bytes, count: int) -> float:
    with rig.inside("client"):
        generator.send("traffic_send", packet, FLOWS * 2)  # warm-up: resolves the routes to the servers and creates the flows
        time.sleep(0.2)
        before, started = sum(sink.plan.received for sink in sinks), time.monotonic()
        generator.send("traffic_send", packet, count)
        elapsed = time.monotonic() - started
        time.sleep(0.2)
    return (sum(sink.plan.received for sink in sinks) - before) / elapsed
