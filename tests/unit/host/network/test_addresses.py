"""Addresses in the kernel: each is listed as it was requested, so that reconciliation finds no difference."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from relevo.errors import HostError
from relevo.host.network.addresses import AddressTable
from relevo.host.network.local_addresses import local_addresses, local_networks
from relevo.host.running_kernel import kernel_version
from relevo.node.vrrp.inputs import InterfaceAddress
from relevo.wire.netlink import Fault, Malformed, rtnetlink

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


@pytest.fixture
def addresses(lone_host: None) -> Iterator[AddressTable]:
    with contextlib.closing(AddressTable()) as table:
        yield table


@pytest.fixture
def index(lone_host: None) -> int:
    return socket.if_nametoindex("eth0")


def test_remove_all_keeps_the_hosts_own_address(addresses: AddressTable, index: int) -> None:
    Path("/proc/sys/net/ipv4/conf/all/promote_secondaries").write_text("0")
    Path("/proc/sys/net/ipv4/conf/eth0/promote_secondaries").write_text("0")
    *virtual, own = (InterfaceAddress(index, f"10.9.0.{number}", 24) for number in (1, 2, 3))
    for address in (*virtual, own):
        addresses.add(address)
    addresses.remove_all({address.key for address in virtual})
    assert [address for address in local_addresses() if address.startswith("10.9.")] == [own.address]


@pytest.mark.skipif(kernel_version() < (5, 18), reason="this kernel does not store address protocols")
@pytest.mark.parametrize(("ours", "foreign"), [("10.9.0.1", "10.9.0.2"), ("fd09::1", "fd09::2")])
def test_own_addresses_are_marked_and_foreign_ones_are_not(addresses: AddressTable, index: int, ours: str, foreign: str) -> None:
    subprocess.run(["ip", "address", "add", f"{foreign}/24", "dev", "eth0"], check=True)
    for address in (ours, foreign):
        addresses.add(InterfaceAddress(index, address, 24))
    addresses.renew(InterfaceAddress(index, ours, 24), 600)
    assert [observed.set.address for observed in addresses.addresses({}) if observed.marked] == [ours]


@pytest.mark.parametrize(
    ("address", "prefix_length", "flags"),
    [
        ("10.9.0.1", 24, 0),
        ("10.9.0.1", 24, rtnetlink.NO_PREFIX_ROUTE),
        ("fd09::1", 64, 0),
        ("fd09::1", 128, rtnetlink.DEPRECATED),
        ("fe80::9", 128, rtnetlink.DEPRECATED),
        ("fd09::1", 64, rtnetlink.DEPRECATED | rtnetlink.NO_PREFIX_ROUTE | rtnetlink.HOME),
    ],
)
def test_address_is_listed_as_requested(
    addresses: AddressTable, index: int, address: str, prefix_length: int, flags: int
) -> None:
    wanted = InterfaceAddress(index, address, prefix_length, flags=flags)
    addresses.add(wanted)
    (found,) = [each for each in addresses.addresses({index: "eth0"}) if each.set.address == address]
    assert found.set == wanted
    assert not found.tentative
    for lifetime_s, shown in ((600, "valid_lft 600sec"), (None, "valid_lft forever")):
        addresses.renew(wanted, lifetime_s)
        assert found in addresses.addresses({index: "eth0"})
        assert shown in subprocess.check_output(["ip", "address", "show", "to", address], text=True).replace("599", "600")
    addresses.remove(wanted)
    assert all(each.set.address != address for each in addresses.addresses({index: "eth0"}))


def test_point_to_point_address_keeps_its_peer(addresses: AddressTable, index: int) -> None:
    wanted = InterfaceAddress(index, "10.9.0.1", 32, peer="10.9.0.2")
    addresses.add(wanted)
    assert wanted in [each.set for each in addresses.addresses({index: "eth0"})]
    addresses.remove(wanted)
    assert all(each.set.address != "10.9.0.1" for each in addresses.addresses({index: "eth0"}))


@pytest.mark.parametrize("forwards", [False, True])
def test_forwards_ipv6_follows_the_sysctl(addresses: AddressTable, index: int, forwards: bool) -> None:
    Path("/proc/sys/net/ipv6/conf/eth0/forwarding").write_text(str(int(forwards)))
    assert addresses.forwards_ipv6(index) is forwards
    assert addresses.forwards_ipv6(9999) is False


@pytest.mark.parametrize("promotes", ["0", "1", "cannot be read"])
def test_secondary_addresses_survive_removal_of_primary(
    addresses: AddressTable, index: int, monkeypatch: pytest.MonkeyPatch, promotes: str
) -> None:

    setting = Path("/proc/sys/net/ipv4/conf/eth0/promote_secondaries")
    Path("/proc/sys/net/ipv4/conf/all/promote_secondaries").write_text("0")
    setting.write_text(before := "1" if promotes == "1" else "0")
    if not promotes.isdigit():
        monkeypatch.setattr(rtnetlink, "ipv4_setting", Mock(side_effect=Malformed(Fault.MISSING_ATTRIBUTE, "setting")))
    first, second = InterfaceAddress(index, "10.9.0.1", 24), InterfaceAddress(index, "10.9.0.2", 24, label="eth0:vip")

    def listed() -> list[tuple[InterfaceAddress, bool]]:
        return [(seen.set, seen.secondary) for seen in addresses.addresses({index: "eth0"}) if "10.9." in seen.set.address]

    for address in (first, second, second):  # adding an existing address is not an error
        addresses.add(address)
    assert listed() == [(first, False), (second, True)]
    addresses.remove(first, (second,))
    addresses.remove(first)  # nor is removing a missing one
    assert (listed(), setting.read_text().strip()) == ([(second, False)], before)


def test_disabled_ipv6_error_has_a_hint(addresses: AddressTable, index: int) -> None:
    Path("/proc/sys/net/ipv6/conf/eth0/disable_ipv6").write_text("1")
    with pytest.raises(HostError, match="cannot add fd09::1/64") as refused:
        addresses.add(InterfaceAddress(index, "fd09::1", 64))
    assert "disable_ipv6" in refused.value.hint


def test_local_networks_exclude_host_and_link_local_prefixes(addresses: AddressTable, index: int) -> None:
    declared = {"10.9.0.1": 24, "10.8.0.0": 31, "10.7.0.1": 32, "169.254.0.1": 16, "fd09::1": 64}
    for address, length in declared.items():
        addresses.add(InterfaceAddress(index, address, length))
    assert local_addresses() >= {*declared, "127.0.0.1"}
    assert set(map(str, local_networks())) == {"10.9.0.0/24", "10.8.0.0/31", "fd09::/64"}


@pytest.mark.slow
def test_dump_is_complete_during_concurrent_changes(addresses: AddressTable, index: int) -> None:
    permanent = {f"10.9.{number // 200}.{number % 200 + 1}" for number in range(900)}
    for address in permanent:
        addresses.add(InterfaceAddress(index, address, 32))
    # With a narrower scope, the kernel lists them before ours.
    lines = [f"addr {word} 10.8.0.{number}/32 dev eth0 scope link\n" for word in ("add", "del") for number in range(1, 60)]
    others = subprocess.Popen(["ip", "-batch", "-"], stdin=subprocess.PIPE, text=True)
    assert others.stdin is not None
    dumps = 0
    for _ in range(60):
        others.stdin.writelines(lines)
        others.stdin.flush()
        with contextlib.suppress(HostError):  # an incomplete dump raises instead of being returned
            assert permanent - {each.set.address for each in addresses.addresses({})} == set()
            dumps += 1
    others.stdin.close()
    assert others.wait(60) == 0
    assert dumps > 10
