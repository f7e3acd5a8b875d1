"""Passive health checks of a daemon on the kernel's IPVS, with every forwarding method and both IP versions."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from relevo.model.snapshot import Snapshot
from relevo.planes.ebpf.syscall import TCX_EGRESS, TCX_INGRESS, attached_programs
from relevo.planes.ipvs.handshakes.attachments import has_tcx
from tests.conftest import program
from tests.netns.conftest import require_plane
from tests.scale import FULL, sized
from tests.support.daemon import LIMIT_S, RELEVO
from tests.support.kernel import ROOT
from tests.support.network import NO_ARP_FOR_LOOPBACK, Host
from tests.support.site import Node, Site, TcpServer, echo
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("namespaces")]

OUTSIDE, INSIDE = {4: "10.1.0.", 6: "fd00:1::"}, {4: "10.2.0.", 6: "fd00:2::"}
VIP = {4: "10.9.0.1", 6: "fd00:9::1"}
ANY = {4: "0.0.0.0", 6: "::"}
FAMILY = {4: socket.AF_INET, 6: socket.AF_INET6}
HOST_NUMBERS = {"node": 1, "failing": 11, "healthy": 12, "client": 50}
NOBODY = 65534
POLICER = "u32 match u32 0 0 action police rate 1gbit burst 1m drop"
MARKED_PORTS = 9000
"""The packets for this and all higher ports get the port as their firewall mark."""


class Service(NamedTuple):
    port: int
    method: str
    version: int = 4
    failing: str = "failing"
    client: str = "client"

    def address_of(self, host: str) -> str:
        """DR and TUN servers are in the client's subnet, so that their replies bypass the node."""
        return f"{(INSIDE if 'NAT' in self.method else OUTSIDE)[self.version]}{HOST_NUMBERS[host]}"

    def declaration(self) -> str:
        name = f"fwmark {self.port}" if self.port >= MARKED_PORTS else f"{VIP[self.version]} {self.port}"
        check = "TCP_CHECK {\n connect_timeout 30\n }"
        servers = "".join(
            f"real_server {self.address_of(host)} {self.port} {{\n{check}\n}}\n" for host in (self.failing, "healthy")
        )
        family = "inet6" if self.version == 6 else "inet"
        settings = f"delay_loop 600\nwarmup 0\nlb_algo rr\nprotocol TCP\nip_family {family}\nlb_kind {self.method}\n"
        return f"virtual_server {name} {{\n{settings}{servers}}}\n"


SERVICES = [
    service._replace(port=service.port + version, version=version)
    for version in (4, 6)
    for service in (
        Service(8000, "NAT"),
        Service(8010, "DR"),
        Service(8020, "TUN"),
        Service(8030, "NAT", failing="node"),
        Service(8040, "NAT", client="node"),
        Service(8050, "DR", client="node"),
        Service(9000, "NAT"),
        Service(9010, "DR"),
    )
]


class HandshakeSite(Site):
    """A node, a client, and two servers that are in both of the node's subnets."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, nodes=0, has_client=False)
        for name in HOST_NUMBERS:
            self._add(name)
        self.node = self.add_daemon(self.hosts["node"], f"{OUTSIDE[4]}1")
        self.node.host.set_sysctls({"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        self.node.host.set_sysctls({"ipv4/conf/all/accept_local": 1})  # a DR server replies to a client on the node from the VIP
        self.servers: dict[tuple[Service, str], TcpServer] = {}

    def _add(self, name: str) -> None:
        host, number = self.add_host(name, NO_ARP_FOR_LOOPBACK), HOST_NUMBERS[name]
        self.connect(host, "outside", f"{OUTSIDE[4]}{number}/24", f"{OUTSIDE[6]}{number}/64")
        if name == "client":
            host.ip(*(f"route add {VIP[version]} via {OUTSIDE[version]}1" for version in VIP))
            return
        self.connect(host, "inside", f"{INSIDE[4]}{number}/24", f"{INSIDE[6]}{number}/64", interface="eth1")
        host.ip(*(f"address add {address} dev lo" for address in VIP.values()))
        if name == "node":
            return
        host.ip(
            f"link add tunnel4 up type ipip local {OUTSIDE[4]}{number}",
            f"link add tunnel6 up type ip6tnl local {OUTSIDE[6]}{number} remote {OUTSIDE[6]}1",
            *(f"route add default via {INSIDE[version]}1 table 7" for version in VIP),
        )
        for version in VIP:
            host.run("ip", f"-{version}", "rule", "add", "from", f"{INSIDE[version]}{number}", "table", "7")

    def start(self, services: Sequence[Service]) -> None:
        for service in services:
            for name in (service.failing, "healthy"):
                self.servers[service, name] = self.serve(self.hosts[name], service.port, echo, ANY[service.version])
            if service.port >= MARKED_PORTS:
                rule = f"-t mangle -A PREROUTING -p tcp --dport {service.port} -j MARK --set-mark {service.port}"
                self.node.host.run(program("ip6tables-legacy" if service.version == 6 else "iptables-legacy"), *rule.split())
        self.node.file.write_text("global_defs {\ndata_plane ipvs\n}\n" + "".join(each.declaration() for each in services))
        self.node.start()
        self.wait_for_checks()

    def wait_for_checks(self) -> None:
        def have_passed(snapshot: Snapshot) -> bool:
            servers = list(snapshot.balancer.servers)
            return bool(servers) and all(server.in_plane and server.checks[0].last_result for server in servers)

        self.node.wait_for(have_passed)

    def open(self, service: Service) -> socket.socket:
        client = self.enter_context(self.hosts[service.client].socket(FAMILY[service.version]))
        if service.client == "node":  # the servers also have the VIP, which would be the source address
            client.bind((service.address_of("node"), 0))
        client.settimeout(LIMIT_S)
        client.connect((VIP[service.version], service.port))
        return client

    def refuse(self, services: Sequence[Service]) -> dict[Service, float]:
        """Close the port of each failing server, beside a busy connection; return the seconds until its removal."""
        busy = [self.open(service) for service in services for _ in range(2)]
        _exchange(busy)
        began, log_size, removed = time.monotonic(), len(self.node.log()), dict[Service, float]()
        for service in services:
            self.servers[service, service.failing].stop()

        def are_removed() -> bool:
            log = self.node.log()[log_size:]
            for service in set(services) - removed.keys():
                if re.search(rf"Removing service .* from VS .*{service.port}\n", log):
                    removed[service] = time.monotonic() - began
                with contextlib.suppress(ConnectionError):
                    self.open(service).close()
            for client in busy:
                with contextlib.suppress(ConnectionError):
                    client.send(b"x")
            return len(removed) == len(services)

        wait_until(are_removed, LIMIT_S, lambda: f"{set(services) - removed.keys()}\n{self.node.log()}", interval_s=0.2)
        return removed


def _exchange(clients: Sequence[socket.socket]) -> None:
    for client in clients:
        client.send(b"x")
        assert client.recv(1) == b"x"


def _attachments(host: Host) -> int:
    """Return the number of tcx programs on eth0, or without tcx the number of packet sockets that receive all protocols."""
    if not has_tcx():
        return host.run("cat", "/proc/net/packet").count(" 0003 ")
    with host.inside():
        return sum(len(attached_programs(socket.if_nametoindex("eth0"), hook)) for hook in (TCX_INGRESS, TCX_EGRESS))


def _is_observable(service: Service) -> bool:
    """A packet socket cannot distinguish a NAT client on the node from a health check."""
    return has_tcx() or service.client != "node" or service.method != "NAT"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[HandshakeSite]:
    require_plane("ipvs")
    with HandshakeSite(tmp_path) as created:
        yield created


def test_refusing_server_with_other_traffic_is_removed_early_and_a_stop_leaves_nothing_attached(site: HandshakeSite) -> None:
    services = [service for service in SERVICES if _is_observable(service)]
    site.start(services)
    for _ in range(sized(1, 2)):
        for service, seconds in site.refuse(services).items():
            print(f"{service}: removed after {seconds:.2f} s")  # noqa: T201 - for bench/README.md
            sees_reset = "NAT" in service.method and service.client != "node"
            assert not FULL or seconds < (2 if sees_reset else 5), service
            site.servers[service, service.failing].start()
        site.wait_for_checks()
    _exchange([site.open(service) for service in services for _ in range(2)])
    for server in site.node.snapshot().balancer.servers:
        assert server.handshakes and server.handshakes.succeeded, server
        assert not (server.address.endswith("12") and server.failed_handshakes), server
    assert "12]" not in "".join(line for line in site.node.log().splitlines() if "Removing service" in line)
    assert site.node.host.shell("cat /proc/sys/net/netfilter/nf_conntrack_count || echo 0").split()[-1] == "0"
    assert "clsact" not in site.node.host.run("tc", "qdisc")
    assert "handshake counters" not in site.node.log()
    site.node.stop()
    assert _attachments(site.node.host) == 0


@pytest.mark.full
def test_refusing_fullnat_server_is_removed_early(site: HandshakeSite) -> None:
    service = Service(8000, "FULLNAT")
    site.start([service])
    assert site.refuse([service])[service] < 2


@pytest.mark.full
def test_killed_daemon_leaves_nothing_attached_and_the_next_one_observes_behind_a_policer(site: HandshakeSite) -> None:
    site.start(SERVICES[:2])
    wait_until(lambda: _attachments(site.node.host), LIMIT_S, "the programs are attached")
    site.node.kill()
    wait_until(lambda: not _attachments(site.node.host), LIMIT_S, "the programs are detached")
    site.node.host.shell(f"tc qdisc add dev eth0 ingress && tc filter add dev eth0 ingress prio 1 {POLICER}")
    site.node.start()
    site.wait_for_checks()
    site.refuse(SERVICES[:2])


@pytest.mark.full
def test_daemon_without_cap_net_raw_observes_with_tcx_or_reports_that_it_cannot(site: HandshakeSite) -> None:
    site.node.program = ("setpriv", "--bounding-set=-net_raw", *RELEVO)
    site.start(SERVICES[:1])
    _exchange([site.open(SERVICES[0])])
    if has_tcx():
        site.refuse(SERVICES[:1])
        return
    wait_until(lambda: "requires CAP_NET_RAW" in site.node.command("status").stdout, LIMIT_S, site.node.log)
    assert "requires CAP_NET_RAW" in site.node.command("doctor").stdout


@pytest.mark.full
def test_local_nat_clients_are_counted_or_reported_as_not_observed(site: HandshakeSite) -> None:
    service = Service(8000, "NAT", client="node")
    site.start([service])

    def is_truthful() -> bool:
        _exchange([site.open(service)])
        expected = "success rate: 100" if _is_observable(service) else "for most clients of"
        return expected in site.node.command("status").stdout

    wait_until(is_truthful, 2 * LIMIT_S, site.node.log, interval_s=0.5)


@pytest.mark.full
def test_forged_syns_run_the_checks_of_an_unprivileged_daemon_but_remove_no_server(site: HandshakeSite) -> None:
    unit = next((ROOT / "packaging").rglob("relevo.service")).read_text()
    names = unit.partition("\nAmbientCapabilities=")[2].partition("\n")[0]
    granted = ",".join(names.lower().replace("cap_", "+").split())
    options = f"--reuid={NOBODY} --regid={NOBODY} --clear-groups --no-new-privs --inh-caps={granted} --ambient-caps={granted}"
    directory = Path(site.enter_context(tempfile.TemporaryDirectory(dir="/run")))
    os.chown(directory, NOBODY, NOBODY)
    site.node = Node(site.node.host, directory, site.node.address, VIP[4], ("setpriv", *options.split(), *RELEVO))
    direct = SERVICES[1]
    site.start([direct])
    _exchange([site.open(direct)])

    def have_failed() -> bool:
        for port in (direct.port, direct.port + 1) * 5:
            with site.hosts["client"].socket(kind=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as forged:
                forged.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
                forged.bind((f"{OUTSIDE[4]}99", 0))
                forged.connect_ex((VIP[4], port))
        balancer = site.node.snapshot().balancer
        return balancer.checks_triggered >= 4 and all(server.failed_handshakes for server in balancer.servers)

    wait_until(have_failed, LIMIT_S, site.node.log, interval_s=0.3)
    assert not any(server.handshakes and server.handshakes.confirmed for server in site.node.snapshot().balancer.servers)
    assert "Removing service" not in site.node.log()
    site.node.stop()


@pytest.mark.full
def test_daemon_without_cap_bpf_forwards_and_reports_that_it_observes_nothing(site: HandshakeSite) -> None:
    site.node.program = ("setpriv", "--bounding-set=-bpf,-sys_admin", *RELEVO)
    site.start(SERVICES[:1])
    _exchange([site.open(SERVICES[0])])
    for output in (site.node.log(), site.node.command("status").stdout, site.node.command("doctor").stdout):
        assert "handshake counters: CAP_BPF" in output


@pytest.mark.full
def test_frozen_counters_are_reported_and_do_not_affect_passive_checks(site: HandshakeSite) -> None:
    site.node.host.set_sysctls({"ipv4/vs/run_estimation": 0})
    site.start(SERVICES[:2])
    site.refuse(SERVICES[:2])
    assert site.node.snapshot().balancer.counters_frozen
    for command in ("status", "doctor"):
        assert "run_estimation is 0" in site.node.command(command).stdout
