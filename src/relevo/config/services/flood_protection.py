"""SYN flood protection and per-source limits, on the ``ebpf`` data plane. keepalived has no equivalent.

::

    syn_challenge above 10000        # challenge unverified clients above this many SYNs per second
    src_conn_rate 50 burst 500       # new connections per second from one source
    src_conn_cur 2000                # open connections of one source
    src_ipmask 24 56                 # a source is an IPv4 /24 or an IPv6 /56

The names of the limits are taken from HAProxy.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import MAX_UINT, Argument
from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import FloodProtectionSettings, Protocol

DEFAULT_CONN_LIMIT: Final = 6000
"""The default limit admits an office behind one address: a thousand browsers that each open six connections at once."""
DEFAULT_CONN_RATE: Final = 200
"""The default rate: the new connections per second that such an office may sustain."""
MAX_CONN_RATE: Final = 1_000_000
DEFAULT_PREFIXES: Final = (FloodProtectionSettings().src_prefix_v4, FloodProtectionSettings().src_prefix_v6)


class ConnectionRate(msgspec.Struct, frozen=True):
    """A rate of new connections per second, and the burst size."""

    rate: int = DEFAULT_CONN_RATE
    burst: int = DEFAULT_CONN_LIMIT


def _syn_challenge(cursor: Cursor) -> int | None:
    word = cursor.choice(("on", "off", "above"), "a SYN challenge mode") if cursor.has_more() else "on"
    if word == "above":
        return cursor.integer(1, MAX_UINT, "a number of SYNs per second", lenient=False)
    return 0 if word == "on" else None


def _conn_rate(cursor: Cursor) -> ConnectionRate:
    if not cursor.has_more():
        return ConnectionRate()
    rate = burst = cursor.integer(1, MAX_CONN_RATE, "a number of connections per second", lenient=False)
    if cursor.has_more():
        cursor.choice(("burst",), "a rate option")
        burst = cursor.integer(1, MAX_CONN_RATE, "a number of connections", lenient=False)
    return ConnectionRate(rate, burst)


def _conn_cur(cursor: Cursor) -> int:
    return cursor.integer(1, MAX_UINT, "a number of connections", lenient=False) if cursor.has_more() else DEFAULT_CONN_LIMIT


def _ipmask(cursor: Cursor) -> tuple[int, int]:
    v4 = cursor.integer(1, 32, "a prefix length", lenient=False)
    # A host chooses the last 64 bits of its IPv6 address, and can change them at any time.
    v6 = cursor.integer(1, 64, "a prefix length", lenient=False) if cursor.has_more() else FloodProtectionSettings().src_prefix_v6
    return v4, v6


SYN_CHALLENGE: Final[Keyword[int | None]] = Keyword(
    "syn_challenge",
    Argument(_syn_challenge, "[on|off|above N]", "SYNs/s", "1..2³²-1"),
    "SYN flood protection (ebpf data plane): an unverified client must answer a challenge before it reaches a real server; `on`: "
    "always; `above N`: while unverified clients send more than N SYNs per second; `off`: never",
    target="syn_challenge",
    default_text="off",
)
SRC_CONN_RATE: Final[Keyword[ConnectionRate]] = Keyword(
    "src_conn_rate",
    Argument(_conn_rate, "[N [burst N]]", "/s", f"1..{MAX_CONN_RATE}"),
    "limit on new connections per second from each source (ebpf data plane); `burst`: connections allowed at once; without a value "
    f"{DEFAULT_CONN_RATE} burst {DEFAULT_CONN_LIMIT}, which suits an office behind one address",
    default_text="no limit",
)
SRC_CONN_CUR: Final[Keyword[int]] = Keyword(
    "src_conn_cur",
    Argument(_conn_cur, "[N]", "", "1..2³²-1"),
    f"limit on open connections of each source (ebpf data plane); without a value {DEFAULT_CONN_LIMIT}, which suits an "
    "office behind one address",
    default_text="no limit",
)
SRC_IPMASK: Final[Keyword[tuple[int, int]]] = Keyword(
    "src_ipmask",
    Argument(_ipmask, "N [N]", "bits", "1..32 1..64", format=lambda lengths: " ".join(map(str, lengths))),
    "IPv4 and IPv6 prefix lengths that define one source for `src_conn_rate` and `src_conn_cur`",
    default=DEFAULT_PREFIXES,
)
FLOOD_PROTECTION_KEYWORDS: Final = (SYN_CHALLENGE, SRC_CONN_RATE, SRC_CONN_CUR, SRC_IPMASK)
_KEYS: Final = frozenset(keyword_def.key for keyword_def in FLOOD_PROTECTION_KEYWORDS)


def flood_protection_settings(fields: Fields, protocol: Protocol) -> FloodProtectionSettings:
    v4, v6 = fields.effective(SRC_IPMASK)
    if _KEYS.isdisjoint(fields):  # the common case; there may be ten thousand services
        return FloodProtectionSettings(src_prefix_v4=v4, src_prefix_v6=v6)
    syn_challenge, rate, max_open = fields.effective(SYN_CHALLENGE), fields.given(SRC_CONN_RATE), fields.effective(SRC_CONN_CUR)
    if syn_challenge is not None and protocol is not Protocol.TCP:
        fields.report(Severity.WARNING, SYN_CHALLENGE.key, "syn_challenge applies only to TCP: ignored", "remove the line")
        syn_challenge = None
    if SRC_IPMASK.key in fields and rate is None and not max_open:
        message = "src_ipmask has no effect without src_conn_rate or src_conn_cur"
        fields.report(Severity.WARNING, SRC_IPMASK.key, message, "remove the line")
        v4, v6 = default_of(fields.block, SRC_IPMASK)
    limits = {} if rate is None else {"src_conn_rate": rate.rate, "src_conn_burst": rate.burst}
    return FloodProtectionSettings(
        syn_challenge=syn_challenge, src_conn_cur=max_open, src_prefix_v4=v4, src_prefix_v6=v6, **limits
    )
