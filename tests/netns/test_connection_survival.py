"""A TCP transfer survives a director crash, between any two data planes and with keepalived and IPVS on either side."""

from __future__ import annotations

import random
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.lab.backends import NamespaceBackend
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model import Endpoint
from relevo.planes import ebpf, ipvs
from relevo.wire.ipvs_proc import read_connections
from tests.conftest import program
from tests.netns.conftest import FILES, addresses_of, build, run_relevo
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

SERVICE = Endpoint("192.168.6.240", 7007)
SERVER = Endpoint("192.168.6.4", 7007)
ECHO = f"""
import socket
listening = socket.create_server(("{SERVER.address}", {SERVER.port}))
while True:
    peer, _ = listening.accept()
    while data := peer.recv(65536):
        peer.sendall(data)
"""
VIRTUAL_SERVER = f"""
virtual_server {SERVICE.address} {SERVICE.port} {{
    lb_algo rr
    lb_kind NAT
    protocol TCP
    real_server {SERVER.address} {SERVER.port} {{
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

UNAVAILABLE_REASON = {
    "ipvs": ipvs.unavailable_reason,
    "ipvs-v0": ipvs.unavailable_reason,
    "keepalived": ipvs.unavailable_reason,
    "ebpf": ebpf.unavailable_reason,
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


class Transfer(threading.Thread):
    """A thread that sends random bytes to the service until ``end`` is called, and verifies the echo."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(daemon=True)
        self._client = Client(cluster.backend, cluster.topology.client)
        wait_until(self._connects, 15, "the echo server responds through the first director")
        self._socket.settimeout(20)
        self.client = Endpoint(*self._socket.getsockname())
        self._random = random.Random(7)
        self._ending = threading.Event()
        self.echoed_bytes = 0
        self.error = ""

    def _connects(self) -> bool:
        self._socket = self._client.open()
        if self._socket.connect_ex((SERVICE.address, SERVICE.port)) == 0:
            return True
        self._socket.close()
        return False

    def run(self) -> None:
        try:
            while not self._ending.is_set():
                self._echo_chunk()
                time.sleep(PAUSE_S)
        except OSError as error:
            self.error = str(error)
        self._socket.close()

    def _echo_chunk(self) -> None:
        sent = self._random.randbytes(CHUNK)
        self._socket.sendall(sent)
        echo = b""
        while len(echo) < len(sent):
            part = self._socket.recv(CHUNK)
            if not part:
                raise ConnectionError("the connection was closed")
            echo += part
        if echo != sent:
            raise ConnectionError(f"the echo differs after {self.echoed_bytes} bytes")
        self.echoed_bytes += len(echo)

    def end(self) -> None:
        self._ending.set()
        self.join(30)


def files(pair: tuple[str, str], directory: Path) -> tuple[str, ...]:
    """Write the example's files with the given data planes and an added echo service."""
    written = []
    for file, name in zip(map(Path, FILES), pair, strict=True):
        text = file.read_text().replace("    lvs_sync_daemon eth0 VI_1\n", "")
        head = "global_defs {\n    lvs_sync_daemon eth0 VI_1\n"
        if name != "keepalived":
            head += f"    data_plane {name.removesuffix('-v0')}\n"
        if name == "ipvs-v0":  # the protocol of kernels before 2.6.39
            head += "    lvs_sysctls {\n        sync_version 0\n    }\n"
        changed = directory / file.name
        changed.write_text(text.replace("global_defs {\n", head, 1) + VIRTUAL_SERVER)
        written.append(str(changed))
    return tuple(written)


def start(cluster: Cluster, director: Host, name: str) -> None:
    if name != "keepalived":
        cluster.start_director(director)
        return
    base = cluster.directory / director.name
    pid_files = [f"-{option}{base}{suffix}" for option, suffix in (("p", ".pid"), ("r", ".vrrp"), ("c", ".checkers"))]
    argv = [program("keepalived"), "-n", "-l", "-D", f"-f{director.file}", *pid_files]
    cluster.run_in(director, director.name, argv, cluster.log_file(director))


def has_vip(cluster: Cluster, director: Host) -> bool:
    return SERVICE.address in addresses_of(cluster, director)


def has_connection(cluster: Cluster, director: Host, plane: str, client: Endpoint) -> bool:
    """Return whether a director's data plane has the client's connection in state ESTABLISHED."""
    if plane == "ebpf":
        wanted = [f"--client={client}", f"--virtual={SERVICE}", "--state=established"]
        done = run_relevo(cluster, director, "connections", "--count", *wanted)
        return done.returncode == 0 and int(done.stdout) == 1
    with cluster.backend.inside(director):
        lines = Path("/proc/thread-self/net/ip_vs_conn").read_text().splitlines()
    found = [line.state for line in read_connections(lines) if Endpoint(line.client, line.client_port) == client]
    return found == ["ESTABLISHED"]


@pytest.fixture(params=PAIRS, ids="-to-".join)
def pair(request: pytest.FixtureRequest) -> tuple[str, str]:
    found: tuple[str, str] = request.param
    for name in found:
        if UNAVAILABLE_REASON[name]():
            pytest.skip(f"{name}: {UNAVAILABLE_REASON[name]()}")
        if name == "keepalived":
            program("keepalived")
    return found


@pytest.fixture
def cluster(pair: tuple[str, str], tmp_path: Path) -> Iterator[Cluster]:
    """The two-node NAT example with an echo server and the given data planes. The first director is master."""
    with build(NamespaceBackend(), files(pair, tmp_path), speed_up=1.0) as made:
        for host in made.topology.hosts():
            for service in host.services:
                if service.port != SERVER.port:
                    made.start_service(host, service)
        (host,) = [host for host in made.topology.hosts() if host.address == SERVER.address]
        made.run_in(host, "echo", [sys.executable, "-c", ECHO], made.directory / "echo.log")
        for director, name in zip(made.topology.directors, pair, strict=True):
            start(made, director, name)
        master, backup = made.topology.directors
        wait_until(lambda: has_vip(made, master) and not has_vip(made, backup), READY_S, "only the first director is master")
        yield made


def test_transfer_continues_after_the_master_crashes(cluster: Cluster, pair: tuple[str, str]) -> None:
    master, backup = cluster.topology.directors
    transfer = Transfer(cluster)
    transfer.start()
    wait_until(
        lambda: has_connection(cluster, backup, pair[1], transfer.client), READY_S, "the second director has the connection"
    )
    assert transfer.echoed_bytes, transfer.error
    cluster.crash_director(master)
    wait_until(lambda: has_vip(cluster, backup), 15, "the second director took over")
    echoed_before = transfer.echoed_bytes
    wait_until(
        lambda: bool(transfer.echoed_bytes >= echoed_before + BYTES_AFTER_TAKEOVER or transfer.error), 60, "the echo continues"
    )
    transfer.end()
    assert not transfer.error, cluster.log_text(master) + cluster.log_text(backup)
