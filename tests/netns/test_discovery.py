"""Server discovery from real sources (Knot, etcd, a file, a command) and from mocks of the Consul and Kubernetes APIs."""

from __future__ import annotations

import contextlib
import json
import queue
import socket
import subprocess
import tempfile
import threading
import urllib.request
from base64 import b64encode
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from tests.conftest import free_ports, program
from tests.netns.conftest import START_LIMIT_S, daemon_command
from tests.support.knot import KNOT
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


class Daemon:
    """Relevo with one virtual server, whose real servers come from a source."""

    def __init__(self, directory: Path, source: str) -> None:
        self.directory = directory
        (directory / "conf").write_text(SERVICE.format(source=source))
        self.log = directory / "log"
        self.start()

    def start(self) -> None:
        with self.log.open("a") as log:
            starts = self.log.read_text().count("data plane: ")
            self.process = subprocess.Popen(daemon_command(self.directory), stdout=log, stderr=log)
        wait_until(lambda: self.log.read_text().count("data plane: ") > starts, START_LIMIT_S, "the daemon has started")

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(30)

    def servers(self) -> dict[str, int]:
        """Return the weights in the data plane, keyed by address."""
        try:
            (service,) = send_request(self.directory / "run", schema.Status()).balancer.services
        except (ControlError, ValueError):
            return {}
        return {each.address: each.weight for each in service.servers if each.in_plane}

    def wait_for(self, expected: dict[str, int], limit_s: float = 15) -> None:
        try:
            wait_until(lambda: self.servers() == expected, limit_s, f"the servers are {expected}")
        except AssertionError as error:
            raise AssertionError(f"{error}\nbut {self.servers()}\n{self.log.read_text()}") from None


@pytest.fixture
def relevo(tmp_path: Path) -> Iterator[Callable[[str], Daemon]]:
    started: list[Daemon] = []

    def start(source: str) -> Daemon:
        started.append(Daemon(tmp_path, source))
        return started[-1]

    yield start
    for each in started:
        each.stop()


def replace(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


@pytest.fixture
def shared() -> Iterator[Path]:
    """A world-readable directory: the discovery worker runs as its own user."""
    with tempfile.TemporaryDirectory(prefix="relevo-") as made:
        Path(made).chmod(0o755)
        yield Path(made)


def test_file_source_follows_changes_and_survives_invalid_or_missing_files(relevo: Callable[[str], Daemon], shared: Path) -> None:
    file = shared / "servers"
    file.write_text("10.0.0.1\n10.0.0.2:80 3\n")
    daemon = relevo(f"file {file}")
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 3})
    replace(file, '["10.0.0.1", "10.0.0.3"]')
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 0, "10.0.0.3": 7})
    for bad in ("", '["10.0.0.1",', "[]"):
        replace(file, bad)
    file.unlink()
    wait_until(lambda: "keeping 2 servers" in daemon.log.read_text(), 10, "the log reports that the servers are kept")
    daemon.stop()  # the restarted daemon restores the servers without the file
    daemon.start()
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.3": 7})


def test_command_source_keeps_servers_when_the_command_fails(relevo: Callable[[str], Daemon], shared: Path) -> None:
    script = shared / "servers.sh"
    script.write_text("#!/bin/sh\necho 10.0.0.1; echo $1\n")
    script.chmod(0o755)
    daemon = relevo(f'command "{script} 10.0.0.2" every 0.2')
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7})
    replace(script, "#!/bin/sh\nexit 3\n")
    script.chmod(0o755)
    wait_until(lambda: "exited with status 3; keeping 2 servers" in daemon.log.read_text(), 10, "the failure is logged")
    assert daemon.servers() == {"10.0.0.1": 7, "10.0.0.2": 7}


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
    def __init__(self, directory: Path) -> None:
        self.directory, self.serial = directory, 1
        (self.port,) = free_ports(1, socket.SOCK_DGRAM)
        (directory / "knot.conf").write_text(KNOT.format(port=self.port, directory=directory))
        self.write("")
        self.start()

    def write(self, more: str) -> None:
        (self.directory / "zone").write_text(ZONE.format(serial=self.serial, more=more))
        self.serial += 1

    def start(self) -> None:
        self.process = subprocess.Popen([program("knotd"), "-c", str(self.directory / "knot.conf")], stdout=subprocess.DEVNULL)

    def reload(self, more: str) -> None:
        self.write(more)
        argv = [program("knotc"), "-c", str(self.directory / "knot.conf"), "-b", "zone-reload", "example."]
        subprocess.run(argv, check=True, capture_output=True, timeout=10)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(10)


@pytest.fixture
def knot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Knot]:
    made = Knot(tmp_path_factory.mktemp("knot"))
    yield made
    made.stop()


def test_dns_source_refreshes_after_the_ttl_and_survives_an_outage(relevo: Callable[[str], Daemon], knot: Knot) -> None:
    daemon = relevo(f"dns web.example server 127.0.0.1 {knot.port}")
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7})
    knot.reload("web 1 A 10.0.0.3")
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    knot.stop()
    wait_until(lambda: "keeping 3 servers" in daemon.log.read_text(), 40, "the DNS outage is logged")
    assert daemon.servers() == {"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}
    knot.start()
    wait_until(lambda: "has recovered" in daemon.log.read_text(), 20, "the recovery is logged")


def test_srv_records_set_weights_and_priorities(relevo: Callable[[str], Daemon], knot: Knot) -> None:
    relevo(f"dns _http._tcp.example server 127.0.0.1 {knot.port}").wait_for({"10.0.1.1": 30, "10.0.1.2": 10})


# -- etcd -------------------------------------------------------------------------------------------------------------


class Etcd:
    def __init__(self, directory: Path) -> None:
        self.url, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        self._argv = [program("etcd"), "--data-dir", str(directory / "data"), "--listen-client-urls", self.url]
        self._argv += ["--advertise-client-urls", self.url, "--listen-peer-urls", peer]
        self._argv += ["--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}"]
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self._argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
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


@pytest.fixture
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd]:
    made = Etcd(tmp_path_factory.mktemp("etcd"))
    yield made
    made.stop()


def test_etcd_source_follows_keys_and_survives_a_restart(relevo: Callable[[str], Daemon], etcd: Etcd) -> None:
    etcd.call("kv/put", key="/web/a", value="10.0.0.1:80 3")
    etcd.call("kv/put", key="/web/b", value='{"address": "10.0.0.2"}')
    etcd.call("kv/put", key="/wec", value="10.0.0.9")
    daemon = relevo(f"etcd {etcd.url} /web/")
    daemon.wait_for({"10.0.0.1": 3, "10.0.0.2": 7})
    etcd.call("kv/put", key="/web/c", value="10.0.0.3")
    daemon.wait_for({"10.0.0.1": 3, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    etcd.call("kv/deleterange", key="/web/a")
    daemon.wait_for({"10.0.0.1": 0, "10.0.0.2": 7, "10.0.0.3": 7}, 5)

    revision = int(etcd.call("kv/put", key="/web/d", value="10.0.0.4")["header"]["revision"])
    etcd.call("kv/compaction", revision=revision)
    etcd.stop()
    wait_until(lambda: "; keeping " in daemon.log.read_text(), 10, "the etcd outage is logged")
    etcd.start()
    etcd.call("kv/put", key="/web/e", value="10.0.0.5")
    daemon.wait_for({"10.0.0.1": 0, "10.0.0.2": 7, "10.0.0.3": 7, "10.0.0.4": 7, "10.0.0.5": 7})


# -- Consul and Kubernetes: mock servers ------------------------------------------------------------------------------------


class Api:
    """An HTTP server. ``answer`` receives the path and query of a request, and returns the headers and body chunks."""

    def __init__(self, answer: Callable[[str, dict[str, str]], tuple[dict[str, str], Iterator[bytes]]]) -> None:
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.0"  # closing the connection ends the body

            def do_GET(self) -> None:
                parts = urlsplit(self.path)
                headers, body = answer(parts.path, {name: values[0] for name, values in parse_qs(parts.query).items()})
                self.send_response(200)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.end_headers()
                with contextlib.suppress(OSError):
                    for piece in body:
                        self.wfile.write(piece)
                        self.wfile.flush()

            def log_message(self, *_: object) -> None: ...

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()


def test_consul_source_uses_blocking_queries(relevo: Callable[[str], Daemon]) -> None:
    state: dict[str, Any] = {"index": 5, "addresses": ["10.0.0.1"]}
    changed = threading.Condition()

    def answer(path: str, query: dict[str, str]) -> tuple[dict[str, str], Iterator[bytes]]:
        assert (path, query["passing"]) == ("/v1/health/service/web", "1")
        with changed:
            changed.wait_for(lambda: state["index"] != int(query["index"]), 30)
            service = {"Address": "", "Port": 80, "Weights": {"Passing": 4}}
            entries = [{"Node": {"Address": address}, "Service": service} for address in state["addresses"]]
            return {"X-Consul-Index": str(state["index"])}, iter([json.dumps(entries).encode()])

    api = Api(answer)
    daemon = relevo(f"consul {api.url} web every 0.1")
    daemon.wait_for({"10.0.0.1": 4})
    for index, addresses in ((6, ["10.0.0.1", "10.0.0.2"]), (2, ["10.0.0.1", "10.0.0.2", "10.0.0.3"])):  # 2: index reset
        with changed:
            state.update(index=index, addresses=addresses)
            changed.notify_all()
        daemon.wait_for(dict.fromkeys(addresses, 4), 5)
    api.server.shutdown()


def test_kubernetes_source_watches_endpoint_slices(relevo: Callable[[str], Daemon]) -> None:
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

    api = Api(answer)
    daemon = relevo(f"kubernetes {api.url} default/web")
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7})
    events.put({"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "8"}}})
    events.put({"type": "MODIFIED", "object": piece("b", "10.0.0.2", "10.0.0.3")})
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    events.put({"type": "DELETED", "object": piece("a")})
    daemon.wait_for({"10.0.0.1": 0, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    events.put({"type": "ERROR", "object": {"code": 410}})  # resource version too old: the client lists again
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 0}, 5)
    events.put({"type": "END"})
    api.server.shutdown()


def test_http_source_polls_a_json_list(relevo: Callable[[str], Daemon]) -> None:
    listed = ["10.0.0.1", "10.0.0.2"]
    api = Api(lambda _path, _query: ({}, iter([json.dumps(listed).encode()])))
    daemon = relevo(f"http {api.url}/web.json every 0.2")
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7})
    listed.append("10.0.0.3")
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}, 5)
    api.server.shutdown()


def test_file_source_follows_a_replaced_directory(shared: Path, relevo: Callable[[str], Daemon]) -> None:
    for directory, servers in ((shared / "lists", "10.0.0.1\n"), (shared / "next", "10.0.0.1\n10.0.0.2\n")):
        directory.mkdir()
        (directory / "web").write_text(servers)
    for path in shared.rglob("*"):
        path.chmod(0o755)  # the worker runs as its own user
    daemon = relevo(f"file {shared}/lists/web")
    daemon.wait_for({"10.0.0.1": 7})
    (shared / "lists").rename(shared / "former")
    (shared / "next").rename(shared / "lists")
    daemon.wait_for({"10.0.0.1": 7, "10.0.0.2": 7})
