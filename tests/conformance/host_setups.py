"""Common host setups, each with a client, a director and a server. Every data plane must behave as ``host_features`` lists."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import select
import socket
import stat
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

import pytest
from pyroute2.netlink.exceptions import NetlinkError
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Dot1Q, Ether
from scripts.host_features import FEATURES, Feature, Support

from relevo.firewall.inspect_firewall_and_routing import survey_host_network
from relevo.host.running_kernel import netfilter_unavailable_reason
from relevo.host.sockets.address_conflict_listener import ClaimListener
from relevo.lab.namespaces import bring_up, index_of, netlink
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, Operation, ServerEntry, ServiceEntry
from relevo.planes.ebpf import syscall
from relevo.planes.interface import Refused
from tests.conformance.netfilter_queue import Queue
from tests.conformance.selftest import ADDRESS_FAMILY, CLIENT, DIRECTOR, GATEWAY, PORT, SERVER, VIRTUAL, SelftestNetwork
from tests.ebpf.rig import ACCEPT_ALL, add_addresses, add_marking_filter, load_classifier
from tests.support.socket_thread import socket_thread

WAIT_S: Final = 1.3
"""A lost SYN is retransmitted after one second."""
TIMEOUT_S: Final = 12.0
"""Timeout for steps that must eventually succeed. It is long because an emulated host is slow."""
SECOND_CLIENT: Final = "10.0.0.9"
TUN: Final = "vpn0"
VPN_DIRECTOR, VPN_PEER = "10.99.0.1", "10.99.0.2"
FALLBACK_TUN: Final = "/run/relevo-test-tun"
FTP, DATA_PORT = 21, 50_021
ALL_FRAMES, IPV4_FRAMES = 3, 0x0800
CLIENT_BAN: Final = (f"ip saddr {CLIENT[4]} drop", f"-s {CLIENT[4]} -j DROP")
UNRELATED_RULE: Final = ("ip saddr 192.0.2.1 drop", "-s 192.0.2.1 -j DROP")
BULK_BYTES: Final = 200_000
SHAPER: Final = "tbf rate 1gbit burst 1m latency 1s"
SILENCE_S: Final = 0.5
"""A flow of 20 datagrams per second is considered blocked if none arrives for this long."""

Apply = Callable[..., list[Refused]]
Socket = socket.socket


class Unsupported(AssertionError):
    """The data plane does not support the feature of this setup. Any other exception is a failure of the test."""


def require_support(supported: bool) -> None:
    """End the test as unsupported if the condition is false."""
    if not supported:
        raise Unsupported


def transfers_intact(sender: Socket, receiver: Socket) -> bool:
    """Whether many full-sized segments arrive intact."""
    data = os.urandom(BULK_BYTES)
    threading.Thread(target=sender.sendall, args=(data,), daemon=True).start()
    with receiver.makefile("rb") as reader:
        return reader.read(BULK_BYTES) == data


class HostSetup(contextlib.ExitStack):
    """The network of one test: NAT through a director with IP forwarding on. ``apply`` changes the table of the data plane, and
    ``refresh`` makes the data plane detect changes on the host.
    """

    def __init__(
        self, topology: SelftestNetwork, apply: Apply, *, forwards_packets: bool, refresh: Callable[[], object] = lambda: None
    ) -> None:
        super().__init__()
        self.topology, self.apply, self.refresh = topology, apply, refresh
        self.client, self.director, self.server = topology.client, topology.director, topology.server
        self.forwards_packets = forwards_packets
        """True if the data plane forwards packets, false if it terminates connections."""
        self._translates = False
        self.timeout_s = TIMEOUT_S
        topology.set_forwarding(1)
        add_addresses(topology.client, "br0", f"{SECOND_CLIENT}/24")
        self.listen("server")

    def listen(self, namespace: str, port: int = PORT, address: str = "") -> None:
        """Start a server in a namespace. It sends the name of the namespace on each connection."""

        def serve(listener: Socket) -> None:
            with contextlib.suppress(OSError):
                while True:
                    with listener.accept()[0] as accepted:
                        accepted.sendall(namespace.encode())

        with self.topology.inside(namespace):
            self.enter_context(socket_thread(socket.create_server((address, port)), serve))

    def serve(self, server: str = SERVER[4], port: int = PORT, **fields: Any) -> None:
        """Add a virtual service with one real server."""
        forwarding, server_port = fields.pop("forwarding", Forwarding.NAT), fields.pop("server_port", PORT)
        key = fields.pop("key", ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], port)))
        if forwarding is Forwarding.NAT and not self._translates:
            self.topology.route_replies_via_director()
            self._translates = True
        entry = ServerEntry(endpoint=Endpoint(server, server_port), forwarding=forwarding)
        operations: tuple[Operation, ...] = (AddService(ServiceEntry(key=key, **fields)), AddServer(key, entry))
        require_support(self.apply(*operations) == [])

    def request(
        self, port: int = PORT, source: tuple[str, int] = ("", 0), *, namespace: str = "client", limit_s: float = WAIT_S
    ) -> str:
        """Connect to the VIP and return the name of the namespace that replies, or an empty string."""
        with self.topology.hosts[namespace].socket() as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            client.settimeout(limit_s)
            client.bind(source)
            try:
                client.connect((VIRTUAL[4], port))
                return client.recv(99).decode()
            except OSError:
                return ""

    def serves(self, *arguments: Any, **fields: Any) -> bool:
        """Whether a client receives a reply, retrying until the timeout."""
        deadline = time.monotonic() + self.timeout_s
        while not (answered := bool(self.request(*arguments, **fields))) and time.monotonic() < deadline:
            time.sleep(0.05)
        return answered

    @contextlib.contextmanager
    def connection(self, server: str = SERVER[4]) -> Iterator[tuple[Socket, Socket]]:
        """Add a TCP service and yield both ends of a connection to it."""
        listener, client = self.socket("server"), self.socket("client")
        listener.bind(("", PORT + 1))
        listener.listen()
        self.serve(server, server_port=PORT + 1)
        client.connect((VIRTUAL[4], PORT))
        with listener.accept()[0] as accepted:
            accepted.settimeout(TIMEOUT_S)
            yield client, accepted

    def udp_service(self, family: int = 4, **fields: Any) -> tuple[Socket, Socket]:
        """Add a UDP service and return a connected client socket and the server socket."""
        self.serve(SERVER[family], key=ServiceKey(Protocol.UDP, Endpoint(VIRTUAL[family], PORT)), **fields)
        client, server = (self.socket(namespace, socket.SOCK_DGRAM, family) for namespace in ("client", "server"))
        server.bind((SERVER[family], PORT))
        client.connect((VIRTUAL[family], PORT))
        return client, server

    def socket(self, namespace: str, kind: int = socket.SOCK_STREAM, family: int = 4) -> Socket:
        """Create a socket in a namespace. It is closed at the end of the test."""
        created = self.enter_context(self.topology.hosts[namespace].socket(ADDRESS_FAMILY[family], kind))
        created.settimeout(self.timeout_s)
        return created

    def flow_stops(self, client: Socket, server: Socket) -> bool:
        """Whether the datagrams of a continuously sending client stop arriving."""
        received_at = started = time.monotonic()
        while time.monotonic() - received_at < SILENCE_S:
            if received_at - started > self.timeout_s:
                return False
            client.send(b"again")
            time.sleep(0.05)
            if select.select([server], [], [], 0)[0]:
                server.sendto(*server.recvfrom(99))
                received_at = time.monotonic()
        return True

    @contextlib.contextmanager
    def queue(self, allows: Callable[[bytes], bool] = lambda _: True) -> Iterator[Queue]:
        """Send every packet for the VIP to an NFQUEUE program in user space."""
        self.director.run(*f"iptables-legacy -A INPUT -d {VIRTUAL[4]} -j NFQUEUE".split())
        with self.director.inside():
            queue = Queue(allows)
        with contextlib.closing(queue):
            self.refresh()
            yield queue

    def shell(self, namespace: str, lines: str) -> None:
        """Run shell commands in a namespace, and make the data plane detect the changes."""
        self.topology.hosts[namespace].shell(lines.replace("iptables ", "iptables-legacy "))
        self.refresh()

    def route_vip_via(self, gateway: str) -> None:
        self.client.ip(f"route replace {VIRTUAL[4]} via {gateway}")

    def add_link(self, namespace: str, network: str) -> str:
        """Connect a namespace to the director by another interface in a /24; return the director's address there."""
        peer = self.topology.hosts[namespace]
        peer.add_veth("added", self.director, f"to-{namespace}")
        add_addresses(peer, "added", f"{network}.2/24")
        add_addresses(self.director, f"to-{namespace}", f"{network}.1/24")
        return f"{network}.1"

    def require_interface_type(self, kind: str) -> None:
        """Skip the test unless the kernel supports this interface type."""
        with self.server.inside(), netlink() as ip:
            try:
                ip.link("add", ifname="tried", kind=kind)
            except NetlinkError as error:
                if error.code == errno.EOPNOTSUPP:
                    pytest.skip(f"this kernel does not support {kind} interfaces")

    def qdisc_bytes(self, interface: str) -> int:
        """Return the number of bytes that have passed the qdisc of a director interface."""
        return int(json.loads(self.director.run("tc", "-j", "-s", "qdisc", "show", "dev", interface))[0]["bytes"])

    @contextlib.contextmanager
    def rules(self, hook: str, *rules: tuple[str, str]) -> Iterator[None]:
        """Install firewall rules on the director. Each is an (nftables, iptables) pair; nftables is used if available."""
        priority = -150 if hook == "prerouting" else 0
        lines = (f"type filter hook {hook} priority {priority}; policy accept;", *(rule for rule, _ in rules))
        try:
            self.director.run("nft", "-f", "-", stdin="\n".join(("table ip t {", "chain c {", *lines, "}", "}", "")))
            end = ("nft", "delete", "table", "ip", "t")
        except AssertionError:  # the kernel has no nftables (user-mode Linux)
            table = "mangle" if hook == "prerouting" else "filter"
            for _, rule in rules:
                self.director.run(*f"iptables-legacy -t {table} -A {hook.upper()} {rule}".split())
            end = ("iptables-legacy", "-t", table, "-F", hook.upper())
        self.refresh()
        yield
        self.director.run(*end)
        self.refresh()

    def vpn(self, namespace: str) -> None:
        """Connect the director and ``namespace`` by a device without Ethernet headers, like a VPN."""
        ends = []
        for name, address in (("director", VPN_DIRECTOR), (namespace, VPN_PEER)):
            with self.topology.inside(name), netlink() as ip:
                end = os.open(tun_device(), os.O_RDWR)
                fcntl.ioctl(end, 0x400454CA, struct.pack("16sH22x", TUN.encode(), 0x1001))  # TUNSETIFF with IFF_TUN | IFF_NO_PI
                ip.addr("add", index=index_of(ip, TUN), address=address, prefixlen=24)
                bring_up(ip, TUN)
            ends.append(end)
        stop = threading.Event()

        def join() -> None:
            while not stop.is_set():
                for end in select.select(ends, [], [], 0.1)[0]:
                    with contextlib.suppress(OSError):
                        os.write(ends[1 - ends.index(end)], os.read(end, 1 << 16))
            for end in ends:
                os.close(end)

        thread = threading.Thread(target=join, daemon=True)
        thread.start()
        self.callback(thread.join)
        self.callback(stop.set)
        self.refresh()


def tun_device() -> str:
    """Return the path of the TUN device file, and create one on a minimal system that has none."""
    if os.path.exists("/dev/net/tun"):
        return "/dev/net/tun"
    subprocess.run(["modprobe", "tun"], check=False)
    if not os.path.exists(FALLBACK_TUN):
        os.mknod(FALLBACK_TUN, stat.S_IFCHR | 0o600, os.makedev(10, 200))
    return FALLBACK_TUN


# -- scenarios ---------------------------------------------------------------------------------------------------------


def banned(host: HostSetup, hook: str) -> None:
    host.serve()
    assert host.serves()
    with host.rules(hook, CLIENT_BAN):
        require_support(not host.request(source=(CLIENT[4], 0)))
        assert host.serves(source=(SECOND_CLIENT, 0))
    assert host.serves(source=(CLIENT[4], 0))


def allow_list(host: HostSetup) -> None:
    host.serve()
    allowed = [(f"ip saddr {address} accept", f"-s {address} -j ACCEPT") for address in (SECOND_CLIENT, SERVER[4])]
    with host.rules("input", *allowed, ("drop", "-j DROP")):
        assert host.serves(source=(SECOND_CLIENT, 0))
        require_support(not host.request(source=(CLIENT[4], 0)))


def rate_limit(host: HostSetup) -> None:
    host.serve()
    assert host.serves()
    to_service, burst = f"-p tcp --dport {PORT} --syn", "-m limit --limit 1/h --limit-burst 2 -j ACCEPT"
    first = (
        (f"tcp dport {PORT} tcp flags syn limit rate 1/hour burst 2 packets accept", f"{to_service} {burst}"),
        (f"tcp dport {PORT} tcp flags syn drop", f"{to_service} -j DROP"),
    )
    with host.rules("input", *first):
        answers = [bool(host.request(limit_s=0.5)) for _ in range(4)]
    require_support(answers == [True, True, False, False])


def queue(host: HostSetup) -> None:
    """Like Suricata or Snort in inline mode: the program accepts all packets except those from one client."""
    host.serve()
    with host.queue(lambda packet: packet[12:16] != socket.inet_aton(CLIENT[4])):
        assert host.serves(source=(SECOND_CLIENT, 0))
        require_support(not host.request(source=(CLIENT[4], 0), limit_s=SILENCE_S))
        with host.director.inside():
            assert survey_host_network().uses_nfqueue


def queue_holds(host: HostSetup) -> None:
    client, server = host.udp_service()
    with host.queue() as program:
        program.flowing.clear()
        client.send(b"held")
        require_support(not select.select([server], [], [], 2 * WAIT_S)[0])
        program.flowing.set()
        assert server.recv(99) == b"held"
        client.send(b"next")
        assert server.recv(99) == b"next"


def queue_program_exits(host: HostSetup) -> None:
    host.serve()
    with host.queue():
        assert host.serves()
    require_support(not host.request(limit_s=SILENCE_S))
    host.shell("director", f"iptables -R INPUT 1 -d {VIRTUAL[4]} -j NFQUEUE --queue-bypass")
    assert host.serves()


def reject(host: HostSetup) -> None:
    host.serve()
    host.shell("director", f"iptables -A INPUT -s {CLIENT[4]} -p tcp -j REJECT --reject-with tcp-reset")
    assert host.serves(source=(SECOND_CLIENT, 0))
    client = host.socket("client")
    client.bind((CLIENT[4], 0))
    require_support(client.connect_ex((VIRTUAL[4], PORT)) == errno.ECONNREFUSED)


def redirect(host: HostSetup) -> None:
    """Redirect a banned client to a local port, for example to a page that explains the ban."""
    host.serve()
    host.listen("director", 9000)
    host.shell("director", f"iptables -t nat -A PREROUTING -s {CLIENT[4]} -p tcp --dport {PORT} -j REDIRECT --to-ports 9000")
    assert host.serves(source=(SECOND_CLIENT, 0))
    require_support(host.request(source=(CLIENT[4], 0), limit_s=TIMEOUT_S) == "director")


def dnat_to_service(host: HostSetup) -> None:
    host.serve()
    if os.path.exists("/proc/sys/net/ipv4/vs/conntrack"):
        host.director.set_sysctls({"ipv4/vs/conntrack": 1})
    host.shell("director", f"iptables -t nat -A PREROUTING -p tcp --dport 9000 -j DNAT --to {VIRTUAL[4]}:{PORT}")
    require_support(host.serves(9000))


def notrack(host: HostSetup) -> None:
    host.serve()
    host.shell(
        "director",
        f"""iptables -t raw -A PREROUTING -s {SECOND_CLIENT} -p tcp --dport {PORT} -j CT --notrack
        iptables -A INPUT -m conntrack --ctstate ESTABLISHED,UNTRACKED -j ACCEPT
        iptables -P INPUT DROP""",
    )
    assert host.serves(source=(SECOND_CLIENT, 0))
    require_support(not host.request(source=(CLIENT[4], 0), limit_s=SILENCE_S))


def stateful_input(host: HostSetup) -> None:
    """One open port, and a strict reverse path filter."""
    host.director.set_sysctls({f"ipv4/conf/{name}/rp_filter": 1 for name in ("veth10", "veth12", "lo")})
    host.shell(
        "director",
        f"""iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
        iptables -A INPUT -i lo -j ACCEPT
        iptables -A INPUT -m conntrack --ctstate INVALID -j DROP
        iptables -A INPUT -i veth10 -p tcp --dport {PORT} -m conntrack --ctstate NEW,UNTRACKED -j ACCEPT
        iptables -A INPUT -j REJECT --reject-with icmp-admin-prohibited""",
    )
    with host.connection() as (client, server):
        assert transfers_intact(client, server)
        assert transfers_intact(server, client)
    host.serve(port=PORT + 2)
    require_support(not host.request(PORT + 2))


def docker(host: HostSetup) -> None:
    """Docker's rules for a container with a published port. Its source NAT must not be reported."""
    host.shell(
        "director",
        """ip link add docker0 type bridge
        ip address add 172.17.0.1/16 dev docker0
        iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -p tcp --dport 81 -j DNAT --to-destination 172.17.0.2:80
        iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
        iptables -t nat -A POSTROUTING -s 172.17.0.2 -d 172.17.0.2 -p tcp --dport 80 -j MASQUERADE
        iptables -P FORWARD DROP
        iptables -N DOCKER-USER
        iptables -A FORWARD -j DOCKER-USER
        iptables -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
        iptables -A FORWARD -i docker0 -j ACCEPT
        iptables -A DOCKER-USER -i veth12 -j ACCEPT""",
    )
    with host.connection() as (client, server), host.director.inside():
        assert transfers_intact(server, client)
        assert not survey_host_network().translates_sources


def large_datagrams(host: HostSetup) -> None:
    """A single fragmented datagram arrives intact. No rule uses conntrack, so none makes the kernel reassemble."""
    ends = [host.udp_service(family) for family in (4, 6)]
    host.director.run("ip6tables-legacy", "-A", "INPUT", "-s", "2001:db8::1", "-j", "DROP")
    with host.rules("input", UNRELATED_RULE):
        for client, server in ends:
            datagram = os.urandom(5000)
            client.send(datagram)
            assert server.recv(9000) == datagram


def flow_ban(host: HostSetup) -> None:
    client, server = host.udp_service()
    client.send(b"first")
    server.recv(99)
    with host.rules("input", CLIENT_BAN):
        require_support(host.flow_stops(client, server))
    client.send(b"last")
    assert server.recv(99) == b"last"


def route_ban(host: HostSetup) -> None:
    """Ban a client with a blackhole route. The service uses DR, so replies do not need that route."""
    host.topology.add_vip_to_server()
    host.serve(forwarding=Forwarding.DR)
    assert host.serves(source=(CLIENT[4], 0))
    host.director.set_sysctls({"ipv4/conf/all/rp_filter": 2})
    host.director.ip(f"route add blackhole {CLIENT[4]}")
    host.refresh()
    require_support(not host.request(source=(CLIENT[4], 0), limit_s=SILENCE_S))


def service_without_servers(host: HostSetup) -> None:
    """The FORWARD policy is DROP, as with Docker or ufw. The service has no real server."""
    assert host.apply(AddService(ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], PORT))))) == []
    host.director.run("iptables-legacy", "-P", "FORWARD", "DROP")
    host.refresh()
    client = host.socket("client")
    with pytest.raises(ConnectionError):
        client.connect((VIRTUAL[4], PORT))
        client.recv(1)


def masquerade(host: HostSetup) -> None:
    """The server has no route to its clients."""
    host.serve()
    host.server.ip("route del default")
    with contextlib.suppress(FileNotFoundError):  # only IPVS has this sysctl
        host.director.set_sysctls({"ipv4/vs/conntrack": 1})
    host.director.run(*f"iptables-legacy -t nat -A POSTROUTING -d {SERVER[4]} -j MASQUERADE".split())
    host.refresh()
    require_support(host.serves())


def route_based_vpn(host: HostSetup) -> None:
    """A VTI's policy covers all addresses but matches no packet here, so it must not cause forwarding by the kernel."""
    host.serve()
    host.director.ip("xfrm policy add dir out dst 0.0.0.0/0 mark 100 tmpl dst 192.0.2.2 proto esp mode tunnel")
    with host.rules("forward", ("iifname lo drop", "-i lo -j DROP")):
        assert host.serves()


def new_interfaces(host: HostSetup) -> None:
    """Client and server send through new interfaces that the data plane has not detected yet."""
    with host.connection() as (client, server):
        for_client, for_server = host.add_link("client", "10.97.0"), host.add_link("server", "10.98.0")
        host.route_vip_via(for_client)
        host.server.ip(f"route replace default via {for_server}")
        for end in (client, server):
            end.sendall(b"meanwhile")
        host.refresh()
        try:
            assert [end.recv(99) for end in (client, server)] == [b"meanwhile"] * 2
        except ConnectionResetError:
            raise Unsupported from None


def forward_ban(host: HostSetup) -> None:
    host.serve()
    assert host.serves()
    with host.rules("forward", (f"ip saddr {SERVER[4]} drop", f"-s {SERVER[4]} -j DROP")):
        require_support(not host.request())


def marks(host: HostSetup) -> None:
    host.serve(key=ServiceKey.of_mark(7), server_port=0 if host.forwards_packets else PORT)
    match = f"ip daddr {VIRTUAL[4]} tcp dport {PORT}"
    with host.rules("prerouting", (f"{match} meta mark set 7", f"-d {VIRTUAL[4]} -p tcp --dport {PORT} -j MARK --set-mark 7")):
        require_support(host.serves())


def tc_marks(host: HostSetup) -> None:
    host.serve(key=ServiceKey.of_mark(5), server_port=0 if host.forwards_packets else PORT)
    add_marking_filter(host.director, "veth10", 5)
    require_support(host.serves())


def tc_ingress(host: HostSetup) -> None:
    """Ingress traffic is shaped by redirecting it through an IFB interface, as SQM does."""
    host.require_interface_type("ifb")
    host.shell(
        "director",
        f"""ip link add shaper up type ifb
        tc qdisc add dev shaper root {SHAPER}
        tc qdisc replace dev veth10 clsact
        tc filter add dev veth10 ingress protocol ip u32 match u32 0 0 action mirred egress redirect dev shaper""",
    )
    with host.connection() as (client, server), host.director.inside():
        assert transfers_intact(client, server)
        assert survey_host_network().tc_filter_interfaces == ("veth10",)
    require_support(host.qdisc_bytes("shaper") > BULK_BYTES)


def tc_egress(host: HostSetup) -> None:
    host.shell("director", f"tc qdisc add dev veth12 root {SHAPER}")
    with host.connection() as (client, server):
        assert transfers_intact(client, server)
    assert host.qdisc_bytes("veth12") > BULK_BYTES


def no_forwarding(host: HostSetup) -> None:
    host.topology.set_forwarding(0)
    host.serve()
    require_support(bool(host.request(limit_s=3)))


def strict_rp_filter(host: HostSetup) -> None:
    host.director.set_sysctls({f"ipv4/conf/{name}/rp_filter": 1 for name in ("all", "veth10", "veth12", "lo")})
    host.serve()
    assert host.serves()


def second_uplink(host: HostSetup, selector: str) -> None:
    """The main table has a wrong route to the client. A policy rule selects another table with the right one."""
    host.serve()
    host.director.ip(
        f"route add default via {CLIENT[4]} dev veth10 table 77",
        f"rule add {selector} lookup 77",
        f"route replace {CLIENT[4]}/32 via {SERVER[4]} dev veth12",
        "neigh flush all",
    )


def source_rules(host: HostSetup) -> None:
    second_uplink(host, f"from {VIRTUAL[4]}")
    assert host.serves(source=(CLIENT[4], 0))


def port_rules(host: HostSetup) -> None:
    second_uplink(host, f"sport {PORT}")
    require_support(host.serves(source=(CLIENT[4], 0)))


def mark_rules(host: HostSetup) -> None:
    second_uplink(host, "fwmark 9")
    with host.rules("prerouting", (f"ip saddr {SERVER[4]} meta mark set 9", f"-s {SERVER[4]} -j MARK --set-mark 9")):
        require_support(host.serves(source=(CLIENT[4], 0)))


def ipsec(host: HostSetup, address: str) -> None:
    """An IPsec policy requires ESP, but there are no keys: no packet may leave unencrypted."""
    host.serve()
    assert host.serves(source=(CLIENT[4], 0))
    host.director.ip(f"xfrm policy add dir out dst {address} tmpl dst {address} proto esp mode transport")
    host.refresh()
    require_support(not host.request(source=(CLIENT[4], 0)))
    host.director.ip("xfrm policy flush")
    host.refresh()
    assert host.serves(source=(CLIENT[4], 0))


def vpn_to_servers(host: HostSetup) -> None:
    host.serve(VPN_PEER)
    host.vpn("server")
    host.server.ip(f"route replace default via {VPN_DIRECTOR}")
    assert host.serves()


def vpn_to_clients(host: HostSetup) -> None:
    host.vpn("client")
    host.route_vip_via(VPN_DIRECTOR)
    host.serve()
    assert host.serves()


def vlan(host: HostSetup) -> None:
    host.require_interface_type("vlan")
    for end, link, address in ((host.client, "br0", "10.50.0.2"), (host.director, "veth10", "10.50.0.1")):
        end.ip(f"link add link {link} name tagged up type vlan id 5", f"address add {address}/24 dev tagged")
    host.route_vip_via("10.50.0.1")
    host.refresh()
    host.serve()
    assert host.serves()


def bond(host: HostSetup) -> None:
    host.require_interface_type("bond")
    host.client.add_veth("veth03", host.director, "spare")
    host.client.ip("link set veth03 master br0")
    host.shell(
        "director",
        f"""ip link add bond0 type bond mode active-backup miimon 50
        for port in veth10 spare; do ip link set $port down; ip address flush dev $port; ip link set $port master bond0; done
        ip address add {GATEWAY[4]}/24 dev bond0
        ip link set bond0 up""",
    )
    with host.connection() as (client, server):
        assert transfers_intact(client, server)
        host.client.ip("link set veth01 down")
        assert transfers_intact(server, client)


def vxlan(host: HostSetup) -> None:
    host.require_interface_type("vxlan")
    for namespace, number, peer in (("director", 1, SERVER[4]), ("server", 2, DIRECTOR[4])):
        overlay = f"ip link add overlay up mtu 1450 type vxlan id 7 remote {peer} dstport 4789"
        host.shell(namespace, f"{overlay}; ip address add 10.96.0.{number}/24 dev overlay")
    host.server.ip(f"route add {CLIENT[4]}/32 via 10.96.0.1")
    with host.connection("10.96.0.2") as (client, server):
        assert transfers_intact(client, server)
        assert transfers_intact(server, client)


def vrf(host: HostSetup, *members: str) -> None:
    host.require_interface_type("vrf")
    host.serve()
    assert host.serves()
    host.shell("director", "ip link add red up type vrf table 7; ip link add management up type veth")
    for member in members:
        host.shell("director", f"ip link set {member} master red")
    if "veth10" in members:
        host.shell("director", f"ip address del {VIRTUAL[4]}/32 dev lo; ip address add {VIRTUAL[4]}/32 dev veth10")
    require_support(host.serves())


def priority_tags(host: HostSetup) -> None:
    """Send a datagram in a frame tagged with VLAN 0. The reply is untagged."""
    host.serve(key=ServiceKey(Protocol.UDP, Endpoint(VIRTUAL[4], PORT)))
    client, server = (host.socket(namespace, socket.SOCK_DGRAM) for namespace in ("client", "server"))
    server.bind(("", PORT))
    client.bind((CLIENT[4], 0))
    with host.director.inside(), netlink() as ip:
        address = ip.get_links(index_of(ip, "veth10"))[0].get("address")
    with host.client.inside(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.bind(("br0", 0))
        packet = IP(src=CLIENT[4], dst=VIRTUAL[4]) / UDP(sport=client.getsockname()[1], dport=PORT) / b"tagged"
        wire.send(bytes(Ether(dst=address, src="02:00:00:00:00:77") / Dot1Q(vlan=0, prio=5) / packet))
    data, sender = server.recvfrom(99)
    server.sendto(data, sender)
    assert client.recvfrom(99) == (b"tagged", (VIRTUAL[4], PORT))


def bridge(host: HostSetup) -> None:
    host.director.ip(
        "link add br1 type bridge",
        f"address delete {GATEWAY[4]}/24 dev veth10",
        "link set veth10 master br1",
        f"address add {GATEWAY[4]}/24 dev br1",
        "link set br1 up",
    )
    host.director.wait_for_carrier("br1")
    host.refresh()
    host.serve()
    assert host.serves()


def macvlan(host: HostSetup) -> None:
    host.director.ip("link add link veth10 name vrrp.1 up type macvlan mode private", "address add 10.0.0.77/24 dev vrrp.1")
    host.refresh()
    host.route_vip_via("10.0.0.77")
    host.director.set_sysctls({f"ipv4/conf/{name}/arp_ignore": 1 for name in ("all", "veth10")})
    host.serve()
    assert host.serves()


def other_programs(host: HostSetup) -> None:
    """Another agent's TC program was attached first. It returns TC_ACT_OK for every packet, which ends the chain."""
    program = load_classifier(ACCEPT_ALL)
    try:
        with host.director.inside():
            link = syscall.link_create(program, socket.if_nametoindex("veth10"), 46)
    except OSError:
        pytest.skip("TCX requires Linux 6.6")
    finally:
        os.close(program)
    host.serve()
    assert host.serves()
    os.close(link)


def local_client(host: HostSetup) -> None:
    host.serve()
    assert host.serves(namespace="director")


def local_client_with_dr(host: HostSetup) -> None:
    """The client's source address is the VIP, so the server replies to itself."""
    host.topology.add_vip_to_server()
    host.serve(forwarding=Forwarding.DR)
    assert host.serves()
    require_support(host.serves(namespace="director"))


def local_udp_server(host: HostSetup) -> None:
    client, server = (host.socket(namespace, socket.SOCK_DGRAM) for namespace in ("client", "director"))
    server.bind((DIRECTOR[4], 9000))
    host.serve(DIRECTOR[4], key=ServiceKey(Protocol.UDP, Endpoint(VIRTUAL[4], PORT)), server_port=9000)
    client.connect((VIRTUAL[4], PORT))
    client.send(b"request")
    server.sendto(*server.recvfrom(99))
    assert client.recv(99) == b"request"


def local_server(host: HostSetup) -> None:
    host.listen("director", 9000, DIRECTOR[4])
    host.serve(DIRECTOR[4], server_port=9000)
    assert host.serves()
    assert host.request() == "director"


def local_server_secondary(host: HostSetup) -> None:
    add_addresses(host.director, "veth12", "172.16.0.20/24")
    host.listen("director", 9000, "172.16.0.20")
    host.serve("172.16.0.20", server_port=9000)
    assert host.serves()


def local_server_ipv6(host: HostSetup) -> None:
    """The VRRP process is listening for address conflicts on the VIP."""
    listener, client = (host.socket(namespace, family=6) for namespace in ("director", "client"))
    listener.bind((DIRECTOR[6], 9000))
    listener.listen()
    host.serve(DIRECTOR[6], key=ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[6], PORT)), server_port=9000)
    with host.director.inside(), contextlib.closing(ClaimListener(ipv6=True)) as claims:
        claims.listen_for({VIRTUAL[6]})
        client.connect((VIRTUAL[6], PORT))
        listener.accept()[0].close()


def local_server_with_packet_socket(host: HostSetup, ethertype: int) -> None:
    host.listen("director", 9000, DIRECTOR[4])
    host.serve(DIRECTOR[4], server_port=9000)
    with host.director.inside(), socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as listener:
        listener.bind(("veth10", ethertype))
        assert host.serves()


def local_server_syn_cookies(host: HostSetup) -> None:
    host.director.set_sysctls({"ipv4/tcp_syncookies": 2})
    local_server(host)


def shared_ports(host: HostSetup) -> None:
    for port in (PORT, PORT + 1):
        host.serve(port=port)
        assert host.serves(port)
    for source in (40_001, 40_002):
        assert [host.request(port, ("", source)) for port in (PORT, PORT + 1)] == ["server"] * 2


def small_server_mtu(host: HostSetup) -> None:
    host.director.ip("link set veth12 mtu 1280")
    host.server.ip("link set veth21 mtu 1280")
    host.serve()
    assert host.serves()


def small_client_mtu(host: HostSetup) -> None:
    """The client announces an MSS for an MTU of 1500, so the server must receive an ICMP error."""
    host.shell("director", "ip link set veth10 mtu 1400")
    with host.connection() as (client, server):
        assert transfers_intact(server, client)
        assert not host.forwards_packets or "mtu 1400" in host.server.ip(f"route get {CLIENT[4]}")


def passive_ftp(host: HostSetup) -> None:
    host.topology.add_vip_to_server()
    for port in (FTP, DATA_PORT):
        host.listen("server", port)
    host.serve(port=FTP, server_port=FTP, forwarding=Forwarding.DR, persistence_timeout_s=60)
    assert host.serves(FTP)
    require_support(host.request(DATA_PORT) == "server")


HOSTS: Final[dict[str, Callable[[HostSetup], None]]] = {
    "input-ban": lambda host: banned(host, "input"),
    "prerouting-ban": lambda host: banned(host, "prerouting"),
    "allow-list": allow_list,
    "rate-limit": rate_limit,
    "queue": queue,
    "large-datagrams": large_datagrams,
    "flow-ban": flow_ban,
    "route-ban": route_ban,
    "refusals": service_without_servers,
    "masquerade": masquerade,
    "vpn-by-routes": route_based_vpn,
    "new-interfaces": new_interfaces,
    "own-server-secondary": local_server_secondary,
    "forward-ban": forward_ban,
    "marks-of-nftables": marks,
    "marks-of-tc": tc_marks,
    "no-forwarding": no_forwarding,
    "strict-sources": strict_rp_filter,
    "source-rules": source_rules,
    "mark-rules": mark_rules,
    "ipsec-to-clients": lambda host: ipsec(host, CLIENT[4]),
    "ipsec-to-servers": lambda host: ipsec(host, SERVER[4]),
    "vpn-to-servers": vpn_to_servers,
    "vpn-to-clients": vpn_to_clients,
    "vlan": vlan,
    "priority-tags": priority_tags,
    "bridge": bridge,
    "macvlan": macvlan,
    "other-programs": other_programs,
    "own-clients": local_client,
    "own-server": local_server,
    "own-server-cookies": local_server_syn_cookies,
    "own-server-ipv6": local_server_ipv6,
    "shared-ports": shared_ports,
    "narrow-servers": small_server_mtu,
    "passive-ftp": passive_ftp,
    "docker": docker,
    "tc-egress": tc_egress,
}
FULL_SUITE_HOSTS: Final[dict[str, Callable[[HostSetup], None]]] = {
    "queue-holds": queue_holds,
    "queue-dies": queue_program_exits,
    "reject": reject,
    "redirect": redirect,
    "notrack": notrack,
    "dnat-to-service": dnat_to_service,
    "port-rules": port_rules,
    "own-clients-dr": local_client_with_dr,
    "own-server-udp": local_udp_server,
    "stateful-input": stateful_input,
    "tc-ingress": tc_ingress,
    "bond": bond,
    "vxlan": vxlan,
    "vrf": lambda host: vrf(host, "veth10", "veth12"),
    "vrf-beside": lambda host: vrf(host, "management"),
    "narrow-clients": small_client_mtu,
    "own-server-tcpdump": lambda host: local_server_with_packet_socket(host, ALL_FRAMES),
    "own-server-dhcp": lambda host: local_server_with_packet_socket(host, IPV4_FRAMES),
}
"""Setups that run only in the full test suite."""


class HostSuite:
    """Base class. A subclass sets ``plane`` to the name of its data plane and defines the fixture ``host``."""

    plane = ""

    @pytest.mark.parametrize(
        "feature", [pytest.param(row, id=row.key, marks=[pytest.mark.full] * (row.key in FULL_SUITE_HOSTS)) for row in FEATURES]
    )
    def test_host_feature_support_matches_the_compatibility_table(self, host: HostSetup, feature: Feature) -> None:
        build = (HOSTS | FULL_SUITE_HOSTS)[feature.key]
        unsupported = getattr(feature, self.plane) is Support.UNSUPPORTED or (
            self.plane == "ebpf" and feature.filters and netfilter_unavailable_reason()
        )
        if not unsupported:
            build(host)
            return
        host.timeout_s = WAIT_S
        with pytest.raises(Unsupported):
            build(host)
