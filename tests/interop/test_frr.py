"""Relevo and FRR's vrrpd on one LAN: VRRPv3 over IPv4 and IPv6, with each program as the preferred master."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.pair import CONF
from tests.interop.routing_daemons import RouterSite
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces"), pytest.mark.parametrize("family", ["IPv4", "IPv6"])]

VRID = 51
VRRPD_CONF = """
interface eth0
 vrrp 51 version 3
 vrrp 51 priority 120
 vrrp 51 advertisement-interval 100
{addresses}
!
"""
ADDRESSES = {"IPv4": ("192.0.2.80",), "IPv6": ("fe80::240", "2001:db8:6::240")}


def start_relevo(site: RouterSite, family: str, priority: int) -> None:
    site.start_node(CONF.format(priority=priority, version=3, interval=0.1, more="", addresses="\n".join(ADDRESSES[family])))
    site.node.wait_for_state("MASTER", 10)


def start_vrrpd(site: RouterSite, family: str) -> None:
    """vrrpd needs an existing macvlan with the virtual MAC address and the VIPs, which it sets up and down."""
    ipv6 = family == "IPv6"
    site.router_host.ip(
        f"link add vrrp link eth0 address 00:00:5e:00:0{2 if ipv6 else 1}:{VRID:02x} type macvlan mode bridge",
        *(f"address add {each}/{64 if ipv6 else 24} dev vrrp" for each in ADDRESSES[family]),
        "link set vrrp up",
    )
    lines = [f" vrrp 51 {'ipv6' if ipv6 else 'ip'} {each}" for each in ADDRESSES[family]]
    site.router.start_frr(vrrpd=VRRPD_CONF.format(addresses="\n".join(lines)))
    wait_for_vrrpd(site, family, "Master", 15)


def wait_for_vrrpd(site: RouterSite, family: str, state: str, limit_s: float) -> None:
    def has_state() -> bool:
        with contextlib.suppress(subprocess.CalledProcessError, ValueError):  # it is still starting
            (router,) = json.loads(site.router.vtysh("show vrrp json"))
            return router["v6" if family == "IPv6" else "v4"]["status"] == state
        return False

    wait_until(has_state, limit_s, lambda: f"vrrpd is {state}: {site.router.vtysh('show vrrp')}")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[RouterSite]:
    with RouterSite(tmp_path) as site:
        yield site


def test_higher_priority_relevo_preempts_vrrpd_and_vrrpd_takes_over_after_a_crash(site: RouterSite, family: str) -> None:
    start_vrrpd(site, family)
    start_relevo(site, family, 150)
    wait_for_vrrpd(site, family, "Backup", 5)
    assert site.node.snapshot().vrrp.instances[0].refused == {}
    site.crash(site.node)
    wait_for_vrrpd(site, family, "Master", 5)


def test_higher_priority_vrrpd_preempts_relevo_and_relevo_takes_over_after_link_loss(site: RouterSite, family: str) -> None:
    start_relevo(site, family, 100)
    start_vrrpd(site, family)
    site.node.wait_for_state("BACKUP", 10)
    assert site.node.snapshot().vrrp.instances[0].refused == {}
    site.set_router_carrier(False)
    site.node.wait_for_state("MASTER", 10)
