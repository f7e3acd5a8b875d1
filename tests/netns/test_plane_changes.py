"""A node serves its clients after any change of its data plane, and leaves the kernel as it found it.

``tests/uml/test_plane_changes.py`` runs the tests that need IPVS.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from relevo.firewall.iptables import LegacyIptables
from relevo.host.network.netlink import NETFILTER, dump_or_empty
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddService, ServiceEntry
from relevo.planes import ebpf, ipvs, registry
from relevo.planes.ebpf.attach import filter_priorities
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.table import command_of
from relevo.wire.firewall import nftables
from tests.support.clients import repeating
from tests.support.daemon import LIMIT_S, Daemon, count_servers_in_plane
from tests.support.network import FORWARDING, Network
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]

VIP, SERVER = "192.0.2.80", "10.0.0.2"
FOREIGN: Final = ServiceKey(Protocol.TCP, Endpoint("192.0.2.99", 80))
FIRST_PORT: Final = 40_000
"""An ephemeral port, which the data planes reserve in a sysctl."""
ALL_SIX: Final = ("ipvs", "ebpf", "proxy", "ipvs", "proxy", "ebpf", "ipvs")
SYSCTLS: Final = ("ipv4/vs/*", "ipv[46]/conf/lo/*", "ipv4/ip_local_*", "ipv4/tcp_tw_reuse", "ipv4/igmp_link_*")
SETTINGS: Final = "disable_local_igmp\nlvs_timeouts tcp 77\nlvs_sysctls {\nsloppy_tcp 1\n}"


class Site:
    """Each start has a new real server for port 80, and a further service that no other start has."""

    def __init__(self, network: Network, directory: Path) -> None:
        self._network = network
        self.node = network.add_host("node", FORWARDING | {"ipv4/conf/lo/rp_filter": 1, "ipv4/conf/lo/forwarding": 0})
        self._client, self._server = network.add_host("client"), network.add_host("server")
        self.node.add_veth("outside", self._client, "eth0")
        self.node.add_veth("inside", self._server, "eth0")
        self.node.ip(f"address add {VIP}/24 dev outside", "address add 10.0.0.1/24 dev inside")
        self._client.ip("address add 192.0.2.2/24 dev eth0")
        self._server.ip(f"address add {SERVER}/24 dev eth0", "route add default via 10.0.0.1")
        self.daemon = Daemon(self.node, directory)
        self.settings = f"{SETTINGS}\nlvs_sync_daemon inside id 7"
        self._port = FIRST_PORT
        if not ipvs.unavailable_reason():
            with self.node.inside(), contextlib.closing(KernelIpvs()) as kernel:
                kernel.netlink.request(*command_of(AddService(ServiceEntry(key=FOREIGN, scheduler="rr"))))
        self.original = self.kernel_state()

    def launch(self, plane: str) -> None:
        self._port += 1
        self._listen(self._port)
        services = (
            f"virtual_server {VIP} {port} {{\nprotocol TCP\nlb_kind {kind}\nreal_server {SERVER} {self._port} {{\n}}\n}}\n"
            for port, kind in ((80, "NAT"), (self._port, "FULLNAT"))
        )
        self.daemon.file.write_text(f"global_defs {{\ndata_plane {plane}\n{self.settings}\n}}\n{''.join(services)}")
        self.daemon.start()

    def start(self, plane: str) -> None:
        self.launch(plane)
        wait_until(lambda: count_servers_in_plane(self.daemon.run_dir) == 2, LIMIT_S, self.daemon.log, interval_s=0.2)
        assert [self.request(80), self.request(self._port)] == [str(self._port)] * 2, self.daemon.log()
        for port in range(FIRST_PORT, self._port):
            assert self.request(port) == "refused", self.daemon.log()

    def end(self, way: str) -> None:
        if way == "SIGKILL":
            self.daemon.kill()
        elif way == "SIGTERM":
            self.daemon.stop()
        else:
            result = self.daemon.command(*way.split())
            assert result.returncode == 0, result.stderr

    def assert_restored(self) -> None:
        assert self.kernel_state() == self.original, self.daemon.log()
        wait_until(lambda: self.request(80) == "refused", LIMIT_S, "the kernel has released the unpinned links")

    def request(self, port: int) -> str:
        """Return the server's greeting. The connection stays open, so that a stop has something to keep."""
        sock = self._network.enter_context(self._client.socket())
        sock.settimeout(LIMIT_S)
        try:
            sock.connect((VIP, port))
            return sock.recv(10).decode()
        except ConnectionError:
            return "refused"

    def _listen(self, port: int) -> None:
        with self._server.inside():
            listener = self._network.enter_context(socket.create_server((SERVER, port)))
        listener.settimeout(0.2)

        def respond() -> None:
            with contextlib.suppress(TimeoutError):
                connection = self._network.enter_context(listener.accept()[0])
                connection.sendall(str(port).encode())

        self._network.enter_context(repeating(respond))

    def kernel_state(self) -> dict[str, object]:
        state: dict[str, object] = {"pins": registry.pin_directory(self.daemon.run_dir).exists()}
        with self.node.inside():
            for file in (file for pattern in SYSCTLS for file in Path("/proc/sys/net").glob(pattern)):
                with contextlib.suppress(OSError):  # stable_secret is unreadable until it is set
                    state[str(file)] = file.read_text()
            state |= {name: filter_priorities(index) for index, name in socket.if_nameindex()}
            state["nftables"] = list(map(nftables.describe_chain, dump_or_empty(NETFILTER, nftables.list_chains)))
            with contextlib.closing(LegacyIptables()) as legacy:
                state["iptables"] = legacy.hooks_in_use("nat")
            if not ipvs.unavailable_reason():
                with contextlib.closing(KernelIpvs()) as kernel:
                    state["ipvs"] = [service.identity for service in kernel.services()], kernel.daemons(), kernel.timeouts()
        return state


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    if reason := ebpf.unavailable_reason():
        pytest.skip(reason)
    if "ipvs" in request.node.name and ipvs.unavailable_reason():
        pytest.skip("this kernel has no IPVS")
    with Network() as network:
        yield Site(network, tmp_path)


@pytest.mark.full
@pytest.mark.parametrize("way", ["stop", "SIGTERM", "stop --keep-plane", "SIGKILL"])
def test_all_six_changes_between_ipvs_ebpf_and_proxy(site: Site, way: str) -> None:
    if way == "SIGTERM":  # only without connection sync does ipvs leave a service for the restart
        site.settings = SETTINGS
    for plane in ALL_SIX:
        site.start(plane)
        site.end(way)
        if way == "stop":
            site.assert_restored()
    site.daemon.command("stop")
    site.assert_restored()


@pytest.mark.parametrize(
    ("first", "way", "second"),
    [
        ("ebpf", "stop --keep-plane", "proxy"),
        ("ipvs", "SIGKILL", "proxy"),
        *(pytest.param(plane, "SIGKILL", plane, marks=pytest.mark.full) for plane in ("ipvs", "ebpf", "proxy")),
    ],
)
def test_next_daemon_restores_the_original_state(site: Site, first: str, way: str, second: str) -> None:
    site.start(first)
    site.end(way)
    assert site.kernel_state() != site.original
    site.start(second)
    site.end("stop")
    site.assert_restored()


@pytest.mark.full
@pytest.mark.parametrize(("first", "second"), [("ebpf", "proxy"), ("ebpf", "ipvs"), ("ipvs", "ebpf")])
def test_kill_during_a_change_is_repaired_by_the_next_start(site: Site, first: str, second: str) -> None:
    site.start(first)
    for line, following in (("Starting Relevo", first), (f"data plane: {second}", first), (f"Removed the {first}", second)):
        site.end("SIGKILL")
        site.daemon.log_file.unlink()
        site.launch(second)
        wait_until(lambda line=line: line in site.daemon.log(), LIMIT_S, site.daemon.log, interval_s=0.002)
        site.end("SIGKILL")
        site.start(following)
    site.end("stop")
    site.assert_restored()


@pytest.mark.full
@pytest.mark.parametrize("plane", ["ebpf", "ipvs"])
def test_stop_removes_the_data_plane_of_a_hung_balancer(site: Site, plane: str) -> None:
    site.start(plane)
    (balancer,) = (worker.pid for worker in site.daemon.snapshot().workers if worker.role == "balancer")
    os.kill(balancer, signal.SIGSTOP)
    site.end("stop")
    site.assert_restored()


@pytest.mark.full
@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_stop_removes_programs_whose_pins_another_mount_hides(site: Site, is_rebuilt: bool) -> None:
    site.start("ebpf")
    site.node.run("mount", "-t", "bpf", "bpf", "/sys/fs/bpf")  # ``Daemon`` has given this process its own mount namespace
    try:
        if is_rebuilt:
            links = registry.pin_directory(site.daemon.run_dir) / "links"
            wait_until(lambda: any(links.glob("*")), LIMIT_S, site.daemon.log)
            assert site.request(80) != "refused"
        site.end("stop")
        site.assert_restored()
    finally:
        site.node.run("umount", "--lazy", "/sys/fs/bpf")


@pytest.mark.full
def test_daemon_with_another_run_directory_leaves_ipvs_alone(site: Site, tmp_path: Path) -> None:
    site.start("ipvs")
    state = site.kernel_state()
    other = Daemon(site.node, tmp_path / "other")
    service = f"virtual_server {VIP} 81 {{\nprotocol TCP\nlb_kind FULLNAT\nreal_server {SERVER} 81 {{\n}}\n}}\n"
    for plane in ("ipvs", "proxy"):
        other.file.write_text(f"global_defs {{\ndata_plane {plane}\n}}\n{service}")
        other.start()
        wait_until(lambda: count_servers_in_plane(other.run_dir), LIMIT_S, other.log, interval_s=0.2)
        other.kill()
    assert other.command("stop").returncode == 0
    assert site.kernel_state() == state


@pytest.mark.full
def test_protection_that_a_reload_adds_on_ipvs_is_a_problem(site: Site) -> None:
    site.start("ipvs")
    text = site.daemon.file.read_text().replace("data_plane ipvs", "").replace("FULLNAT", "NAT\nsrc_conn_cur 9")
    site.daemon.file.write_text(text)
    result = site.daemon.command("reload")
    assert result.returncode == 0, result.stderr
    assert "src_conn_cur is not in effect" in site.daemon.command("status").stdout
