"""Two directors, a client and real servers on one LAN, as direct routing (DR) needs it. The servers are threads of the test."""

from __future__ import annotations

import contextlib
import select
import socket
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

import relevo
from relevo.model.snapshot import Snapshot
from relevo.planes import ipvs
from tests.support.clients import counting_results
from tests.support.daemon import RELEVO, Daemon, write_key
from tests.support.network import FORWARDING, NO_ARP_FOR_LOOPBACK, Host, Network
from tests.support.waiting import wait_until

SOURCE = Path(relevo.__file__).parents[1]
VIP, PORT = "10.73.0.9", 80
DIRECTORS = {"lb1": "10.73.0.1", "lb2": "10.73.0.2"}
TIMEOUT_S = 60.0
REQUEST, DOWNLOAD = b"r", b"d"


class RealServer:
    """Replies to ``REQUEST`` with its address. After ``DOWNLOAD``, it sends data until ``end_download`` is set."""

    def __init__(self, host: Host, address: str) -> None:
        self._host = host
        self.address = address
        self.end_download = threading.Event()
        self.start()

    def start(self) -> None:
        with self._host.inside():
            self._listener = socket.create_server(("", PORT))
        threading.Thread(target=self._accept, args=(self._listener,), daemon=True).start()

    def stop(self) -> None:
        with self._listener:
            self._listener.shutdown(socket.SHUT_RDWR)  # ends the blocked accept

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(listener.accept()[0],), daemon=True).start()

    def _serve(self, sock: socket.socket) -> None:
        with sock, contextlib.suppress(OSError):
            request = sock.recv(1)
            sock.sendall(self.address.encode())
            while request == DOWNLOAD and not self.end_download.wait(0.2):
                sock.sendall(bytes(1000))


class DirectRoutingPair:
    """The LAN with ``count`` servers. The directors are started one by one."""

    def __init__(self, directory: Path, count: int) -> None:
        self.directory = directory
        self.network = Network()
        self._key = write_key(directory / "key")
        self.daemons: dict[str, Daemon] = {}
        for name, address in DIRECTORS.items():
            self.add_director(name, address)
        self._client = self._add_host("client", "10.73.0.50", {})
        self.servers: list[RealServer] = []
        for number in range(count):
            address = f"10.73.0.{11 + number}"
            host = self._add_host(address, address, NO_ARP_FOR_LOOPBACK)
            host.ip(f"address add {VIP}/32 dev lo")
            self.servers.append(RealServer(host, address))

    def add_director(self, name: str, address: str) -> None:
        self.daemons[name] = Daemon(self._add_host(name, address, FORWARDING), self.directory / name)

    def _add_host(self, name: str, address: str, sysctls: dict[str, int]) -> Host:
        host = self.network.add_host(name, sysctls)
        self.network.connect(host, "lan", f"{address}/24")
        return host

    def close(self) -> None:
        for name in reversed(self.daemons):
            self.stop(name)
        for server in self.servers:
            server.end_download.set()
            with contextlib.suppress(OSError):
                server.stop()
        self.network.close()

    def start(self, name: str, plane: str, source: Path = SOURCE, edit: Callable[[str], str] = str) -> None:
        """Start a director from the source of a release, and wait until it has its VRRP state. lb1 becomes master."""
        daemon = self.daemons[name]
        daemon.file.write_text(edit(self._configuration(name, plane)))
        daemon.start(cwd=source)
        daemon.wait_for_state("MASTER" if name == "lb1" else "BACKUP", TIMEOUT_S)

    def _configuration(self, name: str, plane: str) -> str:
        check = "TCP_CHECK {\nconnect_timeout 1\nretry 0\n}"
        servers = "".join(f"real_server {server.address} {PORT} {{\n{check}\n}}\n" for server in self.servers)
        # The client reuses its ports after about 3,000 requests. By default, IPVS then uses the old server, even if drained.
        return f"""
            global_defs {{
                router_id {name}
                data_plane {plane}
                directors {" ".join(DIRECTORS.values())}
                directors_key file:{self._key}
                {"lvs_sync_daemon eth0 V" if plane != "proxy" else ""}
            }}
            vrrp_instance V {{
                interface eth0
                virtual_router_id 73
                priority {150 if name == "lb1" else 100}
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

    def stop(self, name: str) -> None:
        self.daemons[name].stop(TIMEOUT_S)

    def kill(self, name: str) -> None:
        """Disconnect a director, and then stop it, so that its peer receives no notice."""
        self.network.hosts[name].ip("link set eth0 down")
        self.stop(name)

    def log(self, name: str) -> str:
        return self.daemons[name].log()

    def snapshot(self, name: str) -> Snapshot:
        return self.daemons[name].snapshot()

    def server_command(self, name: str, *words: str) -> subprocess.Popen[str]:
        """Start ``relevo server`` on a director, with both output streams in ``stdout``."""
        command = [*RELEVO, "server", "--run-dir", str(self.daemons[name].run_dir), *words]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def connect(self, request: bytes) -> tuple[socket.socket, str]:
        """Send a request to the VIP, and return the connection and the address of the server that replied."""
        sock = self._client.socket()
        try:
            sock.settimeout(5)
            sock.connect((VIP, PORT))
            sock.sendall(request)
            return sock, sock.recv(len(self.servers[0].address)).decode()
        except OSError:
            sock.close()
            raise

    def request(self) -> str:
        """Return the server that replied to one request, or the error."""
        try:
            sock, server = self.connect(REQUEST)
        except OSError as error:
            return repr(error)
        with sock:
            select.select([sock], [], [], 5)  # the server closes first, as an HTTP server does
            return server or "no reply"

    def traffic(self) -> contextlib.AbstractContextManager[Counter[str]]:
        """Send about 50 requests per second, and count the results of ``request``."""
        return counting_results(self.request, 0.02)


def await_hellos(rig: DirectRoutingPair) -> None:
    """Wait until each director has received a hello from the running daemon of the other."""
    since = time.time()
    for name in DIRECTORS:
        wait_until(
            lambda name=name: any(peer.heard_at > since for peer in rig.snapshot(name).balancer.directors[1:]),
            TIMEOUT_S,
            "a hello",
        )


def orders(rig: DirectRoutingPair, name: str) -> list[str]:
    return [server.override for server in rig.snapshot(name).balancer.servers if server.override]


@pytest.fixture(params=["ebpf", "ipvs", "proxy"])
def plane(request: pytest.FixtureRequest) -> str:
    if request.param == "ebpf":
        request.getfixturevalue("ebpf")
    elif request.param == "ipvs" and (reason := ipvs.unavailable_reason()):
        pytest.skip(reason)
    return str(request.param)
