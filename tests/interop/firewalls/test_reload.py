"""A pair of nodes keeps its roles, its rules and its clients while real firewalld reloads on both."""

from __future__ import annotations

import re

import pytest

from tests.interop.firewalls import programs
from tests.support.site import VIP, Site, exchange_data
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("namespaces")]

NODES, SERVER = ("192.0.2.1", "192.0.2.2"), "192.0.2.11"
RELOADS = 6
"""Each drops new packets for less than ``advert_int``."""
LIMIT_S = 30.0
CONF = f"""
global_defs {{
    data_plane PLANE
    nftables
    directors {" ".join(NODES)}
    directors_key file:KEY
}}
vrrp_instance V {{
    interface eth0
    virtual_router_id 1
    priority PRIORITY
    advert_int 3
    no_accept
    virtual_ipaddress {{ {VIP}/24 }}
}}
virtual_server {VIP} 80 {{
    protocol TCP
    lb_kind FULLNAT
    real_server {SERVER} 80 {{ }}
}}
"""


def wait_for_advert(backup):
    before = backup.snapshot().vrrp.instances[0].adverts_received
    backup.wait_for(lambda snapshot: snapshot.vrrp.instances[0].adverts_received > before, LIMIT_S)


@pytest.mark.parametrize("plane", ["ebpf", "proxy"])
def test_reloads_cause_no_failover_and_no_problem(plane, request, tmp_path):
    if plane == "ebpf":
        request.getfixturevalue("ebpf")
    with Site(tmp_path, forwarding=True) as site:
        master, backup = site.nodes
        listener = site.listen(site.add_lan_host("server", 11), 80)
        firewalls = []
        for node, priority, state in ((master, "150", "MASTER"), (backup, "100", "BACKUP")):
            commands = programs.node_commands("firewalld", [site.peer_of(node).address])
            firewalls.append(programs.start_firewalld(node.host, *commands))
            node.start_with(CONF.replace("PLANE", plane).replace("PRIORITY", priority).replace("KEY", str(site.key)))
            node.wait_for_state(state)
        master.wait_for_servers(1)
        wait_until(lambda: not any(node.command("status").returncode for node in site.nodes), LIMIT_S, "all is well")
        session = site.open_session(80, listener)
        starts = [len(node.log()) for node in site.nodes]

        for _ in range(RELOADS):
            for run in firewalls:
                run("firewall-cmd --reload")
            wait_for_advert(backup)
            exchange_data(session, site.open_session(80, listener))

        lines = [line for node, start in zip(site.nodes, starts, strict=True) for line in node.log()[start:].splitlines()]
        events = [line for line in lines if re.search(r": (warning|error|critical):|Entering", line)]
        assert [line for line in events if "cannot send an advert" not in line] == [], "firewalld may drop a single advert"
        assert f"{VIP} " in master.host.run("nft", "list", "set", "inet", "keepalived", "ip_held")
