"""Fuzzing of server replies: each reply ends in a result or a wait for more, in bounded time and memory.

``RELEVO_FUZZ`` sets the number of replies to each kind of check, a thousand by default, and ``RELEVO_SEED`` the seed.
"""

from __future__ import annotations

import os
import random
import resource
import secrets
import time
from collections import Counter
from typing import Final

import pytest

from relevo.fsm.check import Result
from relevo.model import Endpoint, Url
from relevo.model.checks import AgentCheck, DnsCheck, NetworkCheck, RedisCheck, SmtpCheck, TcpCheck, TcpStep, UdpCheck
from relevo.probes.probe_protocol import READ_SIZE, Exchange, SendLast, Transport, create_exchange
from relevo.wire import dns
from tests.fuzzing import corrupted
from tests.scale import sized
from tests.unit.probes.misbehaving_servers import TIMING, http

COUNT = int(os.environ.get("RELEVO_FUZZ", sized(1000, 50_000)))
SEED = int(os.environ.get("RELEVO_SEED", "0"))
PEAK_KB: Final = 20_000
"""Kilobytes by which the process may grow."""
BATCH, BATCH_S = 1_000, 20
"""The replies per batch, and the CPU seconds after which a batch is considered hung."""

TARGET = Endpoint("192.0.2.1", 80)
COMMON = {"timing": TIMING, "connect": TARGET, "connect_timeout_s": 1.0}
PAGES = [
    b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2;x=y\r\nde\r\n0\r\nX: y\r\n\r\n",
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\nno",
    b"ICY 200 OK\nicy-name: radio\n\nmusic",
    b"HTTP/1.0 302 Found\r\nLocation: /x\r\n\r\n",
]
KINDS: dict[str, tuple[NetworkCheck, list[bytes]]] = {
    "status": (http(TARGET), PAGES),
    "digest": (http(TARGET, Url(path="/", digest="0" * 32), Url(path="/b")), PAGES),
    "regex": (http(TARGET, Url(path="/", regex="(a|b)+c", regex_options=("caseless",))), PAGES),
    "smtp": (SmtpCheck(**COMMON), [b"220 mail ESMTP\r\n250-mail\r\n250 ok\r\n221 bye\r\n", b"554 no\r\n", b"220-a\r\n220 b\r\n"]),  # type: ignore[arg-type]
    "dns": (DnsCheck(**COMMON, domain="example.org"), [b"\0\0\x81" + dns.query(0, "example.org", 1)[3:]]),  # type: ignore[arg-type]
    "udp": (UdpCheck(**COMMON, require_reply=True, reply=b"\1\2\3", ignored=b"\0\xff\0"), [b"\1\2\3", b""]),  # type: ignore[arg-type]
    "redis": (RedisCheck(**COMMON, role="primary"), [b"+PONG\r\n$13\r\nrole:master\r\n\r\n", b"-LOADING data\r\n"]),  # type: ignore[arg-type]
    "steps": (TcpCheck(**COMMON, steps=(TcpStep(expect="+OK"), TcpStep(regex="^a+$"))), [b"+OK\naa\n"]),  # type: ignore[arg-type]
    "agent": (AgentCheck(**COMMON), [b"up 75%\n", b"drain,ready\r\n", b"down#disk full\n", b"maxconn:30 50%\n"]),  # type: ignore[arg-type]
}


def feed_reply(exchange: Exchange[NetworkCheck], reply: bytes, rng: random.Random) -> str:
    """Feed a reply to an exchange in pieces, then end the stream; return the outcome."""
    step, left = exchange.opened(), reply
    stream = exchange.socket_options.transport is Transport.TCP
    while isinstance(step, bytes) and left:
        size = rng.choice((1, 7, 100, READ_SIZE)) if stream else len(left)
        step, left = exchange.received(left[:size]), left[size:]
    if isinstance(step, bytes):
        step = exchange.closed() if stream else exchange.expired()
    if isinstance(step, SendLast):
        step = step.result
    if isinstance(step, Result):
        assert len(str(step.reason or "")) < 1_000, "a reason must fit into one log line"
        assert str(step.reason or "").isprintable()
        return step.failure.name if step.failure else "passed"
    assert isinstance(step, Exchange)
    return "next"


@pytest.mark.parametrize("kind", KINDS)
def test_every_reply_has_a_result(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "randbelow", lambda _: 0)  # the query ID that the seed replies use
    check, seeds = KINDS[kind]
    outcomes: Counter[str] = Counter()
    before = 0
    for first in range(0, COUNT, BATCH):
        started = time.process_time()
        for number in range(first, min(first + BATCH, COUNT)):
            rng = random.Random(f"{SEED} {number}")
            outcomes[feed_reply(create_exchange(check), corrupted(rng, seeds), rng)] += 1
        assert time.process_time() - started < BATCH_S
        before = before or resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < PEAK_KB
    print(f"{kind}: {dict(outcomes)}")  # noqa: T201
    assert len(outcomes) > 1
