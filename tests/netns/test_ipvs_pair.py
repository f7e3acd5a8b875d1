"""When a node on ``ipvs`` preempts, and when it accepts sync messages. ``tests/uml`` runs this in a kernel that has IPVS."""

from __future__ import annotations

import contextlib
import socket
from ipaddress import ip_address
from pathlib import Path

import pytest

from relevo.planes.ipvs import kernel
from relevo.wire.netlink.ipvs_netlink import DaemonState
from relevo.wire.sync import ipvs_sync
from tests.netns.conftest import require_plane
from tests.support.network import FORWARDING
from tests.support.site import Site
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

FILE = """
global_defs {{
    data_plane ipvs
    lvs_sync_daemon eth0 V
}}
vrrp_instance V {{
    interface eth0
    virtual_router_id 51
    version 3
    advert_int 0.5
    priority {priority}
    virtual_ipaddress {{
        192.0.2.80/24
    }}
}}
virtual_server 192.0.2.80 80 {{
    lb_kind NAT
    protocol TCP
    real_server 192.0.2.11 80 {{
    }}
}}
"""


@pytest.fixture
def site(tmp_path):
    """The first node has the higher priority, and no IP forwarding."""
    require_plane("ipvs")
    with Site(tmp_path) as created:
        created.nodes[1].host.set_sysctls(FORWARDING)
        for node, priority in zip(created.nodes, (199, 198), strict=True):
            node.file.write_text(FILE.format(priority=priority))
        yield created


def send_entry(host, client_port):
    client, vip, server = (ip_address(f"192.0.2.{number}").packed for number in (50, 80, 11))
    ends = {"client": client, "client_port": client_port, "virtual": vip, "virtual_port": 80, "server": server, "server_port": 80}
    entry = ipvs_sync.Entry(protocol=socket.IPPROTO_TCP, state=1, **ends)
    with host.socket(kind=socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, client)
        for message in ipvs_sync.assemble(51, [ipvs_sync.encode(entry)]):
            sock.sendto(message, (ipvs_sync.GROUP, ipvs_sync.PORT))


def sync_daemons(daemon):
    with daemon.host.inside(), contextlib.closing(kernel.KernelIpvs()) as ipvs:
        return [each.state for each in ipvs.daemons()]


def connections(daemon):
    with daemon.host.inside():
        return Path("/proc/thread-self/net/ip_vs_conn").read_text()


def test_node_preempts_only_with_forwarding_and_then_stops_accepting_sync_messages(site):
    first, second = site.nodes
    second.start()
    second.wait_for_state("MASTER")
    first.start()
    first.wait_for_log("because this node cannot forward")
    assert (first.state(), first.snapshot().vrrp.instances[0].waiting) == ("BACKUP", "cannot_forward")

    first.host.set_sysctls(FORWARDING)
    first.wait_for_state("MASTER")
    wait_until(lambda: sync_daemons(first) == [DaemonState.MASTER], 30, "the master stops listening")
    send_entry(site.client, 0xABCD)
    wait_until(lambda: " ABCD " in connections(second), 30, "the backup has the entry")
    assert " ABCD " not in connections(first)
