"""``reset_connections`` in a ``vrrp_instance``: the waiting clients of real HAProxy reconnect when the VIP moves."""

from __future__ import annotations

import os
import re
import signal
import socket

import pytest

from relevo.node.local_connections.connection_table import MAX_MEASUREMENTS
from tests.conftest import program
from tests.netns.local_service_rig import LIMIT_S, STRICT_FIREWALL, VIP, Site, WaitingClients
from tests.scale import sized
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

COUNT = sized(60, 1000)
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


@pytest.fixture
def site(tmp_path):
    program("haproxy")
    with Site(tmp_path) as built:
        yield built


def start_pair(site, edit=lambda text: text, bind=""):
    """Return the master and the backup."""
    for node in site.nodes:
        node.start_haproxy(bind)
        node.file.write_text(edit(site.configuration(node)))
        node.start()
    master = site.await_holder()
    for node in site.nodes:
        wait_until(lambda node=node: node.problems() is not None and "starting" not in node.problems(), LIMIT_S, node.log)
    return master, next(node for node in site.nodes if node is not master)


def without_directors(text):
    return re.sub(r" *directors.*\n", "", text)


def await_shared(backup, count):
    wait_until(lambda: backup.snapshot().shared_connections.get(VIP, 0) >= count, LIMIT_S, backup.log)


def await_sequence_numbers(site, backup, *, on_vip, total):
    """Each listing measures a limited number of connections. A backup that has a further connection has had a further listing."""
    for listing in range(total // MAX_MEASUREMENTS + 1):
        site.enter_context(site.client.socket()).connect((VIP, 80))
        expected = on_vip + listing + 1  # the count is higher while records are being replaced
        wait_until(lambda expected=expected: backup.snapshot().shared_connections[VIP] == expected, LIMIT_S, backup.log)


def await_log(node, text):
    wait_until(lambda: text in node.log(), LIMIT_S, node.log)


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

    assert first.command("failover", "VI_1").returncode == 0
    clients.await_node(second)
    wait_until(lambda: not local_sockets(first), LIMIT_S, first.log)
    await_shared(first, COUNT)
    first.await_problems()

    site.crash(second)
    clients.await_node(first)
    await_log(first, "confirmed that their connection has ended")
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
    wait_until(
        lambda: min(second.snapshot().shared_connections.get(vip, 0) for vip in (VIP, VIP6)) >= 2 * COUNT, LIMIT_S, second.log
    )
    await_sequence_numbers(site, second, on_vip=2 * COUNT, total=4 * COUNT)
    site.crash(first)
    for clients in groups:
        clients.await_node(second)


def test_no_connection_ends_while_the_vip_stays(site):
    master, backup = start_pair(site)
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(master)
    await_shared(backup, COUNT)

    def vrrp_process():
        return next(worker.pid for worker in master.snapshot().workers if worker.role == "vrrp")

    killed = vrrp_process()
    os.kill(killed, signal.SIGKILL)
    wait_until(lambda: vrrp_process() != killed, LIMIT_S, master.log)
    master.file.write_text(master.file.read_text().replace(f"{VIP}/24", f"{VIP}/32"))
    assert master.command("reload").returncode == 0
    backup.stop()
    assert master.command("failover", "VI_1", "--force").returncode == 1
    backup.start()
    backup.wait_for_state("BACKUP")
    await_shared(backup, COUNT)  # a restarted peer receives the whole list again
    assert (site.holders(), len(clients.responses())) == ([master], COUNT)
    assert len(local_sockets(master)) >= COUNT


def test_split_brain_resets_no_client_that_still_reaches_the_first_master(site):
    master, backup = start_pair(site)
    mac = re.search(r"link/ether (\S+)", master.host.ip("link show eth0"))[1]
    site.client.ip(f"neighbour replace {VIP} lladdr {mac} dev eth0 nud permanent")
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(master)
    await_shared(backup, COUNT)
    site.switch.ip("link set lan type bridge ageing_time 0")  # the backup also receives the client's frames for the master
    site.switch.ip(*(f"link set {site.port_of(node.host)} type bridge_slave isolated on" for node in site.nodes))
    await_log(backup, "confirmed that their connection has ended")
    assert (len(clients.responses()), len(site.holders())) == (COUNT, 2)


def test_without_directors_clients_reconnect_when_the_failed_link_returns(site):
    first, second = start_pair(site, without_directors)
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(first)
    first.host.ip("link set eth0 down")
    site.await_holder(second)
    assert len(local_sockets(first)) >= COUNT  # this node has not seen the other master yet
    first.host.ip("link set eth0 up")
    clients.await_node(second)
    wait_until(lambda: not local_sockets(first), LIMIT_S, first.log)

    second.stop()
    clients.await_node(first)


def test_peer_without_the_keyword_is_reported(site):
    master, backup = start_pair(site)
    backup.file.write_text(backup.file.read_text().replace("reset_connections", ""))
    assert backup.command("reload").returncode == 0
    with site.client.socket() as sock:
        sock.connect((VIP, 80))
        await_log(master, f"peer {backup.address} does not accept the connections: it does not have reset_connections")
        backup.file.write_text(site.configuration(backup))
        assert backup.command("reload").returncode == 0
        master.await_problems()
        await_shared(backup, 1)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0


def role_file(site):
    """Start a pair whose role is a file. Only the first node has it."""
    for node in site.nodes:
        node.start_haproxy()
        tracker = f'vrrp_script role {{\nscript "/usr/bin/test -e {node.directory}/role"\ninterval 0.2\npasses_on one_node\n}}\n'
        node.file.write_text(site.configuration(node, tracker))
        node.start()
    first, second = site.nodes
    (first.directory / "role").touch()
    site.await_holder(first)
    return first, second


def test_connections_survive_a_fault_without_a_takeover_and_end_after_one(site):
    first, second = role_file(site)
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(first)
    await_shared(second, COUNT)
    role = first.directory / "role"
    role.unlink()
    first.wait_for_state("FAULT")
    role.touch()
    site.await_holder(first)
    assert (len(local_sockets(first)) >= COUNT, len(clients.responses())) == (True, COUNT)

    role.rename(second.directory / "role")
    clients.await_node(second)
    wait_until(lambda: not local_sockets(first), LIMIT_S, first.log)


def test_backup_resets_the_clients_of_a_master_that_has_rebooted(site):
    first, second = role_file(site)
    clients = WaitingClients(site.client, site.directory, COUNT)
    clients.await_node(first)
    await_shared(second, COUNT)
    site.crash(first)
    first.host.run("ss", "--kill", "--tcp", "state", "all")
    first.host.ip(f"address add {first.address}/24 dev eth0")
    site.switch.ip(f"link set {site.port_of(first.host)} master lan")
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
