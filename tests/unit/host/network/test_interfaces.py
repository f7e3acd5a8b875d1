"""Interface state, and netlink change notifications."""

from __future__ import annotations

import asyncio
import select
import socket
from contextlib import closing

import pytest

from relevo.host.network.interfaces import Interfaces, change_monitor, watch_routes
from relevo.host.network.netlink import ROUTE, drain
from relevo.host.network.netlink_monitor import DEBOUNCE_S, NetlinkMonitor
from relevo.model.routes import PROTOCOL
from tests.conftest import shell
from tests.support.waiting import async_wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

IPV4_ADDRESSES = 0x10


def test_link_state_reflects_carrier_and_arp_flags() -> None:
    shell("ip link add left address 02:00:00:00:00:07 type veth peer right")
    shell("ip link set left up")
    shell("ip link set right arp off")
    with closing(Interfaces()) as interfaces:
        links = [interfaces.find(name) for name in ("lo", "left", "right", "missing")]
    states = [link and (link.raised, link.up, link.neighbours) for link in links]
    assert states == [(True, True, False), (True, False, True), (False, False, False), None]
    assert links[1] is not None
    assert (links[1].index, links[1].hardware_address.hex()) == (socket.if_nametoindex("left"), "020000000007")


@pytest.mark.parametrize("routes_too", [False, True])
def test_monitor_reports_links_addresses_and_optionally_rules_and_own_routes(routes_too: bool) -> None:
    shell("ip link del eth0")  # its carrier and address events could arrive at any time
    with change_monitor() as monitor:
        if routes_too:
            watch_routes(monitor)
        for change, reported in (
            ("link set lo mtu 9000", True),
            ("-4 rule add from 10.1.0.0/16 table 5", routes_too),
            ("-6 rule add from fd01::/64 table 5", routes_too),
            (f"route add blackhole 10.2.0.0/16 proto {PROTOCOL}", routes_too),
            (f"route add blackhole fd02::/64 proto {PROTOCOL}", routes_too),
            ("route add blackhole 10.3.0.0/16", False),
            ("route replace unreachable 10.2.0.0/16", routes_too),
            ("route replace unreachable fd02::/64", routes_too),
            ("route replace unreachable 10.3.0.0/16 proto bird", False),
            ("address add 10.0.0.1/32 dev lo", True),
            ("address add fd00::1/128 dev lo", True),
        ):
            drain(monitor)
            shell(f"ip {change}")
            assert bool(select.select([monitor], [], [], 5 if reported else 0)[0]) is reported, change


async def test_monitor_calls_back_on_subscribe_and_once_per_burst() -> None:
    calls: list[None] = []
    changes = NetlinkMonitor(ROUTE, IPV4_ADDRESSES, lambda: calls.append(None))

    for burst in (1, 2):
        changes.subscribe()
        assert len(calls) == burst
        for host in (1, 2):
            shell(f"ip address add 10.0.{burst}.{host}/32 dev eth0")
        await async_wait_until(lambda burst=burst: len(calls) > burst, 10)
    changes.close()
    shell("ip address add 10.0.3.1/32 dev eth0")
    await asyncio.sleep(2 * DEBOUNCE_S)
    assert len(calls) == 3
