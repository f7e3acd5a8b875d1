"""Server discovery from real sources (Knot, etcd, a file, a command) and from mocks of the Consul and Kubernetes APIs."""

from __future__ import annotations

import contextlib
import json
import queue
import socket
import subprocess
import threading
import urllib.request
from base64 import b64encode
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from tests.conftest import free_ports, program
from tests.netns.conftest import START_LIMIT_S
from tests.support.knot import KNOT
from tests.support.network import Host
from tests.support.site import Node, TcpServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SERVICE = """
global_defs {{
    data_plane memory
}}
virtual_server 192.0.2.1 80 {{
    protocol TCP
    discover {source}
    real_server * 80 {{
        weight 7
    }}
}}
"""


def discover(node: Node, source: str) -> None:
    """Start the node with one virtual server, whose real servers come from a source."""
    node.start_with(SERVICE.format(source=source))
    wait_until(lambda: "data plane: " in node.log_since_start(), START_LIMIT_S, node.log)


def weights(node: Node) -> dict[str, int]:
    """Return the weights in the data plane, keyed by address."""
    return {each.address: each.weight for each in node.snapshot().balancer.servers if each.in_plane}


def expect(node: Node, expected: dict[str, int], limit_s: float = 15) -> None:
    node.wait_for(lambda _: weights(node) == expected, limit_s)


def replace(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def test_file_source_follows_changes_and_survives_invalid_or_missing_files(node: Node) -> None:
    file = node.directory / "servers"
    file.write_text("10.0.0.1\n10.0.0.2:80 3\n")
    discover(node, f"file {file}")
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 3})
    replace(file, '["10.0.0.1", "10.0.0.3"]')
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 0, "10.0.0.3": 7})
    for bad in ("", '["10.0.0.1",', "[]"):
        replace(file, bad)
    file.unlink()
    node.wait_for_log("keeping 2 servers", 10)
    node.stop()  # the restarted daemon restores the servers without the file
    discover(node, f"file {file}")
    expect(node, {"10.0.0.1": 7, "10.0.0.3": 7})


def test_command_source_keeps_servers_when_the_command_fails(node: Node) -> None:
    script = node.directory / "servers.sh"
    script.write_text("#!/bin/sh\necho 10.0.0.1; echo $1\n")
    script.chmod(0o755)
    discover(node, f'command "{script} 10.0.0.2" every 0.2')
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7})
    replace(script, "#!/bin/sh\nexit 3\n")
    script.chmod(0o755)
    node.wait_for_log("exited with status 3; keeping 2 servers", 10)
    assert weights(node) == {"10.0.0.1": 7, "10.0.0.2": 7}


# -- DNS --------------------------------------------------------------------------------------------------------------

ZONE = """$ORIGIN example.
@ 1 SOA ns hostmaster {serial} 1 1 1 1
@ 1 NS ns
ns 1 A 127.0.0.1
web 1 A 10.0.0.1
web 1 A 10.0.0.2
{more}
_http._tcp 1 SRV 0 30 80 web-1
_http._tcp 1 SRV 0 10 80 web-2
_http._tcp 1 SRV 9 10 80 web-3
web-1 1 A 10.0.1.1
web-2 1 A 10.0.1.2
web-3 1 A 10.0.1.3
"""


class Knot:
    def __init__(self, host: Host, directory: Path) -> None:
        self.host, self.directory, self.serial = host, directory, 1
        (self.port,) = free_ports(1, socket.SOCK_DGRAM)
        (directory / "knot.conf").write_text(KNOT.format(port=self.port, directory=directory))
        self.write("")
        self.start()

    def write(self, more: str) -> None:
        (self.directory / "zone").write_text(ZONE.format(serial=self.serial, more=more))
        self.serial += 1

    def start(self) -> None:
        self.process = self.host.start([program("knotd"), "-c", str(self.directory / "knot.conf")], stdout=subprocess.DEVNULL)

    def reload(self, more: str) -> None:
        self.write(more)
        self.host.run(program("knotc"), "-c", str(self.directory / "knot.conf"), "-b", "zone-reload", "example.", limit_s=10)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(10)


@pytest.fixture
def knot(node: Node, tmp_path_factory: pytest.TempPathFactory) -> Knot:
    return Knot(node.host, tmp_path_factory.mktemp("knot"))


def test_dns_source_refreshes_after_the_ttl_and_survives_an_outage(node: Node, knot: Knot) -> None:
    discover(node, f"dns web.example server 127.0.0.1 {knot.port}")
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7})
    knot.reload("web 1 A 10.0.0.3")
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    knot.stop()
    node.wait_for_log("keeping 3 servers", 40)
    assert weights(node) == {"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}
    knot.start()
    node.wait_for_log("has recovered", 20)


def test_srv_records_set_weights_and_priorities(node: Node, knot: Knot) -> None:
    discover(node, f"dns _http._tcp.example server 127.0.0.1 {knot.port}")
    expect(node, {"10.0.1.1": 30, "10.0.1.2": 10})


# -- etcd -------------------------------------------------------------------------------------------------------------


class Etcd:
    def __init__(self, host: Host, directory: Path) -> None:
        self._host = host
        self.url, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        self._argv = [program("etcd"), "--data-dir", str(directory / "data"), "--listen-client-urls", self.url]
        self._argv += ["--advertise-client-urls", self.url, "--listen-peer-urls", peer]
        self._argv += ["--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}"]
        self.start()

    def start(self) -> None:
        self.process = self._host.start(self._argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until(self._answers, 20, "etcd answers")

    def _answers(self) -> bool:
        with contextlib.suppress(OSError):
            self.call("kv/range", key="nothing")
            return True
        return False

    def call(self, what: str, **fields: str | int) -> dict[str, Any]:
        body = {name: b64encode(value.encode()).decode() if isinstance(value, str) else value for name, value in fields.items()}
        request = urllib.request.Request(f"{self.url}/v3/{what}", json.dumps(body).encode())
        with urllib.request.urlopen(request, timeout=5) as answer:
            found: dict[str, Any] = json.loads(answer.read())
            return found

    def stop(self) -> None:
        self.process.kill()
        self.process.wait(10)


def test_etcd_source_follows_keys_and_survives_a_restart(node: Node, tmp_path: Path) -> None:
    etcd = Etcd(node.host, tmp_path)
    etcd.call("kv/put", key="/web/a", value="10.0.0.1:80 3")
    etcd.call("kv/put", key="/web/b", value='{"address": "10.0.0.2"}')
    etcd.call("kv/put", key="/wec", value="10.0.0.9")
    discover(node, f"etcd {etcd.url} /web/")
    expect(node, {"10.0.0.1": 3, "10.0.0.2": 7})
    etcd.call("kv/put", key="/web/c", value="10.0.0.3")
    expect(node, {"10.0.0.1": 3, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    etcd.call("kv/deleterange", key="/web/a")
    expect(node, {"10.0.0.1": 0, "10.0.0.2": 7, "10.0.0.3": 7}, 5)

    revision = int(etcd.call("kv/put", key="/web/d", value="10.0.0.4")["header"]["revision"])
    etcd.call("kv/compaction", revision=revision)
    etcd.stop()
    node.wait_for_log("; keeping ", 10)
    etcd.start()
    etcd.call("kv/put", key="/web/e", value="10.0.0.5")
    expect(node, {"10.0.0.1": 0, "10.0.0.2": 7, "10.0.0.3": 7, "10.0.0.4": 7, "10.0.0.5": 7})


# -- Consul and Kubernetes: mock servers ------------------------------------------------------------------------------------


Answer = Callable[[str, dict[str, str]], tuple[dict[str, str], Iterator[bytes]]]
"""Receives the path and query of a request, and returns the headers and body chunks."""


@pytest.fixture
def serve_api(node: Node) -> Iterator[Callable[[Answer], str]]:
    """A function that starts an HTTP server, and returns its URL. Closing the connection ends a body."""

    def respond(sock: socket.socket, answer: Answer) -> None:
        target = urlsplit(sock.recv(1 << 16).split()[1].decode())
        headers, body = answer(target.path, dict(parse_qsl(target.query)))
        lines = ["HTTP/1.0 200 OK", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
        sock.sendall("\r\n".join(lines).encode())
        for piece in body:
            sock.sendall(piece)

    def serve(answer: Answer) -> str:
        (port,) = free_ports(1)
        server = TcpServer(node.host, ("127.0.0.1", port), lambda sock: respond(sock, answer))
        server.start()
        servers.callback(server.stop)
        return f"http://127.0.0.1:{port}"

    with contextlib.ExitStack() as servers:
        yield serve


def test_consul_source_uses_blocking_queries(node: Node, serve_api: Callable[[Answer], str]) -> None:
    state: dict[str, Any] = {"index": 5, "addresses": ["10.0.0.1"]}
    changed = threading.Condition()

    def answer(path: str, query: dict[str, str]) -> tuple[dict[str, str], Iterator[bytes]]:
        assert (path, query["passing"]) == ("/v1/health/service/web", "1")
        with changed:
            changed.wait_for(lambda: state["index"] != int(query["index"]), 30)
            service = {"Address": "", "Port": 80, "Weights": {"Passing": 4}}
            entries = [{"Node": {"Address": address}, "Service": service} for address in state["addresses"]]
            return {"X-Consul-Index": str(state["index"])}, iter([json.dumps(entries).encode()])

    discover(node, f"consul {serve_api(answer)} web every 0.1")
    expect(node, {"10.0.0.1": 4})
    for index, addresses in ((6, ["10.0.0.1", "10.0.0.2"]), (2, ["10.0.0.1", "10.0.0.2", "10.0.0.3"])):  # 2: index reset
        with changed:
            state.update(index=index, addresses=addresses)
            changed.notify_all()
        expect(node, dict.fromkeys(addresses, 4), 5)


def test_kubernetes_source_watches_endpoint_slices(node: Node, serve_api: Callable[[Answer], str]) -> None:
    events: queue.Queue[dict[str, Any]] = queue.Queue()

    def piece(name: str, *addresses: str, ready: bool = True) -> dict[str, Any]:
        endpoints = [{"addresses": [address], "conditions": {"ready": ready}} for address in addresses]
        return {"metadata": {"name": name}, "ports": [{"port": 80}], "endpoints": endpoints}

    def stream() -> Iterator[bytes]:
        while True:
            event = events.get()
            if event.get("type") == "END":
                return
            yield json.dumps(event).encode() + b"\n"

    def answer(path: str, query: dict[str, str]) -> tuple[dict[str, str], Iterator[bytes]]:
        assert path == "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
        assert query["labelSelector"] == "kubernetes.io/service-name=web"
        if "watch" in query:
            return {}, stream()
        items = [piece("a", "10.0.0.1"), piece("b", "10.0.0.2"), piece("c", "10.0.0.9", ready=False)]
        return {}, iter([json.dumps({"metadata": {"resourceVersion": "7"}, "items": items}).encode()])

    discover(node, f"kubernetes {serve_api(answer)} default/web")
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7})
    events.put({"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "8"}}})
    events.put({"type": "MODIFIED", "object": piece("b", "10.0.0.2", "10.0.0.3")})
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    events.put({"type": "DELETED", "object": piece("a")})
    expect(node, {"10.0.0.1": 0, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    events.put({"type": "ERROR", "object": {"code": 410}})  # resource version too old: the client lists again
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 0}, 5)
    events.put({"type": "END"})


def test_http_source_polls_a_json_list(node: Node, serve_api: Callable[[Answer], str]) -> None:
    listed = ["10.0.0.1", "10.0.0.2"]
    url = serve_api(lambda _path, _query: ({}, iter([json.dumps(listed).encode()])))
    discover(node, f"http {url}/web.json every 0.2")
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7})
    listed.append("10.0.0.3")
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}, 5)


def test_file_source_follows_a_replaced_directory(node: Node) -> None:
    shared = node.directory
    for directory, servers in ((shared / "lists", "10.0.0.1\n"), (shared / "next", "10.0.0.1\n10.0.0.2\n")):
        directory.mkdir()
        (directory / "web").write_text(servers)
    for path in shared.rglob("*"):
        path.chmod(0o755)  # the worker runs as its own user
    discover(node, f"file {shared}/lists/web")
    expect(node, {"10.0.0.1": 7})
    (shared / "lists").rename(shared / "former")
    (shared / "next").rename(shared / "lists")
    expect(node, {"10.0.0.1": 7, "10.0.0.2": 7})
