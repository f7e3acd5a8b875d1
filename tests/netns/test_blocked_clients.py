"""Without ``data_plane``, a client that the node's firewall blocks is never served, and NAT keeps the client's address.

``tests/uml/test_firewalls.py`` runs this on kernels with IPVS, on which ``ebpf`` cannot apply the firewall.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.planes import ebpf, ipvs, registry
from tests.conftest import program
from tests.support.daemon import LIMIT_S, Daemon, count_servers_in_plane
from tests.support.network import FORWARDING, NO_ARP_FOR_LOOPBACK, Network
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]

ALLOWED, BLOCKED, NODE_INSIDE, INNER, OUTER = "10.1.0.50", "10.1.0.66", "10.2.0.1", "10.2.0.11", "10.1.0.21"
VIPS = {"NAT": "10.1.0.9", "DR": "10.1.0.10", "TUN": "10.1.0.11", "FULLNAT": "10.1.0.12"}
SERVERS = {"NAT": INNER, "DR": OUTER, "TUN": OUTER, "FULLNAT": INNER}
INNER_SOURCE = slice(32, 36)
"""The client's address in an IPIP packet."""
BAN = f"iptables-legacy -A INPUT -s {BLOCKED} -j DROP"
RULE_FOR_NFTABLES = f"table ip host {{ chain input {{ type filter hook input priority 0; ip saddr {BLOCKED} drop; }}; }}"


class Site:
    def __init__(self, network: Network, directory: Path) -> None:
        self._network = network
        self.node = network.add_host("node", FORWARDING)
        network.connect(self.node, "outside", "10.1.0.1/24", *(f"{vip}/24" for vip in VIPS.values()))
        network.connect(self.node, "inside", f"{NODE_INSIDE}/24", interface="eth1")
        self._client, inner = network.add_host("client"), network.add_host("inner")
        self._outer = network.add_host("outer", NO_ARP_FOR_LOOPBACK)
        network.connect(self._client, "outside", f"{ALLOWED}/24", f"{BLOCKED}/24")
        network.connect(inner, "inside", f"{INNER}/24")
        network.connect(self._outer, "outside", f"{OUTER}/24")
        inner.ip(f"route add default via {NODE_INSIDE}")
        self._outer.ip(f"address add {VIPS['DR']} dev lo")
        self._listeners = {}
        for address, host in ((INNER, inner), (OUTER, self._outer)):
            with host.inside():
                self._listeners[address] = network.enter_context(socket.create_server(("", 80)))
            self._listeners[address].settimeout(LIMIT_S)
        self.daemon = Daemon(self.node, directory)

    def add_tunnel(self) -> None:
        try:
            self._outer.ip(f"link add tunnel up type ipip local {OUTER}", f"address add {VIPS['TUN']} dev tunnel")
        except AssertionError:
            pytest.skip("this kernel has no IPIP tunnels")

    def write(self, methods: list[str], settings: str = "") -> None:
        services = (
            f"virtual_server {VIPS[each]} 80 {{\nprotocol TCP\nlb_kind {each}\nreal_server {SERVERS[each]} 80 {{\n}}\n}}\n"
            for each in methods
        )
        self.daemon.file.write_text(f"global_defs {{\n{settings}\n}}\n{''.join(services)}")

    def start(self, methods: list[str]) -> None:
        def is_ready() -> bool:
            assert self.daemon.is_running, self.daemon.log()
            return count_servers_in_plane(self.daemon.run_dir) == len(methods)

        self.write(methods)
        self.daemon.start()
        wait_until(is_ready, LIMIT_S, self.daemon.log, interval_s=0.2)

    def assert_only_allowed_client_is_served(self, method: str) -> None:
        """The blocked client connects first, so the server would accept it first."""
        blocked, allowed = self._socket(BLOCKED), self._socket(ALLOWED)
        blocked.setblocking(False)
        blocked.connect_ex((VIPS[method], 80))
        allowed.settimeout(LIMIT_S)
        allowed.connect((VIPS[method], 80))
        connection, (source, _) = self._listeners[SERVERS[method]].accept()
        self._network.enter_context(connection).sendall(b"x")
        with pytest.raises(OSError, match="not connected"):
            blocked.getpeername()
        assert allowed.recv(1) == b"x"
        assert source == (NODE_INSIDE if method == "FULLNAT" else ALLOWED)

    def assert_only_allowed_client_is_encapsulated(self) -> None:
        """Read the tunnel's packets from a raw socket, which needs no IPIP module. The blocked client's SYN would be first."""
        with self._outer.inside():
            tunnel = self._network.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IPIP))
        tunnel.settimeout(LIMIT_S)
        for client in map(self._socket, (BLOCKED, ALLOWED)):
            client.setblocking(False)
            client.connect_ex((VIPS["TUN"], 80))
        assert socket.inet_ntoa(tunnel.recv(99)[INNER_SOURCE]) == ALLOWED

    def block_client(self) -> None:
        try:
            self.node.run(program("nft"), RULE_FOR_NFTABLES)
        except AssertionError:  # user-mode Linux has only legacy iptables
            self.node.shell(BAN)

    def assert_refused(self, methods: list[str], *texts: str) -> None:
        self.write(methods)
        self.daemon.start()
        assert self.daemon.process.wait(LIMIT_S) == 1
        assert all(text in self.daemon.log() for text in texts), self.daemon.log()

    def _socket(self, address: str) -> socket.socket:
        sock = self._network.enter_context(self._client.socket())
        sock.bind((address, 0))
        return sock


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    if reason := ebpf.unavailable_reason():
        pytest.skip(reason)
    program("iptables-legacy")
    with Network() as network:
        yield Site(network, tmp_path)


@pytest.fixture
def old_kernel() -> None:
    if ipvs.unavailable_reason() or not registry.no_firewall_reason("ebpf"):
        pytest.skip("this needs a kernel with IPVS on which ebpf cannot apply the firewall")


@pytest.mark.parametrize(
    "methods", ["NAT+DR+FULLNAT", *(pytest.param(method, marks=pytest.mark.full) for method in ("NAT+DR+TUN+FULLNAT", *VIPS))]
)
def test_blocked_client_is_never_served(site: Site, methods: str) -> None:
    if "TUN" in methods:
        site.add_tunnel()
    site.block_client()
    site.start(methods.split("+"))
    for method in methods.split("+"):
        site.assert_only_allowed_client_is_served(method)


@pytest.mark.full
def test_blocked_client_is_never_sent_into_a_tunnel(site: Site) -> None:
    site.block_client()
    site.start(["TUN"])
    site.assert_only_allowed_client_is_encapsulated()


@pytest.mark.full
@pytest.mark.usefixtures("old_kernel")
def test_old_kernel_without_forwarding_uses_the_proxy_only_for_fullnat(site: Site) -> None:
    site.node.set_sysctls({"ipv4/ip_forward": 0})
    site.node.shell(BAN)
    site.assert_refused(["NAT", "FULLNAT"], "net.ipv4.ip_forward is 0", "data_plane ebpf")
    site.start(["FULLNAT"])
    site.assert_only_allowed_client_is_served("FULLNAT")


@pytest.mark.full
@pytest.mark.usefixtures("old_kernel")
def test_old_kernel_does_not_expose_nat_clients_to_the_masquerading_of_the_host(site: Site) -> None:
    site.node.shell(f"{BAN} && iptables-legacy -t nat -A POSTROUTING -o eth1 -j MASQUERADE")
    site.assert_refused(["NAT", "FULLNAT"], "chain POSTROUTING")


@pytest.mark.full
@pytest.mark.usefixtures("old_kernel")
def test_old_kernel_reports_a_later_rule_until_a_restart_applies_it(site: Site) -> None:
    site.start(["FULLNAT"])
    site.node.shell(BAN)
    wait_until(lambda: "bypasses its rules" in site.daemon.log(), LIMIT_S, site.daemon.log)
    assert site.daemon.command("status").returncode
    reloaded = site.daemon.command("reload")
    assert (reloaded.returncode, "its next start selects ipvs" in reloaded.stdout + reloaded.stderr) == (0, True)
    site.daemon.stop()
    site.start(["FULLNAT"])
    site.assert_only_allowed_client_is_served("FULLNAT")
