"""SMTP_CHECK, DNS_CHECK, UDP_CHECK, PING_CHECK, AGENT_CHECK and the regex of HTTP_GET, against correct and faulty servers."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from hypothesis import given, settings
from hypothesis import strategies as st
from scapy.layers.dns import DNS

from relevo.fsm.check import Result, Weight
from relevo.model import Endpoint, Url
from relevo.model.checks import AgentCheck, DnsCheck, NetworkCheck, PingCheck, SmtpCheck, UdpCheck
from relevo.model.server_states import Failure
from relevo.probes.probe_protocol import Exchange, create_exchange
from tests.unit.probes.misbehaving_servers import ADDRESS, TIMING, http, probe, responding, server
from tests.unit.reasons import because

LIMIT_S = 0.5
HELLO = b"HTTP/1.0 200 OK\r\n\r\nHello, world. There are 3 of you.\n"


# -- SMTP -----------------------------------------------------------------------------------------------------------------


def smtp(target: Endpoint, **more: object) -> SmtpCheck:
    return SmtpCheck(timing=TIMING, connect=target, connect_timeout_s=LIMIT_S, **more)  # type: ignore[arg-type]


def replying(*answers: bytes) -> Callable[[socket.socket], None]:
    """Send the first reply immediately, and each further one after reading a line."""

    def handle(sock: socket.socket) -> None:
        sock.sendall(answers[0])
        for answer in answers[1:]:
            while (data := sock.recv(100)) and not data.endswith(b"\n"):
                pass
            sock.sendall(answer)
        sock.recv(1)

    return handle


def test_a_real_mail_server_passes() -> None:
    controller = Controller(object(), hostname=ADDRESS, port=0)
    with socket.socket() as spare:
        spare.bind((ADDRESS, 0))
        controller.port = spare.getsockname()[1]
    controller.start()
    try:
        assert probe(smtp(Endpoint(ADDRESS, controller.port))).passed
    finally:
        controller.stop()


def test_helo_uses_configured_name() -> None:
    commands: list[bytes] = []

    def handle(sock: socket.socket) -> None:
        sock.sendall(b"220 here\r\n")
        commands.append(sock.recv(100))
        sock.sendall(b"250 fine\r\n")
        commands.append(sock.recv(100))
        sock.sendall(b"221 bye\r\n")

    with server(handle) as target:
        assert probe(smtp(target, helo_name="director.example")).passed
    assert commands == [b"HELO director.example\r\n", b"QUIT\r\n"]


@pytest.mark.parametrize(
    "answers",
    [
        (b"220 a\r\n", b"250 b\r\n", b"221 c\r\n"),
        (b"220-a\r\n220-b\r\n220 c\r\n", b"250-a\r\n250 SIZE\r\n", b"221 c\r\n"),
        (b"220\n", b"250\n", b"221\n"),
        (b"220 a\r\n", b"250 b\r\n", b"500 whatever\r\n"),
    ],
)
def test_valid_smtp_replies_pass(answers: tuple[bytes, ...]) -> None:
    with server(replying(*answers)) as target:
        assert probe(smtp(target)).passed


def test_disconnect_after_quit_passes() -> None:
    def handle(sock: socket.socket) -> None:
        sock.sendall(b"220 a\r\n")
        sock.recv(100)
        sock.sendall(b"250 b\r\n")
        sock.recv(100)

    with server(handle) as target:
        assert probe(smtp(target)).passed


@pytest.mark.parametrize(
    ("answers", "failure", "detail"),
    [
        ((b"554 go away\r\n",), Failure.STATUS, "554 after the greeting, expected 220"),
        ((b"220 a\r\n", b"421 busy\r\n"), Failure.STATUS, "421 after HELO, expected 250"),
        ((b"SSH-2.0-OpenSSH\r\n",), Failure.WRONG_REPLY, "the reply begins with 'SSH-2.0-OpenSSH\\r\\n'"),
        ((b"220-" + b"x" * 9000,), Failure.TOO_LARGE, "more than 8192 bytes after the greeting"),
        ((b"",), Failure.TIMEOUT, "no response within 0.5 s"),
        ((b"220 never ends",), Failure.TIMEOUT, "no response within 0.5 s"),
    ],
)
def test_invalid_smtp_replies_fail(answers: tuple[bytes, ...], failure: Failure, detail: str) -> None:
    with server(replying(*answers)) as target:
        assert probe(smtp(target)) == Result(failure, because(detail))


def test_immediate_disconnect_fails() -> None:
    with server(lambda sock: None) as target:
        assert probe(smtp(target)).failure is Failure.CONNECTION_RESET


# -- datagrams ------------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def datagrams(answer: Callable[[bytes], list[bytes]]) -> Iterator[Endpoint]:
    """Reply to every datagram with the datagrams that ``answer`` returns for it."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((ADDRESS, 0))
        sock.settimeout(0.05)
        over = threading.Event()

        def serve() -> None:
            while not over.is_set():
                with contextlib.suppress(TimeoutError, ConnectionError):
                    data, peer = sock.recvfrom(65_536)
                    for each in answer(data):
                        sock.sendto(each, peer)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield Endpoint(*sock.getsockname())
        finally:
            over.set()
            thread.join()


def closed_port() -> Endpoint:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((ADDRESS, 0))
        return Endpoint(*sock.getsockname())


def dns_check(target: Endpoint, **more: object) -> DnsCheck:
    return DnsCheck(timing=TIMING, connect=target, connect_timeout_s=LIMIT_S, **more)  # type: ignore[arg-type]


def response(data: bytes, code: int = 0) -> bytes:
    query = DNS(data)
    return bytes(DNS(id=query.id, qr=1, rd=1, ra=1, rcode=code, qd=query.qd))


def test_dns_check_sends_configured_query_and_passes() -> None:
    queries: list[tuple[bytes, int, int, int]] = []

    def answer(data: bytes) -> list[bytes]:
        query = DNS(data)
        queries.append((query.qd[0].qname, query.qd[0].qtype, query.qd[0].qclass, query.rd))
        return [response(data)]

    with datagrams(answer) as target:
        assert probe(dns_check(target, domain="www.example.org", record_type=15)) == Result()
        assert probe(dns_check(target)) == Result()
    assert queries == [(b"www.example.org.", 15, 1, 1), (b".", 6, 1, 1)]


@pytest.mark.parametrize(("code", "name"), [(2, "SERVFAIL"), (5, "REFUSED"), (9, "9")])
def test_dns_error_is_reported_by_rcode_name(code: int, name: str) -> None:
    with datagrams(lambda data: [response(data, code)]) as target:
        assert probe(dns_check(target, domain="example.org")) == Result(Failure.STATUS, f"{name} for example.org")


def test_unrelated_dns_datagrams_are_ignored() -> None:
    def answer(data: bytes) -> list[bytes]:
        right = response(data)
        other = bytes([right[0] ^ 1]) + right[1:]
        return [b"", b"\0" * 11, data, other, right]

    with datagrams(answer) as target:
        assert probe(dns_check(target)).passed
    with datagrams(lambda data: [data, b"\xff" * 500]) as target:
        assert probe(dns_check(target)) == Result(Failure.TIMEOUT, because("no response within 0.5 s"))
    assert probe(dns_check(closed_port())) == Result(Failure.CONNECTION_REFUSED)


def udp(target: Endpoint, **more: object) -> UdpCheck:
    return UdpCheck(timing=TIMING, connect=target, connect_timeout_s=0.2, **more)  # type: ignore[arg-type]


def test_udp_check_passes_on_timeout_without_icmp_error() -> None:
    with datagrams(lambda data: []) as target:
        assert probe(udp(target)) == Result(detail="not refused")
        assert probe(udp(target, require_reply=True)) == Result(Failure.TIMEOUT, because("no response within 0.2 s"))
    assert probe(udp(closed_port())) == Result(Failure.CONNECTION_REFUSED)


@pytest.mark.parametrize(
    ("reply", "more", "passes"),
    [
        (b"\x01\x02\x03", {}, True),
        (b"\x01\x02\x03", {"reply": b"\x01\x02"}, True),
        (b"\x01", {"reply": b"\x01\x02"}, True),  # compared up to the shorter length
        (b"\x01\x0f", {"reply": b"\x01\x00", "ignored": b"\x00\x0f"}, True),
        (b"\x01\x1f", {"reply": b"\x01\x00", "ignored": b"\x00\x0f"}, False),
        (b"\x02", {"reply": b"\x01"}, False),
        (b"\x01\x02\x03", {"reply": b"\x01", "max_reply_length": 2}, False),
        (b"\x01", {"reply": b"\x01", "min_reply_length": 2}, False),
        (b"", {"reply": b"\x01"}, True),
        (b"\x01" * 300, {}, True),
    ],
)
def test_a_reply_is_compared_as_in_keepalived(reply: bytes, more: dict[str, object], passes: bool) -> None:
    sent: list[bytes] = []

    def answer(data: bytes) -> list[bytes]:
        sent.append(data)
        return [reply]

    with datagrams(answer) as target:
        result = probe(udp(target, require_reply=True, payload=b"\xaa\xbb", **more))
    assert result.failure is (None if passes else Failure.WRONG_REPLY)
    assert sent == [b"\xaa\xbb"]


# -- ICMP -----------------------------------------------------------------------------------------------------------------


def may_ping() -> bool:
    try:
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP).close()
    except PermissionError:
        return False
    return True


def ping(address: str) -> PingCheck:
    return PingCheck(timing=TIMING, connect=Endpoint(address, 0), connect_timeout_s=LIMIT_S)


@pytest.mark.skipif(not may_ping(), reason="net.ipv4.ping_group_range does not allow echo requests")
@pytest.mark.parametrize("address", [ADDRESS, "::1"])
def test_ping_of_reachable_host_passes(address: str) -> None:
    if ":" in address and not Path("/proc/net/if_inet6").read_text():
        pytest.skip("no IPv6")
    assert probe(ping(address)) == Result()


def test_echo_reply_to_another_request_is_ignored() -> None:
    exchange = create_exchange(ping(ADDRESS))
    request = exchange.opened()
    assert isinstance(request, bytes)
    for wrong in (b"", b"\0" * 8, request, b"\0" + request[1:-1], b"\3" + request[1:]):
        assert exchange.received(wrong) == b""
    assert exchange.received(b"\0" + request[1:]) == Result()


# -- regex ----------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("more", "detail"),
    [
        ({"regex": "world"}, None),
        ({"regex": "WORLD"}, "/ does not match 'WORLD'"),
        ({"regex": "WORLD", "regex_options": ("caseless",)}, None),
        ({"regex": r"\d+ of you\.$"}, None),
        ({"regex": "Hello.*you"}, None),
        ({"regex": "world", "regex_no_match": True}, "/ matches 'world'"),
        ({"regex": "moon", "regex_no_match": True}, None),
        ({"regex": "^Hello", "regex_min_offset": 1}, "/ does not match '^Hello'"),
        ({"regex": "world", "regex_max_offset": 7}, "/ does not match 'world'"),
        ({"regex": "world", "regex_max_offset": 8}, None),
        ({"regex": "x", "regex_min_offset": 10_000}, "/ does not match 'x'"),
        ({"regex": "("}, "/ regex '(' is invalid at character 1: missing closing parenthesis"),
    ],
)
def test_regex_is_matched_against_body(more: dict[str, object], detail: str | None) -> None:
    with server(responding(HELLO)) as target:
        result = probe(http(target, Url(path="/", **more)))  # type: ignore[arg-type]
    assert result == (Result(detail="status 200") if detail is None else Result(Failure.REGEX, detail))


def test_catastrophic_backtracking_is_aborted() -> None:
    page = b"HTTP/1.0 200 OK\r\n\r\n" + b"a" * 1000 + b"bc"
    with server(responding(page)) as target:
        started = time.process_time()
        result = probe(http(target, Url(path="/", regex="^(a+)+c"), timeout_s=5.0))
        took_s = time.process_time() - started
    assert (result.failure, took_s < 2.0) == (Failure.REGEX, True), result
    assert "search aborted" in result.detail


def test_status_is_checked_before_regex() -> None:
    with server(responding(HELLO.replace(b"200 OK", b"500 No"))) as target:
        assert probe(http(target, Url(path="/", regex="world"))).failure is Failure.STATUS


# -- agents ---------------------------------------------------------------------------------------------------------------


def agent(target: Endpoint, **more: object) -> AgentCheck:
    return AgentCheck(timing=TIMING, connect=target, connect_timeout_s=LIMIT_S, **more)  # type: ignore[arg-type]


def weighted(percent: int, detail: str) -> Result:
    return Result(detail=detail, weight=Weight(percent, percent=True))


@pytest.mark.parametrize(
    ("line", "result"),
    [
        (b"75%\n", weighted(75, "75%")),
        (b"up 0%\r\n", weighted(0, "up 0%")),
        (b"ready,up\n", Result(detail="ready,up")),
        (b"drain\t80%", weighted(0, "drain\t80%".replace("\t", "?"))),
        (b"UP maxconn:30 120%\n", weighted(120, "UP maxconn:30 120%")),
        (b"down\n", Result(Failure.AGENT_SAYS, "down")),
        (b"up 50% stopped # out of disk\n", Result(Failure.AGENT_SAYS, "up 50% stopped # out of disk")),
        (b"fail\n", Result(Failure.AGENT_SAYS, "fail")),
        (b"maint\n", Result(Failure.AGENT_SAYS, "maint")),
        (b"hello\n", Result(Failure.WRONG_REPLY, "unrecognised agent reply 'hello'")),
        (b"", Result(Failure.CONNECTION_RESET, "the server closed the connection")),
        (b"x" * 9000, Result(Failure.TOO_LARGE, "more than 1024 bytes")),
    ],
)
def test_agent_reply_is_parsed(line: bytes, result: Result) -> None:
    with server(lambda sock: sock.sendall(line)) as target:
        assert probe(agent(target)) == result


def test_agent_is_sent_the_configured_line() -> None:
    with server(lambda sock: sock.sendall(b"up " + (b"10%" if sock.recv(100) == b"web1\n" else b"") + b"\n")) as target:
        assert probe(agent(target, send="web1")).weight == Weight(10, percent=True)


# -- arbitrary replies ------------------------------------------------------------------------------------------------------

EXCHANGES = [
    smtp(Endpoint(ADDRESS, 1)),
    dns_check(Endpoint(ADDRESS, 1)),
    udp(Endpoint(ADDRESS, 1), require_reply=True, reply=b"\1\2", ignored=b"\xf0"),
    ping(ADDRESS),
    agent(Endpoint(ADDRESS, 1)),
    http(Endpoint(ADDRESS, 1), Url(path="/", digest="0" * 32, regex="a+b")),
]


@pytest.mark.parametrize("check", EXCHANGES, ids=lambda check: check.name)
@given(
    pieces=st.lists(
        st.binary(max_size=60) | st.sampled_from([b"220 a\r\n", b"250 b\r\n", b"HTTP/1.1 200 OK\r\n", b"\r\n"]), max_size=12
    )
)
@settings(max_examples=200, deadline=None)
def test_no_reply_breaks_an_exchange(check: NetworkCheck, pieces: list[bytes]) -> None:
    exchange: Exchange[NetworkCheck] = create_exchange(check)
    step = exchange.opened()
    for piece in pieces:
        if not isinstance(step, bytes):
            break
        step = exchange.received(piece)
    if isinstance(step, bytes) and exchange.socket_options.transport.value == "TCP":
        step = exchange.closed()
    assert isinstance(step, bytes | Result)
    assert isinstance(exchange.expired(), Result)
