"""Relevo and FRR's vrrpd on one LAN: VRRPv3 over IPv4 and IPv6, with each program as the preferred master."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator

import pytest

from relevo.lab.namespaces import bring_up, index_of, netlink
from tests.interop.pair import CONF
from tests.interop.routing_daemons import RouterLab
from tests.netns.conftest import state_of, wait_for_state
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
ADDRESSES = {"IPv4": ("192.168.6.240",), "IPv6": ("fe80::240", "2001:db8:6::240")}


class Pair(RouterLab):
    """Relevo on one host, and vrrpd with priority 120 on the other."""

    def __init__(self, family: str, priority: int) -> None:
        self.family = family
        addresses = "\n        ".join(ADDRESSES[family])
        super().__init__(CONF.format(priority=priority, version=3, interval=0.1, more="", addresses=addresses))

    def start_vrrpd(self) -> None:
        """Start vrrpd. It needs an existing macvlan with the virtual MAC address and the VIPs, which it sets up and down."""
        ipv6 = self.family == "IPv6"
        with self.cluster.backend.inside(self.theirs), netlink() as ip:
            address = f"00:00:5e:00:0{2 if ipv6 else 1}:{VRID:02x}"
            ip.link("add", ifname="vrrp", kind="macvlan", link=index_of(ip, "eth0"), macvlan_mode="bridge", address=address)
            for each in ADDRESSES[self.family]:
                ip.addr("add", index=index_of(ip, "vrrp"), address=each, prefixlen=64 if ipv6 else 24)
            bring_up(ip, "vrrp")
        lines = [f" vrrp 51 {'ipv6' if ipv6 else 'ip'} {each}" for each in ADDRESSES[self.family]]
        self.run_frr_daemon("vrrpd", VRRPD_CONF.format(addresses="\n".join(lines)))

    def vrrpd_state(self) -> str:
        """Return the state that vrrpd reports for its virtual router."""
        argv = ["vtysh", "--vty_socket", str(self.directory), "-d", "vrrpd", "-c", "show vrrp json"]
        with self.cluster.backend.inside(self.theirs):
            done = subprocess.run(argv, capture_output=True, text=True, check=False)
        try:
            (router,) = json.loads(done.stdout)
        except ValueError:
            return done.stdout + done.stderr
        return str(router["v6" if self.family == "IPv6" else "v4"]["status"])


@pytest.fixture
def pair(family: str, request: pytest.FixtureRequest) -> Iterator[Pair]:
    made = Pair(family, request.param)
    try:
        yield made
    finally:
        made.close()


@pytest.mark.parametrize("pair", [150], indirect=True)
def test_higher_priority_relevo_preempts_vrrpd_and_vrrpd_takes_over_after_a_crash(pair: Pair) -> None:
    pair.start_vrrpd()
    wait_until(lambda: pair.vrrpd_state() == "Master", 15, f"vrrpd is master: {pair.vrrpd_state()}")
    pair.cluster.start_director(pair.ours)
    wait_for_state(pair.cluster, pair.ours, "MASTER")
    wait_until(lambda: pair.vrrpd_state() == "Backup", 5, f"vrrpd is backup: {pair.vrrpd_state()}")
    assert pair.cluster.snapshot(pair.ours).vrrp.instances[0].refused == {}
    pair.cluster.crash_director(pair.ours)
    wait_until(lambda: pair.vrrpd_state() == "Master", 5, f"vrrpd takes over: {pair.vrrpd_state()}")


@pytest.mark.parametrize("pair", [100], indirect=True)
def test_higher_priority_vrrpd_preempts_relevo_and_relevo_takes_over_after_link_loss(pair: Pair) -> None:
    pair.cluster.start_director(pair.ours)
    wait_for_state(pair.cluster, pair.ours, "MASTER")
    pair.start_vrrpd()
    wait_until(lambda: pair.vrrpd_state() == "Master", 15, f"vrrpd is master: {pair.vrrpd_state()}")
    wait_for_state(pair.cluster, pair.ours, "BACKUP")
    assert pair.cluster.snapshot(pair.ours).vrrp.instances[0].refused == {}
    pair.cluster.backend.set_link(pair.theirs, False)
    wait_for_state(pair.cluster, pair.ours, "MASTER")
    assert state_of(pair.cluster, pair.ours) == "MASTER"
