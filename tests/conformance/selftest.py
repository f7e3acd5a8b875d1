"""The three scenarios of the kernel's IPVS selftest (tools/testing/selftests/net/netfilter/ipvs.sh), for every packet-forwarding
data plane, with and without IP forwarding.

The client and the server share one LAN, and the server and the director share another. The director has the VIP; with DR and TUN
the server has it too. With DR and TUN, replies go directly to the client. With NAT they go through the director.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Iterator

import pytest
from scapy.layers.inet import IP

from relevo.lab.namespaces import await_carrier, bring_up, index_of, netlink
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, Operation, ServerEntry, ServiceEntry
from relevo.planes.interface import Refused
from tests.ebpf.rig import ADDRESS_FAMILY, add_addresses
from tests.support.network import NO_ARP_FOR_LOOPBACK, Host, Network
from tests.support.socket_thread import socket_thread

PORT = 8080
DATA = bytes(range(32))
VIRTUAL = {4: "207.175.44.110", 6: "2001:db8::110"}
CLIENT = {4: "10.0.0.2", 6: "fd00:a::2"}
GATEWAY = {4: "10.0.0.1", 6: "fd00:a::1"}
DIRECTOR = {4: "172.16.0.1", 6: "fd00:b::1"}
SERVER = {4: "172.16.0.2", 6: "fd00:b::2"}
SIDE = {4: "10.0.0.3", 6: "fd00:a::3"}
NO_REPLY_S = 1.5
REPLY_S = 30.0
"""An emulated host that shares its CPU may lose a packet during neighbour resolution; TCP retransmits it."""


def add_routes(host: Host, destinations: dict[int, str], gateways: dict[int, str]) -> None:
    """Each test has its own network, so this avoids ip(8), which starts slowly in User-Mode Linux."""
    with host.inside(), netlink() as ip:
        for version, family in ADDRESS_FAMILY.items():
            ip.route("add", dst=destinations[version], gateway=gateways[version], family=family)


class SelftestNetwork(Network):
    """The namespaces ``client``, ``director`` and ``server``, with IPv4 and IPv6 addresses and the scenarios' sysctls."""

    def __init__(self) -> None:
        super().__init__()
        self.client, self.director, self.server = map(self.add_host, ("client", "director", "server"))
        self.client.add_veth("veth01", self.director, "veth10")
        self.client.add_veth("veth02", self.server, "veth20")
        self.director.add_veth("veth12", self.server, "veth21")
        with self.client.inside(), netlink() as ip:
            ip.link("add", ifname="br0", kind="bridge")
            for port in ("veth01", "veth02"):
                ip.link("set", index=index_of(ip, port), master=index_of(ip, "br0"))
            bring_up(ip, "br0")
            await_carrier(ip, "br0")
        for host, interface, addresses in (
            (self.client, "br0", CLIENT),
            (self.director, "veth10", GATEWAY),
            (self.director, "veth12", DIRECTOR),
            (self.server, "veth21", SERVER),
            (self.server, "veth20", SIDE),
        ):
            add_addresses(host, interface, f"{addresses[4]}/24", f"{addresses[6]}/64")
        add_addresses(self.director, "lo", *VIRTUAL.values())
        add_routes(self.client, VIRTUAL, GATEWAY)

    def set_forwarding(self, on: int) -> None:
        """Turn IPv4 and IPv6 forwarding on or off on the director."""
        self.director.set_sysctls({"ipv4/ip_forward": on, "ipv6/conf/all/forwarding": on})

    def add_vip_to_server(self) -> None:
        """Add the VIP to the server, which does not answer ARP requests for it on the LAN."""
        self.server.set_sysctls(NO_ARP_FOR_LOOPBACK)
        add_addresses(self.server, "lo", *VIRTUAL.values())

    def route_replies_via_director(self) -> None:
        """Make the director the server's only route to the client."""
        with self.server.inside(), netlink() as ip:
            ip.link("del", index=index_of(ip, "veth20"))
        add_routes(self.server, {4: "default", 6: "::/0"}, DIRECTOR)

    @contextlib.contextmanager
    def decapsulating(self) -> Iterator[None]:
        """Decapsulate IPIP on the server in user space, because not every kernel has the tunnel device."""
        with self.inside("server"):
            outer = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IPIP)
            inner = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)

        def decapsulate(outer: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while packet := outer.recv(1 << 16):
                    within = IP(packet[20:])
                    del within.payload.chksum  # the client left it to checksum offload
                    inner.sendto(bytes(within), (VIRTUAL[4], 0))

        with inner, socket_thread(outer, decapsulate):
            yield

    def send(self, family: int, limit_s: float = REPLY_S) -> bytes:
        """Send data from the client to the virtual service and return the bytes that the server reads.

        Raise ``TimeoutError`` if no connection is established within ``limit_s``.
        """
        with self.server.socket(ADDRESS_FAMILY[family]) as listener, self.client.socket(ADDRESS_FAMILY[family]) as client:
            listener.bind(("::" if family == 6 else "0.0.0.0", PORT))
            listener.listen()
            listener.settimeout(REPLY_S)
            client.settimeout(limit_s)
            client.connect((VIRTUAL[family], PORT))
            client.sendall(DATA)
            client.shutdown(socket.SHUT_WR)
            accepted, _ = listener.accept()
            with accepted, accepted.makefile("rb") as reader:
                accepted.settimeout(REPLY_S)
                return reader.read()


class SelftestSuite:
    """Base class. A subclass defines the fixture ``apply``, which changes the data plane's table on the director."""

    nat_needs_forwarding = False
    """Whether the servers' replies require IP forwarding in the kernel."""

    def serve(self, apply: Callable[..., list[Refused]], family: int, method: Forwarding) -> None:
        key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[family], PORT))
        server = ServerEntry(endpoint=Endpoint(SERVER[family], PORT), forwarding=method)
        operations: tuple[Operation, ...] = (AddService(ServiceEntry(key=key, scheduler="rr")), AddServer(key, server))
        assert apply(*operations) == []

    @pytest.mark.parametrize("family", [4, 6], ids=["IPv4", "IPv6"])
    @pytest.mark.parametrize("forwarding", [0, 1], ids=["without-forwarding", "forwarding"])
    def test_direct_routing(
        self, topology: SelftestNetwork, apply: Callable[..., list[Refused]], family: int, forwarding: int
    ) -> None:
        topology.set_forwarding(forwarding)
        topology.add_vip_to_server()
        self.serve(apply, family, Forwarding.DR)
        assert topology.send(family) == DATA

    @pytest.mark.parametrize("family", [4, 6], ids=["IPv4", "IPv6"])
    @pytest.mark.parametrize("forwarding", [0, 1], ids=["without-forwarding", "forwarding"])
    def test_nat(self, topology: SelftestNetwork, apply: Callable[..., list[Refused]], family: int, forwarding: int) -> None:
        topology.set_forwarding(forwarding)
        topology.route_replies_via_director()
        self.serve(apply, family, Forwarding.NAT)
        if self.nat_needs_forwarding and not forwarding:
            with pytest.raises(TimeoutError):
                topology.send(family, NO_REPLY_S)
            return
        assert topology.send(family) == DATA

    @pytest.mark.parametrize("forwarding", [0, 1], ids=["without-forwarding", "forwarding"])
    def test_tunnel(self, topology: SelftestNetwork, apply: Callable[..., list[Refused]], forwarding: int) -> None:
        topology.set_forwarding(forwarding)
        topology.add_vip_to_server()
        self.serve(apply, 4, Forwarding.TUN)
        with topology.decapsulating():
            assert topology.send(4) == DATA
