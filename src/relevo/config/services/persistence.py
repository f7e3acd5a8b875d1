"""Persistence: how long a client stays on the same real server, and which addresses form one client.

::

    persistence_timeout 600
    persistence_granularity 255.255.255.0    # clients of one /24 share a server
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, cast

from relevo.config.language.argument_cursor import Cursor, is_decimal
from relevo.config.language.argument_types import Argument
from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.registry import Keyword, Role
from relevo.config.services.groups import Member
from relevo.config.text.diagnostics import Severity
from relevo.model.service_table import split_netmask

MAX_PERSISTENCE_S: Final = 31 * 86400
"""keepalived's limit."""
DEFAULT_PERSISTENCE_S: Final = 360
"""The timeout of ``persistence_timeout`` without a value, as in keepalived."""
MAX_ENGINE_NAME: Final = 15
"""IP_VS_PENAME_MAXLEN without the terminating zero."""
_NUMBER: Final = "(0[0-7]{0,11}|[1-9][0-9]{0,9})"


def _timeout(cursor: Cursor) -> int:
    if not cursor.has_more():
        return DEFAULT_PERSISTENCE_S
    value = cursor.integer(0, MAX_PERSISTENCE_S, "a persistence timeout", lenient=False)
    if value == 0:
        cursor.warn("persistence_timeout 0 disables persistence", "remove the line")
    return value


def _granularity(cursor: Cursor) -> int | str:
    """Return the prefix length that defines one client, or a non-contiguous netmask."""
    word = cursor.word("a netmask or prefix length")
    if is_decimal(word, 128):
        return int(word)
    if (mask := _mask(word)) is None:
        raise cursor.reject(f"invalid netmask '{word}'", "write 255.255.255.0 or 24")
    length, netmask = split_netmask(mask)
    if netmask:
        cursor.report(Severity.NOTE, f"netmask {netmask} is not contiguous: it is used, as in keepalived")
    return netmask or length


def _mask(word: str) -> int | None:
    """Parse one to four numbers, of which the last fills the remaining bytes (inet_aton(3))."""
    if not re.fullmatch(rf"{_NUMBER}(\.{_NUMBER}){{0,3}}", word):
        return None
    *leading, last = (int(part, 8 if part.startswith("0") else 10) for part in word.split("."))
    try:
        return int.from_bytes(bytes(leading) + last.to_bytes(4 - len(leading)))
    except (ValueError, OverflowError):
        return None


def _engine(cursor: Cursor) -> str:
    name = cursor.word("a name")
    if not re.fullmatch(rf"\w{{1,{MAX_ENGINE_NAME}}}", name, re.ASCII):
        raise cursor.reject(f"invalid persistence engine '{name}'", "write sip")
    return name


ENGINE: Final = Keyword(
    "persistence_engine",
    Argument(_engine, "NAME"),
    "IPVS module that identifies a persistent session instead of the client's address; `sip` uses the Call-ID of SIP over UDP; "
    "requires `persistence_timeout` and the `ipvs` data plane",
    default_text="none",
)
PERSISTENCE: Final = Keyword(
    "persistence_timeout",
    Argument(_timeout, "[N]", "s", f"1..{MAX_PERSISTENCE_S}", format=lambda seconds: str(seconds or "off")),
    "time for which new connections of a client go to the same real server",
    target="persistence_timeout_s",
    default_text=f"{{}}; {DEFAULT_PERSISTENCE_S} without a value",
    role=Role.INTERVAL,
)
GRANULARITY: Final = Keyword(
    "persistence_granularity",
    Argument(_granularity, "NETMASK | LENGTH", format=lambda length: "one address" if length in (32, 128) else str(length)),
    "netmask or prefix length of the clients that share one real server; enables persistence",
)


def persistence(fields: Fields, members: Sequence[Member]) -> tuple[int, int, str]:
    """Return the persistence timeout (0 if disabled), and the prefix length and non-contiguous netmask that define one client."""
    ipv6 = ":" in members[0].endpoint.address
    timeout_s, length = fields.effective(PERSISTENCE), _declared_length(fields, ipv6=ipv6)
    if not timeout_s and length is not None:
        message = f"persistence_granularity enables persistence, as in keepalived: a timeout of {DEFAULT_PERSISTENCE_S} s is used"
        fields.report(Severity.NOTE, GRANULARITY.key, message, "add persistence_timeout")
        timeout_s = DEFAULT_PERSISTENCE_S
    if not timeout_s and any(not (member.endpoint.port or member.mark) for member in members):
        # IPVS accepts such a service without persistence, but then refuses every connection.
        message = f"a service on all ports must be persistent: a timeout of {DEFAULT_PERSISTENCE_S} s is used"
        fields.report(Severity.WARNING, "", message, "add persistence_timeout")
        timeout_s = DEFAULT_PERSISTENCE_S
    if length is None:
        return timeout_s, 128 if ipv6 else cast(int, default_of(fields.block, GRANULARITY)), ""
    return (timeout_s, *split_netmask(_mask(length) or 0)) if isinstance(length, str) else (timeout_s, length, "")


def persistence_engine(fields: Fields, timeout_s: int) -> str:
    """Return the name of the persistence engine, which only a persistent service can have."""
    engine = fields.effective(ENGINE)
    if engine and not timeout_s:
        message = "persistence_engine requires persistence: ignored, as in keepalived"
        fields.report(Severity.WARNING, ENGINE.key, message, "add persistence_timeout")
        return ""
    return engine


def _declared_length(fields: Fields, *, ipv6: bool) -> int | str | None:
    """Return the value of ``persistence_granularity``, or ``None`` if it is absent or invalid for the IP version."""
    length = fields.given(GRANULARITY)
    if length is None:
        return None
    written = fields.origin[GRANULARITY.key].args[0]
    is_length = length != 0 and is_decimal(written, 128)
    if ipv6 and not is_length:
        message = f"invalid IPv6 prefix length '{written}': ignored, as in keepalived"
        fields.report(Severity.ERROR, GRANULARITY.key, message, "write a length from 1 to 128, such as 64")
        return None
    if not ipv6 and is_length:
        message = f"{length} is treated as a prefix length; keepalived treats it as the netmask 0.0.0.{length}"
        fields.report(Severity.WARNING, GRANULARITY.key, message, "write a netmask such as 255.255.255.0")
    return length if ipv6 or isinstance(length, str) else min(32, length)
