"""Tests for the interfaces that an instance creates, and the assignment of VIPs to them (keepalived.conf(5), "use_vmac")."""

import pytest

from relevo.model import LinkKind, VirtualLink
from tests.unit.config.compile_shortcuts import compiled, instance, messages, with_instance

VIRTUAL_MAC = "00:00:5e:00:01:01"


def links(body, outside=""):
    return [(link.name, link.base, link.hardware_address) for link in instance(body, outside).virtual_links]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("use_vmac", ("vrrp.1", "eth0", VIRTUAL_MAC)),
        ("use_vmac vip0", ("vip0", "eth0", VIRTUAL_MAC)),
        ("use_vmac name 02.x", ("02.x", "eth0", VIRTUAL_MAC)),
        ("use_vmac 02:01:02:03:04:05", ("vrrp.1", "eth0", "02:01:02:03:04:05")),
        ("use_vmac vip0 2:1:2:3:4 netlink_notify_msg group 7", ("vip0", "eth0", "02:01:02:03:04:01")),
        ("use_vmac 01:00:5e:00:00:01", ("vrrp.1", "eth0", VIRTUAL_MAC)),
        ("use_vmac 00:00:5e:00:01:09", ("vrrp.1", "eth0", VIRTUAL_MAC)),
        ("use_vmac a-name-that-is-too-long", ("vrrp.1", "eth0", VIRTUAL_MAC)),
    ],
)
def test_macvlan_has_virtual_or_configured_mac_address(line, expected):
    assert links(line) == [expected]


def test_adverts_and_addresses_are_on_the_macvlan():
    found = instance("use_vmac")
    assert (found.advert_link, [each.device for each in found.addresses]) == ("vrrp.1", ["vrrp.1"])
    assert instance("use_vmac\nvmac_xmit_base").advert_link == ""
    assert instance("use_vmac\nunicast_peer {\n10.0.0.2\n}").advert_link == ""


def test_vips_on_other_interfaces_get_macvlans_only_on_request():
    excluded = "virtual_ipaddress_excluded {\n192.0.2.2 dev eth1%s\n192.0.2.3 dev eth1\n}"
    devices = [each.device for each in instance("use_vmac\n" + excluded % "").excluded_addresses]
    assert devices == ["eth1", "eth1"]
    requested = instance("use_vmac\n" + excluded % " use_vmac")
    assert [each.device for each in requested.excluded_addresses] == ["vrrp.1.1", "eth1"]
    assert not any(each.options for each in requested.excluded_addresses)
    every = instance("use_vmac\nuse_vmac_addr\n" + excluded % "")
    assert [each.device for each in every.excluded_addresses] == ["vrrp.1.1", "vrrp.1.1"]
    assert [(link.name, link.base) for link in every.virtual_links] == [("vrrp.1", "eth0"), ("vrrp.1.1", "eth1")]


def test_link_names_are_unique_and_contain_vrid():
    text = "vrrp_instance {0} {{\ninterface {1}\nvirtual_router_id 51\nuse_vmac {2}\nvirtual_ipaddress {{\n192.0.2.{0}\n}}\n}}\n"
    found = compiled(text.format(1, "eth0", "") + text.format(2, "eth1", "") + text.format(3, "eth2", "vrrp.51"))
    names = [link.name for each in found.configuration.vrrp_instances for link in each.virtual_links]
    assert names == ["vrrp.51.1", "vrrp.51.2", "vrrp.51"]
    assert links("use_vmac", "global_defs {\nvmac_prefix a-long-prefix-\n}\n")[0][0] == "a-long-prefix.1"


def test_ipvlan_has_mode_and_no_mac_address():
    expected = VirtualLink(name="vip0", base="eth0", kind=LinkKind.IPVLAN, mode="private")
    assert instance("use_ipvlan vip0 private").virtual_links == (expected,)
    result = with_instance("use_vmac\nuse_ipvlan")
    assert "warning: use_vmac is also set: use_ipvlan is ignored" in messages(result)
