"""A client and a real server, between which two installed nodes forward with NAT.

::

    client 10.5.0.2 ── eth0 (VIP 10.5.0.100) nodes 1 and 2 (gateway 10.6.0.100) eth1 ── 10.6.0.2 server
"""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Callable
from typing import Final

from tests.platforms.packages.commands import ROOT, run
from tests.support.network import Network
from tests.support.waiting import wait_until

VIP: Final = "10.5.0.100"
LIMIT_S: Final = 90.0
SIDES: Final = (("client", "eth0", "10.5.0"), ("server", "eth1", "10.6.0"))
NODES: Final = (1, 2)

Relevo = Callable[[str], str]
"""Runs ``relevo`` with the given arguments on one node, and returns the output."""


def configuration(node: int, plane: str = "ebpf") -> str:
    """Return the configuration of a node. Node 1 has the higher priority."""
    return f"""
global_defs {{
    data_plane {plane}
    {"lvs_sync_daemon eth1 VI_1" if plane == "ebpf" else ""}
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 51
    priority {200 - 50 * node}
    virtual_ipaddress {{
        {VIP}/24
        10.6.0.100/24 dev eth1
    }}
}}
virtual_server {VIP} 80 {{
    protocol TCP
    lb_algo rr
    lb_kind NAT
    delay_loop 1
    real_server 10.6.0.2 8000 {{
        TCP_CHECK {{
        }}
    }}
}}
"""


def echoes(connection: socket.socket) -> bool:
    connection.sendall(b"x")
    return connection.recv(1) == b"x"


def await_state(relevo: Relevo, state: str) -> None:
    """Wait until a node has a VRRP state, and its real server is up."""
    try:
        wait_until(lambda: f"VI_1: {state}" in (status := relevo("status")) and " UP " in status, LIMIT_S, f"a node is {state}")
    except AssertionError as error:
        error.add_note(relevo("status"))
        raise


class NatNetwork(Network):
    """The client and the server. Each has a LAN, to which ``attach`` connects the nodes."""

    def __init__(self) -> None:
        super().__init__()
        for side, _, prefix in SIDES:
            host = self.add_host(side)
            self.connect(host, side, f"{prefix}.2/24")
            host.ip(f"route add default via {prefix}.100")
        self.hosts["server"].start([sys.executable, ROOT / "tests/system/connections.py", "serve", "8000"], cwd="/")

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        """Start a process that ends with the network."""
        process = self.enter_context(subprocess.Popen(command, cwd="/"))
        self.callback(process.terminate)
        return process

    def attach(self, node: int, namespace: str = "") -> tuple[str, ...]:
        """Connect the network namespace with this path, or else a new one. Return the command that enters it."""
        namespace = namespace or self.add_host(f"node{node}").path
        for side, interface, prefix in SIDES:
            self.add_port(namespace, side, interface)
            _ip(namespace, f"address add {prefix}.1{node}/24 dev {interface}", f"link set {interface} up", "link set lo up")
        return ("nsenter", f"--net={namespace}")

    def open_connection(self) -> socket.socket:
        """Open a connection to the VIP, and assert that the real server responds."""
        with self.inside("client"):
            connection = self.enter_context(socket.create_connection((VIP, 80), timeout=LIMIT_S))
        assert echoes(connection)
        return connection

    def assert_failover(self, master: Relevo, backup: Relevo, stop_master: Callable[[], object], *, synced: bool = True) -> None:
        """Assert that the VIP is served before and after the master stops. With ``synced``, an open connection must survive."""
        await_state(master, "MASTER")
        await_state(backup, "BACKUP")
        connection = self.open_connection()
        client = "{}:{}".format(*connection.getsockname())
        if synced:
            wait_until(lambda: echoes(connection) and client in backup("connections"), LIMIT_S, "the backup has the connection")
        stop_master()
        await_state(backup, "MASTER")
        self.open_connection()
        assert not synced or echoes(connection)


def _ip(namespace: str, *commands: str) -> None:
    run("nsenter", f"--net={namespace}", "ip", "-batch", "-", input="\n".join((*commands, "")).encode())
