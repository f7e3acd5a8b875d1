"""A change that keepalived leaves in place is not undone."""

from msgspec.structs import replace

from relevo.model import VirtualAddress
from relevo.model.routes import NextHop, Route
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.reconcile_virtual_links import links_with_ipv6
from tests.unit.node.vrrp.simulated_host import MACVLAN, VIP, configuration_of, instance, machine, started, texts, wait

WITHOUT_DEVICE = Route(destination="10.7.0.0/16", next_hops=(NextHop(gateway="10.0.0.254"),))
WITH_DEVICE = Route(destination="10.8.0.0/16", next_hops=(NextHop(gateway="10.0.0.254", device="eth0"),))


def destinations(host):
    return sorted(route.destination for route in host.engine.network.routes)


def test_macvlan_that_the_operator_sets_down_is_a_fault_until_it_is_up_again():
    host = started(instance(addresses=(replace(VIP, device=MACVLAN.name),), virtual_links=(MACVLAN,)))
    for up, state in ((False, VrrpState.FAULT), (True, VrrpState.MASTER)):
        host.kernel.set_admin_state(MACVLAN.name, up=up)
        host.observe()
        wait(host, 10.0)
        assert (machine(host).state, host.kernel.links[MACVLAN.name].raised) == (state, up)


def test_deleted_route_without_a_device_stays_absent_until_a_reload():
    router = instance(routes=(WITHOUT_DEVICE, WITH_DEVICE))
    host = started(router)
    for route in router.routes:
        host.kernel.remove_route(route)
    host.observe()
    wait(host, 5.0)
    assert destinations(host) == [WITH_DEVICE.destination]
    assert sum("Route 10.7.0.0/16 via 10.0.0.254 was removed" in text for text in texts(host)) == 1
    host.reload(configuration_of(router))
    assert destinations(host) == [WITHOUT_DEVICE.destination, WITH_DEVICE.destination]


def test_macvlan_needs_ipv6_only_for_an_ipv6_address_on_it():
    def links(device):
        vip = VirtualAddress(address="fd00::9", prefix_length=64, device=device)
        return links_with_ipv6(configuration_of(instance(excluded_addresses=(vip,), virtual_links=(MACVLAN,))))

    assert (links("eth1"), links(MACVLAN.name)) == (set(), {MACVLAN.name})
