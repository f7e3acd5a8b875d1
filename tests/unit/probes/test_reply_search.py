"""The limits of the searches in a reply: the windows of ``regex``, and the steps of TCP_CHECK."""

import re

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model import Endpoint, Url
from relevo.model.checks import TcpStep
from relevo.model.secret import Secret
from relevo.model.server_states import Failure
from relevo.probes import regex_search
from relevo.probes.probe_protocol import Exchange
from relevo.probes.tcp import HalfOpenExchange, StepsExchange, UnidentifiedExchange, exchange_without_ban, tcp_exchange
from tests.unit.node.balancer.scenario import tcp


@pytest.mark.parametrize("regex", ["abcd", "abcd$", "^abcd", "(?<=abcd)-", "(?<!abc)d"])
@pytest.mark.parametrize(("first", "end"), [(0, 0), (15, 25)])
def test_search_in_windows_equals_a_search_of_the_whole_body(monkeypatch, regex, first, end):
    monkeypatch.setattr(regex_search, "WINDOW", 16)
    monkeypatch.setattr(regex_search, "OVERLAP", 4)
    for position in range(37):
        body = (b"-" * position + b"abcd").ljust(40, b"-")
        search = regex_search.RegexSearch(Url(path="/", regex=regex, regex_min_offset=first, regex_max_offset=end))
        for start in range(0, len(body), 4):
            search.add(body[start : start + 4])
        match = re.compile(regex.encode()).search(body, first)
        assert search.matches() is bool(match and match.start() < (end or len(body))), position


@pytest.mark.parametrize(
    ("settings", "kind", "proxy_protocol"),
    [
        ({}, UnidentifiedExchange, 0),
        ({"bind": Endpoint("10.0.0.9", 0)}, UnidentifiedExchange, 0),
        ({"bind": Endpoint("10.0.0.9", 5000)}, Exchange, 0),
        ({"half_open": False}, Exchange, 0),
        ({"proxy_protocol": 2}, Exchange, 2),
        ({"proxy_protocol": 2, "half_open": True}, HalfOpenExchange, 0),
        ({"tls": True}, StepsExchange, 0),
        ({"steps": (TcpStep(expect="SSH"),)}, StepsExchange, 0),
    ],
)
def test_tcp_check_completes_the_handshake_if_its_settings_need_that(settings, kind, proxy_protocol):
    exchange = exchange_without_ban(replace(tcp(1), **settings), trusts_port=False)
    assert (type(exchange), exchange.check.proxy_protocol) == (kind, proxy_protocol)


def test_expect_step_searches_at_most_64_kib_since_the_last_send_step():
    steps = (TcpStep(regex=".*"), TcpStep(send=Secret(b"hello")), TcpStep(expect="ok"))
    exchange = tcp_exchange(replace(tcp(1), steps=steps))
    ends = (exchange.closed, exchange.reset, exchange.expired)
    assert (exchange.opened(), exchange.received(b"ok"), exchange.restarts_timeout) == (b"", b"hello", False)
    assert [end().failure for end in ends] == [Failure.CONNECTION_RESET, Failure.CONNECTION_RESET, Failure.TIMEOUT]
    assert exchange.received(b"no") == b""
    assert [end() for end in ends] == [Result(Failure.WRONG_REPLY, "step 3 expected 'ok', received 'no'")] * 3
    assert exchange.received(b"-" * 65534) == b""
    assert exchange.received(b"-").failure is Failure.TOO_LARGE
