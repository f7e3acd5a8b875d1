"""A daemon with port ranges on the eBPF data plane: reloads and an upgrade under traffic, and commands that name one port."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import relevo
from relevo.model import Endpoint
from relevo.planes.ebpf.loader.pins import remove_pins
from relevo.planes.registry import pin_directory
from tests.ebpf.rig import DirectorNetwork, Servers
from tests.netns.conftest import daemon_command
from tests.support.clients import repeating
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SOURCE = Path(relevo.__file__).parents[1]
VIP, SECOND_VIP = "10.1.0.241", "10.1.0.242"
SERVERS = {"A": "10.2.0.11", "B": "10.2.0.12"}
PORTS = range(50_000, 50_010)
TIMEOUT_S = 60.0
HEAD = f"""
global_defs {{
    data_plane ebpf
}}
vrrp_instance VI {{
    interface outside
    virtual_router_id 7
    priority 255
    virtual_ipaddress {{
        {VIP}/32
        {SECOND_VIP}/32
    }}
}}
"""


def port_range(name: str, address: str, ports: str, settings: str = "lb_algo mh") -> str:
    servers = "".join(f"real_server {server} {{\nTCP_CHECK {{\nconnect_port {PORTS[0]}\n}}\n}}\n" for server in SERVERS.values())
    return (
        f"virtual_server_group {name} {{\n{address} {ports}\n}}\n"
        f"virtual_server group {name} {{\nprotocol TCP\nlb_kind NAT\ndelay_loop 1\n{settings}\n{servers}}}\n"
    )


class Node:
    """The director of a test network, with servers on each of ``PORTS``."""

    def __init__(self, directory: Path, network: DirectorNetwork) -> None:
        self._directory, self.network = directory, network
        self._process: subprocess.Popen[bytes] | None = None
        self.run_dir, self.file, self.log = directory / "run", directory / "conf", directory / "log"

    def start(self, source: Path = SOURCE) -> None:
        self.stop()
        with self.network.inside("director"), self.log.open("w") as log:
            self._process = subprocess.Popen(daemon_command(self._directory), cwd=source, stdout=log, stderr=log)
        wait_until(lambda: "Entering MASTER" in self.log.read_text(), TIMEOUT_S, "the node is master")
        # Without another master, the node takes its VIPs after the master-down time, even if the data plane needs longer.
        wait_until(lambda: "ebpf: inside: " in self.log.read_text(), TIMEOUT_S, "the data plane is attached")

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(TIMEOUT_S)

    def run(self, *words: str, status: int = 0) -> str:
        """Run a command of this release, and return its standard output."""
        environment = os.environ | {"RELEVO_RUN_DIR": str(self.run_dir)}
        with self.network.inside("director"):
            done = subprocess.run(
                [sys.executable, "-m", "relevo", *words],
                capture_output=True,
                text=True,
                env=environment,
                timeout=TIMEOUT_S,
                check=False,
            )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def reload(self, services: str) -> None:
        self.file.write_text(HEAD + services)
        self.run("reload")

    def connect(self, port: int, address: str = VIP) -> tuple[socket.socket, str]:
        """Open a connection, and return it with the name of its server."""
        client = self.network.socket("client")
        client.settimeout(TIMEOUT_S)
        try:
            client.connect((address, port))
            return client, client.recv(100).decode()[:1]
        except OSError:
            client.close()
            raise

    def server_of(self, port: int, address: str = VIP) -> str:
        client, name = self.connect(port, address)
        client.close()
        return name


@pytest.fixture
def node(ebpf: None, tmp_path: Path) -> Iterator[Node]:
    with contextlib.closing(DirectorNetwork()) as network, contextlib.closing(Servers(network, addresses={})) as servers:
        for name, address in SERVERS.items():
            for port in PORTS:
                servers.serve(name, Endpoint(address, port))
        director = Node(tmp_path, network)
        yield director
        director.stop()
        remove_pins(pin_directory(director.run_dir))
        assert "Traceback" not in director.log.read_text()


def exchange(clients: list[socket.socket]) -> None:
    for client in clients:
        client.sendall(b"x")
    assert [client.recv(1) for client in clients] == [b"x"] * len(clients)


@contextlib.contextmanager
def connections_survive(node: Node, *, opens_new: bool) -> Iterator[None]:
    """Exchange data on 100 connections during the block, and assert that all survive. With ``opens_new``, none is refused."""
    held = [node.connect(PORTS[number % len(PORTS)])[0] for number in range(100)]

    def send_traffic() -> None:
        exchange(held)
        assert not opens_new or node.server_of(PORTS[-1]) in SERVERS

    try:
        with repeating(send_traffic):
            yield
        exchange(held)
    finally:
        for client in held:
            client.close()


@pytest.mark.full
def test_reloads_that_add_resize_and_remove_ranges_drop_no_connection(node: Node) -> None:
    small, all_ports = port_range("media", VIP, "50000-50009"), port_range("all", SECOND_VIP, "1-65535")
    node.file.write_text(HEAD + small)
    node.start()
    with connections_survive(node, opens_new=True):
        for _ in range(3):
            node.reload(small + all_ports)
            assert len({node.server_of(port, SECOND_VIP) for port in PORTS}) == 1
            node.reload(port_range("media", VIP, "1-65535"))
            with pytest.raises(ConnectionRefusedError):
                node.server_of(PORTS[0], SECOND_VIP)
            node.reload(small)


@pytest.mark.full
def test_separate_ports_gives_each_port_its_own_threshold_and_keeps_connections(node: Node) -> None:
    def admits_connections() -> list[bool]:
        """Try two connections to each of two ports, which the two servers of one service cannot all accept."""
        with contextlib.ExitStack() as stack:
            admitted = []
            for port in [*PORTS[:2]] * 2:
                client = stack.enter_context(node.network.socket("client"))
                admitted.append(client.connect_ex((SECOND_VIP, port)) == 0)
            return admitted

    def services(setting: str) -> str:
        limited = port_range("limited", SECOND_VIP, "50000-50009", f"lb_algo rr\n{setting}")
        return port_range("media", VIP, "50000-50009", setting) + limited.replace("TCP_CHECK", "uthreshold 1\nTCP_CHECK")

    node.file.write_text(HEAD + services(""))
    node.start()
    assert admits_connections() == [True, True, False, False]
    with connections_survive(node, opens_new=True):
        node.reload(services("separate_ports"))
        assert node.run("ipvsadm", "-L", "-n").count("TCP") == 2 * len(PORTS)
        node.run("connections", "--virtual", "limited", "--drop")
        assert admits_connections() == [True] * 4
        node.reload(services(""))
        assert node.run("ipvsadm", "-L", "-n").count("TCP") == 2


def test_commands_accept_any_port_of_a_range(node: Node) -> None:
    node.file.write_text(HEAD + port_range("media", VIP, "10000-65535"))
    node.start()
    client, name = node.connect(50_005)
    port, server = f"{VIP}:50005", f"{SERVERS[name]}:50005"
    with client:
        assert [line.split()[1] for line in node.run("status").splitlines() if line.startswith("TCP")] == [f"{VIP}:10000-65535"]
        (service,) = json.loads(node.run("status", "-j", port))["balancer"]["services"]
        assert (service["port"], service["first_port"], service["last_port"]) == (50_005, 10_000, 65_535)
        assert f"{VIP}:10000-65535" in node.run("explain", port)
        assert server in node.run("trace", "10.1.0.2", port)
        for virtual in (port, "media", f"{VIP}:10000-65535"):
            assert node.run("connections", "--virtual", virtual, "--count") == "1\n"
        assert server in node.run("ipvsadm", "-L", "-n", "-t", port)
        assert node.run("ipvsadm", "-L", "-n").count("TCP") == 1
        assert f"-a -t {port} -r {server} -m -w 1\n" in node.run("ipvsadm", "-S", "-n")
        node.run("ipvsadm", "-e", "-t", port, "-r", server, "-m", "-w", "3")
        node.run("ipvsadm", "-D", "-t", port, status=255)
        node.run("server", port, server, "maint")
        wait_until(lambda: "from VS [media]:tcp:10000-65535" in node.log.read_text(), TIMEOUT_S, "the log names the range")


@pytest.mark.full
@pytest.mark.parametrize(
    "settings", ["lb_algo mh", "lb_algo rr\nalpha", "lb_algo rr\nalpha\nwait_for_checks"], ids=["mh", "alpha", "wait"]
)
def test_restart_from_a_service_per_port_keeps_every_connection(node: Node, settings: str) -> None:
    def listed_ports() -> list[int]:
        return [service["port"] for service in json.loads(node.run("status", "-j"))["balancer"]["services"]]

    def has_two_servers() -> bool:
        return node.run("ipvsadm", "-L", "-n").count("Masq") == 2

    node.file.write_text(HEAD + port_range("media", VIP, "50000-50009", f"separate_ports\n{settings}"))
    node.start()
    wait_until(lambda: node.run("ipvsadm", "-L", "-n").count("Masq") == 2 * len(PORTS), TIMEOUT_S, "every port has both servers")
    assert listed_ports() == list(PORTS)
    node.file.write_text(HEAD + port_range("media", VIP, "50000-50009", settings))
    with connections_survive(node, opens_new=False):
        node.run("stop", "--keep-plane")
        node.start()
        wait_until(has_two_servers, TIMEOUT_S, "the range has both servers")
        assert listed_ports() == list(PORTS)
        assert node.run("connections", "--state", "ESTABLISHED", "--count") == "100\n"
        node.run("stop", "--keep-plane")  # the next daemon adopts the inherited server slots
        node.start()
        wait_until(has_two_servers, TIMEOUT_S, "the range has both servers")
    assert node.server_of(PORTS[-1]) in SERVERS


@pytest.mark.full
def test_restart_with_sigterm_from_a_service_per_port_keeps_idle_connections(node: Node) -> None:
    """Between the two daemons, no program translates a server's reply, so the client would reset a busy connection."""
    node.file.write_text(HEAD + port_range("media", VIP, "50000-50009", "separate_ports"))
    node.start()
    wait_until(lambda: node.run("ipvsadm", "-L", "-n").count("Masq") == 2 * len(PORTS), TIMEOUT_S, "every port has both servers")
    node.file.write_text(HEAD + port_range("media", VIP, "50000-50009"))
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(node.connect(port)[0]) for port in [*PORTS] * 10]
        node.stop()
        node.start()
        exchange(held)
