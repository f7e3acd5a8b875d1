"""Nodes that run the files of the guide "A VIP for a local service", and a client, on one LAN."""

from __future__ import annotations

import contextlib
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Final

from relevo.errors import ControlError
from relevo.observe.health import health_of
from tests.support.daemon import Daemon, write_key
from tests.support.network import Host, Network, kill_group
from tests.support.waiting import wait_until
from tests.unit.docs.code_blocks import ROOT, blocks

VIP: Final = "192.0.2.80"
LIMIT_S: Final = 60.0
HAPROXY: Final = """
global
  maxconn 4500
  nbthread 1
  stats socket {directory}/haproxy.sock level admin expose-fd listeners
defaults
  mode http
  timeout connect 1s
  timeout client 1h
  timeout server 10s
frontend web
  bind {bind}:80
  monitor-uri /health
  http-request return status 200 content-type text/plain string {name}
"""
STRICT_FIREWALL: Final = """
table inet strict {
    chain input {
        type filter hook input priority 0
        ct state invalid drop
        meta l4proto tcp ct state new tcp flags != syn drop
    }
}
"""


def documented(text: str) -> str:
    (block,) = (block for block in blocks(ROOT / "docs/guides/local-services.md") if text in block)
    return block


class Node(Daemon):
    def __init__(self, host: Host, directory: Path, address: str) -> None:
        super().__init__(host, directory)
        directory.chmod(0o755)
        self.name, self.address, self.directory = host.name, address, directory
        self.haproxy: subprocess.Popen[bytes] | None = None

    def start_haproxy(self, bind: str = "") -> None:
        """Start HAProxy in master-worker mode, as its systemd unit does."""
        file = self.directory / "haproxy.cfg"
        file.write_text(HAPROXY.format(directory=self.directory, bind=bind, name=self.name))
        self.haproxy = self.host.start(["haproxy", "-W", "-db", "-f", file], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def kill_haproxy(self) -> None:
        assert self.haproxy is not None
        kill_group(self.haproxy)

    def reload_haproxy(self) -> None:
        assert self.haproxy is not None
        self.haproxy.send_signal(signal.SIGUSR2)

    def has_vip(self) -> bool:
        with self.host.socket() as sock, contextlib.suppress(OSError):
            sock.bind((VIP, 0))
            return True
        return False

    def problems(self) -> dict[str, str] | None:
        """Return the level of each kind of problem; ``None`` if the daemon does not respond."""
        with contextlib.suppress(ControlError):
            return {problem.kind.value: problem.level.value for problem in health_of(self.snapshot()).problems}
        return None

    def await_problems(self, **expected: str) -> None:
        wait_until(lambda: self.problems() == expected, LIMIT_S, lambda: f"{expected}, but {self.problems()}\n{self.log()}")


class WaitingClients:
    """Runs ``waiting_clients.py`` on a host."""

    def __init__(self, host: Host, directory: Path, count: int, address: str = VIP) -> None:
        self.count = count
        self._file = directory / f"{host.name}-{address}.responses"
        with self._file.open("w") as output:
            host.start([sys.executable, Path(__file__).with_name("waiting_clients.py"), address, str(count)], stdout=output)

    def responses(self) -> list[tuple[str, str, float]]:
        """Return the client, the node and the time of each response."""
        lines = self._file.read_text().split("\n")[:-1]
        return [(client, node, float(at)) for client, node, at in map(str.split, lines)]

    def served_by(self, node: Node) -> list[float]:
        """Return when the clients that are now connected to a node were served."""
        latest = {client: (name, at) for client, name, at in self.responses()}
        return [at for name, at in latest.values() if name == node.name]

    def await_node(self, node: Node) -> float:
        """Wait until a node has served all clients, and return when it served the last one."""
        wait_until(lambda: len(self.served_by(node)) == self.count, LIMIT_S, lambda: f"{len(self.served_by(node))}\n{node.log()}")
        return max(self.served_by(node))


class Site(Network):
    def __init__(self, directory: Path, count: int = 2) -> None:
        super().__init__()
        self.directory = directory
        self.client = self.add_host("client")
        self.connect(self.client, "lan", "192.0.2.50/24")
        self.nodes = []
        for number in range(1, count + 1):
            host = self.add_host(f"lb{number}")
            self.connect(host, "lan", f"192.0.2.{number}/24")
            self.nodes.append(Node(host, directory / host.name, f"192.0.2.{number}"))
        self._key = write_key(directory / "key")

    def configuration(self, node: Node, tracker: str = "") -> str:
        """Return the guide's file for a node, in which ``tracker`` replaces the one for HAProxy. The first node is preferred."""
        text = documented("vrrp_script haproxy").replace("/etc/relevo/cluster.key", str(self._key))
        text = text.replace("192.0.2.1 192.0.2.2", " ".join(each.address for each in self.nodes)).replace("PROXY_1", node.name)
        text = text.replace("priority 150", f"priority {150 if node is self.nodes[0] else 100}")
        if not tracker:
            return text
        text = re.sub(r"(?ms)^vrrp_script .*?^}\n", lambda _: tracker, text)
        return text.replace("haproxy\n", f"{tracker.split()[1]}\n")

    def start(self, tracker: str = "") -> None:
        for node in self.nodes:
            node.file.write_text(self.configuration(node, tracker))
            node.start()

    def crash(self, node: Node) -> None:
        """End a node as a loss of power does, so that no socket sends its FIN."""
        self.switch.ip(f"link set {self.port_of(node.host)} nomaster")
        node.host.kill_programs()
        node.host.ip("address flush dev eth0")

    def holders(self) -> list[Node]:
        return [node for node in self.nodes if node.has_vip()]

    def await_holder(self, node: Node | None = None) -> Node:
        """Wait until one node has the VIP, and return it."""

        def is_held() -> bool:
            holders = self.holders()
            return len(holders) == 1 and node in (None, holders[0])

        wait_until(is_held, LIMIT_S, lambda: "\n".join(each.log() for each in self.nodes))
        return node or self.holders()[0]

    def request(self, timeout_s: float = 1.0) -> str:
        """Return the name of the node that serves a new client; empty if none does."""
        with self.client.socket() as sock, contextlib.suppress(OSError):
            sock.settimeout(timeout_s)
            sock.connect((VIP, 80))
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return sock.recv(4096).partition(b"\r\n\r\n")[2].decode()
        return ""
