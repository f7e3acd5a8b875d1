"""Health checks: the keywords that all types share, the registry of types, and ``checks``, which builds a server's checks.

Each type has a module in ``checkers``. The module declares its block, with ``CONNECTION`` if the check uses the network and with
``timing`` if it runs periodically, and registers the function that builds the model's check::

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

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import (
    MAX_TIME_S,
    MAX_UINT,
    Argument,
    address_with_zone,
    boolean,
    integer,
    interface,
    seconds,
)
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import repeated_block
from relevo.config.language.inheritance import NO_BLOCKS
from relevo.config.language.registry import Block, Keyword, Role
from relevo.config.text.diagnostics import Severity
from relevo.config.text.script_command import unescape
from relevo.model import Check, Endpoint
from relevo.model.checks import EVENT_DRIVEN, CheckTiming
from relevo.model.discovery import ANY
from relevo.model.secret import Secret
from relevo.non_utf8 import encode_lossless

CHECKS: Final = "checks"
"""The key under which a server's block stores its checks of all types, in file order."""
HAS_CA: Final = "authority"
"""Key in ``global_defs`` for whether the ``SSL`` block, which may come after the check, has a CA."""
MAX_DELAY_S: Final = 31 * 86_400.0
MIN_INTERVAL_S: Final = 0.001
"""Minimum timeout or interval of a check. keepalived accepts one microsecond, which no check can meet."""

# ``virtual_server`` and ``real_server`` also use these arguments.
DELAY: Final = seconds(0.0, MAX_DELAY_S, "a delay")
DELAY_LOOP: Final = seconds(MIN_INTERVAL_S, MAX_DELAY_S, "an interval")
CONNECT_TIMEOUT: Final = seconds(MIN_INTERVAL_S, MAX_TIME_S, "a timeout")

CONNECT_IP: Final = Keyword(
    "connect_ip",
    address_with_zone("an address to connect to"),
    "address that the health check connects to",
    default_text="the real server's address",
)
CONNECT_PORT: Final = Keyword(
    "connect_port",
    integer(1, 65535, "a port number"),
    "port that the health check connects to",
    default_text="the real server's port",
)
BINDTO: Final = Keyword(
    "bindto",
    address_with_zone("a source address"),
    "source address of the health check",
    default_text="any",
    role=Role.OWN_ADDRESS,
)
BIND_PORT: Final = Keyword(
    "bind_port", integer(1, 65535, "a port number"), "source port of the health check; requires `bindto`", default_text="any"
)
LOG_ALL: Final = Keyword(
    "log_all_failures",
    boolean(),
    "log every failure of this check, not only the first and the last of consecutive failures",
    inherits=("global_defs.checker_log_all_failures",),
)


def from_server(name: str) -> tuple[str, ...]:
    """Return the keywords from which a check inherits a setting: the real server's, then the virtual server's."""
    return (f"real_server.{name}", f"virtual_server.{name}")


CONNECTION: Final[tuple[Keyword[Any], ...]] = (
    CONNECT_IP,
    CONNECT_PORT,
    BINDTO,
    BIND_PORT,
    Keyword(
        "connect_timeout", CONNECT_TIMEOUT, "time after which a health check without a response fails",
        target="connect_timeout_s", inherits=from_server("connect_timeout"),
    ),
    Keyword("bind_if", interface(), "interface through which the health check is sent", target="device", default_text="chosen by the routing table", role=Role.INTERFACE),
    Keyword("fwmark", integer(1, MAX_UINT, "a mark"), "firewall mark to set on the health check's packets", default_text="none"),
)  # fmt: skip
WARMUP: Final = Keyword(
    "warmup",
    DELAY,
    "maximum random delay before the first health check",
    target="warmup_s",
    inherits=from_server("warmup"),
    default_text="the value of `delay_loop`",
)
RISE: Final = Keyword(
    "rise",
    integer(1, MAX_UINT, "a count", lenient=False),
    "number of consecutive passed health checks after which a failed server returns to service",
    inherits=from_server("rise"),
)


def timing(*, retry: int = 1, delay_before_retry_s: float | None = 1.0) -> tuple[Keyword[Any], ...]:
    """Return the timing keywords with a check type's retry defaults. A delay of ``None`` means ``delay_loop``."""
    return (
        Keyword("retry", integer(0, MAX_UINT, "a count"), "number of retries after a failed health check before the server is taken out of service", inherits=from_server("retry"), default=retry),
        Keyword(
            "delay_before_retry", DELAY, "delay between a failed health check and its retry",
            target="delay_before_retry_s", inherits=from_server("delay_before_retry"), default=delay_before_retry_s,
            default_text="" if delay_before_retry_s is not None else "the value of `delay_loop`",
        ),
        RISE,
        WARMUP,
        Keyword("delay_loop", DELAY_LOOP, "interval between health checks", target="delay_loop_s", inherits=from_server("delay_loop")),
        Keyword("alpha", boolean(), "keep the real server out of service at startup until this check has passed", inherits=from_server("alpha")),
        LOG_ALL,
    )  # fmt: skip


class CommonSettings(msgspec.Struct, frozen=True):
    """The settings that every check has, including inherited ones."""

    timing: CheckTiming
    connect: Endpoint
    bind: Endpoint | None
    declared: Endpoint
    """The server's address as configured. A check type with several connections needs it for each of them."""
    fallback_port: int
    """The port to connect to if the server has none."""


def connect_to(fields: Fields, name: str, declared: Endpoint, inherited_port: int) -> Endpoint:
    """Return the endpoint that a check connects to, and report a missing port."""
    port = fields.given(CONNECT_PORT) or declared.port
    if not port and name != "PING_CHECK" and declared.address != ANY.address:  # discovery supplies the port later
        port = inherited_port
        if port:
            message = f"{name} has no port: the service's port {port} is used, whereas keepalived uses port 0 and always fails"
            fields.report(Severity.NOTE, "", message, "add the port after the real server's address")
        else:
            message = f"{name} has no port to connect to: it can never pass"
            fields.report(Severity.WARNING, "", message, "add connect_port")
    address = fields.given(CONNECT_IP, declared.address)
    return declared if address == declared.address and port == declared.port else Endpoint(address, port)


def bind_to(fields: Fields, connect: Endpoint) -> Endpoint | None:
    """Return the source endpoint of a check, or ``None`` to let the kernel choose."""
    address = fields.given(BINDTO)
    if address is None:
        if BIND_PORT.key in fields:
            message = "bind_port requires bindto: ignored, as in keepalived"
            fields.report(Severity.WARNING, BIND_PORT.key, message, "add bindto; 0.0.0.0 or :: means any address")
        return None
    if connect.address != ANY.address and (":" in address) != (":" in connect.address):
        message = f"bindto {address} and the checked address {connect.address} have different IP versions: ignored"
        fields.report(Severity.ERROR, BINDTO.key, message, "use a source address of the same IP version")
        return None
    return Endpoint(address, fields.given(BIND_PORT, 0))


def verifies(fields: Fields) -> bool:
    """Whether a TLS check verifies the server's certificate. Configuring a CA implies verification."""
    has_ca = fields.enclosing.value((("global_defs", HAS_CA),), False)
    return bool(fields.get("verify", has_ca or fields.effective(fields.block.table["verify"])))


Builder = Callable[[Fields, CommonSettings], Check | list[Check] | None]
"""Builds the checks of a block. It returns ``None`` for a block that it has reported as unusable."""


class CheckType(msgspec.Struct, frozen=True):
    block: Block
    help: str
    build: Builder
    copyable: bool
    """Whether checks with the same settings differ only in their endpoint, so that they can be built by copying."""


CHECK_TYPES: Final[dict[str, CheckType]] = {}
"""The check types by keyword, in registration order."""


def register(block: Block, help_text: str, build: Builder, *, copyable: bool = False) -> None:
    CHECK_TYPES[block.name] = CheckType(block, help_text, build, copyable)


def check_keywords(help_text: str = "", **options: Any) -> list[Keyword[Any]]:
    """Declare a keyword for each check type, by default with the type's own description."""
    return [repeated_block(kind.block, help_text or kind.help, sets=CHECKS, **options) for _, kind in sorted(CHECK_TYPES.items())]


# -- the checks of a server -------------------------------------------------------------------------------------------

_ENDPOINT_KEYS: Final = frozenset((CONNECT_IP.key, BINDTO.key, BIND_PORT.key))
"""Settings that prevent copying a check: they change its target, or may cause a diagnostic."""


def checks(server: Fields, declared: Endpoint, inherited_port: int) -> tuple[Check, ...]:
    """Return the checks of a real server.

    They use the server's configured port, even with DR and TUN. A server without a port is checked at ``inherited_port``.
    """
    blocks = server.get(CHECKS)
    if not blocks:
        return ()
    enclosing = server.enclosing.with_block_if_inheritable(server)
    built: list[Check] = []
    for fields in blocks:
        fields.enclosing = enclosing
        check = _check(fields, declared, inherited_port)
        fields.enclosing = NO_BLOCKS  # a cycle would keep the whole tree in memory
        if isinstance(check, list):  # an old-style SMTP_CHECK yields a check for each ``host``
            built += check
        elif check is not None:
            built.append(check)
    return tuple(built)


def _check(fields: Fields, declared: Endpoint, inherited_port: int) -> Check | list[Check] | None:
    kind = CHECK_TYPES[fields.block.name]
    # Within the same outer blocks, checks with the same settings differ only in their server, so the first one is copied.
    cache = fields.enclosing.check_cache
    settings = (kind.block.name, *fields.items()) if kind.copyable and declared.port else None
    original: Check | None = cache.get(settings)
    if original is not None:
        return replace(original, connect=Endpoint(declared.address, fields.get(CONNECT_PORT.key, declared.port)))
    connect, bind = declared, None
    if CONNECT_IP.key in kind.block.table:
        connect = connect_to(fields, kind.block.name, declared, inherited_port)
        bind = bind_to(fields, connect)
    if fields.get(LOG_ALL.key) is False and fields.enclosing.value(LOG_ALL.sources, False):
        message = "Relevo honours log_all_failures off; keepalived still logs every failure if checker_log_all_failures is set"
        fields.report(Severity.NOTE, LOG_ALL.key, message)
    schedule = fields.shared(CheckTiming, _timing) if CheckTiming in fields.block.models else EVENT_DRIVEN
    if schedule is not EVENT_DRIVEN and ("role" in fields or declared.address == ANY.address):
        schedule = replace(schedule, needs_result=True)
    check = kind.build(fields, CommonSettings(schedule, connect, bind, declared, inherited_port))
    if settings is not None and _ENDPOINT_KEYS.isdisjoint(fields):
        cache[settings] = check
    return check


def _timing(values: dict[str, Any]) -> CheckTiming:
    """Build the timing of a check. As in keepalived, the warm-up and the retry delay default to ``delay_loop``."""
    values.setdefault(WARMUP.target, values["delay_loop_s"])
    values.setdefault("delay_before_retry_s", values["delay_loop_s"])
    return CheckTiming(**values)


# -- the data that checks send and expect; no message quotes a value, which may be a secret ----------------------------


def _rest(cursor: Cursor) -> str:
    cursor.expect_more("a value")
    value = " ".join(cursor.rest())
    if not value:
        raise cursor.reject(f"the value of '{cursor.statement.keyword}' cannot be empty")
    return value


def read_literal(cursor: Cursor) -> str:
    """Read the rest of the line, in which a backslash escapes only a quote."""
    return _rest(cursor).replace('\\"', '"')


def read_escaped(cursor: Cursor) -> bytes:
    """Read the rest of the line, with the escapes of C."""
    return encode_lossless(unescape(_rest(cursor)))


def read_hex(cursor: Cursor) -> bytes:
    try:
        return bytes.fromhex(_rest(cursor))
    except ValueError:
        raise cursor.reject("the value is not hexadecimal", "use two hexadecimal digits per byte") from None


def _read_file(cursor: Cursor) -> Secret:
    path = cursor.word("a file")
    if not path.startswith("/"):  # the secret itself, written here by mistake, would be displayed as a path
        raise cursor.reject(f"'{cursor.statement.keyword}' needs an absolute path", "write a path that begins with /")
    return Secret(file=path)


SECRET_TEXT: Final = Argument(lambda cursor: Secret(encode_lossless(read_literal(cursor))), "TEXT")
SECRET_FILE: Final = Argument(_read_file, "FILE")
