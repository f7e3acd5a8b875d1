"""Configured requests of HTTP and TCP checks, and servers that misbehave towards TCP and database checks."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
import threading

import pytest

from relevo.model import Endpoint
from relevo.probes import Engine, ban_avoidance, probe_protocol
from relevo.probes.probe_protocol import WITHHELD
from tests.conftest import shell
from tests.support.waiting import wait_until
from tests.unit.probes.from_text import outcome, results
from tests.unit.probes.misbehaving_servers import ADDRESS, read_request, server, tcp

SECRET = "Zq7-k9Xw-4Tv"
LOGIN = ("user monitor", f"password {SECRET}")
CHECKS = {
    "TCP_CHECK": (rf'send "AUTH {SECRET}\n"', "expect +OK"),
    "PGSQL_CHECK": LOGIN,
    "MYSQL_CHECK": LOGIN,
    "REDIS_CHECK": LOGIN,
}


def drain(sock: socket.socket) -> bytes:
    sock.settimeout(None)
    return sock.makefile("rb").read()


def greeting(data: bytes):
    return lambda sock: (sock.sendall(data), drain(sock))


@pytest.fixture
def token(tmp_path):
    (file := tmp_path / "token").write_text(f"Bearer {SECRET}\n")
    file.chmod(0o600)
    return file


def test_http_request_has_method_headers_and_body(token) -> None:
    requests = []
    lines = ("method POST", "header user-agent my probe", f"header_file Authorization {token}", r'body "{\"a\": \"ñ\"}\n"')

    def handle(sock: socket.socket) -> None:
        requests.append(read_request(sock).decode())
        sock.sendall(b"HTTP/1.0 204 OK\r\n\r\n")

    with server(handle) as target:
        assert outcome("HTTP_GET", target, "url {", "path /x", *lines, "}") == "status 204"
    headers = f"Host: {target}\r\nContent-Length: 12\r\nuser-agent: my probe\r\nAuthorization: Bearer {SECRET}\r\n"
    assert requests == [f'POST /x HTTP/1.0\r\n{headers}\r\n{{"a": "ñ"}}\n']


def test_head_request_waits_for_no_body() -> None:
    with server(greeting(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")) as target:
        assert outcome("HTTP_GET", target, "url {", "path /", "method HEAD", "}") == "status 200"


@pytest.mark.parametrize("content", ["a\nX-Other: b\n", "a\rX-Other: b\n", ""])
def test_check_with_an_invalid_secret_file_is_not_run(token, content: str) -> None:
    token.write_text(content)
    with server(drain) as target:
        (result,) = results("HTTP_GET", target, "url {", "path /", f"header_file A {token}", "}")
    assert not result.asked and result.detail.startswith(f"{token}: the secret must be")


def test_steps_run_in_order_and_the_last_send_arrives(token) -> None:
    received = []

    def handle(sock: socket.socket) -> None:
        sock.sendall(b"." * 4094 + b"ready")  # split between two reads
        received.append(sock.recv(99))
        sock.sendall(b"\xff\x00\nload 12\n")
        received.append(drain(sock))

    steps = (
        "expect ready",
        "send_hex 00 fe",
        f"send_file {token}",
        "expect_hex ff00",
        r'expect_regex "^load \d+$"',
        r'send "bye\n"',
    )
    with server(handle) as target:
        assert outcome("TCP_CHECK", target, *steps) == "ok"
        wait_until(lambda: len(received) == 2, 30, "the server reads the end")
    assert received == [b"\0\xfeBearer " + SECRET.encode(), b"bye\n"]


def test_expect_ignores_data_from_before_the_send_and_quotes_the_reply_safely() -> None:
    with server(lambda sock: (sock.sendall(b"+OK"), sock.sendall(b"\x1b[2J\xff\n" + sock.recv(99)))) as target:
        result = outcome("TCP_CHECK", target, "expect +OK", *CHECKS["TCP_CHECK"])
    assert result == f"wrong reply: step 3 expected '+OK', received '{WITHHELD}'"
    with server(lambda sock: (sock.sendall(b"+OK"), sock.recv(99), sock.sendall(b"\x1b[2J\xff\n."))) as target:
        result = outcome("TCP_CHECK", target, "expect +OK", *CHECKS["TCP_CHECK"])
    assert result == r"wrong reply: step 3 expected '+OK', received '\x1b[2J\xff\x0a.'"


@pytest.mark.parametrize("regex", ["^role:slave$", r"^role:slave\r$", r"^role.*\n"])
def test_expect_regex_matches_a_crlf_line(regex: str) -> None:
    with server(greeting(b"# Replication\r\nrole:slave\r\n")) as target:
        assert outcome("TCP_CHECK", target, f'expect_regex "{regex}"') == "ok"


def test_status_command_is_not_masked_unless_it_is_from_a_file(token) -> None:
    token.write_text("version")
    steps = (rf'send "AUTH {SECRET}\r\nINFO replication\r\n"', f"send_file {token}", "expect +OK")
    for reply, quoted in (("# Replication", "# Replication"), ("version", WITHHELD), (SECRET, WITHHELD)):
        with server(lambda sock, reply=reply: (sock.recv(999), sock.sendall(reply.encode()))) as target:
            assert outcome("TCP_CHECK", target, *steps).endswith(f"'{quoted}'")


@pytest.mark.parametrize(("local", "remote"), [("10.9.0.1/24", "10.9.0.2"), ("fd09::1/64 nodad", "fd09::2")])
def test_udp_check_fails_for_a_host_that_is_off(lone_host: None, local: str, remote: str) -> None:
    shell(f"ip address add {local} dev eth0")
    for table in ("arp_cache", "ndisc_cache"):
        shell(f"ip ntable change name {table} dev eth0 retrans 50")
    wait_until(lambda: f"{local.partition('/')[0]} " in shell("ip route show table all type local"), 30, "the local route exists")
    assert outcome("UDP_CHECK", Endpoint(remote, 514)) == "unreachable: No route to host"


@pytest.mark.parametrize(("keyword", "start"), [*((each, b"") for each in CHECKS), ("PGSQL_CHECK", b"R"), ("MYSQL_CHECK", b"Z")])
def test_silent_server_times_out_and_leaves_no_thread(keyword: str, start: bytes) -> None:
    with server(lambda sock: (sock.sendall(start), drain(sock))) as target:
        assert outcome(keyword, target, *CHECKS[keyword], "connect_timeout 0.1") == "timeout: no response within 0.1 s"
        wait_until(lambda: all(thread.name != "probe" for thread in threading.enumerate()), 30, "the thread ends")


ENDLESS = {
    "TCP_CHECK": (b"x", "too large"),
    "REDIS_CHECK": (b"+", "too large"),
    "PGSQL_CHECK": (b"N\0\0\0\x08Mx\0\0", "wrong reply"),  # valid notices
    "MYSQL_CHECK": (b"\xff\xff\xff\0", "wrong reply"),  # a packet of the maximum size
}


@pytest.mark.parametrize("keyword", CHECKS)
def test_endless_reply_fails_at_the_size_limit(keyword: str) -> None:
    data, failure = ENDLESS[keyword]

    def handle(sock: socket.socket) -> None:
        while True:
            sock.sendall(data * 1000)

    with server(handle) as target:
        assert outcome(keyword, target, *CHECKS[keyword]).startswith(failure)


def test_slow_reply_does_not_restart_the_timeout() -> None:
    def handle(sock: socket.socket) -> None:
        while not threading.Event().wait(0.01):
            sock.sendall(b"+")

    with server(handle) as target:
        assert outcome("REDIS_CHECK", target, "connect_timeout 0.1") == "timeout: no response within 0.1 s"


@pytest.mark.parametrize("keyword", ["PGSQL_CHECK", "MYSQL_CHECK", "REDIS_CHECK"])
@pytest.mark.parametrize("reply", [b"SSH-2.0-OpenSSH_9.2\r\n", b"HTTP/1.1 400 Bad Request\r\n\r\n", bytes(64)])
def test_another_protocol_is_a_wrong_reply(keyword: str, reply: bytes) -> None:
    with server(greeting(reply)) as target:
        assert outcome(keyword, target, *LOGIN).startswith("wrong reply: not a ")


def test_missing_library_is_named_with_its_install_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pg8000.native", None)
    monkeypatch.delitem(sys.modules, "relevo.probes.pgsql", raising=False)
    monkeypatch.setattr(probe_protocol, "_EXCHANGES", {})
    with server(drain) as target:
        (result,) = results("PGSQL_CHECK", target, *LOGIN)
    assert not result.asked and f"{sys.executable} -m pip install pg8000" in result.detail


@pytest.mark.parametrize(
    ("banner", "bans"),
    [(b"Z\0\0\0\n5.5.5-10.11.19-MariaDB\0", True), (b"SSH-2.0-x\r\n", True), (b"220 mail\r\n", False), (b"", False)],
)
async def test_only_servers_that_ban_clients_get_half_open_probes(banner: bytes, bans: bool, monkeypatch) -> None:
    finished, half_open = asyncio.Queue(), []
    engine = Engine(finished.put_nowait)
    engine.has_source_nat = lambda _address: True
    with socket.create_server((ADDRESS, 0)) as listener:
        check = tcp(Endpoint(*listener.getsockname()), 30)
        engine.start(0, check)
        assert (await finished.get())[0][1].passed, "the result does not wait for the greeting"
        with listener.accept()[0] as sock:
            assert sock.recv(1) == b""
            sock.sendall(banner)
        while engine._banning._waiting:
            await asyncio.sleep(0.001)
        monkeypatch.setattr(engine, "run", lambda _, exchange: half_open.append(exchange.socket_options.half_open))
        engine.start(0, check)
    engine.close()
    assert half_open == [bans]


@pytest.mark.parametrize("greeting", [b"Z\0\0\0\n5.5.5-10.11.19-MariaDB\0", b"220 mail\r\n"], ids=["MariaDB", "SMTP"])
async def test_tracker_spares_a_local_service_that_greets_until_it_hangs(greeting: bytes, monkeypatch) -> None:
    monkeypatch.setattr(ban_avoidance, "HUNG_AFTER_S", 3600.0)
    finished, accepted = asyncio.Queue(), []
    engine = Engine(finished.put_nowait)
    engine.runs_trackers = True
    period, backlog = ban_avoidance.SKIPPED_CONNECTIONS + 1, 80

    def greet() -> None:
        with listener.accept()[0] as sock:
            accepted.append(sock.send(greeting))

    async def passes() -> bool:
        engine.start(0, tcp(Endpoint(*listener.getsockname()), 0.5))
        return (await finished.get())[0][1].passed

    with socket.create_server((ADDRESS, 0), backlog=backlog) as listener, contextlib.closing(engine):
        asyncio.get_running_loop().add_reader(listener, greet)
        for _ in range(2 * period + 1):
            assert await passes()
            while engine._banning._waiting:
                await asyncio.sleep(0.001)
        assert len(accepted) == 3

        asyncio.get_running_loop().remove_reader(listener)
        monkeypatch.setattr(ban_avoidance, "HUNG_AFTER_S", 0.0)
        probes = 0
        while await passes():
            probes += 1
        assert period <= probes <= backlog + 1, "complete connections would have filled the queue by then"
