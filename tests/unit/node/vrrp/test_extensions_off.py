"""With ``extensions off``, the engine sends only adverts and keepalived's gratuitous ARP. A reload switches that."""

from msgspec.structs import replace

from relevo.model import Configuration, GlobalDefs
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import SendGarp
from relevo.node.vrrp.inputs import AddressClaimed, PlaneFailing, Stalled
from relevo.wire.netlink.rtnetlink import Ipv4Setting
from tests.unit.node.vrrp.simulated_host import MACVLAN, PEER, VIP, instance, machine, make_host, receive_advert, record_arp, wait

CLAIM = AddressClaimed(VIP.address, "eth0", b"second", announced=True)
WITH_MACVLAN = instance(addresses=(replace(VIP, device=MACVLAN.name),), virtual_links=(MACVLAN,))


def configuration(router, *, extensions):
    return Configuration(global_defs=GlobalDefs(extensions=extensions), vrrp_instances=(router,))


def start(router, *, extensions):
    host = make_host()
    packets = record_arp(host)
    host.start(configuration(router, extensions=extensions))
    return host, packets


def test_unicast_node_sends_only_the_announcements_of_its_takeover():
    host, packets = start(instance(unicast_peers=(PEER,)), extensions=False)
    wait(host, 10.0)
    host._send_input(CLAIM)
    host._send_input(Stalled(5.0))
    wait(host, 20.0)
    assert [packet for _, packet in packets] == 5 * [SendGarp(host.kernel.links["eth0"], VIP.address)]


def test_virtual_mac_address_is_announced_in_one_burst():
    host, packets = start(WITH_MACVLAN, extensions=False)
    wait(host, 1.0)
    receive_advert(host, 0)
    wait(host, 10.0)
    assert [at for at, _ in packets] == 5 * [machine(host).since]


def test_reload_stops_and_resumes_the_probes():
    router = instance(unicast_peers=(PEER,))
    host, packets = start(router, extensions=True)
    wait(host, 12.0)
    host._send_input(CLAIM)
    packets.clear()
    host.reload(configuration(router, extensions=False))
    wait(host, 12.0)
    assert packets == []
    host.reload(configuration(router, extensions=True))
    wait(host, 7.0)
    assert {packet.address for _, packet in packets} == {VIP.address, PEER}


def test_failed_data_plane_keeps_the_priority_until_a_reload_allows_the_failover():
    host, _ = start(instance(), extensions=False)
    wait(host, 5.0)
    host._send_input(PlaneFailing(frozenset({"V"}), has_failed=True))
    assert (machine(host).state, machine(host).priority) == (VrrpState.MASTER, 100)
    host.reload(configuration(instance(), extensions=True))
    assert machine(host).priority == 1


def test_parent_of_a_macvlan_gets_the_settings_of_keepalived():
    host, _ = start(WITH_MACVLAN, extensions=True)
    index = host.kernel.links["eth0"].index
    assert host.engine.link_settings == {(index, Ipv4Setting.ARP_IGNORE): 1, (index, Ipv4Setting.ARP_ANNOUNCE): 2}
    host.reload(configuration(WITH_MACVLAN, extensions=False))
    assert host.engine.link_settings == {(index, Ipv4Setting.ARP_IGNORE): 1, (index, Ipv4Setting.ARP_FILTER): 1}
    host.reload(configuration(instance(), extensions=False))
    assert host.engine.link_settings == {}
