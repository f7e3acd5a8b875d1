"""The lab's servers respond with their names, both to the client and through the dashboard relay."""

from __future__ import annotations

import contextlib
import smtplib
import socket
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from relevo.lab import dashboards, servers
from relevo.lab.backends import LoopbackBackend
from relevo.lab.client import Client, Prober, read_server_name, still_alive
from relevo.lab.processes import Processes
from relevo.lab.topology import Host, Service
from relevo.model import Endpoint
from tests.forked import in_child
from tests.support.waiting import wait_for_value, wait_until

BACKEND, HOST = LoopbackBackend(""), Host("server-4", "127.0.42.4")
CLIENT = Client(BACKEND, HOST)


@contextlib.contextmanager
def serving(kind: str, port: int, directory: Path, *, proxy_protocol: bool = False) -> Iterator[None]:
    processes = Processes(BACKEND)
    processes._start(kind, HOST, lambda: servers.serve(Service(kind, port, proxy_protocol), HOST.name, HOST.address, directory))
    try:
        yield
    finally:
        processes.kill_all()


@pytest.mark.parametrize(
    ("kind", "port", "with_nginx"),
    [pytest.param("http", 8080, True, marks=pytest.mark.e2e), ("http", 8080, False), ("smtp", 8025, False)],
)
def test_server_responds_keeps_connections_and_its_stop_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, port: int, with_nginx: bool
) -> None:
    if not with_nginx:
        monkeypatch.setattr(servers, "nginx", lambda: None)
    elif servers.nginx() is None:
        pytest.skip("nginx is not installed")
    service = Endpoint(HOST.address, port)
    with serving(kind, port, tmp_path):
        assert wait_for_value(lambda: CLIENT.identify_server(service), 30) == HOST.name
        held = CLIENT.open_connections(service, 2)
        assert [still_alive(sock, service) for sock in held] == [True, True]
        assert held[0].getsockname()[0] != held[1].getsockname()[0]
        with Prober(CLIENT, service, 0.005).running() as answered:
            wait_until(lambda: len(answered.responses) > 2, 30)
    with Prober(CLIENT, service, 0.005).running() as refused:
        wait_until(lambda: refused.failed > 2, 30)
    assert (answered.failed, refused.responses, CLIENT.identify_server(service)) == (0, [], "")
    assert [still_alive(sock, service) for sock in held] == [False, False]
    for sock in held:
        sock.close()


def test_inbox_stores_emails_with_envelopes(tmp_path: Path) -> None:
    assert servers.inbox_records(tmp_path) == []
    with serving("inbox", 8025, tmp_path):
        wait_until(lambda: CLIENT.identify_server(Endpoint(HOST.address, 8025)), 30)
        with smtplib.SMTP(HOST.address, 8025, "lab") as smtp:
            for text in ("one", "two"):
                smtp.sendmail("lb@lab", ["root@lab"], text)
    mails = [(mail["sender"], mail["recipients"], mail["text"].strip()) for mail in servers.inbox_records(tmp_path)]
    assert mails == [("lb@lab", ["root@lab"], "one"), ("lb@lab", ["root@lab"], "two")]


def test_udp_echo_includes_server_name(tmp_path: Path) -> None:
    def answer() -> bytes:
        with contextlib.suppress(OSError):
            sock.sendto(b"ping", (HOST.address, 8053))
            return sock.recv(100)
        return b""

    with serving("udp", 8053, tmp_path), socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(0.02)
        assert wait_for_value(answer, 30) == b"server-4 ping"


def test_dashboard_relay_waits_for_starting_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def browse() -> None:
        relays = dashboards.Dashboards(BACKEND, [Host("other", "127.0.42.5"), HOST]).addresses
        assert relays["other"] != relays[HOST.name]
        browser = HTTPConnection(urlsplit(relays[HOST.name]).netloc, timeout=5)
        browser.request("GET", "/")
        with serving("http", dashboards.DEFAULT_PORT, tmp_path):
            assert browser.getresponse().read() == b"server-4\n"

    monkeypatch.setattr(servers, "nginx", lambda: None)
    assert f"listen {HOST.address}\n" in dashboards.web_block(BACKEND, HOST, tmp_path / "token")
    in_child(browse)  # the relays stop only when their process exits


def test_web_server_accepts_requests_with_and_without_a_proxy_header(tmp_path: Path) -> None:
    service = Endpoint(HOST.address, 8080)
    version_2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + bytes(12)
    with serving("http", service.port, tmp_path, proxy_protocol=True):
        assert wait_for_value(lambda: CLIENT.identify_server(service), 30) == HOST.name
        for header in (b"PROXY TCP4 192.0.2.1 192.0.2.80 40000 80\r\n", version_2):
            with socket.create_connection((service.address, service.port), 5) as sock:
                sock.sendall(header)
                assert read_server_name(sock, service) == HOST.name
