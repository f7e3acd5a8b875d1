"""Macvlans and ipvlans in the kernel: created as configured, recognised afterwards, and removed cleanly."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from relevo.errors import HostError
from relevo.host.network.interfaces import Interfaces
from relevo.host.network.netlink import NetlinkError
from relevo.host.network.virtual_links import VirtualLinks
from relevo.model import LinkKind, VirtualLink
from relevo.node.vrrp.effects import AddLink, RemoveLink, SetLinkDown, SetLinkUp
from relevo.node.vrrp.reconcile_virtual_links import is_same
from relevo.wire.netlink import rtnetlink
from tests.unit.host.sockets.conftest import link_here

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

MACVLAN = VirtualLink(name="vrrp.51", base="eth0", hardware_address="00:00:5e:00:01:33")
OTHER = VirtualLink(name="vrrp.52", base="eth0", hardware_address="00:00:5e:00:01:34", group=9)
IPVLAN = VirtualLink(name="vip0", base="eth0", kind=LinkKind.IPVLAN, mode="private")


@pytest.fixture
def interfaces(lone_host: None) -> Iterator[Interfaces]:
    found = Interfaces()
    yield found
    found.close()


@pytest.fixture
def links(lone_host: None) -> Iterator[VirtualLinks]:
    with closing(VirtualLinks()) as links:
        yield links


def setting(link: str, name: str) -> str:
    return Path(f"/proc/sys/net/ipv4/conf/{link}/{name}").read_text().strip()


@pytest.mark.parametrize("wanted", [MACVLAN, OTHER, IPVLAN], ids=lambda link: link.name)
def test_link_is_listed_as_requested(interfaces: Interfaces, links: VirtualLinks, wanted: VirtualLink) -> None:
    base = link_here()
    try:
        links.execute(AddLink(wanted, base.index))
    except HostError as error:
        if "Operation not supported" not in str(error):
            raise
        pytest.skip(f"the kernel does not support {wanted.kind}")
    made = interfaces.find(wanted.name, virtual=True)
    assert made is not None
    assert is_same(wanted, made, base)
    assert not made.raised
    links.execute(SetLinkUp(made.name, made.index))
    up = interfaces.find(made.name, virtual=True)
    assert up is not None
    assert up.up
    links.execute(SetLinkDown(made.name, made.index))
    with pytest.raises(HostError, match="File exists"):
        links.execute(AddLink(wanted, base.index))
    links.execute(RemoveLink(made.name, made.index))
    assert interfaces.find(wanted.name) is None
    links.execute(RemoveLink(made.name, made.index))  # already removed: no error


def test_macvlan_is_created_without_ipv6_support(
    interfaces: Interfaces, links: VirtualLinks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rtnetlink, "disable_address_generation", Mock(side_effect=NetlinkError(errno.EAFNOSUPPORT)))
    links.execute(AddLink(MACVLAN, link_here().index))
    assert interfaces.find(MACVLAN.name) is not None


def test_strict_rp_filter_is_loosened_on_macvlan(links: VirtualLinks) -> None:
    """The kernel uses the larger of the values of ``all`` and of the interface."""
    Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("1")
    links.execute(AddLink(MACVLAN, link_here().index))
    assert setting(MACVLAN.name, "rp_filter") == "2"


def test_macvlan_has_no_reverse_path_filter(links: VirtualLinks) -> None:
    Path("/proc/sys/net/ipv4/conf/default/rp_filter").write_text("1")
    Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("0")
    links.execute(AddLink(MACVLAN, link_here().index))
    assert setting(MACVLAN.name, "rp_filter") == "0"
