"""A hello fits in one frame, and is compatible with older and newer releases."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from relevo.model.reason import Reason, Why, in_words
from relevo.wire.hello import MAX_HELLO, MAX_MASTERS, MAX_NAME, MAX_NAMED, MAX_TEXT, Departure, Hello, shortened
from relevo.wire.signed_hello import decode, encode

ENDS = ("10.0.0.1", "10.0.0.2")
FIRST = ("lb1", 1e9, 7, "services", "table", 1, ("192.0.2.1/32",), 12)
"""The fields that the first releases with hellos send."""


def test_the_longest_message_fits_a_frame() -> None:
    prefixes = tuple(f"2001:db8:aaaa:bbbb:cccc:dddd:eeee:{number:04x}/128" for number in range(MAX_NAMED))
    masters = tuple(f"{number:0{MAX_NAME}}" for number in range(MAX_MASTERS))
    longest = Hello("n" * 64, 1e9, 2**63, "8" * 8, "8" * 8, 2**31, prefixes, 2**63, "critical", 2**31, "x" * MAX_TEXT, masters)
    sent = encode(longest, b"key", *ENDS)
    assert len(sent) <= MAX_HELLO
    assert decode(sent, b"key", *ENDS) == longest
    explained = replace(longest, why=Reason(Why.TEXT, (longest.worst,)))
    assert encode(explained, b"key", *ENDS) == sent  # the receiver would reject a longer one, and consider the node down


def test_older_message_is_decoded_and_unknown_fields_are_skipped() -> None:
    nothing = bytes(32)
    assert decode(nothing + msgspec.msgpack.encode(FIRST), b"", *ENDS) == Hello(*FIRST)
    later = (*FIRST, "ok", 0, "", ("VI_1",), None, (), None, False, "something new")
    assert decode(nothing + msgspec.msgpack.encode(later), b"", *ENDS) == Hello(*FIRST, "ok", 0, "", ("VI_1",))


def test_text_is_truncated_at_a_character_boundary() -> None:
    assert shortened("short", 5) == "short"
    assert shortened("señales que siguen", 7) == "señ…"


def test_oversized_reasons_are_dropped_oldest_first() -> None:
    departures = tuple(Departure(bytes([number]), in_words("x" * 500), 1.0) for number in (1, 2, 3, 4))
    sent = encode(Hello("lb1", 1.0, 1, departures=departures, ending=in_words("stopped")), b"", "a", "b")
    assert decode(sent, b"", "a", "b") == Hello("lb1", 1.0, 1, departures=departures[:2], ending=in_words("stopped"))
