"""NAT and FULLNAT servers on the node of the eBPF data plane, with real sockets (``bpf/local_server.h``)."""

from __future__ import annotations

import os
import socket
from ipaddress import ip_address

import pytest
from scapy.layers.inet import IP, UDP, fragment

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import ConnectionFilter
from relevo.planes.ebpf import attach
from tests.conformance.ebpf_director import Director, director, host, loaded_programs
from tests.conformance.ending import EndingRig
from tests.conformance.host_setups import IPV4_FRAMES, TIMEOUT_S, TUN, VPN_DIRECTOR, VPN_PEER, HostSetup, Socket, transfers_intact
from tests.conformance.selftest import CLIENT, DIRECTOR, PORT, SERVER, VIRTUAL
from tests.scale import sized
from tests.support.waiting import wait_until

__all__ = ["director", "host", "loaded_programs"]
pytestmark = pytest.mark.usefixtures("ebpf")

METHODS = (Forwarding.NAT, Forwarding.FULLNAT)
KINDS = {Protocol.TCP: socket.SOCK_STREAM, Protocol.UDP: socket.SOCK_DGRAM}
MASQUERADE = "iptables -t nat -A POSTROUTING -s 172.17.0.0/16 -j MASQUERADE"


class Service:
    """A service on ``port``, whose only server has the next port. With ``container``, the namespace ``server`` has the socket."""

    def __init__(self, host, protocol, address=DIRECTOR[4], forwarding=Forwarding.NAT, port=9000, *, container=False):
        self.host, self.kind, self.family = host, KINDS[protocol], ip_address(address).version
        self.virtual, self.real = (VIRTUAL[self.family], port), (address, port + 1)
        self.listener = host.socket("server" if container else "director", self.kind, self.family)
        self.listener.bind(("", port + 1) if container else self.real)
        if protocol is Protocol.TCP:
            self.listener.listen()
        host.serve(address, key=ServiceKey(protocol, Endpoint(*self.virtual)), server_port=port + 1, forwarding=forwarding)

    def client(self, namespace="client") -> Socket:
        client = self.host.socket(namespace, self.kind, self.family)
        client.connect(self.virtual)
        return client

    def accept(self) -> Socket:
        server, _ = self.listener.accept()
        server.settimeout(TIMEOUT_S)
        return server

    def exchange(self, client: Socket) -> str:
        """Send more than the MTU in both directions; return the client's address at the server."""
        if self.kind == socket.SOCK_STREAM:
            with self.accept() as server:
                assert transfers_intact(client, server)
                assert transfers_intact(server, client)
                return server.getpeername()[0]
        for data in (b"small", os.urandom(3000)):
            client.send(data)
            received, source = self.listener.recvfrom(4000)
            if len(data) > 1500 and ip_address(self.real[0]).is_loopback:
                self.listener.sendto(received, source)  # it fits the MTU of lo, so it is lost to path MTU discovery
                # A busy kernel defers the ICMP error.
                wait_until(
                    lambda peer=source[0]: " mtu " in self.host.director.run("ip", "route", "get", peer),
                    TIMEOUT_S,
                    "the path MTU is known",
                )
            self.listener.sendto(received, source)
            assert client.recv(4000) == data
        return source[0]


def assert_serves(host: HostSetup, address: str, source: str, *, container: bool = False) -> None:
    for number, forwarding in enumerate(METHODS):
        for protocol in KINDS:
            service = Service(host, protocol, address, forwarding, 9000 + 2 * number, container=container)
            assert service.exchange(service.client()) == source
            if not container:
                service.exchange(service.client("director"))


@pytest.mark.parametrize(
    ("address", "source"),
    [(DIRECTOR[4], CLIENT[4]), (DIRECTOR[6], CLIENT[6]), (VIRTUAL[4], CLIENT[4]), ("127.0.0.1", VIRTUAL[4]), ("::1", VIRTUAL[6])],
)
@pytest.mark.parametrize("rule", [MASQUERADE, pytest.param("", marks=pytest.mark.full)], ids=["NAT rule", "no rule"])
def test_process_serves_remote_and_local_clients(
    host: HostSetup, director: Director, address: str, source: str, rule: str
) -> None:
    host.shell("director", rule)
    assert_serves(host, address, source)
    assert director.events() == []


def test_container_behind_a_published_port_serves_clients(host: HostSetup) -> None:
    host.shell(
        "director",
        f"""iptables -t nat -A PREROUTING ! -i veth12 -d {DIRECTOR[4]} -j DNAT --to {SERVER[4]}
        iptables -P FORWARD DROP
        iptables -A FORWARD -i veth12 -j ACCEPT
        iptables -A FORWARD -o veth12 -j ACCEPT""",
    )
    assert_serves(host, DIRECTOR[4], CLIENT[4], container=True)


def test_client_in_a_container_reaches_the_proxy_of_a_published_port(host: HostSetup) -> None:
    host.client.add_veth("eth0", host.director, "container")
    host.shell(
        "director",
        f"""ip link add docker0 up type bridge
        ip link set container master docker0
        ip address add 172.17.0.1/16 dev docker0
        iptables -t nat -A PREROUTING ! -i docker0 -d {DIRECTOR[4]} -j DNAT --to 172.17.0.3""",
    )
    host.shell("client", f"ip address add 172.17.0.2/16 dev eth0; ip route replace {VIRTUAL[4]} via 172.17.0.1")
    assert_serves(host, DIRECTOR[4], "172.17.0.2")
    service = Service(host, Protocol.TCP, "127.0.0.1", port=9100)
    service.exchange(service.client())


@pytest.mark.parametrize(("address", "container"), [(DIRECTOR[4], False), (DIRECTOR[4], True), ("127.0.0.1", False)])
def test_dropped_connection_is_reset_at_both_ends(host: HostSetup, director: Director, address: str, container: bool) -> None:
    if container:
        host.topology.route_replies_via_director()
        host.shell("director", f"iptables -t nat -A PREROUTING -d {address} -j DNAT --to {SERVER[4]}")
    service = Service(host, Protocol.TCP, address, Forwarding.FULLNAT, container=container)
    client = service.client()
    with service.accept() as server:
        assert director.drop(ConnectionFilter()) == 1
        EndingRig(host.topology, director).await_resets(client, server)


def test_firewall_needs_to_open_only_the_port_of_the_service(host: HostSetup) -> None:
    host.shell("director", "iptables -A INPUT ! -i lo -p tcp ! --dport 9000 -j DROP")
    service = Service(host, Protocol.TCP)
    service.exchange(service.client())


def test_client_on_a_new_vpn_interface_is_served(host: HostSetup) -> None:
    services = [Service(host, protocol) for protocol in KINDS]
    host.vpn("client")
    host.route_vip_via(VPN_DIRECTOR)
    assert [service.exchange(service.client()) for service in services] == [VPN_PEER] * 2


@pytest.mark.parametrize("address", sized([DIRECTOR[4]], [DIRECTOR[4], DIRECTOR[6], "127.0.0.1"]))
def test_closed_port_refuses_clients(host: HostSetup, address: str) -> None:
    tcp, udp = (Service(host, protocol, address, Forwarding.FULLNAT) for protocol in KINDS)
    tcp.listener.close()
    udp.listener.close()
    for namespace in ("client", "director"):
        with pytest.raises(ConnectionRefusedError):
            tcp.client(namespace)
        client = udp.client(namespace)
        client.send(b"request")
        with pytest.raises(ConnectionRefusedError):
            client.recv(99)


def test_loopback_server_is_not_directly_reachable_from_a_vpn(host: HostSetup) -> None:
    """The fragments of a real server pass through lo, which accepts loopback destinations for the local server."""
    service = Service(host, Protocol.UDP, "127.0.0.1")
    host.serve(VPN_PEER)
    host.vpn("server")
    with host.server.inside(), socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as sender:
        for (address, port), text in ((service.real, b"bypassed"), (service.virtual, b"balanced")):
            for part in fragment(IP(src=VPN_PEER, dst=address) / UDP(dport=port) / (text * 2), 16):
                sender.sendto(bytes(part), (TUN, IPV4_FRAMES))
    assert service.listener.recv(8) == b"balanced"


def test_icmp_error_of_the_client_reaches_the_server(host: HostSetup) -> None:
    service = Service(host, Protocol.UDP, forwarding=Forwarding.FULLNAT)
    with service.client() as client:
        client.send(b"request")
    service.listener.connect(service.listener.recvfrom(99)[1])
    service.listener.send(b"too late")
    with pytest.raises(ConnectionRefusedError):
        service.listener.recv(99)


def test_client_can_alternate_between_the_vip_and_the_server(host: HostSetup) -> None:
    host.client.ip(f"route add {DIRECTOR[4]} dev br0")
    service = Service(host, Protocol.UDP)
    client = service.client()
    for destination in (service.virtual, service.real, service.virtual):
        client.connect(destination)
        service.exchange(client)


@pytest.mark.parametrize(("bound", "destination"), [("0.0.0.0", VIRTUAL[4]), (DIRECTOR[4], DIRECTOR[4])])
def test_one_packet_scheduling_keeps_the_vip_if_the_server_accepts_it(host: HostSetup, bound: str, destination: str) -> None:
    ip_pktinfo = 8
    client, server = (host.socket(namespace, socket.SOCK_DGRAM) for namespace in ("client", "director"))
    server.setsockopt(socket.IPPROTO_IP, ip_pktinfo, 1)
    server.bind((bound, PORT))
    host.serve(DIRECTOR[4], key=ServiceKey(Protocol.UDP, Endpoint(VIRTUAL[4], PORT)), one_packet=True)
    client.sendto(b"message", (VIRTUAL[4], PORT))
    ((_, _, information),) = server.recvmsg(99, 99)[1]
    assert socket.inet_ntoa(information[-4:]) == destination


def egress_programs(host: HostSetup) -> int:
    """Count the links and filters at the egress of the clients' interface."""
    filters = host.director.run("tc", "filter", "show", "dev", "veth10", "egress").count("direct-action")
    with host.director.inside():
        try:
            return filters + len(attach.syscall.attached_programs(socket.if_nametoindex("veth10"), attach.TCX_EGRESS))
        except OSError:
            return filters


def disable_tcx(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attach, "TCX_INGRESS", 9999)
    monkeypatch.setattr(attach, "TCX_EGRESS", 9999)


@pytest.mark.parametrize("hook", ["tcx", pytest.param("tc", marks=pytest.mark.full)])
def test_connection_survives_restarts(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, hook: str) -> None:
    if hook == "tc":
        disable_tcx(monkeypatch)
    host, director = request.getfixturevalue("host"), request.getfixturevalue("director")
    host.serve()
    assert egress_programs(host) == 0
    host.client.ip(f"route add {DIRECTOR[4]} dev br0")  # for its reset after an untranslated segment
    service = Service(host, Protocol.TCP)
    client = service.client()
    with service.accept() as server:
        for _ in range(2):
            director._run(lambda: director.plane.remove(keep_connections=True))
            server.sendall(b"x")
            director.observe()
            assert client.recv(1) == b"x"
            wait_until(lambda: egress_programs(host) == 1, TIMEOUT_S)
    director._run(lambda: director.plane._host.tear_down(may_restart=False))
    wait_until(lambda: egress_programs(host) == 0, TIMEOUT_S)


def test_ingress_qdisc_without_tcx_is_reported(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    disable_tcx(monkeypatch)
    host, director = request.getfixturevalue("host"), request.getfixturevalue("director")
    host.shell("director", "tc qdisc delete dev veth10 clsact; tc qdisc add dev veth10 ingress")
    Service(host, Protocol.TCP)
    problem = (
        "cannot attach to TC egress, so servers on this node cannot reply: replace the interface's ingress qdisc with clsact"
    )
    assert director.events() == [f"veth10: {problem}"]
    host.serve()
    assert host.serves()
