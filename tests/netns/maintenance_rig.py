"""Two directors, a client and real servers on one LAN, as direct routing (DR) needs it. The servers are threads of the test."""

from __future__ import annotations

import contextlib
import select
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from relevo.api import schema
from tests.support.clients import counting_results
from tests.support.network import Host
from tests.support.site import Node, Site, TcpServer

VIP, PORT = "10.73.0.9", 80
REQUEST, DOWNLOAD = b"r", b"d"


class RealServer(TcpServer):
    """Replies to ``REQUEST`` with its address. After ``DOWNLOAD``, it sends data until ``end_download`` is set."""

    def __init__(self, host: Host) -> None:
        super().__init__(host, ("", PORT), self._reply)
        self.address = host.name
        self.end_download = threading.Event()

    def _reply(self, sock: socket.socket) -> None:
        request = sock.recv(1)
        sock.sendall(self.address.encode())
        while request == DOWNLOAD and not self.end_download.wait(0.2):
            sock.sendall(bytes(1000))


class DirectRoutingSite(Site):
    """Two nodes, which are started one by one, and ``count`` servers."""

    def __init__(self, directory: Path, count: int) -> None:
        super().__init__(directory, subnet="10.73.0.0/24", vip=VIP, forwarding=True)
        self.servers = [RealServer(self.add_server(11 + number)) for number in range(count)]
        for server in self.servers:
            server.start()
            self.callback(server.stop)
            self.callback(server.end_download.set)
        self.callback(self.stop_nodes)

    def start(self, node: Node, plane: str, edit: Callable[[str], str] = str) -> None:
        """Start a node, and wait until it has its VRRP state. The first node becomes master."""
        node.file.write_text(edit(self._configuration(node, plane)))
        node.start()
        node.wait_for_state("MASTER" if node is self.nodes[0] else "BACKUP")

    def start_all(self, plane: str, edit: Callable[[str], str] = str) -> list[Node]:
        for node in self.nodes:
            self.start(node, plane, edit)
        self.wait_for_hellos()
        return self.nodes

    def wait_for_hellos(self) -> None:
        """Wait until each node has received a hello from the running daemon of the other."""
        since = time.time()
        for node in self.nodes:
            node.wait_for(lambda snapshot: any(peer.heard_at > since for peer in snapshot.balancer.directors[1:]))

    def _configuration(self, node: Node, plane: str) -> str:
        check = "TCP_CHECK {\nconnect_timeout 1\nretry 0\n}"
        servers = "".join(f"real_server {server.address} {PORT} {{\n{check}\n}}\n" for server in self.servers)
        # The client reuses its ports after about 3,000 requests. By default, IPVS then uses the old server, even if drained.
        return f"""
            global_defs {{
                router_id {node.name}
                data_plane {plane}
                directors {" ".join(each.address for each in self.nodes)}
                directors_key file:{self.key}
                {"lvs_sync_daemon eth0 V" if plane != "proxy" else ""}
            }}
            vrrp_instance V {{
                interface eth0
                virtual_router_id 73
                priority {150 if node is self.nodes[0] else 100}
                virtual_ipaddress {{
                    {VIP}/32
                }}
            }}
            virtual_server {VIP} {PORT} {{
                protocol TCP
                lb_algo rr
                lb_kind {"DR" if plane != "proxy" else "NAT"}
                delay_loop 1
                {servers}
            }}
        """

    def open_request(self, request: bytes) -> tuple[socket.socket, str]:
        """Send a request to the VIP, and return the connection and the address of the server that replied."""
        sock = self.open_connection(PORT, timeout_s=5)
        sock.sendall(request)
        return sock, sock.recv(len(self.servers[0].address)).decode()

    def request(self) -> str:
        """Return the server that replied to one request, or the error."""
        try:
            sock, server = self.open_request(REQUEST)
        except OSError as error:
            return repr(error)
        with sock:
            select.select([sock], [], [], 5)  # the server closes first, as an HTTP server does
            return server or "no reply"

    def traffic(self) -> contextlib.AbstractContextManager[Counter[str]]:
        """Send about 50 requests per second, and count the results of ``request``."""
        return counting_results(self.request, 0.02)


def stop_without_notice(node: Node) -> None:
    """Disconnect a node before it stops, so that its peer receives no notice."""
    node.host.ip("link set eth0 down")
    node.stop()


def orders(node: Node) -> list[str]:
    return [server.override for server in node.snapshot().balancer.servers if server.override]


def client_ports(node: Node) -> set[int]:
    """Return the client port of each connection in a node's table."""
    return {connection.client.port for connection in node.request(schema.Connections(limit=10_000)).connections}
