"""A pair of nodes keeps its roles, its rules and its clients while real firewalld reloads on both."""

from __future__ import annotations

import re
import socket

import pytest

from tests.interop.firewalls import programs
from tests.support.daemon import Daemon, count_servers_in_plane, write_key
from tests.support.network import FORWARDING, Network
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("namespaces")]

NODES, VIP, SERVER, CLIENT = ("10.1.0.1", "10.1.0.2"), "10.1.0.9", "10.1.0.11", "10.1.0.50"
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


def connect(client, listener):
    ours = client.socket()
    ours.settimeout(LIMIT_S)
    ours.connect((VIP, 80))
    theirs, _ = listener.accept()
    theirs.settimeout(LIMIT_S)
    return ours, theirs


def assert_open(ours, theirs):
    for sender, receiver in ((ours, theirs), (theirs, ours)):
        sender.sendall(b"x")
        assert receiver.recv(1) == b"x"


def wait_for_advert(backup):
    def received():
        return backup.snapshot().vrrp.instances[0].adverts_received

    before = received()
    wait_until(lambda: received() > before, LIMIT_S, "the backup receives an advert")


@pytest.mark.parametrize("plane", ["ebpf", "proxy"])
def test_reloads_cause_no_failover_and_no_problem(plane, request, tmp_path):
    if plane == "ebpf":
        request.getfixturevalue("ebpf")
    key = write_key(tmp_path / "key")
    with Network() as network:
        client, server = network.add_host("client"), network.add_host("server")
        network.connect(client, "lan", f"{CLIENT}/24")
        network.connect(server, "lan", f"{SERVER}/24")
        listener = network.enter_context(server.socket())
        listener.settimeout(LIMIT_S)
        listener.bind((SERVER, 80))
        listener.listen(socket.SOMAXCONN)
        daemons, firewalls = [], []
        for address, priority, state in zip(NODES, ("150", "100"), ("MASTER", "BACKUP"), strict=True):
            host = network.add_host(state.lower(), FORWARDING)
            network.connect(host, "lan", f"{address}/24")
            firewalls.append(programs.start_firewalld(host, *programs.node_commands("firewalld", set(NODES) - {address})))
            daemon = Daemon(host, tmp_path / state)
            daemon.file.write_text(CONF.replace("PLANE", plane).replace("PRIORITY", priority).replace("KEY", str(key)))
            daemon.start()
            daemon.wait_for_state(state)
            daemons.append(daemon)
        wait_until(lambda: count_servers_in_plane(daemons[0].run_dir), LIMIT_S, "the master has its server")
        wait_until(lambda: not any(each.command("status").returncode for each in daemons), LIMIT_S, "all is well")
        session = [network.enter_context(end) for end in connect(client, listener)]
        starts = [len(daemon.log()) for daemon in daemons]

        for _ in range(RELOADS):
            for run in firewalls:
                run("firewall-cmd --reload")
            wait_for_advert(daemons[1])
            assert_open(*session)
            assert_open(*map(network.enter_context, connect(client, listener)))

        lines = [line for daemon, start in zip(daemons, starts, strict=True) for line in daemon.log()[start:].splitlines()]
        events = [line for line in lines if re.search(r": (warning|error|critical):|Entering", line)]
        assert [line for line in events if "cannot send an advert" not in line] == [], "firewalld may drop a single advert"
        assert f"{VIP} " in daemons[0].host.run("nft", "list", "set", "inet", "keepalived", "ip_held")
