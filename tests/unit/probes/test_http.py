"""HTTP_GET and SSL_GET against servers that are correct, wrong, slow, endless, or not web servers at all."""

from __future__ import annotations

import asyncio
import hashlib
import os
import resource
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relevo.fsm.check import Result
from relevo.host import pcre
from relevo.model import Endpoint, HttpCheck, Url
from relevo.model.server_states import Failure
from relevo.probes import Engine
from relevo.probes.engine import MAX_TIMEOUTS
from relevo.probes.http import HttpExchange, ProbeResponse, check_response
from relevo.probes.probe_protocol import READ_SIZE
from relevo.probes.regex_search import OVERLAP, WINDOW, RegexSearch
from tests.forked import in_child
from tests.support.run_probe import run_probe
from tests.support.waiting import async_wait_until, wait_until
from tests.unit.probes.misbehaving_servers import ADDRESS, OK, forever, http, probe, read_request, responding, server, with_tls
from tests.unit.reasons import because

HELLO = hashlib.md5(b"hello").hexdigest()
DIGESTED = Url(path="/", digest=HELLO)


def probe_response(raw: bytes, *urls: Url, **more: object) -> Result:
    with server(responding(raw)) as target:
        return probe(http(target, *urls, **more))  # type: ignore[arg-type]


def probe_in_16_mb(check: HttpCheck) -> Result:
    """Probe in a separate process, whose memory must grow by less than that."""

    def measure() -> tuple[Result, int]:
        before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        result = asyncio.run(run_probe(check))
        return result, (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) * 1024

    result, grown = in_child(measure)
    assert grown < 16 << 20
    return result


# -- valid responses ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("raw", [OK, b"ICY 200 OK\r\nicy-name: radio\r\n\r\nmusic"], ids=["HTTP", "SHOUTcast"])
def test_a_page_with_status_200_passes(raw: bytes) -> None:
    assert probe_response(raw) == Result(detail="status 200")


def test_a_page_with_the_right_digest_passes_and_with_a_wrong_one_fails() -> None:
    assert probe_response(OK, DIGESTED).passed
    wrong = probe_response(OK, Url(path="/x", digest="0" * 32))
    assert wrong == Result(Failure.DIGEST, f"{HELLO} for /x, expected {'0' * 32}")


@pytest.mark.parametrize(
    ("status", "codes", "passes"),
    [
        (200, (), True),
        (204, (), True),
        (299, (), True),
        (300, (), False),
        (404, (), False),
        (500, (), False),
        (404, ((404, 404),), True),
        (200, ((404, 404),), False),
        (301, ((200, 299), (301, 302)), True),
        (303, ((200, 299), (301, 302)), False),
        (599, ((100, 999),), True),
    ],
)
def test_status_codes_are_compared_with_their_ranges(status: int, codes: tuple[tuple[int, int], ...], passes: bool) -> None:
    result = probe_response(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % status, Url(path="/p", status_codes=codes))
    assert result.passed is passes
    if not passes:
        assert result.failure is Failure.STATUS


def test_wrong_status_reports_expected_codes() -> None:
    url = Url(path="/p", status_codes=((200, 299), (404, 404)))
    assert str(probe_response(b"HTTP/1.0 503 Busy\r\n\r\n", url).reason) == "status: 503 for /p, expected 200-299 404"


def test_digest_alone_requires_a_successful_status() -> None:
    missing = b"HTTP/1.0 404 Not Found\r\n\r\nhello"
    assert probe_response(missing, DIGESTED).failure is Failure.STATUS
    assert probe_response(missing, Url(path="/", digest=HELLO, status_codes=((404, 404),))).passed


@given(st.integers(100, 999), st.lists(st.tuples(st.integers(100, 999), st.integers(100, 999)), min_size=1, max_size=4))
def test_a_status_passes_exactly_if_some_range_has_it(status: int, ranges: list[tuple[int, int]]) -> None:
    url = Url(path="/", status_codes=tuple(ranges))
    assert check_response(url, ProbeResponse(status)).passed == any(status in range(low, high + 1) for low, high in ranges)


@pytest.mark.parametrize(
    "raw",
    [
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\nA: b\r\n\r\n",
        b"HTTP/1.0 200 OK\r\n\r\nhello",
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + OK,
    ],
    ids=["chunked", "ends with the connection", "after interim responses"],
)
def test_digest_is_that_of_the_decoded_body(raw: bytes) -> None:
    assert probe_response(raw, DIGESTED).passed


def test_response_without_body_has_empty_digest() -> None:
    empty = hashlib.md5(b"").hexdigest()
    assert probe_response(b"HTTP/1.1 204 No Content\r\n\r\n", Url(path="/", digest=empty)).passed


def test_all_urls_must_pass_and_first_failure_is_reported() -> None:
    def by_path(sock: socket.socket) -> None:
        path = read_request(sock).split()[1]
        sock.sendall(b"HTTP/1.0 %d X\r\n\r\n" % (500 if path == b"/bad" else 200))

    with server(by_path) as target:
        assert probe(http(target, Url(path="/a"), Url(path="/b"))).passed
        result = probe(http(target, Url(path="/a"), Url(path="/bad"), Url(path="/worse")))
    assert result == Result(Failure.STATUS, "500 for /bad, expected 200-299")


def request_of(*urls: Url, **more: object) -> tuple[str, Endpoint]:
    seen: list[bytes] = []

    def handle(sock: socket.socket) -> None:
        seen.append(read_request(sock))
        sock.sendall(OK)

    with server(handle) as target:
        assert probe(http(target, *urls, **more)).passed  # type: ignore[arg-type]
    return seen[0].decode(), target


def test_request_has_host_header_and_configured_http_version() -> None:
    request, target = request_of()
    assert request.startswith("GET / HTTP/1.0\r\nUser-Agent: KeepAliveClient\r\n")
    assert request.endswith(f"\r\nHost: {target}\r\n\r\n")
    request, target = request_of(http_protocol="1.1")
    assert request.startswith("GET / HTTP/1.1\r\n")
    assert request.endswith(f"\r\nHost: {target}\r\nConnection: close\r\n\r\n")


def test_host_header_has_the_default_port_as_in_keepalived() -> None:
    assert b"\r\nHost: [2001:db8::1]:80\r\n" in HttpExchange(http(Endpoint("2001:db8::1", 80))).opened()


def test_virtualhost_is_sent_and_url_setting_wins() -> None:
    assert "\r\nHost: www.example.com\r\n" in request_of(virtualhost="www.example.com")[0]
    request, _ = request_of(Url(path="/q?a=b", virtualhost="page.example.com"), virtualhost="www.example.com")
    assert "GET /q?a=b HTTP/1.0\r\n" in request
    assert "\r\nHost: page.example.com\r\n" in request


def test_bindto_sets_source_address() -> None:
    seen: list[str] = []

    def handle(sock: socket.socket) -> None:
        seen.append(sock.getpeername()[0])
        responding(OK)(sock)

    with server(handle) as target:
        assert probe(http(target, bind=Endpoint("127.0.44.5"))).passed
        result = probe(http(target, bind=Endpoint("192.0.2.77")))
    assert seen == ["127.0.44.5"]
    assert result.failure is Failure.LOCAL_ERROR


# -- malformed responses that pass------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "raw",
    [
        b"HTTP/1.0 200 OK\n\nhello",
        b"HTTP/1.0 200 OK\nServer: old\n\nhello",
        b"HTTP/1.0 200\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nServer : space before colon\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nno colon at all\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nX: \x00\x01\x02\r\n\r\nhello",
        b"HTTP/1.1 200 \xff\xfe odd reason\r\n\r\nhello",
        b"HTTP/2 200 OK\r\n\r\nhello",
        b"HTTP/1.1  200 OK\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nContent-Length: five\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nhello",
    ],
)
def test_malformed_response_with_status_line_passes_with_its_body(raw: bytes) -> None:
    assert probe_response(raw).passed
    assert probe_response(raw, DIGESTED).passed


def test_response_truncated_in_headers_still_has_status() -> None:
    assert probe_response(b"HTTP/1.0 200 OK\r\n").passed
    assert probe_response(b"HTTP/1.0 503 Busy\r\nServer").failure is Failure.STATUS


def test_response_in_single_bytes_passes() -> None:
    def drip(sock: socket.socket) -> None:
        read_request(sock)
        for byte in OK:
            sock.sendall(bytes([byte]))
            time.sleep(0.001)

    with server(drip) as target:
        assert probe(http(target, DIGESTED)).passed


# -- responses that fail --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("raw", "detail"),
    [
        (b"", "empty response"),
        (
            b"<html>no status line, as HTTP/0.9 had it</html>",
            "the response begins with '<html>no status line, as HTTP/0.9 had it'",
        ),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "the response begins with 'SSH-2.0-OpenSSH_9.2\\r\\n'"),
        (b"220 mail.example.com ESMTP\r\n", "the response begins with '220 mail.example.com ESMTP\\r\\n'"),
        (b"HTTP/1.1 OK\r\n\r\n", "the response begins with 'HTTP/1.1 OK\\r\\n\\r\\n'"),
        (b"HTTP/1.1 20\r\n\r\n", "the response begins with 'HTTP/1.1 20\\r\\n\\r\\n'"),
        (b"HTTP/1.1 2000 OK\r\n\r\n", "the response begins with 'HTTP/1.1 2000 OK\\r\\n\\r\\n'"),
        (b"\x16\x03\x01\x00\xff", "the response begins with '\\x16\\x03\\x01\\x00�'"),
    ],
)
def test_non_http_response_fails_and_is_quoted(raw: bytes, detail: str) -> None:
    assert probe_response(raw) == Result(Failure.NOT_HTTP, detail)


@pytest.mark.parametrize(
    "raw",
    [
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nnonsense\r\nhello\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + b"f" * 100_000,
    ],
    ids=["invalid chunk size", "endless chunk size"],
)
def test_invalid_body_framing_fails_digest_check(raw: bytes) -> None:
    assert probe_response(raw, DIGESTED) == Result(Failure.NOT_HTTP, "invalid body framing")
    assert probe_response(raw).passed  # the check has no digest


def test_digest_decides_whether_a_short_body_passes() -> None:
    assert probe_response(OK.replace(b"5", b"10"), DIGESTED).passed
    assert probe_response(OK[:-2], DIGESTED).failure is Failure.DIGEST
    assert probe_response(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhel", DIGESTED).failure is Failure.DIGEST


@settings(max_examples=60)
@given(st.binary(max_size=300))
def test_garbage_never_breaks_the_probe(raw: bytes) -> None:
    for front in (b"", b"HTTP/1.1 200 OK\r\n"):
        result = probe_response(front + raw, DIGESTED, timeout_s=1.0)
        assert result.failure in (None, Failure.NOT_HTTP, Failure.DIGEST, Failure.STATUS, Failure.CONNECTION_RESET)


def test_a_closed_port_is_refused() -> None:
    with socket.socket() as sock:
        sock.bind((ADDRESS, 0))
        assert probe(http(Endpoint(*sock.getsockname()))) == Result(Failure.CONNECTION_REFUSED)


def test_a_server_that_resets_fails_with_reset() -> None:
    def handle(sock: socket.socket) -> None:
        read_request(sock)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")

    with server(handle) as target:
        assert probe(http(target)) == Result(Failure.CONNECTION_RESET)


@pytest.mark.parametrize(
    "handle",
    [
        lambda sock: sock.recv(0) or time.sleep(1.0),
        lambda sock: read_request(sock) and time.sleep(1.0),
        forever(OK[:-5], b"h", pause_s=1.0),
        forever(b"HTTP/1.0 200 OK\r\n\r\n", b"h", pause_s=1.0),
    ],
    ids=["does not read", "does not answer", "hangs in the body", "hangs in a body without a length"],
)
def test_server_that_sends_nothing_for_the_timeout_fails(handle: Callable[[socket.socket], None]) -> None:
    with server(handle) as target:
        started = time.monotonic()
        result = asyncio.run(run_probe(http(target, timeout_s=0.3)))
        assert time.monotonic() - started < 0.8
    assert result == Result(Failure.TIMEOUT, because("no response within 0.3 s"))


async def test_timeout_restarts_with_each_read_until_the_probe_is_interrupted() -> None:
    """The status of an endless stream is evaluated; endless headers, and an endless body that is needed, fail."""
    timeout_s = 0.4

    with (
        server(forever(b"HTTP/1.1 200 OK\r\n\r\n", b"x", pause_s=0.01)) as stream,
        server(forever(b"HTTP/1.1 200 OK\r\n", b"X", pause_s=0.01)) as headers,
    ):
        checks = (
            http(stream, timeout_s=timeout_s),
            http(stream, DIGESTED, timeout_s=timeout_s),
            http(headers, timeout_s=timeout_s),
        )
        started = time.monotonic()
        results = await asyncio.gather(*map(run_probe, checks))
        took_s = time.monotonic() - started
    endless = Result(Failure.TIMEOUT, "the response does not end")
    assert results == [Result(detail="status 200"), endless, endless]
    assert (MAX_TIMEOUTS - 1) * timeout_s < took_s < 2 * MAX_TIMEOUTS * timeout_s


@pytest.mark.parametrize(
    ("raw", "tls", "passes"),
    [(b"", True, False), (OK[:-2], False, False), (OK[:-2], True, True), (b"HTTP/1.0 200 OK\r\n\r\nhello", False, True)],
    ids=["before the response", "in a body with a length", "with TLS", "after a body without a length"],
)
def test_reset_fails_unless_it_may_be_the_end_of_the_body(raw: bytes, tls: bool, passes: bool) -> None:
    exchange = HttpExchange(http(Endpoint(ADDRESS, 80), tls=tls))
    assert not raw or exchange.received(raw) == b""
    assert exchange.reset() == (Result(detail="status 200") if passes else Result(Failure.CONNECTION_RESET))


@pytest.mark.parametrize(
    "raw", [OK, b"HTTP/1.1 204 No Content\r\n\r\n", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"]
)
def test_complete_response_passes_while_the_connection_is_open(raw: bytes) -> None:
    assert HttpExchange(http(Endpoint(ADDRESS, 80))).received(raw).passed


@pytest.mark.parametrize("offset", [0, WINDOW - OVERLAP - 2, WINDOW - OVERLAP, WINDOW - 5, WINDOW - 2, 2 * WINDOW + 7])
def test_regex_applies_to_the_whole_of_a_long_body(offset: int) -> None:
    body = b"." * offset + b"hello" + b"." * OVERLAP

    def passes(regex: str, **more: object) -> bool:
        search = RegexSearch(Url(path="/", regex=regex, **more))
        for start in range(0, len(body), READ_SIZE):
            search.add(body[start : start + READ_SIZE])
        return not search.finish()

    assert passes("hello", regex_min_offset=offset, regex_max_offset=offset + 1)
    assert not passes("hello", regex_no_match=True)
    assert not passes("hello", regex_min_offset=offset + 1)
    assert not passes("hello$")
    assert passes("^hello") is (offset == 0)


@pytest.mark.parametrize(
    ("body", "regex", "options"),
    [(b"status ok" + b"x" * 300_000, "status.*ok", ()), (b"caf\xe9 ok", "ok", ("utf",))],
    ids=["300 000 steps", "invalid UTF-8"],
)
def test_regex_search_is_not_aborted_for_an_ordinary_page(body: bytes, regex: str, options: tuple[str, ...]) -> None:
    assert probe_response(b"HTTP/1.0 200 OK\r\n\r\n" + body, Url(path="/", regex=regex, regex_options=options)).passed


@pytest.mark.parametrize(
    ("more", "together", "apart"),
    [
        ({"regex": "Length: 5"}, True, False),
        ({"regex": "Length: 5", "regex_no_match": True}, False, True),
        ({"regex": "hello", "regex_min_offset": len(OK) - 5}, True, False),
        ({"regex": "^hello"}, True, True),
        ({"regex": "OK"}, False, False),
    ],
)
def test_regex_includes_headers_that_arrive_with_the_body(more: dict[str, object], together: bool, apart: bool) -> None:
    for pieces, passes in (((OK,), together), ((OK[:9], OK[9:-2], OK[-2:]), together), ((OK[:-5], OK[-5:]), apart)):
        exchange = HttpExchange(http(Endpoint(ADDRESS, 80), Url(path="/", **more)))
        assert [exchange.received(piece) for piece in pieces][-1].passed is passes


# -- endless responses ----------------------------------------------------------------------------------------------------

BIG = b"x" * (1 << 20)
DIGEST_OF_65_MIB = "aaa42555fca93539c240c3600b8c9d09"


@pytest.mark.parametrize(
    ("front", "again"),
    [
        (b"HTTP/1.1 200 OK\r\n", b"X-Header: value\r\n" * 1000),
        (b"HTTP/1.1 200 OK\r\nX-Header: ", b"v" * 10_000),
        (b"HTTP/1.1 200 ", b"v" * 10_000),
    ],
    ids=["headers", "a header", "a reason"],
)
def test_endless_headers_fail_as_too_large(front: bytes, again: bytes) -> None:
    with server(forever(front, again)) as target:
        assert probe_in_16_mb(http(target, timeout_s=5.0)) == Result(Failure.TOO_LARGE, "more than 65536 bytes of headers")


def test_endless_non_http_data_fails_early() -> None:
    with server(forever(b"", b"nonsense" * 1000)) as target:
        result = probe_in_16_mb(http(target, timeout_s=5.0))
    assert result == Result(Failure.NOT_HTTP, f"the response begins with {'nonsense' * 5!r}")


def test_a_body_of_a_gigabyte_is_not_read_without_a_digest() -> None:
    with server(forever(b"HTTP/1.1 200 OK\r\nContent-Length: 1073741824\r\n\r\n", BIG)) as target:
        assert probe_in_16_mb(http(target, timeout_s=5.0)).passed


@pytest.mark.parametrize(
    ("front", "again", "end"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (65 << 20), BIG, b""),
        (b"HTTP/1.1 200 OK\r\n\r\n", BIG, b""),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", b"100000\r\n" + BIG + b"\r\n", b"0\r\n\r\n"),
        (b"HTTP/1.1 200 OK\nodd\n\n", BIG, b""),
    ],
    ids=["with a length", "to the end", "chunked", "odd"],
)
def test_large_body_is_hashed_in_bounded_memory(front: bytes, again: bytes, end: bytes) -> None:
    def respond(sock: socket.socket) -> None:
        read_request(sock)
        for part in (front, *[again] * 65, end):
            sock.sendall(part)

    with server(respond) as target:
        assert probe_in_16_mb(http(target, Url(path="/", digest=DIGEST_OF_65_MIB), timeout_s=60.0)) == Result(detail="status 200")


async def test_body_in_one_byte_chunks_does_not_starve_other_probes() -> None:
    """The engine reads at most ``READ_SIZE`` bytes from one server before it serves the others."""
    chunks = 10_000
    body = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\nx\r\n" * chunks + b"0\r\n\r\n"
    page = Url(path="/", digest=hashlib.md5(b"x" * chunks).hexdigest())

    assert len(body) > READ_SIZE * 10
    order: list[str] = []
    engine: Engine[str] = Engine(lambda results: order.extend(key for key, _ in results))
    with server(responding(body)) as endless, server(responding(OK)) as quick, closing(engine):
        engine.start("endless", http(endless, page))
        engine.start("quick", http(quick, DIGESTED))
        await async_wait_until(lambda: len(order) >= 2, 10.0)
    assert order == ["quick", "endless"]


@pytest.mark.parametrize("page", [Url(path="/"), DIGESTED])
def test_endless_interim_responses_use_little_memory(page: Url) -> None:
    interim = b"HTTP/1.1 103 Early Hints\r\n" + b"Link: %s\r\n" % (b"x" * 30_000) + b"\r\n"
    with server(forever(b"", interim)) as target:
        assert probe_in_16_mb(http(target, page, timeout_s=1.0)).failure is Failure.TOO_LARGE


# -- TLS ------------------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def tls(certificate: tuple[str, str]) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)
    return context


def test_a_self_signed_server_passes_over_tls(tls: ssl.SSLContext) -> None:
    with server(with_tls(tls, responding(OK))) as target:
        check = http(target, Url(path="/", digest=HELLO, status_codes=((200, 200),)), tls=True)
        assert probe(check).detail == "status 200"
        assert check.name == "SSL_GET"


def test_sni_is_sent_only_with_enable_sni(tls: ssl.SSLContext) -> None:
    names: list[str | None] = []
    tls.sni_callback = lambda sock, name, context: names.append(name)  # type: ignore[assignment]
    with server(with_tls(tls, responding(OK))) as target:
        assert probe(http(target, tls=True, virtualhost="www.example.com")).passed
        assert probe(http(target, tls=True, virtualhost="www.example.com", enable_sni=True)).passed
        assert probe(http(target, Url(path="/", virtualhost="page.example.com"), tls=True, enable_sni=True)).passed
    tls.sni_callback = None  # type: ignore[assignment]
    assert names == [None, "www.example.com", "page.example.com"]


def test_a_plain_server_fails_a_check_over_tls() -> None:
    def plain(sock: socket.socket) -> None:
        sock.recv(4096)
        sock.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        sock.recv(4096)

    with server(plain) as target:
        result = probe(http(target, tls=True))
    assert result.failure is Failure.TLS
    assert result.detail


def test_a_server_over_tls_fails_a_plain_check(tls: ssl.SSLContext) -> None:
    with server(with_tls(tls, responding(OK))) as target:
        assert probe(http(target)).failure in (Failure.NOT_HTTP, Failure.CONNECTION_RESET)


def test_stalled_handshake_times_out() -> None:
    with server(lambda sock: time.sleep(1.0)) as target:
        assert probe(http(target, tls=True, timeout_s=0.3)) == Result(Failure.TIMEOUT, because("no response within 0.3 s"))


def test_disconnect_during_handshake_fails() -> None:
    with server(lambda sock: sock.recv(4096) and None) as target:
        assert probe(http(target, tls=True)).failure in (Failure.CONNECTION_RESET, Failure.TLS)


def test_endless_headers_over_tls_fail_as_too_large(tls: ssl.SSLContext) -> None:
    with server(with_tls(tls, forever(b"HTTP/1.1 200 OK\r\n", b"X-Header: value\r\n" * 1000))) as target:
        assert probe_in_16_mb(http(target, tls=True, timeout_s=5.0)).failure is Failure.TOO_LARGE


def test_probes_of_every_outcome_leave_no_descriptor_open(tls: ssl.SSLContext) -> None:
    async def round_(targets: list[HttpCheck]) -> None:
        for _ in range(10):
            await asyncio.gather(*(run_probe(check) for check in targets))

    with (
        server(responding(OK)) as good,
        server(responding(b"no http")) as odd,
        server(lambda sock: time.sleep(0.2)) as slow,
        server(with_tls(tls, responding(OK))) as secure,
    ):
        checks = [http(good), http(odd), http(slow, timeout_s=0.02), http(secure, tls=True), http(secure)]
        checks.append(http(good, tls=True, timeout_s=0.05))
        asyncio.run(run_probe(checks[3]))  # open the files that the TLS library keeps open
        asyncio.run(round_(checks))
        ports = {str(target.port) for target in (good, odd, slow, secure)}
        wait_until(lambda: not connections_to(ports), 5, "the sockets of the probes to close")


def connections_to(ports: set[str]) -> list[str]:
    """This process's own sockets that are connected to one of ``ports``."""
    inodes = set()
    for name in os.listdir("/proc/self/fd"):
        try:
            inodes.add(os.readlink(f"/proc/self/fd/{name}"))
        except OSError:
            continue
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return [row[2] for row in rows if str(int(row[2].split(":")[1], 16)) in ports and f"socket:[{row[9]}]" in inodes]


def test_every_failure_kind_is_covered_by_a_test() -> None:
    here = Path(__file__).parent
    names = (
        "test_http.py",
        "test_tcp.py",
        "../../interop/databases/test_checks.py",
        "test_smtp_dns_udp_ping.py",
        "../daemon/balancer/test_misc_checks.py",
        "../node/balancer/test_balancer.py",
        "../node/balancer/test_restarted_server.py",
    )
    produced = "".join((here / name).read_text() for name in names)
    assert [failure.name for failure in Failure if f"Failure.{failure.name}" not in produced] == []


@pytest.mark.parametrize(
    ("unchanged", "with_slash", "passes"), [(200, 404, True), (400, 200, True), (503, 200, False), (404, 404, False)]
)
def test_relative_path_gets_a_slash_only_after_the_server_has_rejected_it(unchanged: int, with_slash: int, passes: bool) -> None:
    def respond(sock: socket.socket) -> None:
        status = {b"health": unchanged, b"/health": with_slash}[read_request(sock).split()[1]]
        sock.sendall(b"HTTP/1.0 %d Status\r\n\r\n" % status)

    with server(respond) as target:
        assert probe(http(target, Url(path="health"))).passed is passes


@pytest.mark.parametrize(("end", "offset"), [(b"<a><b>UP", 9680), (b"UP", None)])
def test_page_of_lines_that_backtrack_is_searched_within_the_limits(end: bytes, offset: int | None) -> None:
    assert pcre.Pattern("<.*>.*<.*>UP", ()).search((b"<a>" + b"<x>y" * 120 + b"\n") * 20 + end) == offset
