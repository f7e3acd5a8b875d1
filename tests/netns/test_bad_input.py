"""Invalid packets and host failures: each is counted and reported with its reason, and has no other effect."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.lab.backends import NamespaceBackend
from relevo.lab.namespaces import netlink
from tests.interop.pair import CLIENT, PASS, VIP, VrrpPair
from tests.netns.conftest import build, proxy_configs, wait_for_log
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.slow, pytest.mark.usefixtures("namespaces")]


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[VrrpPair]:
    with VrrpPair(tmp_path, version=2, interval=1, more=PASS) as pair:
        yield pair


def rejected_adverts(pair: VrrpPair, node: int) -> dict[str, int]:
    snapshot = pair.nodes[node].snapshot().vrrp
    return {**snapshot.instances[0].refused, **snapshot.unknown_adverts}


def forge(pair: VrrpPair, **changes: object) -> None:
    """Send an advert built with scapy from the client; ``changes`` overrides its fields."""
    from scapy.layers.inet import IP
    from scapy.layers.vrrp import VRRP
    from scapy.packet import Raw, raw

    fields: dict[str, object] = {"version": 2, "vrid": 51, "priority": 254, "adv": 1, "authtype": 1, "addrlist": [VIP]}
    secret = int.from_bytes(b"example\0", "big")
    fields |= {"auth1": secret >> 32, "auth2": secret & 0xFFFFFFFF}
    ip = {"src": CLIENT, "dst": "224.0.0.18", "ttl": changes.pop("ttl", 255), "proto": 112}
    cut = changes.pop("cut", None)
    payload = raw(VRRP(**{**fields, **changes}))
    with pair.client.inside(), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(CLIENT))
        sock.sendto(raw(IP(**ip) / Raw(payload[:cut])), ("224.0.0.18", 0))


FORGERIES = {
    "ttl": ({"ttl": 254}, "ttl"),
    "checksum": ({"chksum": 0x1234}, "checksum"),
    "version": ({"version": 7}, "version"),
    "type": ({"type": 3}, "type"),
    "virtual router": ({"vrid": 52}, "unknown_virtual_router"),
    "no authentication": ({"authtype": 0}, "authentication_type"),
    "wrong secret": ({"auth1": 0x41414141}, "authentication"),
    "interval": ({"adv": 5}, "interval"),
    "wrong address count": ({"ipcount": 9}, "length"),
    "truncated": ({"cut": 5}, "truncated"),
    "partial payload": ({"cut": 14}, "length"),
}


def test_invalid_adverts_are_counted_by_reason_and_cause_no_transition(pair: VrrpPair) -> None:
    pytest.importorskip("scapy.layers.vrrp")
    for node in pair.nodes:
        node.start()
    high, _ = pair.nodes
    pair.wait_for_holder(high, 12)
    for name, (changes, reason) in FORGERIES.items():
        before = rejected_adverts(pair, 0).get(reason, 0)
        forge(pair, **changes)
        wait_until(lambda r=reason, b=before: rejected_adverts(pair, 0).get(r, 0) > b, 2.0, f"{name} is counted as {reason}")
        assert high.state() == "MASTER", name
    high.wait_for_log(f"Dropped an advert from {CLIENT}: checksum;", 10)


def test_equal_priorities_elect_one_master_and_log_a_warning(tmp_path: Path) -> None:
    with VrrpPair(tmp_path, version=3, interval=0.1) as pair:
        for node in pair.nodes:
            node.edit("priority 150", "priority 100")
            node.start()
        _, higher_address = pair.nodes
        pair.wait_for_holder(higher_address, 5) if higher_address.has_vip() else time.sleep(1.5)
        masters = [n for n in pair.nodes if n.state() == "MASTER"]
        assert len(masters) == 1
        backup = next(n for n in pair.nodes if n not in masters)
        backup.wait_for_log("equal priority 100 advert received from", 10)


def test_instance_stays_in_fault_until_its_interface_exists(pair: VrrpPair) -> None:
    node = pair.nodes[0]
    node.edit("interface eth0", "interface late0")
    node.start()
    wait_until(lambda: node.state() == "FAULT", 2.0, "FAULT")
    faults = node.snapshot().vrrp.instances[0].faults
    assert any("late0" in fault for fault in faults)
    node.wait_for_log("interface late0 does not exist", 10)
    with node.host.inside(), netlink() as ip:
        ip.link("add", ifname="late0", kind="veth", peer={"ifname": "late1"})
        ip.link("set", index=ip.link_lookup(ifname="late1")[0], state="up")
        index = ip.link_lookup(ifname="late0")[0]
        ip.addr("add", index=index, address="192.168.7.1", prefixlen=24)
        ip.link("set", index=index, state="up")
    wait_until(lambda: node.state() == "MASTER", 6.0, "MASTER on the new interface")


def test_interface_down_causes_fault_until_it_is_up_again(pair: VrrpPair) -> None:
    for node in pair.nodes:
        node.start()
    high, low = pair.nodes
    pair.wait_for_holder(high, 12)
    pair.set_carrier(high, False)
    wait_until(lambda: high.state() == "FAULT", 2.0, "FAULT")
    assert not high.has_vip()
    pair.wait_for_holder(low, 12)
    pair.set_carrier(high, True)
    pair.wait_for_holder(high, 12)


def test_adverts_use_the_new_source_after_an_address_change(pair: VrrpPair) -> None:
    node = pair.nodes[0]
    node.start()
    pair.wait_for_holder(node, 12)
    with node.host.inside(), netlink() as ip:
        index = ip.link_lookup(ifname="eth0")[0]
        ip.addr("del", index=index, address=node.address, prefixlen=24)
        ip.addr("add", index=index, address="192.168.6.77", prefixlen=24)

    def own_address() -> str:
        return node.snapshot().vrrp.instances[0].own_address

    wait_until(lambda: own_address() == "192.168.6.77", 3.0, "the source address is updated")
    wait_until(lambda: node.state() == "MASTER" and node.has_vip(), 6.0, "still master")


def test_removed_vip_is_restored(pair: VrrpPair) -> None:
    node = pair.nodes[0]
    node.start()
    pair.wait_for_holder(node, 12)
    node.remove_vips()
    wait_until(node.has_vip, 2.0, "the VIP is restored")
    node.wait_for_log("adding it again", 10)


def test_port_in_use_is_reported_and_the_service_recovers(tmp_path: Path) -> None:
    with build(NamespaceBackend(), proxy_configs(tmp_path)) as cluster:
        cluster.start_servers()
        master = cluster.topology.directors[0]
        with cluster.backend.inside(master):
            blocker = socket.socket()
        blocker.setsockopt(socket.IPPROTO_IP, 15, 1)  # IP_FREEBIND
        blocker.bind(("192.168.6.240", 80))
        blocker.listen()
        cluster.start_director(master)

        def listening() -> str:
            services = cluster.snapshot(master).balancer.services
            return next(s.listen_error for s in services if s.port == 80)

        wait_until(lambda: "Address already in use" in listening(), 3.0, "the status reports the error")
        wait_for_log(cluster, master, "cannot listen on 192.168.6.240:80: Address already in use")
        blocker.close()
        wait_until(lambda: listening() == "", 3.0, "the service listens")
