"""Nodes that run the files of the guide "A VIP for a local service", and a client, on one LAN."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.conftest import program
from tests.support.daemon import LIMIT_S
from tests.support.network import Host, kill_group
from tests.support.site import VIP, Node, Site
from tests.support.waiting import wait_until
from tests.unit.docs.code_blocks import ROOT, blocks

HAPROXY: Final = """
global
  maxconn 10100
  no strict-limits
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


class HaproxyNode(Node):
    haproxy: subprocess.Popen[bytes]

    def start_haproxy(self, bind: str = "") -> None:
        """Start HAProxy in master-worker mode, as its systemd unit does."""
        file = self.directory / "haproxy.cfg"
        file.write_text(HAPROXY.format(directory=self.directory, bind=bind, name=self.name))
        self.haproxy = self.host.start(["haproxy", "-W", "-db", "-f", file], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def kill_haproxy(self) -> None:
        kill_group(self.haproxy)

    def reload_haproxy(self) -> None:
        self.haproxy.send_signal(signal.SIGUSR2)

    def signal_haproxy(self, number: int) -> None:
        """Send a signal to the master process and its worker."""
        os.killpg(self.haproxy.pid, number)

    def wait_for_shared(self, count: int, vip: str = VIP) -> None:
        """Wait until this backup knows at least ``count`` connections of its master."""
        self.wait_for(lambda snapshot: snapshot.shared_connections.get(vip, 0) >= count)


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


class LocalServiceSite(Site):
    node_type = HaproxyNode

    def configuration(self, node: Node, tracker: str = "") -> str:
        """Return the guide's file for a node, in which ``tracker`` replaces the one for HAProxy. The first node is preferred."""
        text = documented("vrrp_script haproxy").replace("/etc/relevo/cluster.key", str(self.key))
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

    def start_with_haproxy(self, bind: str = "", edit: Callable[[str], str] = str) -> tuple[Node, Node]:
        """Start HAProxy and the daemon on both nodes. Return the master and the backup."""
        for node in self.nodes:
            node.start_haproxy(bind)
            node.file.write_text(edit(self.configuration(node)))
            node.start()
        master = self.wait_for_holder()
        return master, self.peer_of(master)

    def start_with_script(self, name: str, test: str, settings: str) -> None:
        """Track ``test`` of the file ``name`` in the directory of each node."""
        for node in self.nodes:
            tracker = f'vrrp_script {name} {{\nscript "/usr/bin/test {test} {node.directory}/{name}"\n{settings}\n}}\n'
            node.file.write_text(self.configuration(node, tracker))
            node.start()

    def request(self, timeout_s: float = 1.0) -> str:
        """Return the name of the node that serves a new client; empty if none does."""
        with self.client.socket() as sock, contextlib.suppress(OSError):
            sock.settimeout(timeout_s)
            sock.connect((VIP, 80))
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return sock.recv(4096).partition(b"\r\n\r\n")[2].decode()
        return ""

    def wait_until_served_by(self, node: Node) -> None:
        wait_until(lambda: self.request() == node.name, LIMIT_S, node.log)


@pytest.fixture
def site(namespaces: None, tmp_path: Path) -> Iterator[LocalServiceSite]:
    program("haproxy")
    with LocalServiceSite(tmp_path) as built:
        yield built
        assert "Traceback" not in built.logs()
