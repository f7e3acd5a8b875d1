"""The rig for tests in network namespaces: nodes, a client and real servers on one LAN.

::

    with Site(tmp_path, forwarding=True) as site:
        site.serve(site.add_server(11), 80, respond)
        for node in site.nodes:
            node.file.write_text(configuration)
            node.start()
        site.crash(site.wait_for_holder())
"""

from __future__ import annotations

import contextlib
import ipaddress
import re
import select
import socket
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.model.snapshot import Snapshot
from relevo.observe.health import health_of
from tests.support.daemon import LIMIT_S, RELEVO, Daemon, write_key
from tests.support.network import FORWARDING, NO_ARP_FOR_LOOPBACK, Host, Network
from tests.support.socket_thread import socket_thread
from tests.support.waiting import wait_for_value, wait_until

T = TypeVar("T")
KEEPALIVED: Final = ("keepalived",)
SUBNET, VIP = "192.0.2.0/24", "192.0.2.80"
CLIENT_NUMBER, VIP_NUMBER = 50, 80
"""Positions in the subnet. The nodes count from 1."""


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class Session(NamedTuple):
    """The two sockets of a connection. ``first`` sends first."""

    first: socket.socket
    second: socket.socket


def exchange_data(*sessions: Session) -> None:
    for first, second in sessions:
        for sender, receiver in ((first, second), (second, first)):
            sender.sendall(b"x")
            assert receiver.recv(1) == b"x"


class Node(Daemon):
    """A daemon of a site. ``program`` may also be ``KEEPALIVED``, followed by any options."""

    def __init__(self, host: Host, directory: Path, address: str, vip: str, program: Sequence[str] = RELEVO) -> None:
        super().__init__(host, directory, program)
        directory.chmod(0o755)  # scripts and workers run as other users
        self.name = host.name
        self.directory = directory
        self.address = address
        self.vip = vip
        self._log_start = 0

    @property
    def runs_keepalived(self) -> bool:
        return Path(self.program[0]).name == "keepalived"

    def start(self, *arguments: str, **options: Any) -> None:
        self._log_start = len(self.log())
        if not self.runs_keepalived:
            super().start(*arguments, **options)
            return
        for name in ("pid", "vrrp_pid", "checkers_pid"):
            file = self.directory / name
            file.unlink(missing_ok=True)  # a killed keepalived leaves its PID files behind, and does not start while they exist
            arguments += (f"--{name}={file}",)
        self.start_program([*self.program, "--dont-fork", "--log-console", "--no-syslog", "-f", self.file, *arguments], **options)

    def start_with(self, text: str, **options: Any) -> None:
        self.file.write_text(text)
        self.start(**options)

    def log(self) -> str:
        return super().log() if self.log_file.exists() else ""

    def log_since_start(self) -> str:
        return self.log()[self._log_start :]

    def state(self) -> str:
        if not self.runs_keepalived:
            return super().state()
        states = re.findall(r"Entering (\w+) STATE", self.log_since_start())
        return states[-1] if states and self.is_running else ""

    def has_vip(self, vip: str = "") -> bool:
        """Return whether the host has the site's VIP, or another one. This starts no program, so it can time a failover."""
        vip = vip or self.vip
        with self.host.socket(family_of(vip)) as sock, contextlib.suppress(OSError):
            sock.bind((vip, 0))
            return True
        return False

    def problems(self) -> dict[str, str] | None:
        """Return the level of each kind of problem; ``None`` if the daemon does not respond."""
        with contextlib.suppress(ControlError):
            return {problem.kind.value: problem.level.value for problem in health_of(self.snapshot()).problems}
        return None

    def worker_pid(self, role: str) -> int:
        return next(worker.pid for worker in self.snapshot().workers if worker.role == role)

    def request(self, request: schema.Request, limit_s: float = LIMIT_S) -> Any:
        return send_request(self.run_dir, request, limit_s)

    def run(self, *words: str, status: int = 0) -> str:
        """Run a ``relevo`` command that must exit with ``status``, and return its standard output."""
        done = self.command(*words)
        assert done.returncode == status, f"relevo {' '.join(words)} on {self.name}: {done.stdout}{done.stderr}"
        return done.stdout

    def begin_command(self, *words: str, **options: Any) -> subprocess.Popen[str]:
        """Start a ``relevo`` command, with both output streams in ``stdout``. The options are those of ``Popen``."""
        argv = [*self.program, *words, "--run-dir", self.run_dir]
        return self.host.start(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)

    def wait_for(self, read: Callable[[Snapshot], T | None], limit_s: float = LIMIT_S) -> T:
        """Wait until the daemon responds with a snapshot for which ``read`` returns a true value; return that value."""

        def poll() -> T | None:
            assert self.is_running, f"the daemon of {self.name} has exited:\n{self.log()}"
            with contextlib.suppress(ControlError):
                return read(self.snapshot())
            return None

        return wait_for_value(poll, limit_s, self.log)

    def wait_for_log(self, text: str, limit_s: float = LIMIT_S) -> None:
        wait_until(lambda: text in self.log(), limit_s, lambda: f"{self.name} logs: {text}\n{self.log()}")

    def wait_for_problems(self, **expected: str) -> None:
        """Wait until the node has exactly these kinds of problems, each with its level."""
        wait_until(lambda: self.problems() == expected, LIMIT_S, lambda: f"{expected}, but {self.problems()}\n{self.log()}")

    def wait_for_servers(self, count: int) -> None:
        """Wait until the data plane has exactly this number of real servers."""
        self.wait_for(lambda snapshot: sum(server.in_plane for server in snapshot.balancer.servers) == count)

    def wait_for_sync(self) -> None:
        """Wait until this backup has all connections of its master."""
        self.wait_for(lambda snapshot: snapshot.balancer.sync and snapshot.balancer.sync.in_sync)


def echo(sock: socket.socket) -> None:
    while data := sock.recv(1 << 16):
        sock.sendall(data)


class TcpServer:
    """Calls ``respond`` in a thread for each connection, and then closes the connection."""

    def __init__(self, host: Host, endpoint: tuple[str, int], respond: Callable[[socket.socket], object]) -> None:
        self._host = host
        self._endpoint = endpoint
        self._respond = respond
        self._running = contextlib.ExitStack()

    def start(self) -> None:
        with self._host.inside():
            listener = socket.create_server(self._endpoint, family=family_of(self._endpoint[0]))
        self._running.enter_context(socket_thread(listener, self._accept))

    def stop(self) -> None:
        """Refuse new connections. The established ones continue."""
        self._running.close()

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(listener.accept()[0],), daemon=True).start()

    def _serve(self, sock: socket.socket) -> None:
        with sock, contextlib.suppress(OSError):
            self._respond(sock)


class Site(Network):
    """The nodes ``lb1``, ``lb2`` and so on, and a client, with ``eth0`` in the LAN ``lan``. No daemon is started.

    Another topology begins with ``nodes=0, has_client=False``, and passes its own hosts to ``add_daemon``.
    Closing the site kills all programs.
    """

    node_type = Node

    def __init__(
        self,
        directory: Path,
        nodes: int = 2,
        *,
        subnet: str = SUBNET,
        vip: str = "",
        forwarding: bool = False,
        has_client: bool = True,
    ) -> None:
        super().__init__()
        self.directory = directory
        self.subnet = ipaddress.ip_network(subnet)
        self.vip = vip or self.address(VIP_NUMBER)
        self.key = write_key(directory / "key")
        self.nodes: list[Node] = []
        self._node_sysctls = dict(FORWARDING) if forwarding else {}
        if forwarding and self.subnet.version == 6:
            self._node_sysctls["ipv6/conf/all/forwarding"] = 1
        if has_client:
            self.client = self.add_lan_host("client", CLIENT_NUMBER)
        for _ in range(nodes):
            self.add_node()

    # -- the hosts -------------------------------------------------------------------------------------------------------

    def address(self, number: int) -> str:
        return str(self.subnet[number])

    def add_lan_host(self, name: str, number: int, sysctls: Mapping[str, object] | None = None) -> Host:
        host = self.add_host(name, sysctls)
        self.connect(host, "lan", f"{self.address(number)}/{self.subnet.prefixlen}")
        return host

    def add_node(self, program: Sequence[str] = RELEVO) -> Node:
        number = len(self.nodes) + 1
        return self.add_daemon(self.add_lan_host(f"lb{number}", number, self._node_sysctls), self.address(number), program)

    def add_daemon(self, host: Host, address: str, program: Sequence[str] = RELEVO) -> Node:
        """Make a node of a host that already has its interfaces."""
        node = self.node_type(host, self.directory / host.name, address, self.vip, program)
        self.nodes.append(node)
        return node

    def add_server(self, number: int) -> Host:
        """Add a real server for direct routing or FULLNAT to the LAN. The host is named after its address."""
        host = self.add_lan_host(self.address(number), number, NO_ARP_FOR_LOOPBACK)
        host.ip(f"address add {self.vip} dev lo")
        return host

    def add_nat_server(self, address: str, gateway: str) -> Host:
        """Add a real server to the /24 LAN ``inside``, to which the test connects the nodes. It is named after its address."""
        host = self.add_host(address)
        self.connect(host, "inside", f"{address}/24")
        host.ip(f"route add default via {gateway}")
        return host

    # -- sockets, which are closed with the site -------------------------------------------------------------------------

    def serve(self, host: Host, port: int, respond: Callable[[socket.socket], object], address: str = "") -> TcpServer:
        """Start a server, by default on all IPv4 addresses of the host."""
        server = TcpServer(host, (address, port), respond)
        server.start()
        self.callback(server.stop)
        return server

    def listen(self, host: Host, port: int) -> socket.socket:
        """Return a listening socket, for a test that holds both ends of its connections."""
        with host.inside():
            listener = self.enter_context(socket.create_server(("", port), family=family_of(self.vip), backlog=4096))
        listener.settimeout(LIMIT_S)
        return listener

    def open_connection(self, port: int, vip: str = "", timeout_s: float = LIMIT_S) -> socket.socket:
        """Connect the client to the site's VIP, or to another one."""
        with self.client.inside():
            return self.enter_context(socket.create_connection((vip or self.vip, port), timeout_s))

    def open_session(self, port: int, *listeners: socket.socket) -> Session:
        """Connect the client to the VIP, and accept the connection from the listener that receives it."""
        client = self.open_connection(port)
        (listener,), _, _ = select.select(listeners, [], [], LIMIT_S)
        server = self.enter_context(listener.accept()[0])
        server.settimeout(LIMIT_S)
        return Session(client, server)

    # -- the cluster -----------------------------------------------------------------------------------------------------

    def unplug(self, host: Host, interface: str = "eth0") -> None:
        """Drop all frames from and to an interface. Its carrier does not change."""
        self.switch.ip(f"link set {self.port_of(host, interface)} nomaster")

    def plug(self, host: Host, lan: str = "lan", interface: str = "eth0") -> None:
        self.switch.ip(f"link set {self.port_of(host, interface)} master {lan}")

    def crash(self, node: Node) -> None:
        """End a node as a loss of power does, so that no socket sends its FIN."""
        self.unplug(node.host)
        node.host.kill_programs()
        node.host.ip("address flush dev eth0")

    def stop_nodes(self) -> None:
        """Stop the daemons in reverse order, so that the VIP stays on the first node until the end."""
        for node in reversed(self.nodes):
            node.stop()

    def peer_of(self, node: Node) -> Node:
        (peer,) = (each for each in self.nodes if each is not node)
        return peer

    def holders(self) -> list[Node]:
        return [node for node in self.nodes if node.has_vip()]

    def wait_for_holder(self, node: Node | None = None, limit_s: float = LIMIT_S) -> Node:
        """Wait until only one node has the VIP, and return it. With ``node``, it must be that one."""

        def only_holder() -> Node | None:
            holders = self.holders()
            return holders[0] if len(holders) == 1 and node in (None, holders[0]) else None

        return wait_for_value(
            only_holder, limit_s, lambda: f"only {node.name if node else 'one node'} has the VIP\n{self.logs()}"
        )

    def logs(self) -> str:
        return "\n".join(f"-- {node.name}\n{node.log()}" for node in self.nodes)
