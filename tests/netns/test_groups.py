"""Sync groups with real daemons: two virtual routers change state together."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.site import Node, Site

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("namespaces")]

CONF = """
vrrp_sync_group G {{
    group {{ OUTSIDE INSIDE }}
}}
vrrp_instance OUTSIDE {{
    interface eth0
    vrrp_transport udp 3113
    unicast_src_ip {own}
    unicast_peer {{ {peer} }}
    version 3
    advert_int 0.1
    virtual_router_id 1
    priority {priority}
    track_interface {{ {tracked} }}
    virtual_ipaddress {{ 192.0.2.241 }}
}}
vrrp_instance INSIDE {{
    interface eth0
    vrrp_transport udp 3113
    unicast_src_ip {own}
    unicast_peer {{ {peer} }}
    version 3
    advert_int 0.1
    virtual_router_id 2
    priority {priority}
    virtual_ipaddress {{ 192.0.2.242 }}
}}
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Site(tmp_path) as created:
        yield created


def start(site: Site, node: Node, priority: int, tracked: str = "lo") -> None:
    node.start_with(CONF.format(own=node.address, peer=site.peer_of(node).address, priority=priority, tracked=tracked))
    node.wait_for(lambda snapshot: snapshot.pid)


def wait_for_group(node: Node, state: str) -> None:
    """Wait until the group and both of its members have a state."""
    node.wait_for(lambda snapshot: {each.state for each in (*snapshot.vrrp.instances, *snapshot.vrrp.groups)} == {state}, 5.0)


def test_members_share_a_socket_and_change_state_together(site: Site) -> None:
    high, low = site.nodes
    start(site, low, 100)
    wait_for_group(low, "MASTER")
    start(site, high, 150)
    wait_for_group(high, "MASTER")
    wait_for_group(low, "BACKUP")
    high.stop()
    wait_for_group(low, "MASTER")
    low.wait_for_log("VRRP_Group(G) Syncing instances to MASTER state", 10.0)


def test_fault_of_one_member_puts_the_group_into_fault(site: Site) -> None:
    high, low = site.nodes
    start(site, high, 150, tracked="nowhere0")
    wait_for_group(high, "FAULT")
    start(site, low, 100)
    wait_for_group(low, "MASTER")
