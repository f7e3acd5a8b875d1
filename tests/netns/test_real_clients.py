"""Real clients (curl, openssl, dig, iperf3) against real servers, through the ebpf and proxy data planes, over IPv4 and IPv6.

If a program is not installed, its tests are skipped with a message that names it.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
import socket
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

from relevo.model import Endpoint, ServiceKey
from relevo.model import Protocol as Transport
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from tests.blocking_plane import BlockingPlane
from tests.conftest import program
from tests.ebpf.rig import VIRTUAL, VIRTUAL_6, DirectorNetwork, running
from tests.support.socket_thread import datagrams, socket_thread
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import proxy_process

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

families = pytest.mark.parametrize("family", [4, 6], ids=lambda family: f"IPv{family}")
SERVICE: Final = {4: VIRTUAL, 6: VIRTUAL_6}
SERVERS: Final = {4: ("10.2.0.11", "10.2.0.12"), 6: ("fd00:2::11", "fd00:2::12")}
WEB, TLS, DNS, IPERF = 80, 443, 53, 5201
PORTS: Final = {WEB: 8080, TLS: 8443, DNS: 5353, IPERF: 5201}
"""Maps each virtual port to the port of the real servers."""
NAME: Final = "www.example.org"
LARGE: Final = 32 << 20
SMALL: Final = 300
QUERIES: Final = 40
FIRST_CLIENT: Final = 20_000
"""Source port of the first query."""
LIMIT_S: Final = 60
"""Timeout for one client run, which takes two seconds, or ten on a loaded host."""

NGINX = """
{user} daemon off; worker_processes 1; pid {directory}/nginx.pid; error_log {directory}/error.log crit;
events {{ worker_connections 1024; }}
http {{
  access_log off; default_type text/plain; keepalive_requests 1000000;
  client_body_temp_path {directory}/body; proxy_temp_path {directory}/proxy; fastcgi_temp_path {directory}/fastcgi;
  uwsgi_temp_path {directory}/uwsgi; scgi_temp_path {directory}/scgi;
  ssl_certificate {directory}/certificate.pem; ssl_certificate_key {directory}/key.pem;
  server {{
    {listen}
    root {directory}/files;
    location /who {{ return 200 "$server_addr $request_uri\\n"; }}
    location /files/ {{ alias {directory}/files/; }}
  }}
}}
"""


def url(scheme: str, family: int, path: str) -> str:
    host = f"[{SERVICE[family]}]" if family == 6 else SERVICE[family]
    return f"{scheme}://{host}{path}"


class Clients:
    """Runs programs on the client host."""

    def __init__(self, network: DirectorNetwork) -> None:
        self._network = network

    def run(self, name: str, *words: str, stdin: str = "") -> str:
        """Run an installed program and return its output. If it fails, the assertion message contains the output."""
        command = [program(name), *words]
        with self._network.inside("client"):
            done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=LIMIT_S, check=False)
        assert done.returncode == 0, f"{' '.join(command)}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout

    def curl(self, *words: str) -> str:
        return self.run("curl", "-sS", "--fail", "--noproxy", "*", *words)


@pytest.fixture(scope="module")
def network(namespace_refusal: str) -> Iterator[DirectorNetwork]:
    if namespace_refusal or os.geteuid() != 0:
        pytest.skip(namespace_refusal or "not root")
    made = DirectorNetwork()
    yield made
    made.close()


@pytest.fixture(scope="module", params=["ebpf", "proxy"])
def plane(request: pytest.FixtureRequest, network: DirectorNetwork) -> Iterator[BlockingPlane]:
    """A data plane with two servers per service. iperf3 has only one, because its connections must reach the same server."""
    with contextlib.ExitStack() as stack:
        if request.param == "ebpf":
            request.getfixturevalue("ebpf")
            made: BlockingPlane = stack.enter_context(running(network, f"clients-{os.getpid()}"))
        else:
            with network.inside("director"):
                made = stack.enter_context(proxy_process())
        for family, virtual in SERVICE.items():
            for transport, port in (
                (Transport.TCP, WEB),
                (Transport.TCP, TLS),
                (Transport.UDP, DNS),
                (Transport.TCP, IPERF),
                (Transport.UDP, IPERF),
            ):
                key = ServiceKey(transport, Endpoint(virtual, port))
                addresses = SERVERS[family][:1] if port == IPERF else SERVERS[family]
                entries = [ServerEntry(endpoint=Endpoint(address, PORTS[port])) for address in addresses]
                added = [AddServer(key, entry) for entry in entries]
                assert made.apply(AddService(ServiceEntry(key=key, scheduler="rr")), *added) == []
        yield made


@pytest.fixture
def clients(network: DirectorNetwork, plane: BlockingPlane) -> Clients:
    return Clients(network)


@contextlib.contextmanager
def serving(network: DirectorNetwork, command: list[str], port: int) -> Iterator[None]:
    """Run a server that listens on ``port`` of every server address for the duration of the context."""
    with network.inside("servers"):
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    try:
        wait_until(lambda: listens(network, port), 15, f"{command[0]} listens")
        yield
    finally:
        process.terminate()
        process.wait(timeout=15)


@pytest.fixture(scope="module")
def site(network: DirectorNetwork, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """nginx with HTTP and HTTPS on every server address; yields its directory."""
    nginx, openssl = program("nginx"), program("openssl")
    directory = tmp_path_factory.mktemp("site")
    (directory / "files").mkdir()
    (directory / "files" / "large").write_bytes(random.Random(6).randbytes(LARGE))
    names = ",".join([f"DNS:{NAME}", *(f"IP:{virtual}" for virtual in SERVICE.values())])
    request = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"]
    request += ["-keyout", str(directory / "key.pem"), "-out", str(directory / "certificate.pem")]
    request += ["-subj", f"/CN={NAME}", "-addext", f"subjectAltName={names}"]
    subprocess.run([openssl, *request], check=True, capture_output=True)
    places = [f"[{a}]" if ":" in a else a for addresses in SERVERS.values() for a in addresses]
    listen = "\n    ".join(f"listen {place}:{PORTS[WEB]}; listen {place}:{PORTS[TLS]} ssl;" for place in places)
    user = "user root;" if os.geteuid() == 0 else ""
    (directory / "nginx.conf").write_text(NGINX.format(user=user, directory=directory, listen=listen))
    command = [nginx, "-e", str(directory / "error.log"), "-c", str(directory / "nginx.conf")]
    with serving(network, command, PORTS[TLS]):
        yield directory
    shutil.rmtree(directory / "files")


def responses_per_server(directory: Path) -> Counter[str]:
    """Count the responses per server in curl's output directory, and check that each request got its own response."""
    found: Counter[str] = Counter()
    for number in range(1, SMALL + 1):
        server, path = (directory / str(number)).read_text().split()
        assert path == f"/who/{number}"
        found[server] += 1
    return found


@families
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_curl_downloads_a_large_file_intact(clients: Clients, site: Path, tmp_path: Path, scheme: str, family: int) -> None:
    certificate = str(site / "certificate.pem")
    clients.curl("--http1.1", "--cacert", certificate, "-o", str(tmp_path / "got"), url(scheme, family, "/files/large"))
    assert (tmp_path / "got").read_bytes() == (site / "files" / "large").read_bytes()


@families
def test_curl_gets_every_small_response_in_round_robin(clients: Clients, site: Path, tmp_path: Path, family: int) -> None:
    wanted = url("http", family, f"/who/[1-{SMALL}]")
    clients.curl("-Z", "--parallel-max", "20", "-H", "Connection: close", "-o", f"{tmp_path}/#1", wanted)
    assert responses_per_server(tmp_path) == dict.fromkeys(SERVERS[family], SMALL // 2)


@families
def test_curl_keeps_one_connection_to_one_server(clients: Clients, site: Path, tmp_path: Path, family: int) -> None:
    clients.curl("-o", f"{tmp_path}/#1", url("http", family, f"/who/[1-{SMALL}]"))
    assert list(responses_per_server(tmp_path).values()) == [SMALL]


@families
def test_openssl_verifies_the_server_behind_the_service(clients: Clients, site: Path, family: int) -> None:
    host = f"[{SERVICE[family]}]" if family == 6 else SERVICE[family]
    trust = ["-CAfile", str(site / "certificate.pem"), "-verify_return_error", "-verify_hostname", NAME]
    request = f"GET /who/tls HTTP/1.1\r\nHost: {NAME}\r\nConnection: close\r\n\r\n"
    output = clients.run("openssl", "s_client", "-connect", f"{host}:{TLS}", "-ign_eof", *trust, stdin=request)
    assert "Verify return code: 0 (ok)" in output
    assert any(f"{server} /who/tls" in output for server in SERVERS[family])


def answer_queries(sock: socket.socket, address: str) -> None:
    """Run a DNS server on a socket. Every name resolves to the server's own address."""
    octets = socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
    kind = 28 if ":" in address else 1
    with contextlib.suppress(OSError):
        for query, client in datagrams(sock):
            question = query[12 : query.index(0, 12) + 5]
            head = query[:2] + b"\x84\x00\x00\x01\x00\x01\x00\x00\x00\x00"
            record = b"\xc0\x0c" + kind.to_bytes(2, "big") + b"\x00\x01\x00\x00\x00\x3c" + len(octets).to_bytes(2, "big") + octets
            sock.sendto(head + question + record, client)


@pytest.fixture(scope="module")
def name_servers(network: DirectorNetwork) -> Iterator[None]:
    with contextlib.ExitStack() as threads:
        for family, addresses in SERVERS.items():
            for address in addresses:
                sock = network.socket("servers", socket.SOCK_DGRAM, socket.AF_INET6 if family == 6 else socket.AF_INET)
                sock.bind((address, PORTS[DNS]))
                threads.enter_context(socket_thread(sock, answer_queries, address))
        yield


@families
@pytest.mark.usefixtures("name_servers")
def test_dig_gets_an_answer_to_every_query(clients: Clients, family: int) -> None:
    kind = "AAAA" if family == 6 else "A"
    options = ["+noall", "+answer", "+noedns", "+tries=1", "+time=10"]
    names = [f"name-{number}.example.org" for number in range(QUERIES)]
    rows = []
    for number, name in enumerate(names):
        # Use distinct source ports. dig picks random ones, and a repeated port is the same flow, which keeps its server.
        source = f"{'::' if family == 6 else '0.0.0.0'}#{FIRST_CLIENT + number}"
        rows += [
            line.split() for line in clients.run("dig", "-b", source, f"@{SERVICE[family]}", *options, name, kind).splitlines()
        ]
    assert [row[0].rstrip(".") for row in rows] == names
    assert Counter(row[4] for row in rows) == dict.fromkeys(SERVERS[family], QUERIES // 2)


@pytest.fixture
def iperf(network: DirectorNetwork, plane: BlockingPlane, family: int) -> Iterator[Callable[..., dict[str, dict[str, float]]]]:
    """A function that runs iperf3 and returns its summary. The server is bound, or it would reply to UDP from any address."""
    command = [program("iperf3"), "-s", "-B", SERVERS[family][0], "-p", str(PORTS[IPERF])]

    def run(*words: str) -> dict[str, dict[str, float]]:
        for _ in range(50):
            output = json.loads(Clients(network).run("iperf3", "-c", SERVICE[family], "-p", str(IPERF), "-J", *words))
            if "busy" not in output.get("error", ""):  # the server is still finishing the previous run
                break
        assert "error" not in output, output["error"]
        summary: dict[str, dict[str, float]] = output["end"]
        return summary

    with serving(network, command, PORTS[IPERF]):
        yield run


def listens(network: DirectorNetwork, port: int) -> bool:
    """Return whether a server listens on ``port``, without connecting: iperf3 would treat the connection as its client."""
    with network.inside("servers"):
        tables = [Path(f"/proc/thread-self/net/{name}").read_text() for name in ("tcp", "tcp6")]
    rows = [line.split() for table in tables for line in table.splitlines()]
    return any(row[1].endswith(f":{port:04X}") and row[3] == "0A" for row in rows)


@families
def test_iperf3_transfers_tcp_in_both_directions(iperf: Callable[..., dict[str, dict[str, float]]], family: int) -> None:
    summary = iperf("-n", "32M", "-R")
    assert summary["sum_received"]["bytes"] >= 32 << 20
    summary = iperf("-n", "32M")
    assert summary["sum_sent"]["bytes"] >= 32 << 20
    assert summary["sum_received"]["bytes"] > 8 << 20, "only data in flight at the end may be missing"


@families
def test_iperf3_loses_few_udp_datagrams(iperf: Callable[..., dict[str, dict[str, float]]], family: int) -> None:
    summary = iperf("-u", "-b", "5M", "-l", "1200", "-t", "1")
    assert summary["sum"]["packets"] > 100
    assert summary["sum"]["lost_percent"] < 20, "a loaded host may drop a few datagrams"
