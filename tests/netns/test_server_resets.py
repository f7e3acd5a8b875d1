"""``reset_connections`` in a ``virtual_server``: idle connections end with their server's host, but not with the network.

``tests/uml/test_server_resets.py`` runs the tests that need IPVS.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.conformance.ending import is_reset
from tests.netns.local_service_rig import STRICT_FIREWALL
from tests.support.daemon import LIMIT_S
from tests.support.site import Session, Site, exchange_data
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

VIP, GATEWAY, SERVERS = "10.83.0.1", "10.84.0.1", ("10.84.0.11", "10.84.0.12")
PORT: Final = 6443
CHECK_PORT: Final = 6444
TCP_REPAIR: Final = 19


class ResettingSite(Site):
    """A node between a client and two servers. The test holds both ends of each connection."""

    def __init__(self, directory: Path, plane: str) -> None:
        super().__init__(directory, nodes=1, subnet="10.83.0.0/24", vip=VIP, forwarding=True)
        self.callback(self.stop_nodes)
        self.plane = plane
        (self.node,) = self.nodes
        self.connect(self.node.host, "inside", f"{GATEWAY}/24", interface="eth1")
        servers = [self.add_nat_server(address, GATEWAY) for address in SERVERS]
        self._listeners = [self.listen(server, PORT) for server in servers]
        for server in servers:
            self.listen(server, CHECK_PORT)  # the checks need only the handshake

    def configure(self, *servers: str, settings: str = "") -> None:
        blocks = "".join(
            f"real_server {address} {PORT} {{\nTCP_CHECK {{\nconnect_port {CHECK_PORT}\n}}\n}}\n" for address in servers
        )
        self.node.file.write_text(f"""
            global_defs {{
                data_plane {self.plane}
                {settings}
            }}
            virtual_server {VIP} {PORT} {{
                protocol TCP
                lb_algo rr
                lb_kind NAT
                reset_connections
                delay_loop 0.5
                connect_timeout 0.5
                retry 1
                delay_before_retry 0.2
                {blocks}
            }}
        """)

    def open_sessions(self) -> dict[str, Session]:
        """Open one session to each server."""
        opened = [self.open_session(PORT, *self._listeners) for _ in SERVERS]
        sessions = {session.second.getsockname()[0]: session for session in opened}
        exchange_data(*(sessions[address] for address in SERVERS))
        return sessions

    @contextlib.contextmanager
    def network_failure(self) -> Iterator[None]:
        """Separate the node from all servers. No carrier changes, so all of them are reachable again at the same moment."""
        self.unplug(self.node.host, "eth1")
        yield
        self.plug(self.node.host, "inside", "eth1")


def close_silently(sock: socket.socket) -> None:
    """Close a socket without a FIN or a reset, as a reboot does."""
    sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    sock.close()


@pytest.fixture
def site(plane: str, tmp_path: Path) -> Iterator[ResettingSite]:
    with ResettingSite(tmp_path, plane) as built:
        built.configure(*SERVERS)
        built.node.start()
        built.node.wait_for_servers(2)
        yield built


def test_idle_connections_survive_a_network_failure_and_end_with_a_failed_or_removed_server(site: ResettingSite) -> None:
    failed, removed = SERVERS
    sessions = site.open_sessions()

    with site.network_failure():
        site.node.wait_for_servers(0)
    site.node.wait_for_servers(2)
    exchange_data(*sessions.values())

    site.hosts[failed].ip("link set eth0 down")
    wait_until(lambda: is_reset(sessions[failed].first), LIMIT_S, site.node.log)
    exchange_data(sessions[removed])

    site.configure(failed)
    site.node.run("reload")
    wait_until(lambda: all(map(is_reset, sessions[removed])), LIMIT_S, site.node.log)


def test_idle_connections_end_when_their_server_has_rebooted_or_their_entry_expires(site: ResettingSite) -> None:
    rebooted, other = SERVERS
    if site.plane == "proxy":
        site.node.host.run("nft", "-f", "-", stdin=STRICT_FIREWALL)
    sessions = site.open_sessions()
    with site.network_failure():
        site.node.wait_for_servers(0)
        close_silently(sessions[rebooted].second)
    wait_until(lambda: is_reset(sessions[rebooted].first), LIMIT_S, site.node.log)
    site.node.wait_for_servers(2)
    exchange_data(sessions[other])

    site.configure(*SERVERS, settings="lvs_timeouts tcp 3")
    site.node.run("reload")
    if site.plane != "proxy":  # an entry gets the new timeout with its next packet; the proxy applies it at once
        exchange_data(sessions[other])
    wait_until(lambda: is_reset(sessions[other].first), LIMIT_S, site.node.log)
