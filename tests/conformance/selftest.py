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
from tests.ebpf.rig import Hosts
from tests.support.socket_thread import socket_thread

PORT = 8080
DATA = bytes(range(32))
VIRTUAL = {4: "207.175.44.110", 6: "2001:db8::110"}
CLIENT = {4: "10.0.0.2", 6: "fd00:a::2"}
GATEWAY = {4: "10.0.0.1", 6: "fd00:a::1"}
DIRECTOR = {4: "172.16.0.1", 6: "fd00:b::1"}
SERVER = {4: "172.16.0.2", 6: "fd00:b::2"}
SIDE = {4: "10.0.0.3", 6: "fd00:a::3"}
PREFIX_LENGTH = {4: 24, 6: 64}
ADDRESS_FAMILY = {4: socket.AF_INET, 6: socket.AF_INET6}
NO_REPLY_S = 1.5
REPLY_S = 30.0
"""An emulated host that shares its CPU may lose a packet during neighbour resolution; TCP retransmits it."""


class Topology(Hosts):
    """The namespaces ``client``, ``director`` and ``server``, with IPv4 and IPv6 addresses and the scenarios' sysctls."""

    def __init__(self) -> None:
        super().__init__("client", "director", "server")
        self.add_veth("client", "veth01", "director", "veth10")
        self.add_veth("client", "veth02", "server", "veth20")
        self.add_veth("director", "veth12", "server", "veth21")
        with self.inside("client"), netlink() as ip:
            ip.link("add", ifname="br0", kind="bridge")
            for port in ("veth01", "veth02"):
                ip.link("set", index=index_of(ip, port), master=index_of(ip, "br0"))
            bring_up(ip, "br0")
            await_carrier(ip, "br0")
        for namespace, interface, addresses in (
            ("client", "br0", CLIENT),
            ("director", "veth10", GATEWAY),
            ("director", "veth12", DIRECTOR),
            ("server", "veth21", SERVER),
            ("server", "veth20", SIDE),
        ):
            for family, address in addresses.items():
                self.address(namespace, interface, address, PREFIX_LENGTH[family])
        for family, address in VIRTUAL.items():
            self.address("director", "lo", address, 32 if family == 4 else 128)
            self.route("client", address, GATEWAY[family])

    def route(self, namespace: str, destination: str, gateway: str) -> None:
        with self.inside(namespace), netlink() as ip:
            ip.route("add", dst=destination, gateway=gateway, family=10 if ":" in gateway else 2)

    def sysctl(self, namespace: str, name: str, value: int) -> None:
        self.hosts[namespace].set_sysctls({name: value})

    def set_forwarding(self, on: int) -> None:
        """Turn IPv4 and IPv6 forwarding on or off on the director."""
        self.sysctl("director", "ipv4/ip_forward", on)
        self.sysctl("director", "ipv6/conf/all/forwarding", on)

    def add_vip_to_server(self) -> None:
        """Add the VIP to the server, which does not answer ARP requests for it on the LAN."""
        for name, value in (("arp_ignore", 1), ("arp_announce", 2), ("rp_filter", 0)):
            self.sysctl("server", f"ipv4/conf/all/{name}", value)
        for interface in ("veth20", "veth21"):
            self.sysctl("server", f"ipv4/conf/{interface}/rp_filter", 0)
        for family, address in VIRTUAL.items():
            self.address("server", "lo", address, 32 if family == 4 else 128)

    def route_replies_via_director(self) -> None:
        """Make the director the server's only route to the client."""
        with self.inside("server"), netlink() as ip:
            ip.link("del", index=index_of(ip, "veth20"))
        for family in VIRTUAL:
            self.route("server", "default" if family == 4 else "::/0", DIRECTOR[family])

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
        with self.inside("server"):
            listener = socket.socket(ADDRESS_FAMILY[family])
        with self.inside("client"):
            client = socket.socket(ADDRESS_FAMILY[family])
        with listener, client:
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
    def test_direct_routing(self, topology: Topology, apply: Callable[..., list[Refused]], family: int, forwarding: int) -> None:
        topology.set_forwarding(forwarding)
        topology.add_vip_to_server()
        self.serve(apply, family, Forwarding.DR)
        assert topology.send(family) == DATA

    @pytest.mark.parametrize("family", [4, 6], ids=["IPv4", "IPv6"])
    @pytest.mark.parametrize("forwarding", [0, 1], ids=["without-forwarding", "forwarding"])
    def test_nat(self, topology: Topology, apply: Callable[..., list[Refused]], family: int, forwarding: int) -> None:
        topology.set_forwarding(forwarding)
        topology.route_replies_via_director()
        self.serve(apply, family, Forwarding.NAT)
        if self.nat_needs_forwarding and not forwarding:
            with pytest.raises(TimeoutError):
                topology.send(family, NO_REPLY_S)
            return
        assert topology.send(family) == DATA

    @pytest.mark.parametrize("forwarding", [0, 1], ids=["without-forwarding", "forwarding"])
    def test_tunnel(self, topology: Topology, apply: Callable[..., list[Refused]], forwarding: int) -> None:
        topology.set_forwarding(forwarding)
        topology.add_vip_to_server()
        self.serve(apply, 4, Forwarding.TUN)
        with topology.decapsulating():
            assert topology.send(4) == DATA
