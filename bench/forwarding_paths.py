"""Forwarding paths through the director: the eBPF data plane, IPVS and nftables. Each exists only while it is measured."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.support.processes import find_program

from bench.rig import VIP, RoutedNetwork
from bench.xdp_live_frames import Generator
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, Operation, ServerEntry, ServiceEntry
from relevo.planes.ebpf.attach import remove_filter
from relevo.planes.ebpf.loader.map_sizes import Sizes
from relevo.planes.ebpf.plane import EbpfPlane
from relevo.planes.registry import BPF_FILE_SYSTEM

PIN = BPF_FILE_SYSTEM / "relevo" / "bench"
CONNECTIONS = 400_000


class Service(NamedTuple):
    """A port of the VIP, and the servers that receive its connections in round-robin order."""

    protocol: Protocol
    port: int
    servers: Sequence[str]
    target: int


@contextlib.contextmanager
def through_relevo(rig: RoutedNetwork, services: Sequence[Service], hooks: str = "auto") -> Iterator[EbpfPlane]:
    """Set up the eBPF data plane without a daemon."""
    plane = EbpfPlane(PIN, Sizes(connections=CONNECTIONS), hooks=hooks)
    operations: list[Operation] = []
    for service in services:
        key = ServiceKey(service.protocol, Endpoint(VIP, service.port))
        operations.append(AddService(ServiceEntry(key=key, scheduler="rr")))
        operations += [AddServer(key, ServerEntry(endpoint=Endpoint(address, service.target))) for address in service.servers]
    with rig.inside("director"):
        asyncio.run(_attach(plane))
        asyncio.run(plane.apply(operations))
    try:
        yield plane
    finally:
        with rig.inside("director"):
            asyncio.run(plane.remove())


async def _attach(plane: EbpfPlane) -> None:
    await plane.observe()  # the first call attaches the programs


def has_ipvs() -> bool:
    """Load IPVS with a connection table as large as Relevo's, and return whether it is available."""
    bits = f"conn_tab_bits={min(20, (2 * CONNECTIONS).bit_length())}"
    loaded = [
        subprocess.run(["modprobe", *arguments], capture_output=True, check=False)
        for arguments in (["ip_vs", bits], ["ip_vs_rr"])
    ]
    return all(module.returncode == 0 for module in loaded) and find_program("ipvsadm") is not None


@contextlib.contextmanager
def through_ipvs(rig: RoutedNetwork, services: Sequence[Service]) -> Iterator[None]:
    lines = []
    for service in services:
        option = f"-{service.protocol.value[0].lower()} {VIP}:{service.port}"
        lines += [f"-A {option} -s rr", *(f"-a {option} -r {address}:{service.target} -m" for address in service.servers)]
    with rig.inside("director"):
        subprocess.run(["ipvsadm", "-R"], input="\n".join([*lines, ""]), text=True, check=True)
    try:
        yield
    finally:
        with rig.inside("director"):
            subprocess.run(["ipvsadm", "-C"], check=True)


@contextlib.contextmanager
def through_nftables(rig: RoutedNetwork, services: Sequence[Service]) -> Iterator[None]:
    """Set up nftables DNAT. The table is deleted afterwards, because conntrack also slows down the other paths."""
    rules = []
    for service in services:
        to = ", ".join(f"{number} : {address}" for number, address in enumerate(service.servers))
        round_robin = f"numgen inc mod {len(service.servers)} map {{ {to} }}"
        rules.append(
            f"ip daddr {VIP} {service.protocol.value.lower()} dport {service.port} dnat to {round_robin} : {service.target}"
        )
    head = ("table ip relevo_bench {", "chain in {", "type nat hook prerouting priority dstnat;")
    with rig.inside("director"):
        subprocess.run(["nft", "-f", "-"], input="\n".join((*head, *rules, "}", "}", "")), text=True, check=True)
    try:
        yield
    finally:
        with rig.inside("director"):
            subprocess.run(["nft", "delete", "table", "ip", "relevo_bench"], check=True)


PATHS = {"Relevo": through_relevo, "nftables": through_nftables, "IPVS": through_ipvs}


@contextlib.contextmanager
def accepting_xdp_frames(rig: RoutedNetwork, interface: str) -> Iterator[None]:
    """Let a director interface receive frames sent from XDP. A veth does so only if it has an XDP program itself."""
    with rig.inside("director"):
        helper = Generator()
        helper.attach("traffic_pass", socket.if_nametoindex(interface))
    yield
    helper.close()


@contextlib.contextmanager
def counting_sinks(rig: RoutedNetwork, *, at_xdp: bool) -> Iterator[list[Generator]]:
    """Count and drop the datagrams that arrive at the servers. Set ``at_xdp`` if they are sent from XDP."""
    sinks = []
    for number in (1, 2):
        with rig.inside(f"server-{number}"):
            sink, index = Generator(), socket.if_nametoindex(f"s{number}")
            if at_xdp:
                sink.attach("traffic_receive", index)
            else:
                sink.attach_tc("traffic_receive_tc", index)
            sinks.append(sink)
    yield sinks
    for number, sink in enumerate(sinks, 1):
        sink.close()
        with rig.inside(f"server-{number}"):
            remove_filter(socket.if_nametoindex(f"s{number}"))
