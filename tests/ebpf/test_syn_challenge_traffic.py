"""The SYN challenge with real clients: the connection delay, and firewalls between the client and the director."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from relevo.host.running_kernel import netfilter_unavailable_reason
from relevo.model import Endpoint, FloodProtectionSettings, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, EditService, ServerEntry, ServiceEntry
from tests.ebpf.rig import PORT, VIRTUAL, VIRTUAL_6, DirectorNetwork, Plane, Servers, add_addresses
from tests.support.network import FORWARDING

pytestmark = pytest.mark.usefixtures("ebpf")
FIREWALL = """
table inet guard {
    chain forward {
        type filter hook forward priority filter; policy drop;
        ct state invalid drop
        ct state established accept
        iifname "home" accept
    }
    chain input {
        type filter hook input priority filter; policy drop;
        ct state established accept
    }
    chain out {
        type nat hook postrouting priority srcnat;
        masquerade
    }
}
"""
"""Typical rules of a home or office gateway."""


@pytest.fixture(autouse=True)
def clear_verified_clients(plane: Plane) -> Iterator[None]:
    """Clear the verified clients after each test."""
    yield
    instance, _ = plane.plane.open()
    for key in [*instance.maps["proofs"].keys()]:
        instance.maps["proofs"].delete(key)


def serve(
    network: DirectorNetwork,
    plane: Plane,
    virtual: str,
    server: str,
    forwarding: Forwarding = Forwarding.NAT,
    client: str = "client",
) -> Endpoint:
    """Add a service with the SYN challenge. Connect once before, as neighbour resolution in a new network takes 1 or 2 s."""
    key = ServiceKey(Protocol.TCP, Endpoint(virtual, 90))
    entry = ServiceEntry(key=key, scheduler="rr")
    real = ServerEntry(endpoint=Endpoint(server, PORT), forwarding=forwarding)
    assert plane.apply(AddService(entry), AddServer(key, real)) == []
    retransmissions(network, client, key.endpoint)
    assert plane.apply(EditService(replace(entry, flood_protection=FloodProtectionSettings(syn_challenge=0)))) == []
    return key.endpoint


def retransmissions(network: DirectorNetwork, namespace: str, to: Endpoint) -> int:
    """Connect, and return how often the client has repeated its SYN. Unlike the duration, this does not depend on load."""
    with network.socket(namespace, family=socket.AF_INET6 if ":" in to.address else socket.AF_INET) as sock:
        sock.connect((to.address, to.port))
        assert sock.recv(100)[:2] == b"A "
        return int.from_bytes(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)[100:], "little")  # tcpi_total_retrans


@pytest.mark.parametrize(("virtual", "server"), [(VIRTUAL, "10.2.0.11"), (VIRTUAL_6, "fd00:2::11")], ids=["v4", "v6"])
@pytest.mark.parametrize("forwarding", [Forwarding.NAT, Forwarding.FULLNAT])
def test_a_new_client_is_served_within_its_first_retransmission_and_then_at_once(
    network: DirectorNetwork, plane: Plane, servers: Servers, virtual: str, server: str, forwarding: Forwarding
) -> None:
    to = serve(network, plane, virtual, server, forwarding)
    assert [retransmissions(network, "client", to) for _ in range(2)] == [1, 0]
    (state,) = plane.observe()
    assert state.flood_protection is not None
    assert (state.flood_protection.up, state.flood_protection.asked, state.flood_protection.proven) == (True, 1, 1)


@pytest.fixture
def home(network: DirectorNetwork) -> Iterator[str]:
    """A host behind the client, which is its gateway and firewall."""
    host = network.add_host("home")
    host.add_veth("eth0", network.client, "home")
    add_addresses(host, "eth0", "192.168.7.2/24")
    add_addresses(network.client, "home", "192.168.7.1/24")
    host.ip("route add default via 192.168.7.1")
    network.client.set_sysctls(FORWARDING)
    try:
        network.client.run("nft", "-f", "-", stdin=FIREWALL)
    except AssertionError:
        pytest.skip("this kernel has no connection tracking")
    yield host.name
    network.client.run("nft", "flush", "ruleset")


def test_a_client_behind_a_gateway_that_drops_invalid_segments_is_served(
    network: DirectorNetwork, plane: Plane, servers: Servers, home: str
) -> None:
    to = serve(network, plane, VIRTUAL, "10.2.0.11", client=home)
    assert retransmissions(network, home, to) == 1
    (state,) = plane.observe()
    assert state.flood_protection is not None
    assert state.flood_protection.proven == 1


@pytest.mark.skipif(bool(netfilter_unavailable_reason()), reason="this kernel cannot run netfilter BPF programs")
def test_challenge_precedes_the_directors_firewall_which_still_applies(
    network: DirectorNetwork, plane: Plane, servers: Servers
) -> None:
    rules = "table inet own {{\nchain in {{ type filter hook input priority filter; ip saddr 10.1.0.2 {}; }}\n}}\n"
    network.director.run("nft", "-f", "-", stdin=rules.format("accept"))
    try:
        plane.observe()
        to = serve(network, plane, VIRTUAL, "10.2.0.11")
        assert [retransmissions(network, "client", to) for _ in range(2)] == [1, 0]
        assert plane.reasons().get("pass_filters", 0) >= 2
        network.director.run("nft", "-f", "-", stdin="flush ruleset\n" + rules.format("drop"))
        plane.observe()
        with network.socket("client") as sock, pytest.raises(TimeoutError):
            sock.settimeout(1.5)
            sock.connect((to.address, to.port))
    finally:
        network.director.run("nft", "flush", "ruleset")
