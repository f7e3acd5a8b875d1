"""Health checks against real servers: nginx, Knot DNS and aiosmtpd.

The comparison with keepalived needs a kernel with IPVS, so ``tests/uml`` runs that test under one.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.fsm.check import Result
from relevo.model.checks import NetworkCheck
from relevo.model.server_states import Failure
from relevo.wire import dns
from tests.conftest import free_ports, program
from tests.interop.keepalived_checks import keepalived_check_results, skip_without_ipvs
from tests.support.run_probe import run_probe
from tests.support.waiting import wait_until
from tests.unit.probes.certificates import self_signed

ADDRESS = "127.0.44.1"
PAGE = "<p>All 3 shards are up</p>\n"
DIGEST = hashlib.md5(PAGE.encode()).hexdigest()

NGINX = """
daemon off;
{user}
pid {directory}/pid;
error_log {directory}/errors;
events {{}}
http {{
    access_log {directory}/requests;
    client_body_temp_path {directory}/t1; proxy_temp_path {directory}/t2; fastcgi_temp_path {directory}/t3;
    uwsgi_temp_path {directory}/t4; scgi_temp_path {directory}/t5;
    ssl_certificate {directory}/certificate.pem;
    ssl_certificate_key {directory}/key.pem;
    server {{
        listen {address}:{plain};
        listen {address}:{secure} ssl;
        root {directory}/pages;
        gzip on; gzip_min_length 1; gzip_types *;
        location /moved {{ return 302 /; }}
        location /gone {{ return 410; }}
        location /empty {{ return 204; }}
    }}
    server {{
        listen {address}:{plain};
        listen {address}:{secure} ssl;
        server_name shop.example.com;
        location / {{ return 200 "the shop"; }}
    }}
}}
"""
KNOT = """
server:
    listen: {address}@{port}
    rundir: {directory}
database:
    storage: {directory}
zone:
  - domain: example.org
    file: {directory}/example.org.zone
"""
ZONE = """
@ 60 SOA ns admin 1 60 60 60 60
@ 60 NS ns
ns 60 A 192.0.2.1
www 60 A 192.0.2.2
"""


def run_check(block: str) -> Result:
    """Compile a check block, run it once, and return the result without the server's certificate."""
    text = f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\nreal_server {ADDRESS} 80 {{\n{block}\n}}\n}}"
    found = compile_text(text, "f")
    assert [f.message for f in found.diagnostics if f.severity.value in ("error", "fatal")] == []
    (check,) = found.configuration.virtual_servers[0].real_servers[0].checks
    assert isinstance(check, NetworkCheck)
    return replace(asyncio.run(run_probe(check)), certificate=None)


def wait_until_passing(block: str, process: subprocess.Popen[bytes]) -> None:
    def passes() -> bool:
        passed = run_check(block).passed
        assert passed or process.poll() is None, "the server has exited"
        return passed

    wait_until(passes, 20, "the server responds", interval_s=0.05)


@contextlib.contextmanager
def web_server(directory: Path) -> Iterator[tuple[int, int]]:
    """Run nginx and yield its HTTP and HTTPS ports."""
    plain, secure = free_ports(2)
    self_signed(directory)
    (directory / "pages").mkdir()
    (directory / "pages" / "index.html").write_text(PAGE)
    user = "user root;" if os.geteuid() == 0 else ""
    (directory / "conf").write_text(NGINX.format(directory=directory, address=ADDRESS, plain=plain, secure=secure, user=user))
    process = subprocess.Popen([program("nginx"), "-e", str(directory / "errors"), "-c", str(directory / "conf")])
    try:
        wait_until_passing(f"TCP_CHECK {{\nconnect_port {plain}\n}}", process)
        yield plain, secure
    finally:
        process.terminate()
        process.wait(10)


@pytest.fixture(scope="module")
def nginx(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, int]]:
    with web_server(tmp_path_factory.mktemp("nginx")) as ports:
        yield ports


PAGES = [
    ("path /", "", Result(detail="status 200")),
    ("path /\nstatus_code 200", "", Result(detail="status 200")),
    (f"path /\ndigest {DIGEST}", "", Result(detail="status 200")),
    (f"path /\ndigest {DIGEST}", "http_protocol 1.1", Result(detail="status 200")),
    (f"path /\ndigest {DIGEST}", "http_protocol 1.0C", Result(detail="status 200")),
    ("path /\nregex \"[0-9]+ shards are up\"", "", Result(detail="status 200")),
    ("path /\nregex down\nregex_no_match", "", Result(detail="status 200")),
    ("path /\nregex down", "", Result(Failure.REGEX, "/ does not match 'down'")),
    ("path /moved", "", Result(Failure.STATUS, "302 for /moved, expected 200-299")),
    ("path /moved\nstatus_code 200 300-399", "", Result(detail="status 302")),
    ("path /gone", "", Result(Failure.STATUS, "410 for /gone, expected 200-299")),
    ("path /empty", "http_protocol 1.1", Result(detail="status 204")),
    ("path /missing?a=b&c", "", Result(Failure.STATUS, "404 for /missing?a=b&c, expected 200-299")),
    ("path /\nvirtualhost shop.example.com\nregex shop", "", Result(detail="status 200")),
    ("path /\nregex shop", "virtualhost shop.example.com", Result(detail="status 200")),
]  # fmt: skip


@pytest.mark.parametrize(("url", "more", "result"), PAGES)
@pytest.mark.parametrize("kind", ["HTTP_GET", "SSL_GET"])
def test_http_checks_against_nginx(nginx: tuple[int, int], kind: str, url: str, more: str, result: Result) -> None:
    port = nginx[kind == "SSL_GET"]
    assert run_check(f"{kind} {{\nconnect_port {port}\n{more}\nurl {{\n{url}\n}}\n}}") == result


@contextlib.contextmanager
def name_server(directory: Path) -> Iterator[int]:
    """Run Knot for example.org; yield its port."""
    (port,) = free_ports(1, socket.SOCK_DGRAM)
    (directory / "example.org.zone").write_text(ZONE)
    (directory / "conf").write_text(KNOT.format(directory=directory, address=ADDRESS, port=port))
    process = subprocess.Popen([program("knotd"), "-c", str(directory / "conf")], stdout=subprocess.DEVNULL)
    try:
        wait_until_passing(f"DNS_CHECK {{\nconnect_port {port}\nconnect_timeout 0.5\nname example.org\n}}", process)
        yield port
    finally:
        process.terminate()
        process.wait(20)


@pytest.fixture(scope="module")
def knot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with name_server(tmp_path_factory.mktemp("knot")) as port:
        yield port


NAMES = [
    ("name www.example.org\ntype A", Result()),
    ("name example.org\ntype SOA", Result()),
    ("name nobody.example.org\ntype A", Result(Failure.STATUS, "NXDOMAIN for nobody.example.org")),
    ("name example.com\ntype A", Result(Failure.STATUS, "REFUSED for example.com")),
]


@pytest.mark.parametrize(("body", "result"), NAMES)
def test_dns_checks_against_knot(knot: int, body: str, result: Result) -> None:
    assert run_check(f"DNS_CHECK {{\nconnect_port {knot}\nconnect_timeout 2\n{body}\n}}") == result


def test_udp_check_with_dns_payload_matches_the_reply(knot: int) -> None:
    query = dns.query(7, "www.example.org", 1)
    settings = "payload " + query.hex(" ") + "\nrequire_reply 00 07 XX X0\nmin_reply_length 40"
    assert run_check(f"UDP_CHECK {{\nconnect_port {knot}\nconnect_timeout 2\n{settings}\n}}").passed
    wrong = settings.replace("require_reply 00 07", "require_reply 00 08")
    assert run_check(f"UDP_CHECK {{\nconnect_port {knot}\nconnect_timeout 2\n{wrong}\n}}").failure is Failure.WRONG_REPLY


class SmtpHandler:
    """An aiosmtpd handler that answers HELO with the status code that the client sends as its name."""

    async def handle_HELO(self, server: object, session: object, envelope: object, name: str) -> str:
        return f"{name if name.isdecimal() else 250} mail.example.org"


@pytest.mark.slow
@pytest.mark.namespaces
@pytest.mark.usefixtures("lone_host")
def test_check_results_match_keepalived(tmp_path_factory: pytest.TempPathFactory) -> None:
    skip_without_ipvs()
    with contextlib.ExitStack() as running:
        plain, secure = running.enter_context(web_server(tmp_path_factory.mktemp("nginx")))
        names = running.enter_context(name_server(tmp_path_factory.mktemp("knot")))
        mail, closed_port = free_ports(2)
        mail_server = Controller(SmtpHandler(), hostname=ADDRESS, port=mail, server_hostname="mail.example.org")
        mail_server.start()
        running.callback(mail_server.stop)
        query = f"payload {dns.query(7, 'www.example.org', 1).hex(' ')}"
        cases = [
            *(("HTTP_GET", plain, f"{more}\nurl {{\n{url}\n}}") for url, more, _ in PAGES),
            *(("SSL_GET", secure, f"{more}\nurl {{\n{url}\n}}") for url, more, _ in PAGES),
            *((kind, port, "url {\npath /\n}") for kind in ("HTTP_GET", "SSL_GET") for port in (plain, secure, mail)),
            *(("DNS_CHECK", names, body) for body, _ in NAMES),
            *(("DNS_CHECK", names, f"name example.org\ntype {kind}") for kind in ("NS", "CNAME", "MX", "TXT", "AAAA")),
            *(("DNS_CHECK", port, body) for port in (names, closed_port) for body in ("", "name WWW.example.org.")),
            *(("UDP_CHECK", names, f"{query}\n{reply}") for reply in ("", "require_reply 00 07", "require_reply 00 08")),
            *(("UDP_CHECK", names, f"{query}\nrequire_reply\nmin_reply_length {size}") for size in (20, 200)),
            *(("UDP_CHECK", names, f"{query}\nrequire_reply\nmax_reply_length {size}") for size in (20, 200)),
            *(("UDP_CHECK", port, reply) for port in (names, closed_port) for reply in ("", "require_reply")),
            *(("SMTP_CHECK", mail, f"helo_name {status}") for status in (250, 251, 421, 550)),
            *((kind, port, "") for kind in ("SMTP_CHECK", "TCP_CHECK") for port in (mail, plain, closed_port)),
        ]
        checks = [f"{kind} {{\nconnect_port {port}\nconnect_timeout 3\n{body}\n}}" for kind, port, body in cases]
        servers = [f"real_server {ADDRESS} 80 {{\n{check}\n}}" for check in checks]
        theirs = keepalived_check_results(servers, tmp_path_factory.mktemp("keepalived"))
        assert [(check, passed) for check, passed in zip(checks, theirs, strict=True) if run_check(check).passed != passed] == []
