"""What protects a service from floods, on the ``ebpf`` plane. keepalived has nothing of it.

::

    syn_challenge above 10000        # unknown clients prove their address while so many SYNs a second come
    src_conn_rate 50 burst 500       # new connections a second of one source
    src_conn_cur 2000                # open ones
    src_ipmask 24 56                 # a source is a /24, or a /56 of IPv6

The words of the limits are those of HAProxy.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.config.language.arguments import MAX_UINT, Argument
from relevo.config.language.cursor import Cursor
from relevo.config.language.defaults import default_of
from relevo.config.language.fields import Fields
from relevo.config.language.registry import OURS, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import Protocol, Shield

OFFICE_CONNECTIONS: Final = 6000
"""A limit without a number admits an office behind one address: a thousand browsers that open six connections each at once."""
OFFICE_RATE: Final = 200
"""The new connections a second that such an office may sustain."""
MAX_CONN_RATE: Final = 1_000_000
DEFAULT_PREFIXES: Final = (Shield().src_prefix_v4, Shield().src_prefix_v6)
"""Lengths of the prefixes that are one source, where the file names none."""


class ConnectionRate(msgspec.Struct, frozen=True):
    """New connections a second, and how many at once."""

    rate: int = OFFICE_RATE
    burst: int = OFFICE_CONNECTIONS


def _syn_proof(cursor: Cursor) -> int | None:
    word = cursor.choice(("on", "off", "above"), "when clients prove their address") if cursor.more() else "on"
    if word == "above":
        return cursor.integer(1, MAX_UINT, "a number of SYNs a second", lenient=False)
    return 0 if word == "on" else None


def _conn_rate(cursor: Cursor) -> ConnectionRate:
    if not cursor.more():
        return ConnectionRate()
    rate = burst = cursor.integer(1, MAX_CONN_RATE, "a number of connections a second", lenient=False)
    if cursor.more():
        cursor.choice(("burst",), "what follows a rate")
        burst = cursor.integer(1, MAX_CONN_RATE, "a number of connections", lenient=False)
    return ConnectionRate(rate, burst)


def _conn_cur(cursor: Cursor) -> int:
    return cursor.integer(1, MAX_UINT, "a number of connections", lenient=False) if cursor.more() else OFFICE_CONNECTIONS


def _ipmask(cursor: Cursor) -> tuple[int, int]:
    v4 = cursor.integer(1, 32, "the length of a prefix", lenient=False)
    # A host chooses the last 64 bits of its IPv6 address itself, and changes them at will.
    v6 = cursor.integer(1, 64, "the length of a prefix", lenient=False) if cursor.more() else Shield().src_prefix_v6
    return v4, v6


SYN_PROOF: Final[Keyword[int | None]] = Keyword(
    "syn_challenge",
    Argument(_syn_proof, "[on|off|above N]", "SYNs/s", "1..2³²-1"),
    "SYN flood protection (ebpf data plane): an unverified client must answer a challenge before it reaches a real server; `on`: "
    "always; `above N`: while unverified clients send more than N SYNs per second; `off`: never",
    target="syn_proof",
    default_text="off",
    since=OURS,
)
_OLD_NAME: Final = Keyword("syn_proof", SYN_PROOF.argument, "old name of syn_challenge", sets=SYN_PROOF.key, since=OURS)
SRC_CONN_RATE: Final[Keyword[ConnectionRate]] = Keyword(
    "src_conn_rate",
    Argument(_conn_rate, "[N [burst N]]", "/s", f"1..{MAX_CONN_RATE}"),
    "new connections a second that each source may open, and how many at once; without a value "
    f"{OFFICE_RATE} burst {OFFICE_CONNECTIONS}, for an office behind one address",
    default_text="any number",
    since=OURS,
)
SRC_CONN_CUR: Final[Keyword[int]] = Keyword(
    "src_conn_cur",
    Argument(_conn_cur, "[N]", "", "1..2³²-1"),
    f"open connections that each source may have; without a value {OFFICE_CONNECTIONS}, for an office behind one address",
    default_text="any number",
    since=OURS,
)
SRC_IPMASK: Final[Keyword[tuple[int, int]]] = Keyword(
    "src_ipmask",
    Argument(_ipmask, "N [N]", "bits", "1..32 1..64", written=lambda lengths: " ".join(map(str, lengths))),
    "length of the prefix that is one source to these limits, for IPv4 and for IPv6",
    default=DEFAULT_PREFIXES,
    since=OURS,
)
SHIELD_ROWS: Final = (SYN_PROOF, _OLD_NAME, SRC_CONN_RATE, SRC_CONN_CUR, SRC_IPMASK)
_KEYS: Final = frozenset(row.key for row in SHIELD_ROWS)


def shield(fields: Fields, protocol: Protocol) -> Shield:
    """Return what protects a service."""
    v4, v6 = fields.effective(SRC_IPMASK)
    if _KEYS.isdisjoint(fields):  # so it is for nearly all of ten thousand services
        return Shield(src_prefix_v4=v4, src_prefix_v6=v6)
    syn_proof, rate, open_ones = fields.effective(SYN_PROOF), fields.given(SRC_CONN_RATE), fields.effective(SRC_CONN_CUR)
    if syn_proof is not None and protocol is not Protocol.TCP:
        fields.report(Severity.WARNING, SYN_PROOF.key, "syn_challenge applies only to TCP: ignored", "remove the line")
        syn_proof = None
    if SRC_IPMASK.key in fields and rate is None and not open_ones:
        message = "src_ipmask has no effect without src_conn_rate or src_conn_cur"
        fields.report(Severity.WARNING, SRC_IPMASK.key, message, "remove the line")
        v4, v6 = default_of(fields.block, SRC_IPMASK)
    limits = {} if rate is None else {"src_conn_rate": rate.rate, "src_conn_burst": rate.burst}
    return Shield(syn_proof=syn_proof, src_conn_cur=open_ones, src_prefix_v4=v4, src_prefix_v6=v6, **limits)
