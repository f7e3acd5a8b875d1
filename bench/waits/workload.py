"""The inputs of one run, which are drawn anew each time, and the hosts that play the servers and the clients."""

from __future__ import annotations

import random
import socket
import sys
from ipaddress import ip_network
from typing import NamedTuple

from tests.support.site import CLIENT_NUMBER, VIP, Site

from relevo.model import Endpoint
from relevo.wire import tcp

SERVER_NETWORK = ip_network("10.8.0.0/16")
SERVER_HOST_NUMBER = 11
SERVICES_PER_CLIENT_PORT = 2
"""The eBPF table hashes only the address and port of a client, so it holds few connections that share both."""
SERVER = """
import socket
tunnels = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IPIP)  # the kernel then sends no ICMP errors for them
listener = socket.create_server(("", 80), backlog=4096)
while True:
    listener.accept()[0].close()
"""
SERVICE = """virtual_server {vip} {port} {{
    protocol TCP
    lb_algo wrr
    lb_kind TUN
    delay_loop {interval_s}
{servers}}}
"""
REAL_SERVER = """    real_server {address} {port} {{
        weight {weight}
        TCP_CHECK {{
            connect_port 80
        }}
    }}
"""


class Size(NamedTuple):
    services: int
    servers: int
    connections: int
    check_interval_s: int


SIZES = {"pair": Size(0, 0, 0, 0), "100": Size(4, 100, 1000, 5), "10000": Size(100, 10_000, 100_000, 60)}


class Workload:
    """``weights`` has the servers of each port of the VIP. A tunnel needs no neighbour entries, of which a host has 1,024."""

    def __init__(self, size: Size, seed: int) -> None:
        self.size = size
        self._random = random.Random(seed)
        self.router_id = self._random.randint(1, 255)
        numbers = self._random.sample(range(1, SERVER_NETWORK.num_addresses - 1), size.servers)
        ports = self._random.sample(range(1024, 9000), size.services)
        self.weights = {
            port: {str(SERVER_NETWORK[number]): self._random.randint(1, 10) for number in numbers[index :: size.services]}
            for index, port in enumerate(ports)
        }
        self._client_ports = self._random.sample(range(10_000, 60_000), size.connections // SERVICES_PER_CLIENT_PORT)

    def any_server(self) -> tuple[int, str]:
        """Return the port of a service, and the address of one of its servers."""
        port = self._random.choice(list(self.weights))
        return port, self._random.choice(list(self.weights[port]))

    def virtual_servers(self) -> str:
        return "".join(map(self._virtual_server, self.weights))

    def _virtual_server(self, port: int) -> str:
        weights = self.weights[port].items()
        servers = "".join(REAL_SERVER.format(address=address, port=port, weight=weight) for address, weight in weights)
        return SERVICE.format(vip=VIP, port=port, interval_s=self.size.check_interval_s, servers=servers)

    def start_servers(self, site: Site) -> None:
        """One host has all addresses. It passes the health checks, and discards the clients' packets."""
        host = site.add_lan_host("servers", SERVER_HOST_NUMBER)
        host.ip(f"route add local {SERVER_NETWORK} dev lo")
        host.start([sys.executable, "-c", SERVER])
        for node in site.nodes:
            node.host.ip(f"route add {SERVER_NETWORK} via {site.address(SERVER_HOST_NUMBER)}")

    def open_connections(self, site: Site) -> None:
        """Send the client's part of each handshake, which is all that a node sees of it."""
        with site.client.inside(), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sock:
            for client_port in self._client_ports:
                client = Endpoint(site.address(CLIENT_NUMBER), client_port)
                for port in self._random.sample(list(self.weights), SERVICES_PER_CLIENT_PORT):
                    for flags, sequence in ((tcp.SYN, 1), (tcp.ACK, 2)):
                        sock.sendto(tcp.encode(tcp.Segment(client, Endpoint(VIP, port), flags, sequence, 1), 64), (VIP, 0))
