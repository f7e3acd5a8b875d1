"""Health checks: the keywords that all kinds share, the register of kinds, and ``checks``, which builds those of a server.

Each kind has a file in ``checkers``. It declares its block, with ``CONNECTION`` if it goes over the network and with ``timing``
if it runs by a clock, and registers the function that makes the model's check::

    TCP_CHECK {
        connect_port 8080
        connect_timeout 3
        bindto 10.0.0.100
        retry 2
        delay_before_retry 1
    }
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from relevo.config.language.arguments import FOREVER_S, MAX_UINT, address_with_zone, boolean, integer, interface, seconds
from relevo.config.language.fields import Fields
from relevo.config.language.inheritance import NO_BLOCKS
from relevo.config.language.registry import Block, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import Check, Endpoint
from relevo.model.checks import NEVER, CheckTiming
from relevo.model.discovery import ANY

CHECKS: Final = "checks"
"""Key of all checks in a server's block, whatever their kinds: they keep the order of the file."""
LONGEST_DELAY_S: Final = 31 * 86_400.0
"""Longest interval or delay of a check."""
SHORTEST_S: Final = 0.001
"""Shortest time limit or interval of a check: keepalived accepts a microsecond, which no check can keep."""

# ``virtual_server`` and ``real_server`` have rows with these too.
DELAY: Final = seconds(0.0, LONGEST_DELAY_S, "a delay")
DELAY_LOOP: Final = seconds(SHORTEST_S, LONGEST_DELAY_S, "an interval")
CONNECT_TIMEOUT: Final = seconds(SHORTEST_S, FOREVER_S, "a time limit")

CONNECT_IP: Final = Keyword(
    "connect_ip", address_with_zone("an address to connect to"), "address checked", default_text="the server's"
)
CONNECT_PORT: Final = Keyword("connect_port", integer(1, 65535, "a port number"), "port checked", default_text="the server's")
BINDTO: Final = Keyword("bindto", address_with_zone("a source address"), "source address of the check", default_text="any")
BIND_PORT: Final = Keyword(
    "bind_port", integer(1, 65535, "a port number"), "source port of the check, with `bindto`", default_text="any"
)
LOG_ALL: Final = Keyword("log_all_failures", boolean(), "log each failure", inherits=("global_defs.checker_log_all_failures",))


def from_server(name: str) -> tuple[str, ...]:
    """Return where a checker's setting comes from: its real server, then the virtual server."""
    return (f"real_server.{name}", f"virtual_server.{name}")


CONNECTION: Final[tuple[Keyword[Any], ...]] = (
    CONNECT_IP,
    CONNECT_PORT,
    BINDTO,
    BIND_PORT,
    Keyword(
        "connect_timeout", CONNECT_TIMEOUT, "time limit of the connection",
        target="connect_timeout_s", inherits=from_server("connect_timeout"),
    ),
    Keyword("bind_if", interface(), "interface of the check", target="device", default_text="the route decides"),
    Keyword("fwmark", integer(1, MAX_UINT, "a mark"), "mark of the check's packets", default_text="none"),
)  # fmt: skip
WARMUP: Final = Keyword(
    "warmup",
    DELAY,
    "longest random delay of the first check",
    target="warmup_s",
    inherits=from_server("warmup"),
    default_text="that of `delay_loop`",
)


def timing(*, retry: int = 1, delay_before_retry_s: float | None = 1.0) -> tuple[Keyword[Any], ...]:
    """Return the rows of when a check runs, for a kind of checker with these retries; a delay of ``None`` is ``delay_loop``."""
    return (
        Keyword("retry", integer(0, MAX_UINT, "a count"), "failures tolerated before leaving service", inherits=from_server("retry"), default=retry),
        Keyword(
            "delay_before_retry", DELAY, "wait before a retry",
            target="delay_before_retry_s", inherits=from_server("delay_before_retry"), default=delay_before_retry_s,
            default_text="" if delay_before_retry_s is not None else "that of `delay_loop`",
        ),
        WARMUP,
        Keyword("delay_loop", DELAY_LOOP, "interval of the checks", target="delay_loop_s", inherits=from_server("delay_loop")),
        Keyword("alpha", boolean(), "out of service until the check succeeds", inherits=from_server("alpha")),
        LOG_ALL,
    )  # fmt: skip


class Common(msgspec.Struct, frozen=True):
    """Settings of every check, after those of its servers are applied."""

    timing: CheckTiming
    connect: Endpoint
    bind: Endpoint | None
    declared: Endpoint
    """The server's address as the file has it: a kind with several connections needs it for each."""
    without_port: int
    """The port to connect to if the server has none."""


def connect_to(fields: Fields, name: str, declared: Endpoint, inherited_port: int) -> Endpoint:
    """Return what a check connects to; one without any port is reported."""
    port = fields.given(CONNECT_PORT) or declared.port
    if not port and name != "PING_CHECK" and declared.address != ANY.address:  # a discovered server's is not known yet
        port = inherited_port
        if port:
            message = f"{name} goes to port {port}, that of the service; keepalived's goes to port 0 and always fails"
            fields.report(Severity.NOTE, "", message, "write the port behind the real server's address")
        else:
            message = f"{name} has no port to connect to: it can never pass"
            fields.report(Severity.WARNING, "", message, "write connect_port")
    address = fields.given(CONNECT_IP, declared.address)
    return declared if address == declared.address and port == declared.port else Endpoint(address, port)


def bind_to(fields: Fields, connect: Endpoint) -> Endpoint | None:
    """Return what a check is bound to, ``None`` for what the kernel chooses."""
    address = fields.given(BINDTO)
    if address is None:
        if BIND_PORT.key in fields:
            message = "bind_port without bindto: ignored, as in keepalived"
            fields.report(Severity.WARNING, BIND_PORT.key, message, "add bindto; 0.0.0.0 or :: is any address")
        return None
    if connect.address != ANY.address and (":" in address) != (":" in connect.address):
        message = f"bindto {address} is of another IP version than {connect.address}: ignored"
        fields.report(Severity.ERROR, BINDTO.key, message, "name an address of that version")
        return None
    return Endpoint(address, fields.given(BIND_PORT, 0))


class Kind(msgspec.Struct, frozen=True):
    """A kind of checker."""

    name: str
    """Its keyword."""
    help: str
    block: Block
    build: Callable[[Fields, Common], Check | list[Check] | None]
    """Makes checks of a block; ``None`` leaves the block out, after a finding."""
    over_network: bool = True
    """Whether it has something to connect to."""
    since: str = ""
    alike: bool = False
    """Whether checks with the same settings differ in nothing but where they connect to, so that one is a copy of another."""


KINDS: Final[dict[str, Kind]] = {}
"""Keyword → kind, in the order of registration."""


def register(kind: Kind) -> None:
    """Register a kind of checker."""
    KINDS[kind.name] = kind


# -- the checks of a server -------------------------------------------------------------------------------------------

_OWN_ENDS: Final = frozenset((CONNECT_IP.key, BINDTO.key, BIND_PORT.key))
"""The settings with which a check is no copy: it does not go to its server, or may have a finding."""


def checks(server: Fields, declared: Endpoint, inherited_port: int) -> tuple[Check, ...]:
    """Return the checks of a real server.

    They go to the port that the server declares, even with DR and TUN. A server without a port is checked at ``inherited_port``.
    """
    blocks = server.get(CHECKS)
    if not blocks:
        return ()
    above = server.above.with_heritage(server)
    built: list[Check] = []
    for fields in blocks:
        fields.above = above
        check = _check(fields, declared, inherited_port)
        fields.above = NO_BLOCKS  # a cycle would keep the whole tree in memory
        if isinstance(check, list):  # an old-style SMTP_CHECK yields a check for each ``host``
            built += check
        elif check is not None:
            built.append(check)
    return tuple(built)


def _check(fields: Fields, declared: Endpoint, inherited_port: int) -> Check | list[Check] | None:
    kind = KINDS[fields.block.name]
    # Below the same blocks, checks with the same settings differ only in their server: copy the first one.
    cache = fields.above.checks
    settings = (kind.name, *fields.items()) if kind.alike and declared.port else None
    original: Check | None = cache.get(settings)
    if original is not None:
        return replace(original, connect=Endpoint(declared.address, fields.get(CONNECT_PORT.key, declared.port)))
    connect, bind = declared, None
    if kind.over_network:
        connect = connect_to(fields, kind.name, declared, inherited_port)
        bind = bind_to(fields, connect)
    if fields.get(LOG_ALL.key) is False and fields.above.value(LOG_ALL.sources, False):
        message = "log_all_failures off counts here; with checker_log_all_failures keepalived logs them all the same"
        fields.report(Severity.NOTE, LOG_ALL.key, message)
    schedule = fields.shared(CheckTiming, _timing) if CheckTiming in fields.block.models else NEVER
    check = kind.build(fields, Common(schedule, connect, bind, declared, inherited_port))
    if settings is not None and _OWN_ENDS.isdisjoint(fields):
        cache[settings] = check
    return check


def _timing(values: dict[str, Any]) -> CheckTiming:
    """Build the timing of a check. As in keepalived, the warm-up and the retry delay default to ``delay_loop``."""
    values.setdefault(WARMUP.target, values["delay_loop_s"])
    values.setdefault("delay_before_retry_s", values["delay_loop_s"])
    return CheckTiming(**values)
