"""A daemon with port ranges on the eBPF data plane: reloads and an upgrade under traffic, and commands that name one port."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients import repeating
from tests.support.daemon import LIMIT_S
from tests.support.site import Site, echo
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

VIP, SECOND_VIP = "10.1.0.241", "10.1.0.242"
SERVERS = ("10.2.0.11", "10.2.0.12")
GATEWAY = "10.2.0.1"
PORTS = range(50_000, 50_010)
HEAD = f"""
global_defs {{
    data_plane ebpf
}}
vrrp_instance VI {{
    interface eth0
    virtual_router_id 7
    priority 255
    virtual_ipaddress {{
        {VIP}/32
        {SECOND_VIP}/32
    }}
}}
"""


def port_range(name: str, address: str, ports: str, settings: str = "lb_algo mh") -> str:
    servers = "".join(f"real_server {server} {{\nTCP_CHECK {{\nconnect_port {PORTS[0]}\n}}\n}}\n" for server in SERVERS)
    return (
        f"virtual_server_group {name} {{\n{address} {ports}\n}}\n"
        f"virtual_server group {name} {{\nprotocol TCP\nlb_kind NAT\ndelay_loop 1\n{settings}\n{servers}}}\n"
    )


def greet_and_echo(sock: socket.socket) -> None:
    sock.sendall(sock.getsockname()[0].encode())
    echo(sock)


class PortRangeSite(Site):
    """One node, and servers on each of ``PORTS``."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, nodes=1, subnet="10.1.0.0/24", vip=VIP, forwarding=True)
        (self.node,) = self.nodes
        self.callback(self.node.stop)
        self.connect(self.node.host, "inside", f"{GATEWAY}/24", interface="eth1")
        for address in SERVERS:
            server = self.add_nat_server(address, GATEWAY)
            for port in PORTS:
                self.serve(server, port, greet_and_echo)

    def start(self, services: str) -> None:
        self.node.stop()
        self.node.start_with(HEAD + services)
        self.node.wait_for_state("MASTER")
        # Without another master, the node takes its VIPs after the master-down time, even if the data plane needs longer.
        wait_until(lambda: "ebpf: eth1: " in self.node.log_since_start(), LIMIT_S, "the data plane is attached")

    def ipvsadm(self, *words: str, status: int = 0) -> str:
        """This command takes the run directory only from its environment."""
        argv = ["env", f"RELEVO_RUN_DIR={self.node.run_dir}", *self.node.program, "ipvsadm", *words]
        command = self.node.host.start(argv, stdout=subprocess.PIPE, text=True)
        output, _ = command.communicate(timeout=LIMIT_S)
        assert command.returncode == status, output
        return output

    def reload(self, services: str) -> None:
        self.node.file.write_text(HEAD + services)
        self.node.run("reload")

    def connect_client(self, port: int, address: str = VIP) -> tuple[socket.socket, str]:
        """Open a connection, and return it with the address of its server."""
        client = self.open_connection(port, address)
        return client, client.recv(100).decode()

    def server_of(self, port: int, address: str = VIP) -> str:
        client, server = self.connect_client(port, address)
        client.close()
        return server


@pytest.fixture
def site(namespaces: None, ebpf: None, tmp_path: Path) -> Iterator[PortRangeSite]:
    with PortRangeSite(tmp_path) as created:
        yield created
    assert "Traceback" not in created.logs()


def exchange(clients: list[socket.socket]) -> None:
    for client in clients:
        client.sendall(b"x")
    assert [client.recv(1) for client in clients] == [b"x"] * len(clients)


@contextlib.contextmanager
def connections_survive(site: PortRangeSite, *, opens_new: bool) -> Iterator[None]:
    """Exchange data on 100 connections during the block, and assert that all survive. With ``opens_new``, none is refused."""
    held = [site.connect_client(PORTS[number % len(PORTS)])[0] for number in range(100)]

    def send_traffic() -> None:
        exchange(held)
        assert not opens_new or site.server_of(PORTS[-1]) in SERVERS

    try:
        with repeating(send_traffic):
            yield
        exchange(held)
    finally:
        for client in held:
            client.close()


@pytest.mark.full
def test_reloads_that_add_resize_and_remove_ranges_drop_no_connection(site: PortRangeSite) -> None:
    small, all_ports = port_range("media", VIP, "50000-50009"), port_range("all", SECOND_VIP, "1-65535")
    site.start(small)
    with connections_survive(site, opens_new=True):
        for _ in range(3):
            site.reload(small + all_ports)
            assert len({site.server_of(port, SECOND_VIP) for port in PORTS}) == 1
            site.reload(port_range("media", VIP, "1-65535"))
            with pytest.raises(ConnectionRefusedError):
                site.server_of(PORTS[0], SECOND_VIP)
            site.reload(small)


@pytest.mark.full
def test_separate_ports_gives_each_port_its_own_threshold_and_keeps_connections(site: PortRangeSite) -> None:
    def admits_connections() -> list[bool]:
        """Try two connections to each of two ports, which the two servers of one service cannot all accept."""
        with contextlib.ExitStack() as stack:
            admitted = []
            for port in [*PORTS[:2]] * 2:
                client = stack.enter_context(site.client.socket())
                admitted.append(client.connect_ex((SECOND_VIP, port)) == 0)
            return admitted

    def services(setting: str) -> str:
        limited = port_range("limited", SECOND_VIP, "50000-50009", f"lb_algo rr\n{setting}")
        return port_range("media", VIP, "50000-50009", setting) + limited.replace("TCP_CHECK", "uthreshold 1\nTCP_CHECK")

    site.start(services(""))
    assert admits_connections() == [True, True, False, False]
    with connections_survive(site, opens_new=True):
        site.reload(services("separate_ports"))
        assert site.ipvsadm("-L", "-n").count("TCP") == 2 * len(PORTS)
        site.node.run("connections", "--virtual", "limited", "--drop")
        assert admits_connections() == [True] * 4
        site.reload(services(""))
        assert site.ipvsadm("-L", "-n").count("TCP") == 2


def test_commands_accept_any_port_of_a_range(site: PortRangeSite) -> None:
    site.start(port_range("media", VIP, "10000-65535"))
    client, address = site.connect_client(50_005)
    port, server = f"{VIP}:50005", f"{address}:50005"
    with client:
        status = site.node.run("status").splitlines()
        assert [line.split()[1] for line in status if line.startswith("TCP")] == [f"{VIP}:10000-65535"]
        (service,) = json.loads(site.node.run("status", "-j", port))["balancer"]["services"]
        assert (service["port"], service["first_port"], service["last_port"]) == (50_005, 10_000, 65_535)
        assert f"{VIP}:10000-65535" in site.node.run("explain", port)
        assert server in site.node.run("trace", client.getsockname()[0], port)
        for virtual in (port, "media", f"{VIP}:10000-65535"):
            assert site.node.run("connections", "--virtual", virtual, "--count") == "1\n"
        assert server in site.ipvsadm("-L", "-n", "-t", port)
        assert site.ipvsadm("-L", "-n").count("TCP") == 1
        assert f"-a -t {port} -r {server} -m -w 1\n" in site.ipvsadm("-S", "-n")
        site.ipvsadm("-e", "-t", port, "-r", server, "-m", "-w", "3")
        site.ipvsadm("-D", "-t", port, status=255)
        site.node.run("server", port, server, "maint")
        site.node.wait_for_log("from VS [media]:tcp:10000-65535")


@pytest.mark.full
@pytest.mark.parametrize(
    "settings", ["lb_algo mh", "lb_algo rr\nalpha", "lb_algo rr\nalpha\nwait_for_checks"], ids=["mh", "alpha", "wait"]
)
def test_restart_from_a_service_per_port_keeps_every_connection(site: PortRangeSite, settings: str) -> None:
    def listed_ports() -> list[int]:
        return [service["port"] for service in json.loads(site.node.run("status", "-j"))["balancer"]["services"]]

    def has_two_servers() -> bool:
        return site.ipvsadm("-L", "-n").count("Masq") == 2

    site.start(port_range("media", VIP, "50000-50009", f"separate_ports\n{settings}"))
    wait_until(lambda: site.ipvsadm("-L", "-n").count("Masq") == 2 * len(PORTS), LIMIT_S, "every port has both servers")
    assert listed_ports() == list(PORTS)
    one_service = port_range("media", VIP, "50000-50009", settings)
    with connections_survive(site, opens_new=False):
        site.node.run("stop", "--keep-plane")
        site.start(one_service)
        wait_until(has_two_servers, LIMIT_S, "the range has both servers")
        assert listed_ports() == list(PORTS)
        assert site.node.run("connections", "--state", "ESTABLISHED", "--count") == "100\n"
        site.node.run("stop", "--keep-plane")  # the next daemon adopts the inherited server slots
        site.start(one_service)
        wait_until(has_two_servers, LIMIT_S, "the range has both servers")
    assert site.server_of(PORTS[-1]) in SERVERS


@pytest.mark.full
def test_restart_with_sigterm_from_a_service_per_port_keeps_idle_connections(site: PortRangeSite) -> None:
    """Between the two daemons, no program translates a server's reply, so the client would reset a busy connection."""
    site.start(port_range("media", VIP, "50000-50009", "separate_ports"))
    wait_until(lambda: site.ipvsadm("-L", "-n").count("Masq") == 2 * len(PORTS), LIMIT_S, "every port has both servers")
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(site.connect_client(port)[0]) for port in [*PORTS] * 10]
        site.start(port_range("media", VIP, "50000-50009"))
        exchange(held)
