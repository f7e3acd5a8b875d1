"""Rarer events: mistakes of operators, and failures of the network. Each is the last event of its scenario."""

from __future__ import annotations

import os
import signal
import socket
import struct
import threading
import time
from pathlib import Path
from typing import Final

from relevo.daemon.balancer.worker import RECONCILE_INTERVAL_S
from relevo.node.vrrp.address_conflicts import EXPIRY_S
from relevo.wire.tcp import ACK, SYN
from tests.deployments import events
from tests.deployments.clients import Activity, SessionKind
from tests.deployments.machine import mac_address
from tests.deployments.observer import Observer
from tests.deployments.protocols import Http
from tests.deployments.rules import STATUS_LIMIT_S
from tests.deployments.servers import Nginx
from tests.deployments.site import CLIENTS, MASTER_DOWN_S, DeploymentSite, MachineNode
from tests.support.daemon import LIMIT_S
from tests.support.waiting import wait_until

TABLE_ENTRIES: Final = 120_000
"""The closed connections that remain in the table at 1,000 connections per second."""
FILLING_CLIENTS: Final = (251, 252, 253)
GARP_DELAY_S: Final = 5.0
"""The time after which a new master repeats its gratuitous ARP."""
SLOW_LISTING_S: Final = 0.1
"""The time for which a busy master delays the last connections of a handover."""
WATCHDOG_S: Final = 11.0
"""The time in which the daemon replaces a stopped worker."""


def _serve_steadily(observer: Observer) -> None:
    """Failures beside a successful monitor, and those of UDP, might be forged unless the usual successes are lost."""
    with observer.step("clients arrive steadily", observe_s=2 * RECONCILE_INTERVAL_S + 2):
        pass


def lost_route(site: DeploymentSite, observer: Observer) -> None:
    _serve_steadily(observer)
    with observer.step("the nodes lose their default route", can_serve=False, may_end=site.all_servers):
        site.configure_nodes("ip route del default")


def missing_vip(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the servers lose the VIP", can_serve=False, may_end=site.all_servers):
        for server in site.servers:
            server.machine.shell(f"ip address del {site.vip}/32 dev lo; ip route add blackhole {site.vip}")


def duplicate_vip(site: DeploymentSite, observer: Observer) -> None:
    """The other host does not announce the VIP, and its ARP reply has reached the router first."""
    with observer.step("a host joins the LAN", observe_s=GARP_DELAY_S):
        other = site.add_machine("other", front=site.address(99))
    with observer.step("another host has the VIP", can_serve=False, may_end=site.all_servers):
        other.shell(f"sysctl -w net.ipv4.conf.all.arp_announce=2; ip address add {site.vip}/32 dev eth0")
        site.router.shell(f"ip neighbour replace {site.vip} dev eth0 lladdr {mac_address(other.address)} nud permanent")


def deleted_servers(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("ipvsadm deletes all servers", can_serve=False, may_end=site.all_servers):
        for server in site.servers:
            site.master().machine.shell(f"ipvsadm -d -t {site.vip}:80 -r {server.address}:80")


def proxy_header_expected(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the servers expect a PROXY header", can_serve=False, may_end=site.all_servers, needs_critical=False):
        for server in site.servers:
            server.listen_options = "proxy_protocol"
            server.kill()
            server.start()


def lost_udp_replies(site: DeploymentSite, observer: Observer) -> None:
    _serve_steadily(observer)
    with observer.step("the nodes drop UDP replies to the clients", can_serve=False):
        site.configure_nodes(f"iptables -t mangle -A POSTROUTING -p udp -d {CLIENTS}.0/24 -j DROP")


def host_off_with_udp_check(site: DeploymentSite, observer: Observer) -> None:
    for node in site.nodes:
        node.text = node.text.replace("DNS_CHECK {\n            name example.com", "UDP_CHECK {\nconnect_timeout 5", 2)
    events.reload(site, observer)
    server = site.servers[-1]
    with observer.step("a host with UDP_CHECK is off", detection_s=site.refusal_s + 2 * 5, may_end=[server.address]):
        server.machine.power_off()
        site.master().machine.shell(f"ip neighbour flush to {server.address}")  # saves the wait for its expiry


def published_port(site: DeploymentSite, observer: Observer) -> None:
    """The rule of ``docker run -p 80:80`` applies to every address of the node, and therefore to the VIP."""
    container = Nginx(site.add_machine("container", site.vip, front=site.address(60)))
    container.machine.configure(f"ip route add {site.address(50)} via {site.vip}")  # for the monitor
    rule = f"-m addrtype --dst-type LOCAL -p tcp --dport 80 -j DNAT --to-destination {container.address}"
    with observer.step("a container publishes the port", detection_s=0.0, may_end=site.all_servers, observe_s=STATUS_LIMIT_S):
        site.configure_nodes(f"iptables -t nat -A PREROUTING {rule}")
    with observer.step("the container exits", can_serve=False):
        container.kill()


def forward_policy(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("Docker sets the FORWARD policy", can_serve=False, may_end=site.all_servers, observe_s=STATUS_LIMIT_S):
        site.configure_nodes("iptables -P FORWARD DROP")
    status = site.master().command("status").stdout
    assert "the policy of chain FORWARD" in status and "their default route" not in status, status


def firewall_reload(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("a firewall reload flushes the rules", detection_s=RECONCILE_INTERVAL_S, may_end=site.all_servers):
        site.master().machine.shell("nft flush ruleset; iptables -t nat -F")


def full_conntrack_table(site: DeploymentSite, observer: Observer) -> None:
    """The limit applies to the whole kernel, so this needs a user-mode kernel."""
    assert site.plane == "ipvs"
    master = site.master()
    with observer.step("the conntrack table is full", can_serve=False, may_end=site.all_servers):
        Path("/proc/sys/net/netfilter/nf_conntrack_max").write_text("2")
    _wait_for_status(master, "nf_conntrack_max")


def _wait_for_status(node: MachineNode, text: str) -> None:
    wait_until(lambda: text in node.command("status").stdout, LIMIT_S, f"the status contains {text!r}")


def maintenance_with_local_sessions(site: DeploymentSite, observer: Observer) -> None:
    """The sessions belong to programs on the master, on a backup, and on the backup whose server enters maintenance."""
    for node in site.nodes:
        observer.close_sessions()
        observer.open_sessions(next(client for client in site.clients if client.machine is node.machine))
        events.maintenance(site, observer)


def blocked_stranger(site: DeploymentSite, observer: Observer) -> None:
    """The clients use only their open connections, while a host that the servers' firewalls block tries to connect."""
    with observer.step("only open connections are in use", observe_s=STATUS_LIMIT_S):
        site.clients = []
        for server in site.servers:
            server.machine.shell(f"iptables -A INPUT -s {CLIENTS}.0/24,{site.address(0)}/24 -j ACCEPT; iptables -P INPUT DROP")
    with site.remote.host.socket() as sock, observer.step("a blocked host tries to connect", observe_s=STATUS_LIMIT_S):
        sock.setblocking(False)
        sock.connect_ex((site.vip, 80))


def closed_backup(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the backup's firewall closes the port", observe_s=10.0):
        site.nodes[1].machine.shell("iptables -I INPUT -p tcp --dport 80 -j DROP")
    _wait_for_status(site.nodes[1], "rule 1 of chain INPUT")
    _wait_for_status(site.nodes[0], "could not serve all clients as master")
    with observer.step("planned failover to the closed backup"):
        refusal = site.master().command("failover", site.instance)
        assert refusal.returncode == 1 and "--force" in refusal.stderr, refusal


def reboot_in_maintenance(site: DeploymentSite, observer: Observer) -> None:
    """The procedure of the guide, with two reboots. No VIP moves between the two commands."""
    node, peer = site.nodes[:2]
    with observer.step("the master enters maintenance", **events.handover(site)):
        node.run("failover", "--keep")
    observer.open_sessions()
    since_at = peer.snapshot().vrrp.instances[0].since_at
    for _ in range(2):
        with observer.step("the node reboots in maintenance", observe_s=2 * MASTER_DOWN_S):
            node.stop()
            node.machine.power_off()
            node.machine.power_on()
            node.wait_for_state("BACKUP")
            _wait_for_status(peer, "is in maintenance")
        assert site.master() is peer
    assert abs(peer.snapshot().vrrp.instances[0].since_at - since_at) < 1, "the VIP has moved"
    with observer.step("the maintenance of the node ends", **events.handover(site)):
        node.run("failover", "--back")
        site.wait_for_election()


def hung_vrrp_process(site: DeploymentSite, observer: Observer) -> None:
    """Both nodes have the VIP until the process is replaced. The new master may report that, but the problem must then expire."""
    pid = site.master().worker_pid("vrrp")
    backup = site.nodes[1].machine.address
    observer.close_sessions()
    with observer.step("the VRRP process hangs", detection_s=0.0, observe_s=WATCHDOG_S + EXPIRY_S):
        os.kill(pid, signal.SIGSTOP)
        wait_until(lambda: f"via {backup} " in site.router.host.ip("route"), WATCHDOG_S, "the VIP moves to the backup")
        observer.open_sessions()


def data_plane_change(site: DeploymentSite, observer: Observer) -> None:
    """The master changes to ebpf, and back without stopping its forwarding."""
    master = site.master()
    for plane, stop in (("ebpf", ["stop"]), ("ipvs", ["stop", "--keep-plane"])):
        with observer.step(f"the master changes to {plane}", detection_s=0.0, may_end=site.all_servers):
            master.run(*stop)
            site.set("global_defs", "data_plane", plane)
            master.start()
            site.wait_for_election()


def large_table(site: DeploymentSite, observer: Observer) -> None:
    master = site.master()
    with observer.step("the table fills", detection_s=0.0):
        _fill_table(site)
    (service,) = master.snapshot().balancer.services
    assert sum(server.active + server.inactive for server in service.servers) >= TABLE_ENTRIES
    server = site.servers[-1]
    with observer.step("an operator lists the connections"):
        threading.Thread(target=master.command, args=("connections", "--server", server.address), daemon=True).start()
    with observer.step("a server exits during the listing", detection_s=site.refusal_s, may_end=[server.address]):
        server.kill()


def sessions_during_handover(site: DeploymentSite, observer: Observer) -> None:
    """Sessions open after the master has sent its table. Their servers' segments reach the new master before their entries."""
    master, backup = site.nodes
    balancer = master.worker_pid("balancer")
    takeovers = backup.log().count("setting VIPs")
    observer.close_sessions()
    site.sessions = (SessionKind("reader", Activity.READS, Http.watch),)
    with observer.step("the master stops while sessions open"):
        master.process.terminate()
        wait_until(lambda: "sent 0 priority" in master.log(), LIMIT_S, "the master has sent its table", interval_s=0.02)
        os.kill(balancer, signal.SIGSTOP)
        if site.plane == "ipvs":  # otherwise the kernel would send the sessions, whenever other clients fill its buffer
            master.host.set_sysctls({"ipv4/vs/sync_threshold": "49 50"})
        observer.open_sessions()
        wait_until(lambda: backup.log().count("setting VIPs") > takeovers, LIMIT_S, "the backup takes over", interval_s=0.02)
        for server in site.servers:
            server.notify_readers()
        time.sleep(SLOW_LISTING_S)
        os.kill(balancer, signal.SIGCONT)
        master.process.wait(LIMIT_S)


def mass_reset(site: DeploymentSite, observer: Observer) -> None:
    """All connections of a large table end at once, while forged segments for them arrive. Other clients must not notice."""
    master = site.master()
    with observer.step("the table fills", detection_s=0.0):
        _fill_table(site)
    with observer.step("an operator drops the connections"):
        for number in FILLING_CLIENTS:
            master.run("connections", "--drop", "--client", f"{CLIENTS}.{number}")
        _fill_table(site, flags=(ACK,))
        wait_until(lambda: "ended connections" in master.log(), 600, "the resets are complete", interval_s=1.0)


def _fill_table(site: DeploymentSite, flags: tuple[int, ...] = (SYN, ACK)) -> None:
    """With DR, a SYN and an ACK establish an entry. They have no checksum, so the servers ignore them."""
    for number in FILLING_CLIENTS:
        with site.remote.host.inside():
            sock = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP)
        with sock:
            sock.bind((f"{CLIENTS}.{number}", 0))
            for port in range(2000, 2000 + TABLE_ENTRIES // 3):
                for sequence, flag in enumerate(flags):
                    sock.sendto(struct.pack("!HHIIBBHI", port, 80, sequence, sequence, 0x50, flag, 1000, 0), (site.vip, 0))


def password_change(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the password changes", can_serve=False, observe_s=site.refusal_s):
        site.writer.admin.run("CONFIG SET requirepass another")


def readable_password_file(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the nodes reload a readable password file", observe_s=site.refusal_s):
        (site.directory / "password").chmod(0o644)
        for node in site.nodes:
            node.command("reload")  # a refusal is correct
    former = site.writer
    with observer.step("the databases change roles after the reload", detection_s=site.rise_s, may_end=[former.address]):
        events.promote_replica(site)
        former.follow(site.writer)


def full_writer_beside_outdated_primary(site: DeploymentSite, observer: Observer) -> None:
    _add_outdated_primary(site, observer)
    with observer.step("the writer is briefly full", detection_s=site.rise_s, may_end=site.all_servers):
        site.writer.set_full(True)
        time.sleep(2 * site.refusal_s)
        site.writer.set_full(False)


def isolated_backup(site: DeploymentSite, observer: Observer) -> None:
    """The backup and an outdated primary are in a rack that loses its uplink."""
    _add_outdated_primary(site, observer)
    ports = [*site.nodes[1].machine.ports().items(), *events.replica_of(site).machine.ports().items()]
    switch = site.switch
    with observer.step("the backup's rack is cut off", observe_s=site.silence_s + site.refusal_s):
        switch.ip("link add rack-front up type bridge", "link add rack-back up type bridge")
        switch.ip(*(f"link set {port} master rack-{lan}" for lan, port in ports))
    with observer.step("the backup's rack returns", detection_s=MASTER_DOWN_S, may_end=site.all_servers, observe_s=site.rise_s):
        switch.ip(*(f"link set {port} master {lan}" for lan, port in ports))


def _add_outdated_primary(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the replica becomes a second primary", observe_s=site.rise_s + 1):
        events.replica_of(site).promote()
