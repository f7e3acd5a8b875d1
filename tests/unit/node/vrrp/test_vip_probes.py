"""A master finds a second owner of a VIP that announces nothing, and distinguishes it from proxy ARP."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from relevo.model import VirtualAddress
from relevo.node.vrrp.inputs import AddressClaimed
from tests.sim.clusters import plain_vrrp
from tests.sim.rig import VIP

VIP4 = VirtualAddress(address=VIP, prefix_length=24)
VIP6 = VirtualAddress(address="2001:db8::99", prefix_length=64)
ADJACENT = [str(ip_address(int(ip_address(VIP)) ^ bits)) for bits in (1, 2)]


def add_host(cluster, addresses):
    """Add a host that replies for these addresses; return the list of the probes that it receives."""
    probes = []
    host = cluster.add_host("printer")
    host.answers_arp = lambda address: probes.append(address) or address in addresses
    return probes


def conflicts(cluster):
    return [line.text for line in cluster.hosts["a"].log if "using" in line.text or "uses" in line.text]


@pytest.mark.parametrize(("vip", "others"), [(VIP4, []), (VIP4, ADJACENT[:1]), (VIP6, [])])
def test_silent_owner_is_reported_each_time_without_any_announcement(vip, others):
    cluster = plain_vrrp(version=3, addresses=(vip,)).run_until(15.0)
    master, addresses = cluster.hosts["a"], set(others)
    announced = list(master.announced)
    add_host(cluster, addresses)
    for start in (15.0, 50.0):
        cluster.run_until(start)
        addresses.add(vip.address)
        for elapsed in range(8, 19):
            cluster.run_until(start + elapsed)
            assert [problem.reason for problem in master.active_problems()] == [f"70:72:69:6e:74:65 is also using {vip.address}"]
        addresses.remove(vip.address)
        assert not cluster.run_until(start + 25).hosts["a"].active_problems()
    assert master.announced == announced


@pytest.mark.parametrize("others", [ADJACENT, ["10.0.0.1"]])
def test_proxy_is_no_conflict_and_gets_control_probes_once(others):
    cluster = plain_vrrp().run_until(10.0)
    probes = add_host(cluster, {VIP, *others})
    assert not conflicts(cluster.run_until(60.0))
    assert sorted(address for address in probes if address != VIP) == sorted([*ADJACENT, "10.0.0.1"])


def test_clone_that_announces_the_vip_is_no_proxy():
    cluster = plain_vrrp().run_until(10.0)
    add_host(cluster, {VIP, "10.0.0.1"})
    cluster.run_until(20.0).simulation.announce(cluster.simulation.hosts["printer"], "lan", VIP)
    assert cluster.run_until(30.0).hosts["a"].active_problems()


def test_reply_without_the_override_flag_is_no_conflict():
    engine = plain_vrrp(version=3, addresses=(VIP6,)).run_until(20.0).hosts["a"].engine
    reply = AddressClaimed(VIP6.address, "eth0", b"router", announced=False, is_proxied=True)
    assert engine.receive(reply, 20.0) + engine.receive(reply, 22.0) == []


def test_many_vips_are_probed_in_turn_and_only_by_the_master():
    vips = tuple(replace(VIP4, address=f"10.0.0.{number}") for number in range(100, 140))
    cluster = plain_vrrp(addresses=vips).run_until(20.0)
    probes = add_host(cluster, ())
    cluster.run_until(20.0 + 14)  # three with each advert
    assert len(probes) <= 3 * 14
    cluster.run_until(20.0 + 20)
    assert set(probes) == {vip.address for vip in vips}


def test_node_with_bgp_sends_no_probes():
    cluster = plain_vrrp().run_until(10.0)
    context = cluster.hosts["a"].engine.context
    context.configuration = replace(context.configuration, bgp=object())
    probes = add_host(cluster, {VIP})
    cluster.run_until(30.0)
    assert probes == []
