"""Without ``data_plane``, a client that the node's firewall blocks is never served, and NAT keeps the client's address.

``tests/uml/test_firewalls.py`` runs this on kernels with IPVS, on which ``ebpf`` cannot apply the firewall.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.planes import ipvs, registry
from tests.conftest import program
from tests.support.daemon import LIMIT_S
from tests.support.site import Site

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]

ALLOWED, BLOCKED, NODE_INSIDE, INNER, OUTER = "10.1.0.50", "10.1.0.66", "10.2.0.1", "10.2.0.11", "10.1.0.21"
VIPS = {"NAT": "10.1.0.9", "DR": "10.1.0.10", "TUN": "10.1.0.11", "FULLNAT": "10.1.0.12"}
SERVERS = {"NAT": INNER, "DR": OUTER, "TUN": OUTER, "FULLNAT": INNER}
INNER_SOURCE = slice(32, 36)
"""The client's address in an IPIP packet."""
BAN = f"iptables-legacy -A INPUT -s {BLOCKED} -j DROP"
RULE_FOR_NFTABLES = f"table ip host {{ chain input {{ type filter hook input priority 0; ip saddr {BLOCKED} drop; }}; }}"


class FirewalledSite(Site):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, nodes=1, subnet="10.1.0.0/24", vip=VIPS["DR"], forwarding=True)
        (self.node,) = self.nodes
        self.node.host.ip(*(f"address add {vip}/24 dev eth0" for vip in VIPS.values()))
        self.connect(self.node.host, "inside", f"{NODE_INSIDE}/24", interface="eth1")
        self.client.ip(f"address add {BLOCKED}/24 dev eth0")
        self._outer = self.add_server(21)
        self._listeners = {INNER: self.listen(self.add_nat_server(INNER, NODE_INSIDE), 80), OUTER: self.listen(self._outer, 80)}

    def add_tunnel(self) -> None:
        try:
            self._outer.ip(f"link add tunnel up type ipip local {OUTER}", f"address add {VIPS['TUN']} dev tunnel")
        except AssertionError:
            pytest.skip("this kernel has no IPIP tunnels")

    def launch(self, methods: list[str]) -> None:
        services = (
            f"virtual_server {VIPS[each]} 80 {{\nprotocol TCP\nlb_kind {each}\nreal_server {SERVERS[each]} 80 {{\n}}\n}}\n"
            for each in methods
        )
        self.node.start_with("".join(services))

    def start(self, methods: list[str]) -> None:
        self.launch(methods)
        self.node.wait_for_servers(len(methods))

    def assert_only_allowed_client_is_served(self, method: str) -> None:
        """The blocked client connects first, so the server would accept it first."""
        blocked, allowed = self._socket(BLOCKED), self._socket(ALLOWED)
        blocked.setblocking(False)
        blocked.connect_ex((VIPS[method], 80))
        allowed.settimeout(LIMIT_S)
        allowed.connect((VIPS[method], 80))
        connection, (source, _) = self._listeners[SERVERS[method]].accept()
        self.enter_context(connection).sendall(b"x")
        with pytest.raises(OSError, match="not connected"):
            blocked.getpeername()
        assert allowed.recv(1) == b"x"
        assert source == (NODE_INSIDE if method == "FULLNAT" else ALLOWED)

    def assert_only_allowed_client_is_encapsulated(self) -> None:
        """Read the tunnel's packets from a raw socket, which needs no IPIP module. The blocked client's SYN would be first."""
        with self._outer.inside():
            tunnel = self.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IPIP))
        tunnel.settimeout(LIMIT_S)
        for client in map(self._socket, (BLOCKED, ALLOWED)):
            client.setblocking(False)
            client.connect_ex((VIPS["TUN"], 80))
        assert socket.inet_ntoa(tunnel.recv(99)[INNER_SOURCE]) == ALLOWED

    def block_client(self) -> None:
        try:
            self.node.host.run(program("nft"), RULE_FOR_NFTABLES)
        except AssertionError:  # user-mode Linux has only legacy iptables
            self.node.host.shell(BAN)

    def assert_refused(self, methods: list[str], *texts: str) -> None:
        self.launch(methods)
        assert self.node.process.wait(LIMIT_S) == 1
        assert all(text in self.node.log() for text in texts), self.node.log()

    def _socket(self, address: str) -> socket.socket:
        sock = self.enter_context(self.client.socket())
        sock.bind((address, 0))
        return sock


@pytest.fixture
def site(ebpf: None, tmp_path: Path) -> Iterator[FirewalledSite]:
    program("iptables-legacy")
    with FirewalledSite(tmp_path) as created:
        yield created


@pytest.fixture
def old_kernel() -> None:
    if ipvs.unavailable_reason() or not registry.no_firewall_reason("ebpf"):
        pytest.skip("this needs a kernel with IPVS on which ebpf cannot apply the firewall")


@pytest.mark.parametrize(
    "methods", ["NAT+DR+FULLNAT", *(pytest.param(method, marks=pytest.mark.full) for method in ("NAT+DR+TUN+FULLNAT", *VIPS))]
)
def test_blocked_client_is_never_served(site: FirewalledSite, methods: str) -> None:
    if "TUN" in methods:
        site.add_tunnel()
    site.block_client()
    site.start(methods.split("+"))
    for method in methods.split("+"):
        site.assert_only_allowed_client_is_served(method)


@pytest.mark.full
def test_blocked_client_is_never_sent_into_a_tunnel(site: FirewalledSite) -> None:
    site.block_client()
    site.start(["TUN"])
    site.assert_only_allowed_client_is_encapsulated()


@pytest.mark.full
@pytest.mark.usefixtures("old_kernel")
def test_old_kernel_without_forwarding_uses_the_proxy_only_for_fullnat(site: FirewalledSite) -> None:
    site.node.host.set_sysctls({"ipv4/ip_forward": 0})
    site.node.host.shell(BAN)
    site.assert_refused(["NAT", "FULLNAT"], "net.ipv4.ip_forward is 0", "data_plane ebpf")
    site.start(["FULLNAT"])
    site.assert_only_allowed_client_is_served("FULLNAT")


@pytest.mark.full
@pytest.mark.usefixtures("old_kernel")
def test_old_kernel_does_not_expose_nat_clients_to_the_masquerading_of_the_host(site: FirewalledSite) -> None:
    site.node.host.shell(f"{BAN} && iptables-legacy -t nat -A POSTROUTING -o eth1 -j MASQUERADE")
    site.assert_refused(["NAT", "FULLNAT"], "chain POSTROUTING")


@pytest.mark.full
@pytest.mark.usefixtures("old_kernel")
def test_old_kernel_reports_a_later_rule_until_a_restart_applies_it(site: FirewalledSite) -> None:
    site.start(["FULLNAT"])
    site.node.host.shell(BAN)
    site.node.wait_for_log("bypasses its rules")
    assert site.node.command("status").returncode
    reloaded = site.node.command("reload")
    assert (reloaded.returncode, "its next start selects ipvs" in reloaded.stdout + reloaded.stderr) == (0, True)
    site.node.stop()
    site.start(["FULLNAT"])
    site.assert_only_allowed_client_is_served("FULLNAT")
