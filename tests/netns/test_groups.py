"""Sync groups with real daemons: two virtual routers change state together."""

from __future__ import annotations

from ipaddress import IPv4Network
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.lab.backends import LoopbackBackend
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, Topology
from tests.netns.conftest import wait_for_log
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CONF = """
vrrp_sync_group G {{
    group {{ OUTSIDE INSIDE }}
}}
vrrp_instance OUTSIDE {{
    interface lo
    vrrp_transport udp 3113
    unicast_src_ip {own}
    unicast_peer {{ {peer} }}
    version 3
    advert_int 0.1
    virtual_router_id 1
    priority {priority}
    track_interface {{ {tracked} }}
    virtual_ipaddress {{ 127.0.6.241 }}
}}
vrrp_instance INSIDE {{
    interface lo
    vrrp_transport udp 3113
    unicast_src_ip {own}
    unicast_peer {{ {peer} }}
    version 3
    advert_int 0.1
    virtual_router_id 2
    priority {priority}
    virtual_ipaddress {{ 127.0.6.242 }}
}}
"""


def states(cluster: Cluster, host: Host) -> set[str]:
    vrrp = cluster.snapshot(host).vrrp
    return {i.state for i in vrrp.instances} | {g.state for g in vrrp.groups}


def make(tracked: str) -> Cluster:
    hosts = [Host("director-1", "127.0.6.251"), Host("director-2", "127.0.6.252")]
    cluster = Cluster(
        Topology(IPv4Network("127.0.6.0/24"), hosts, [], Host("client", "127.0.6.250")), LoopbackBackend("as requested")
    )
    for host, peer, priority, track in zip(hosts, reversed(hosts), (150, 100), (tracked, "lo"), strict=True):
        text = CONF.format(own=host.address, peer=peer.address, priority=priority, tracked=track)
        host.file = str(cluster.directory / f"{host.name}.in")
        Path(host.file).write_text(text)
        host.configuration = compile_text(text, host.file).configuration
    # the file already uses UDP between loopback addresses, so it runs unchanged
    cluster.backend.changes = lambda topology, director: type(original(topology, director))()  # type: ignore[method-assign]
    original = LoopbackBackend.changes.__get__(cluster.backend)
    return cluster


def test_members_share_a_socket_and_change_state_together() -> None:
    with make("lo") as cluster:
        high, low = cluster.topology.directors
        cluster.start_director(low)
        wait_until(lambda: states(cluster, low) == {"MASTER"}, 5.0, "the whole group is MASTER")
        cluster.start_director(high)
        wait_until(lambda: states(cluster, high) == {"MASTER"}, 5.0, "the higher priority takes over")
        wait_until(lambda: states(cluster, low) == {"BACKUP"}, 5.0, "the lower priority becomes backup")
        cluster.stop_director(high)
        wait_until(lambda: states(cluster, low) == {"MASTER"}, 5.0, "the lower priority takes over again")
        wait_for_log(cluster, low, "VRRP_Group(G) Syncing instances to MASTER state")


def test_fault_of_one_member_puts_the_group_into_fault() -> None:
    with make("nowhere0") as cluster:
        high, low = cluster.topology.directors
        cluster.start_director(high)
        wait_until(lambda: states(cluster, high) == {"FAULT"}, 5.0, "the whole group is in FAULT")
        cluster.start_director(low)
        wait_until(lambda: states(cluster, low) == {"MASTER"}, 5.0, "the group is MASTER on the peer")
