"""A TCP transfer survives a director crash, between any two data planes and with keepalived and IPVS on either side."""

from __future__ import annotations

import contextlib
import random
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.model import Endpoint
from relevo.wire.ipvs_proc import read_connections
from tests.conftest import program
from tests.netns.conftest import require_plane
from tests.support.clients import repeating
from tests.support.site import VIP, Node, Site, echo
from tests.support.waiting import wait_for_value, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

SERVER, GATEWAY, PORT = "10.84.0.11", "10.84.0.1", 7007
FILE = f"""
global_defs {{
    lvs_sync_daemon eth0 VI_1
    SETTINGS
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 51
    priority PRIORITY
    virtual_ipaddress {{
        {VIP}
        {GATEWAY} dev eth1
    }}
}}
virtual_server {VIP} {PORT} {{
    lb_algo rr
    lb_kind NAT
    protocol TCP
    real_server {SERVER} {PORT} {{
        weight 1
    }}
}}
"""
CHUNK, PAUSE_S = 16_384, 0.01
READY_S = 60.0
"""Timeout for loading the data plane, and again for syncing the connection. The kernel's sync daemon sends every two seconds, and
emulated hosts take 20 s to load the eBPF programs.
"""
BYTES_AFTER_TAKEOVER = 1 << 20
"""Bytes that must be echoed after the takeover."""

SETTINGS = {
    "ebpf": "data_plane ebpf",
    "ipvs": "data_plane ipvs",
    "ipvs-v0": "data_plane ipvs\nlvs_sysctls {\nsync_version 0\n}",  # the protocol of kernels before 2.6.39
    "keepalived": "",
}
PAIRS = [
    ("ebpf", "ebpf"),
    ("ipvs", "ipvs"),
    ("ipvs", "ebpf"),
    ("ipvs-v0", "ebpf"),
    ("ebpf", "ipvs"),
    ("keepalived", "ebpf"),
    ("ebpf", "keepalived"),
    ("keepalived", "ipvs"),
]


class Transfer:
    """A connection that sends random bytes to the service, and verifies the echo."""

    def __init__(self, site: Site) -> None:
        def connect() -> socket.socket | None:
            with contextlib.suppress(OSError):
                return site.open_connection(PORT, timeout_s=2)
            return None

        self._socket = wait_for_value(connect, 15, "the echo server responds through the first director")
        self._socket.settimeout(20)
        self._replies = site.enter_context(self._socket.makefile("rb"))
        self._random = random.Random(7)
        self.client = Endpoint(*self._socket.getsockname())
        self.echoed_bytes = 0

    def echo_chunk(self) -> None:
        sent = self._random.randbytes(CHUNK)
        self._socket.sendall(sent)
        assert self._replies.read(CHUNK) == sent, f"the echo differs after {self.echoed_bytes} bytes"
        self.echoed_bytes += CHUNK


def has_connection(node: Node, plane: str, client: Endpoint) -> bool:
    """Return whether a director's data plane has the client's connection in state ESTABLISHED."""
    if plane == "ebpf":
        done = node.command("connections", "--count", f"--client={client}", f"--virtual={VIP}:{PORT}", "--state=established")
        return done.returncode == 0 and int(done.stdout) == 1
    with node.host.inside():
        lines = Path("/proc/thread-self/net/ip_vs_conn").read_text().splitlines()
    found = [line.state for line in read_connections(lines) if Endpoint(line.client, line.client_port) == client]
    return found == ["ESTABLISHED"]


@pytest.fixture
def site(pair: tuple[str, str], tmp_path: Path) -> Iterator[Site]:
    """Two directors with the given data planes, and an echo server. The first director is master."""
    for name in pair:
        require_plane("ebpf" if name == "ebpf" else "ipvs")
    with Site(tmp_path, forwarding=True) as created:
        created.serve(created.add_nat_server(SERVER, GATEWAY), PORT, echo)
        for node, name, number in zip(created.nodes, pair, (2, 3), strict=True):
            created.connect(node.host, "inside", f"10.84.0.{number}/24", interface="eth1")
            if name == "keepalived":
                node.program = (program("keepalived"),)
            node.start_with(FILE.replace("SETTINGS", SETTINGS[name]).replace("PRIORITY", str(200 - number)))
        created.wait_for_holder(created.nodes[0], READY_S)
        yield created


@pytest.mark.parametrize("pair", PAIRS, ids="-to-".join)
def test_transfer_continues_after_the_master_crashes(site: Site, pair: tuple[str, str]) -> None:
    master, backup = site.nodes
    transfer = Transfer(site)
    with repeating(transfer.echo_chunk, PAUSE_S):
        wait_until(lambda: has_connection(backup, pair[1], transfer.client), READY_S, "the second director has the connection")
        wait_until(lambda: transfer.echoed_bytes, READY_S, "the transfer has begun")
        site.unplug(master.host, "eth1")
        site.crash(master)
        site.wait_for_holder(backup, 15)
        expected = transfer.echoed_bytes + BYTES_AFTER_TAKEOVER
        wait_until(lambda: transfer.echoed_bytes >= expected, 60, site.logs)
