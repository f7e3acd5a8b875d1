"""Another host on the LAN claims a VIP: the master logs that host's MAC address and corrects the neighbour caches."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import pytest
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6NDOptDstLLAddr, IPv6
from scapy.layers.l2 import Ether

from relevo.host.sockets.address_conflict_listener import ClaimListener
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.wire import ndp
from relevo.wire.arp import ETHERTYPE, Claim, gratuitous_arp
from tests.conftest import program
from tests.interop.pair import VrrpPair
from tests.netns.conftest import StartExample, state_of, wait_for_log
from tests.netns.example_cluster import web
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

ADDRESS = "192.168.6.240"
FORGED = bytes.fromhex("02c0ffee0001")


def cached_mac(cluster: Cluster) -> str:
    """Return the MAC address in the client's neighbour cache."""
    with cluster.backend.inside(cluster.topology.client):
        shown = subprocess.run([program("ip"), "neigh", "show", ADDRESS], check=True, capture_output=True, text=True).stdout
    return shown.partition("lladdr ")[2].partition(" ")[0]


def test_ipv4_vip_conflict_is_logged_and_the_vip_is_defended(start_example: StartExample) -> None:
    cluster = start_example(speed_up=20.0)
    master, backup = cluster.topology.directors
    client = Client(cluster.backend, cluster.topology.client)
    wait_until(lambda: bool(client.identify_server(web(cluster))), 10, "the service responds")
    owner = cached_mac(cluster)
    with cluster.backend.inside(cluster.topology.servers[0]), socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as sock:

        def forged() -> bool:
            sock.sendto(gratuitous_arp(FORGED, ADDRESS), (cluster.topology.servers[0].interface, ETHERTYPE))
            return cached_mac(cluster) == FORGED.hex(":")

        wait_until(forged, 10, "the client caches the forged MAC address")
    wait_for_log(cluster, master, f"(VI_1) host {FORGED.hex(':')} also uses VIP {ADDRESS}")
    wait_until(lambda: cached_mac(cluster) == owner, 20, "the client sends to the master again")
    assert client.identify_server(web(cluster))
    assert (state_of(cluster, master), state_of(cluster, backup)) == ("MASTER", "BACKUP")
    wait_until(
        lambda: cluster.snapshot(backup).vrrp.instances[0].master_hardware_address == owner,
        20,
        "the backup relearns the master's MAC address (it cannot distinguish the master's gratuitous ARP from a forged one)",
    )


def test_ipv6_vip_conflict_is_logged_and_the_vip_is_defended(tmp_path: Path) -> None:
    def mac_at_client() -> str:
        return pair.client.ip(f"neigh show {pair.vip}").partition("lladdr ")[2].partition(" ")[0]

    with VrrpPair(tmp_path, version=3, interval=0.1, ipv6=True) as pair:
        high, low = pair.nodes
        for node in pair.nodes:
            node.start()
        pair.wait_for_holder(high, 15)
        with pair.client.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.sendto(b"who has it?", (pair.vip, 9))
        wait_until(mac_at_client, 10, "the client has resolved the VIP")
        owner = mac_at_client()
        with low.host.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:

            def forged() -> bool:
                sock.sendto(ndp.neighbour_advertisement(FORGED, pair.vip), ("eth0", ndp.ETHERTYPE))
                return mac_at_client() == FORGED.hex(":")

            wait_until(forged, 10, "the client caches the forged MAC address")
        high.wait_for_log(f"(VI_1) host {FORGED.hex(':')} also uses VIP {pair.vip}", 10)
        wait_until(lambda: mac_at_client() == owner, 20, "the client sends to the master again")


@pytest.mark.usefixtures("lone_host")
def test_neighbour_advertisement_is_received_from_any_source_address() -> None:
    listener = ClaimListener(ipv6=True)
    listener.listen_for(["fd00::9"])
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as sock:
        for target in ("fd00::8", "fd00::9"):
            advertisement = ICMPv6ND_NA(tgt=target) / ICMPv6NDOptDstLLAddr(lladdr=FORGED.hex(":"))
            frame = (
                Ether(src=FORGED.hex(":"), dst="33:33:00:00:00:01") / IPv6(src="fe80::7", dst="ff02::1", hlim=255) / advertisement
            )
            sock.sendto(bytes(frame), ("eth1", ndp.ETHERTYPE))
    received: list[tuple[str, Claim]] = []
    wait_until(lambda: bool(received.extend(listener.receive()) or received), 10, "the advertisement is received")
    assert received == [("eth0", Claim(FORGED, "fd00::9", gratuitous=True))]
    listener.close()
