"""Hostile texts for the preprocessor, the lexer and the compiler: they report, and never raise, hang or fill memory.

``RELEVO_FUZZ`` sets the number of texts, a few thousand by default; ``RELEVO_SEED`` sets the first seed.
"""

from __future__ import annotations

import os
import random
import resource
import time
from collections.abc import Callable
from typing import Final

from relevo.config import HostEnvironment, Included, compile_text
from relevo.config.language.keyword_reference import blocks
from relevo.config.routes import common_options as words
from relevo.config.routes import parse_route, parse_rule
from relevo.model import Configuration
from relevo.wire.netlink.rtnetlink_routes import add_route
from relevo.wire.netlink.rtnetlink_rules import add_rule
from tests.scale import sized
from tests.unit.config.compile_shortcuts import corpus_files, corpus_text

COUNT = int(os.environ.get("RELEVO_FUZZ", sized(4000, 100_000)))
SEED = int(os.environ.get("RELEVO_SEED", "0"))
MAX_GROWTH = 64 << 20
"""The allowed memory growth in bytes: keywords cache values, and the heap fragments."""
LINES = [line for file in corpus_files() for line in corpus_text(file).split("\n") if len(line) < 400]
VALUES = (
    "0", "1", "-1", "255", "256", "65535", "65536", "4294967295", "4294967296", "1e9", "0x10", "1.5", "nan", "inf", "on", "off",
    "10.0.0.1", "10.0.0.300", "10.0.0.1/33", "2001:db8::1", "::", "eth0", "a" * 16, "MASTER", "TCP", "NAT", "rr", "mh", "'", '"',
    '"a b"', "{", "}", "#", "!", "\\", "$A", "${A}", "${_RANDOM 1 9}", "${_HASH}", "$A=", "~SEQ(i, 1, 3)", "~LST(x, 1, 2)", "@a",
    "٣", "0" * 20 + "9", "10.0.0.0/٣", "9" * 5000, "999999s", "1/0", "hex:00",
    "@^a", "file:/x", "/bin/true", "nobody", "\0", "\ufeff", "\u00a0", "\u2028", "\r", "\t", "é", "10.0.0.0-9", "fwmark", "group",
)  # fmt: skip
CHARACTERS = "{}\"'#!\\$@~()=,;:./- \t\r\n\0aA1_\u00a0\ufeff"


DECLARED = {name for block in blocks() for name in block.table}
KEYWORDS = [*sorted(DECLARED), "include", "includea", "$A=1", "$B=$A \\", "~SEQ(k, 1, 9)", "@a"]


NETWORK: Final = (
    "virtual_routes", "virtual_rules", "static_routes", "static_rules", "static_ipaddress", "virtual_ipaddress", "auth_hmac",
    "interface_up_down_delays",
)  # fmt: skip
"""Blocks whose lines have their own syntax."""
NETWORK_WORDS: Final = (
    *parse_route._OPTIONS, *parse_route._HOP_OPTIONS, *parse_route._METRICS, *parse_route._KINDS, *parse_rule._OPTIONS,
    *parse_rule._FLAGS, *words.NO_EFFECT, "lock", "nexthop", "or", "default", "peer", "brd", "key", "active_key",
)  # fmt: skip


def network(draw: random.Random) -> str:
    """A block of such lines, alone or in an instance."""
    begin = ("10.1.0.0/16 via 10.0.0.1", "from 10.1.0.0/16 lookup 7", "fd00::/8 dev eth0", "")
    words = (f"{draw.choice(NETWORK_WORDS)} {draw.choice(VALUES)}" for _ in range(9))
    lines = [" ".join((draw.choice(begin), *(next(words) for _ in range(draw.randrange(1, 4))))) for _ in range(3)]
    block = "\n".join((f"{draw.choice(NETWORK)} {{", *lines, "}"))
    return f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\n{block}\n}}" if draw.random() < 0.7 else block


def noise(draw: random.Random) -> str:
    return "".join(draw.choice(CHARACTERS) for _ in range(draw.randrange(40)))


def statement(draw: random.Random) -> str:
    words = [draw.choice(KEYWORDS), *(draw.choice(VALUES) for _ in range(draw.randrange(4)))]
    return " ".join(words) + draw.choice(("", "", "", " {", " { " + draw.choice(KEYWORDS) + " 1 }", "\n}"))


def structured(draw: random.Random) -> str:
    return "\n".join(statement(draw) for _ in range(draw.randrange(1, 8)))


def excerpt(draw: random.Random) -> str:
    at = draw.randrange(len(LINES))
    lines = LINES[at : at + draw.randrange(1, 10)]
    for _ in range(draw.randrange(4)):
        where = draw.randrange(len(lines))
        change = draw.randrange(5)
        if change == 0:
            lines[where] = statement(draw)
        elif change == 1:
            lines.insert(where, lines[draw.randrange(len(lines))])
        elif change == 2 and len(lines) > 1:
            del lines[where]
        else:
            text = lines[where]
            cut = draw.randrange(len(text) + 1)
            lines[where] = text[:cut] + draw.choice(CHARACTERS) + text[cut + draw.randrange(2) :]
    return "\n".join(lines)


def encode_network(configuration: Configuration) -> None:
    """Everything that the compiler accepts must fit into a netlink message; otherwise the VRRP process would raise."""
    for holder in (configuration.static, *configuration.vrrp_instances):
        for rule in holder.rules:
            add_rule(1, rule)
        for route in holder.routes:
            add_route(1, route, dict.fromkeys((hop.device for hop in route.next_hops), 1))


KINDS: tuple[Callable[[random.Random], str], ...] = (noise, structured, excerpt, excerpt, network)


def test_no_text_raises_or_fills_memory() -> None:
    environment = HostEnvironment(config_id="a", directory="/etc", variables={"A": "$A"})
    slowest, worst = 0.0, ""
    text = ""
    for number in range(SEED, SEED + COUNT):
        draw = random.Random(number)
        text = draw.choice(KINDS)(draw)
        other = draw.choice(KINDS)(draw) if "include" in text else ""
        started = time.perf_counter()
        made = compile_text(text, "f", lambda pattern, by, other=other: [Included("g", other)], environment=environment)  # type: ignore[misc]
        encode_network(made.configuration)
        if (taken := time.perf_counter() - started) > slowest:
            slowest, worst = taken, text
        if number == SEED + COUNT // 4:
            before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    growth = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) * 1024
    print(f"{COUNT} texts; slowest {slowest * 1000:.1f} ms: {worst!r}; growth {growth >> 20} MB")  # noqa: T201
    assert growth < MAX_GROWTH
