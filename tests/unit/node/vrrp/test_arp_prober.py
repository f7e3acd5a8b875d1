"""The ARP prober: its schedule, its results, and the hosts that it can probe."""

import pytest

from relevo.model.link import Link
from relevo.node.vrrp.arp_prober import ArpProber, Schedule
from relevo.node.vrrp.effects import ProbeAddress
from relevo.node.vrrp.inputs import AddressClaimed, InterfaceAddress, NetworkState, ObservedAddress
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.tracker_values import TrackerValues

ETH0 = Link("eth0", 1, up=True)
HOST = ("eth0", "192.0.2.254")
SCHEDULE = Schedule(interval_s=8.0, retry_s=1.0, tries=3)


def make_prober():
    links = {"eth0": ETH0, "tun0": Link("tun0", 2, up=True, neighbours=False), "eth1": Link("eth1", 3, up=True)}
    addresses = (InterfaceAddress(1, "192.0.2.1", 24), InterfaceAddress(2, "10.0.0.1", 24))
    return ArpProber(VrrpContext(NetworkState(links, tuple(map(ObservedAddress, addresses))), TrackerValues(()), ()))


def reply(**fields):
    return AddressClaimed(HOST[1], "eth0", bytes(6), **{"announced": False, **fields})


def run_until_unreachable(prober, probes):
    while probes.any_replies([HOST]) is not False:
        now = prober.deadline()
        assert prober.expire(now) == [ProbeAddress(ETH0, HOST[1], "192.0.2.1")]
    return now


def test_host_is_unreachable_after_all_tries_and_is_then_probed_at_the_interval():
    prober = make_prober()
    probes = prober.add(SCHEDULE)
    probes.set_hosts([HOST], 0.0)
    assert probes.any_replies([HOST]) is None
    assert (run_until_unreachable(prober, probes), prober.deadline()) == (3.0, 11.0)


def test_host_that_has_replied_gets_twice_the_tries():
    prober = make_prober()
    probes = prober.add(SCHEDULE)
    probes.set_hosts([HOST], 0.0)
    prober.receive(reply(), 0.0)
    assert probes.any_replies([HOST]) is True
    assert run_until_unreachable(prober, probes) == 8.0 + 6.0


@pytest.mark.parametrize("claim", [reply(announced=True), reply(asks=True)])
def test_announcement_or_request_is_not_a_reply(claim):
    prober = make_prober()
    probes = prober.add(SCHEDULE)
    probes.set_hosts([HOST], 0.0)
    prober.receive(claim, 0.0)
    assert probes.any_replies([HOST]) is None


def test_users_share_a_request_but_not_their_results():
    prober = make_prober()
    one, other = prober.add(SCHEDULE), prober.add(SCHEDULE)
    for probes in (one, other):
        probes.set_hosts([HOST], 0.0)
    assert len(prober.expire(0.0)) == 1
    prober.receive(reply(), 0.1)
    other.restart(0.2)
    assert (one.any_replies([HOST]), other.any_replies([HOST])) == (True, None)


@pytest.mark.parametrize(
    ("interface", "address", "expected"),
    [
        ("eth0", "192.0.2.2", True),
        ("eth0", "fe80::2", True),
        pytest.param("eth0", "198.51.100.2", False, id="behind a router"),
        pytest.param("eth0", "192.0.2.1", False, id="own address"),
        pytest.param("tun0", "10.0.0.2", False, id="interface without ARP"),
        pytest.param("eth1", "192.0.2.2", False, id="no source address"),
        pytest.param("eth9", "192.0.2.2", False, id="missing interface"),
    ],
)
def test_only_hosts_on_the_link_can_be_probed(interface, address, expected):
    assert make_prober().can_probe(interface, address) is expected
