"""``reset_connections`` in a ``vrrp_instance``: the waiting clients of real HAProxy reconnect when the VIP moves."""

from __future__ import annotations

import os
import re
import signal
import socket

import pytest

from relevo.node.local_connections.connection_table import MAX_MEASUREMENTS
from tests.netns.local_service_rig import STRICT_FIREWALL, WaitingClients, site
from tests.scale import sized
from tests.support.daemon import LIMIT_S
from tests.support.site import VIP
from tests.support.waiting import wait_until

__all__ = ["site"]

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

COUNT = sized(60, 1000)
CONFIRMED = "confirmed that their connection has ended"
VIP6 = "2001:db8::80"
WITHOUT_SYN_PROBES = """
add chain inet strict output { type filter hook output priority 0; }
add rule inet strict output tcp flags & (syn | ack) == syn ct mark set 0
add rule inet strict output tcp flags & (syn | ack) == ack ct mark set 1
add rule inet strict input ct mark 1 tcp flags & syn == syn drop
"""
"""Like OpenBSD's pf, this passes only a probe whose sequence numbers are in the window.

The mark means that the handshake is complete. ``ct status assured`` stays set when a new connection reuses the ports.
"""


def start_pair(site, edit=str, bind=""):
    """Return the master and the backup."""
    pair = site.start_with_haproxy(bind, edit)
    for node in pair:
        wait_until(lambda node=node: node.problems() is not None and "starting" not in node.problems(), LIMIT_S, node.log)
    return pair


def connected_clients(site, master):
    """Return waiting clients whose connections both nodes know."""
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(master)
    site.peer_of(master).wait_for_shared(COUNT)
    return clients


def without_directors(text):
    return re.sub(r" *directors.*\n", "", text)


def await_sequence_numbers(site, backup, *, on_vip, total):
    """Each listing measures a limited number of connections. A backup that has a further connection has had a further listing."""
    for listing in range(total // MAX_MEASUREMENTS + 1):
        site.enter_context(site.client.socket()).connect((VIP, 80))
        expected = on_vip + listing + 1  # the count is higher while records are being replaced
        wait_until(lambda expected=expected: backup.snapshot().shared_connections[VIP] == expected, LIMIT_S, backup.log)


def local_sockets(node):
    return node.host.run("ss", "-Htn", "state", "established", "src", VIP).splitlines()


def test_clients_behind_firewalls_reconnect_after_a_planned_move_and_a_crash(site):
    for host in (site.client, *(node.host for node in site.nodes)):
        host.run("nft", "-f", "-", stdin=STRICT_FIREWALL)
    site.client.run("nft", "-f", "-", stdin=WITHOUT_SYN_PROBES)
    site.client.run("sysctl", f"net.ipv4.ip_local_port_range=40000 {40000 + 2 * COUNT}")  # many clients reuse a port
    first, second = start_pair(site)
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(first)

    first.run("failover", "VI_1")
    clients.await_node(second)
    wait_until(lambda: not local_sockets(first), LIMIT_S, first.log)
    first.wait_for_shared(COUNT)
    first.wait_for_problems()

    site.crash(second)
    clients.await_node(first)
    first.wait_for_log(CONFIRMED)
    confirmed = re.findall(r"previous master: (\d+) of", first.log())
    assert int(confirmed[-1]) >= COUNT
    assert len(clients.responses()) == 3 * COUNT, "each move ends each connection once"


def test_ipv6_clients_and_those_on_the_new_master_reconnect_after_a_crash(site):
    for number, host in enumerate((site.client, *(node.host for node in site.nodes)), 1):
        host.ip(f"address add 2001:db8::{number}/64 dev eth0 nodad")
    site.client.run("nft", "-f", "-", stdin=STRICT_FIREWALL + WITHOUT_SYN_PROBES)
    excluded = f"virtual_ipaddress_excluded {{\n{VIP6}/64\n}}\nnopreempt"
    first, second = start_pair(site, lambda text: text.replace("nopreempt", excluded), bind="::")
    groups = [WaitingClients(host, site.directory, COUNT, vip) for host in (site.client, second.host) for vip in (VIP, VIP6)]
    for clients in groups:
        clients.await_node(first)
    for vip in (VIP, VIP6):
        second.wait_for_shared(2 * COUNT, vip)
    await_sequence_numbers(site, second, on_vip=2 * COUNT, total=4 * COUNT)
    site.crash(first)
    for clients in groups:
        clients.await_node(second)


def test_no_connection_ends_while_the_vip_stays(site):
    master, backup = start_pair(site)
    clients = connected_clients(site, master)
    killed = master.worker_pid("vrrp")
    os.kill(killed, signal.SIGKILL)
    wait_until(lambda: master.worker_pid("vrrp") != killed, LIMIT_S, master.log)
    master.file.write_text(master.file.read_text().replace(f"{VIP}/24", f"{VIP}/32"))
    master.run("reload")
    backup.stop()
    master.run("failover", "VI_1", "--force", status=1)
    backup.start()
    backup.wait_for_state("BACKUP")
    backup.wait_for_shared(COUNT)  # a restarted peer receives the whole list again
    assert (site.holders(), len(clients.responses())) == ([master], COUNT)
    assert len(local_sockets(master)) >= COUNT


def test_split_brain_resets_no_client_that_still_reaches_the_first_master(site):
    master, backup = start_pair(site)
    mac = re.search(r"link/ether (\S+)", master.host.ip("link show eth0"))[1]
    site.client.ip(f"neighbour replace {VIP} lladdr {mac} dev eth0 nud permanent")
    clients = connected_clients(site, master)
    site.switch.ip("link set lan type bridge ageing_time 0")  # the backup also receives the client's frames for the master
    site.switch.ip(*(f"link set {site.port_of(node.host)} type bridge_slave isolated on" for node in site.nodes))
    backup.wait_for_log(CONFIRMED)
    assert (len(clients.responses()), len(site.holders())) == (COUNT, 2)


def test_without_directors_clients_reconnect_when_the_failed_link_returns(site):
    first, second = start_pair(site, without_directors)
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(first)
    first.host.ip("link set eth0 down")
    site.wait_for_holder(second)
    assert len(local_sockets(first)) >= COUNT  # this node has not seen the other master yet
    first.host.ip("link set eth0 up")
    clients.await_node(second)
    wait_until(lambda: not local_sockets(first), LIMIT_S, first.log)

    second.stop()
    clients.await_node(first)


def test_peer_without_the_keyword_is_reported(site):
    master, backup = start_pair(site)
    backup.file.write_text(backup.file.read_text().replace("reset_connections", ""))
    backup.run("reload")
    with site.client.socket() as sock:
        sock.connect((VIP, 80))
        master.wait_for_log(f"peer {backup.address} does not accept the connections: it does not have reset_connections")
        backup.file.write_text(site.configuration(backup))
        backup.run("reload")
        master.wait_for_problems()
        backup.wait_for_shared(1)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0


def role_file(site):
    """Start a pair whose role is a file. Only the first node has it."""
    for node in site.nodes:
        node.start_haproxy()
    site.start_with_script("role", "-e", "interval 0.2\npasses_on one_node")
    first, second = site.nodes
    (first.directory / "role").touch()
    site.wait_for_holder(first)
    return first, second


def test_connections_survive_a_fault_without_a_takeover_and_end_after_one(site):
    first, second = role_file(site)
    clients = connected_clients(site, first)
    role = first.directory / "role"
    role.unlink()
    first.wait_for_state("FAULT")
    role.touch()
    site.wait_for_holder(first)
    assert (len(local_sockets(first)) >= COUNT, len(clients.responses())) == (True, COUNT)

    role.rename(second.directory / "role")
    clients.await_node(second)
    wait_until(lambda: not local_sockets(first), LIMIT_S, first.log)


def test_backup_resets_the_clients_of_a_master_that_has_rebooted(site):
    first, second = role_file(site)
    clients = connected_clients(site, first)
    site.crash(first)
    first.host.run("ss", "--kill", "--tcp", "state", "all")
    first.host.ip(f"address add {first.address}/24 dev eth0")
    site.plug(first.host)
    first.start_haproxy()
    first.start()
    wait_until(lambda: len(clients.responses()) == 2 * COUNT, LIMIT_S, second.log)
    assert "Entering MASTER" not in second.log()


def test_doctor_names_a_rule_that_redirects_clients(site):
    node = site.nodes[0]
    node.file.write_text(site.configuration(node))
    assert "does not cover" not in node.command("doctor", node.file).stdout
    chain = "add table ip nat; add chain ip nat pre { type nat hook prerouting priority -100; }"
    node.host.run("nft", f"{chain}; add rule ip nat pre fib daddr type local tcp dport 8080 dnat to 172.17.0.2:80")
    assert f"may redirect clients of {VIP}, and reset_connections does not cover" in node.command("doctor", node.file).stdout
