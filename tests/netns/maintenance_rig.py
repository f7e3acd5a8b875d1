"""Two directors, a client and real servers on one LAN, as direct routing (DR) needs it. The servers are threads of the test."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import relevo
from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.lab.namespaces import NetworkNamespaces, await_carrier, bring_up, index_of, mount_private_bpffs, netlink
from relevo.observe.snapshot import Snapshot
from relevo.planes import ipvs
from tests.support.waiting import wait_until

SOURCE = Path(relevo.__file__).parents[1]
VIP, PORT = "10.73.0.9", 80
DIRECTORS = {"lb1": "10.73.0.1", "lb2": "10.73.0.2"}
TIMEOUT_S = 60.0
REQUEST, DOWNLOAD = b"r", b"d"


class RealServer:
    """Replies to ``REQUEST`` with its address. After ``DOWNLOAD``, it sends data until ``end_download`` is set."""

    def __init__(self, namespaces: NetworkNamespaces, address: str) -> None:
        self._namespaces, self.address = namespaces, address
        self.end_download = threading.Event()
        self.start()

    def start(self) -> None:
        with self._namespaces.inside(self.address):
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


class Rig:
    """The LAN with ``count`` servers. The directors are started one by one."""

    def __init__(self, directory: Path, count: int) -> None:
        mount_private_bpffs()
        self.directory, self.namespaces = directory, NetworkNamespaces()
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}
        self._key = directory / "key"
        self._key.touch(0o600)
        self._key.write_text(os.urandom(32).hex())
        addresses = [f"10.73.0.{11 + number}" for number in range(count)]
        self._build_network(DIRECTORS | {"client": "10.73.0.50"} | {address: address for address in addresses})
        self.servers = [RealServer(self.namespaces, address) for address in addresses]

    def _build_network(self, hosts: dict[str, str]) -> None:
        self.namespaces.create("switch")
        for name in hosts:
            self.namespaces.create(name)
        with self.namespaces.inside("switch"), netlink() as ip:
            ip.link("add", ifname="br0", kind="bridge")
            bring_up(ip, "br0")
            for number, name in enumerate(hosts):
                peer = {"ifname": "eth0", "net_ns_fd": self.namespaces.descriptor(name)}
                ip.link("add", ifname=f"port{number}", kind="veth", peer=peer)
                ip.link("set", index=index_of(ip, f"port{number}"), master=index_of(ip, "br0"), state="up")
        for name, address in hosts.items():
            with self.namespaces.inside(name), netlink() as ip:
                ip.addr("add", index=index_of(ip, "eth0"), address=address, prefixlen=24)
                bring_up(ip, "lo")
                bring_up(ip, "eth0")
                await_carrier(ip, "eth0")
                if name in DIRECTORS:
                    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
                elif name == address:
                    Path("/proc/sys/net/ipv4/conf/all/arp_ignore").write_text("1")
                    Path("/proc/sys/net/ipv4/conf/all/arp_announce").write_text("2")
                    ip.addr("add", index=index_of(ip, "lo"), address=VIP, prefixlen=32)

    def close(self) -> None:
        for name in reversed(list(self._daemons)):
            self.stop(name)
        for server in self.servers:
            server.end_download.set()
            with contextlib.suppress(OSError):
                server.stop()
        self.namespaces.close()

    def start(self, name: str, plane: str, source: Path = SOURCE, edit: Callable[[str], str] = str) -> None:
        """Start a director from the source of a release, and wait until it has its VRRP state. lb1 becomes master."""
        file = self.directory / f"{name}.conf"
        file.write_text(edit(self._configuration(name, plane)))
        options = ["-l", "-f", file, "--run-dir", self.directory / name, "--state-dir", self.directory / f"{name}.state"]
        with self.namespaces.inside(name), (self.directory / f"{name}.log").open("a") as log:
            command = [sys.executable, "-m", "relevo", "run", *options]
            self._daemons[name] = subprocess.Popen(command, cwd=source, stdout=log, stderr=log)
        state = "MASTER" if name == "lb1" else "BACKUP"
        wait_until(lambda: self._state(name) == state, TIMEOUT_S, f"{name} is {state}")

    def _configuration(self, name: str, plane: str) -> str:
        check = "TCP_CHECK {\nconnect_timeout 1\nretry 0\n}"
        servers = "".join(f"real_server {server.address} {PORT} {{\n{check}\n}}\n" for server in self.servers)
        # The client reuses its ports after about 3,000 requests. By default, IPVS then uses the old server, even if drained.
        sysctls = "lvs_sysctls {\nconn_reuse_mode 2\n}" if plane == "ipvs" else ""
        return f"""
            global_defs {{
                {sysctls}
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
        daemon = self._daemons.pop(name)
        daemon.terminate()
        daemon.wait(TIMEOUT_S)

    def kill(self, name: str) -> None:
        """Disconnect a director, and then stop it, so that its peer receives no notice."""
        with self.namespaces.inside(name), netlink() as ip:
            ip.link("set", index=index_of(ip, "eth0"), state="down")
        self.stop(name)

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def snapshot(self, name: str) -> Snapshot:
        return send_request(self.directory / name, schema.Status())

    def _state(self, name: str) -> str:
        with contextlib.suppress(ControlError, IndexError):
            return self.snapshot(name).vrrp.instances[0].state
        return ""

    def server_command(self, name: str, *words: str) -> subprocess.Popen[str]:
        """Start ``relevo server`` on a director, with both output streams in ``stdout``."""
        command = [sys.executable, "-m", "relevo", "server", "--run-dir", str(self.directory / name), *words]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def connect(self, request: bytes) -> tuple[socket.socket, str]:
        """Send a request to the VIP, and return the connection and the address of the server that replied."""
        with self.namespaces.inside("client"):
            sock = socket.socket()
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

    @contextlib.contextmanager
    def traffic(self) -> Iterator[Counter[str]]:
        """Send about 50 requests per second, and count the results of ``request``."""
        results, done = Counter[str](), threading.Event()

        def send() -> None:
            while not done.wait(0.02):
                results[self.request()] += 1

        sender = threading.Thread(target=send)
        sender.start()
        try:
            yield results
        finally:
            done.set()
            sender.join()


def await_hellos(rig: Rig) -> None:
    """Wait until each director has received a hello from the running daemon of the other."""
    since = time.time()
    for name in DIRECTORS:
        wait_until(
            lambda name=name: any(peer.heard_at > since for peer in rig.snapshot(name).balancer.directors[1:]),
            TIMEOUT_S,
            "a hello",
        )


def orders(rig: Rig, name: str) -> list[str]:
    return [server.override for server in rig.snapshot(name).balancer.servers if server.override]


@pytest.fixture(params=["ebpf", "ipvs", "proxy"])
def plane(request: pytest.FixtureRequest) -> str:
    if request.param == "ebpf":
        request.getfixturevalue("ebpf")
    elif request.param == "ipvs" and (reason := ipvs.unavailable_reason()):
        pytest.skip(reason)
    return str(request.param)
