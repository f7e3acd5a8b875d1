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
from relevo.planes import ipvs, registry
from relevo.planes.ebpf.attach import filter_priorities
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.table import command_of
from relevo.wire.firewall import nftables
from tests.netns.conftest import require_plane
from tests.support.daemon import LIMIT_S
from tests.support.site import Node, Site
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]

VIP, SERVER = "192.0.2.1", "10.0.0.2"
FOREIGN: Final = ServiceKey(Protocol.TCP, Endpoint("192.0.2.99", 80))
FIRST_PORT: Final = 40_000
"""An ephemeral port, which the data planes reserve in a sysctl."""
ALL_SIX: Final = ("ipvs", "ebpf", "proxy", "ipvs", "proxy", "ebpf", "ipvs")
SYSCTLS: Final = ("ipv4/vs/*", "ipv[46]/conf/lo/*", "ipv4/ip_local_*", "ipv4/tcp_tw_reuse", "ipv4/igmp_link_*")
SETTINGS: Final = "disable_local_igmp\nlvs_timeouts tcp 77\nlvs_sysctls {\nsloppy_tcp 1\n}"


class PlaneChangeSite(Site):
    """Each start has a new real server for port 80, and a further service that no other start has."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, nodes=1, vip=VIP, forwarding=True)
        (self.node,) = self.nodes
        self.node.host.set_sysctls({"ipv4/conf/lo/rp_filter": 1, "ipv4/conf/lo/forwarding": 0})
        self.connect(self.node.host, "inside", "10.0.0.1/24", interface="eth1")
        self._server = self.add_nat_server(SERVER, "10.0.0.1")
        self.settings = f"{SETTINGS}\nlvs_sync_daemon eth1 id 7"
        self._port = FIRST_PORT
        if not ipvs.unavailable_reason():
            with self.node.host.inside(), contextlib.closing(KernelIpvs()) as kernel:
                kernel.netlink.request(*command_of(AddService(ServiceEntry(key=FOREIGN, scheduler="rr"))))
        self.original = self.kernel_state()

    def launch(self, plane: str) -> None:
        self._port += 1
        self.serve(self._server, self._port, _greet)
        services = (
            f"virtual_server {VIP} {port} {{\nprotocol TCP\nlb_kind {kind}\nreal_server {SERVER} {self._port} {{\n}}\n}}\n"
            for port, kind in ((80, "NAT"), (self._port, "FULLNAT"))
        )
        self.node.file.write_text(f"global_defs {{\ndata_plane {plane}\n{self.settings}\n}}\n{''.join(services)}")
        self.node.start()

    def start(self, plane: str) -> None:
        self.launch(plane)
        self.node.wait_for_servers(2)
        assert [self.request(80), self.request(self._port)] == [str(self._port)] * 2, self.node.log()
        for port in range(FIRST_PORT, self._port):
            assert self.request(port) == "refused", self.node.log()

    def end(self, way: str) -> None:
        if way == "SIGKILL":
            self.node.kill()
        elif way == "SIGTERM":
            self.node.stop()
        else:
            self.node.run(*way.split())

    def assert_restored(self) -> None:
        assert self.kernel_state() == self.original, self.node.log()
        wait_until(lambda: self.request(80) == "refused", LIMIT_S, "the kernel has released the unpinned links")

    def request(self, port: int) -> str:
        """Return the server's greeting. The connection stays open, so that a stop has something to keep."""
        try:
            return self.open_connection(port).recv(10).decode()
        except ConnectionError:
            return "refused"

    def kernel_state(self) -> dict[str, object]:
        state: dict[str, object] = {"pins": registry.pin_directory(self.node.run_dir).exists()}
        with self.node.host.inside():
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


def _greet(sock: socket.socket) -> None:
    """Send the server's port, and keep the connection open."""
    sock.sendall(str(sock.getsockname()[1]).encode())
    sock.recv(1)


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[PlaneChangeSite]:
    require_plane("ebpf")
    if "ipvs" in request.node.name:
        require_plane("ipvs")
    with PlaneChangeSite(tmp_path) as created:
        yield created


@pytest.mark.full
@pytest.mark.parametrize("way", ["stop", "SIGTERM", "stop --keep-plane", "SIGKILL"])
def test_all_six_changes_between_ipvs_ebpf_and_proxy(site: PlaneChangeSite, way: str) -> None:
    if way == "SIGTERM":  # only without connection sync does ipvs leave a service for the restart
        site.settings = SETTINGS
    for plane in ALL_SIX:
        site.start(plane)
        site.end(way)
        if way == "stop":
            site.assert_restored()
    site.node.command("stop")
    site.assert_restored()


@pytest.mark.parametrize(
    ("first", "way", "second"),
    [
        ("ebpf", "stop --keep-plane", "proxy"),
        ("ipvs", "SIGKILL", "proxy"),
        *(pytest.param(plane, "SIGKILL", plane, marks=pytest.mark.full) for plane in ("ipvs", "ebpf", "proxy")),
    ],
)
def test_next_daemon_restores_the_original_state(site: PlaneChangeSite, first: str, way: str, second: str) -> None:
    site.start(first)
    site.end(way)
    assert site.kernel_state() != site.original
    site.start(second)
    site.end("stop")
    site.assert_restored()


@pytest.mark.full
@pytest.mark.parametrize(("first", "second"), [("ebpf", "proxy"), ("ebpf", "ipvs"), ("ipvs", "ebpf")])
def test_kill_during_a_change_is_repaired_by_the_next_start(site: PlaneChangeSite, first: str, second: str) -> None:
    site.start(first)
    for line, following in (("Starting Relevo", first), (f"data plane: {second}", first), (f"Removed the {first}", second)):
        site.end("SIGKILL")
        site.node.log_file.unlink()
        site.launch(second)
        wait_until(lambda line=line: line in site.node.log(), LIMIT_S, site.node.log, interval_s=0.002)
        site.end("SIGKILL")
        site.start(following)
    site.end("stop")
    site.assert_restored()


@pytest.mark.full
@pytest.mark.parametrize("plane", ["ebpf", "ipvs"])
def test_stop_removes_the_data_plane_of_a_hung_balancer(site: PlaneChangeSite, plane: str) -> None:
    site.start(plane)
    (balancer,) = (worker.pid for worker in site.node.snapshot().workers if worker.role == "balancer")
    os.kill(balancer, signal.SIGSTOP)
    site.end("stop")
    site.assert_restored()


@pytest.mark.full
@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_stop_removes_programs_whose_pins_another_mount_hides(site: PlaneChangeSite, is_rebuilt: bool) -> None:
    site.start("ebpf")
    site.node.host.run("mount", "-t", "bpf", "bpf", "/sys/fs/bpf")  # ``Daemon`` has given this process its own mount namespace
    try:
        if is_rebuilt:
            links = registry.pin_directory(site.node.run_dir) / "links"
            wait_until(lambda: any(links.glob("*")), LIMIT_S, site.node.log)
            assert site.request(80) != "refused"
        site.end("stop")
        site.assert_restored()
    finally:
        site.node.host.run("umount", "--lazy", "/sys/fs/bpf")


@pytest.mark.full
def test_daemon_with_another_run_directory_leaves_ipvs_alone(site: PlaneChangeSite, tmp_path: Path) -> None:
    site.start("ipvs")
    state = site.kernel_state()
    other = Node(site.node.host, tmp_path / "other", VIP, VIP)
    service = f"virtual_server {VIP} 81 {{\nprotocol TCP\nlb_kind FULLNAT\nreal_server {SERVER} 81 {{\n}}\n}}\n"
    for plane in ("ipvs", "proxy"):
        other.file.write_text(f"global_defs {{\ndata_plane {plane}\n}}\n{service}")
        other.start()
        other.wait_for_servers(1)
        other.kill()
    other.run("stop")
    assert site.kernel_state() == state


@pytest.mark.full
def test_protection_that_a_reload_adds_on_ipvs_is_a_problem(site: PlaneChangeSite) -> None:
    site.start("ipvs")
    text = site.node.file.read_text().replace("data_plane ipvs", "").replace("FULLNAT", "NAT\nsrc_conn_cur 9")
    site.node.file.write_text(text)
    site.node.run("reload")
    assert "src_conn_cur is not in effect" in site.node.command("status").stdout
