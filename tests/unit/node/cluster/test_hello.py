"""A hello fits in one frame, and is compatible with older and newer releases."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from relevo.model.cluster_commands import Outcome
from relevo.model.readiness import MAX_MASTERS, MAX_NAME, Readiness
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.model.single_writer import MAX_CHANGES, MAX_CLAIMS, MAX_TERM, Rank, WriterClaim
from relevo.node.cluster import cluster_command
from relevo.node.cluster.hello import MAX_HELLO, MAX_PREFIXES, MAX_TEXT, Hello, StepDownReport
from relevo.node.cluster.hello_datagram import decode, encode
from relevo.non_utf8 import truncate

ADDRESSES = ("10.0.0.1", "10.0.0.2")
FIRST = ("lb1", 1e9, 7, "services", "table", 1, ("192.0.2.1/32",), 12)
"""The fields that the first releases with hellos send."""


def test_the_longest_message_fits_a_frame() -> None:
    prefixes = tuple(f"2001:db8:aaaa:bbbb:cccc:dddd:eeee:{number:04x}/128" for number in range(MAX_PREFIXES))
    masters = tuple(f"{number:0{MAX_NAME}}" for number in range(MAX_MASTERS))
    longest = Hello("n" * 64, 1e9, 2**63, "8" * 8, "8" * 8, 2**31, prefixes, 2**63, "critical", 2**31, "x" * MAX_TEXT, masters)
    longest = replace(longest, rate=0.1)
    sent = encode(longest, b"key", *ADDRESSES)
    assert len(sent) <= MAX_HELLO
    assert decode(sent, b"key", *ADDRESSES) == longest
    explained = replace(longest, why=Reason(ReasonKind.TEXT, (longest.worst,)))
    assert encode(explained, b"key", *ADDRESSES) == sent  # the receiver would reject a longer one, and consider the node down
    claiming = replace(
        longest, writers=(WriterClaim(2**32 - 1, 2**32 - 1, Rank.MASTER, MAX_TERM, MAX_TERM, MAX_CHANGES),) * MAX_CLAIMS
    )
    assert decode(encode(claiming, b"key", *ADDRESSES), b"key", *ADDRESSES) == replace(claiming, announced=())
    with_outdated = replace(claiming, writers=tuple(replace(claim, outdated=(2**32 - 1,) * 3) for claim in claiming.writers))
    assert encode(with_outdated, b"key", *ADDRESSES) == encode(claiming, b"key", *ADDRESSES)


def test_section_digests_and_readiness_are_dropped_if_nothing_else_makes_room() -> None:
    hello = Hello("n" * 1300, 1.0, 1)
    compared = replace(hello, sections=(2**32 - 1,) * 10, readiness=Readiness(unserved=1))
    assert encode(compared, b"key", *ADDRESSES) == encode(hello, b"key", *ADDRESSES)


def test_older_message_is_decoded_and_unknown_fields_are_skipped() -> None:
    zero_tag = bytes(32)
    assert decode(zero_tag + msgspec.msgpack.encode(FIRST), b"", *ADDRESSES) == Hello(*FIRST)
    later = (*msgspec.structs.astuple(Hello(*FIRST, "ok", 0, "", ("VI_1",))), "something new")
    assert decode(zero_tag + msgspec.msgpack.encode(later), b"", *ADDRESSES) == Hello(*FIRST, "ok", 0, "", ("VI_1",))


def test_text_is_truncated_at_a_character_boundary() -> None:
    assert truncate("short", 5) == "short"
    assert truncate("señales que siguen", 7) == "señ…"


def test_oversized_reasons_are_dropped_oldest_first() -> None:
    departures = tuple(StepDownReport(bytes([number]), text_reason("x" * 500), 1.0) for number in (1, 2, 3, 4))
    sent = encode(Hello("lb1", 1.0, 1, departures=departures, ending=text_reason("stopped")), b"", "a", "b")
    assert decode(sent, b"", "a", "b") == Hello("lb1", 1.0, 1, departures=departures[:2], ending=text_reason("stopped"))


def test_messages_are_signed():
    hello = Hello("d1", 1.5, 2, "a", "b", 30, tuple(f"2001:db8:ffff:ffff:ffff:ffff:ffff:{n:x}/128" for n in range(16)), 7)
    key = b"a key that nobody knows"
    endpoints = "10.0.0.1", "10.0.0.2"
    sent = encode(hello, key, *endpoints)
    assert decode(sent, key, *endpoints) == hello
    assert len(sent) < MAX_HELLO
    assert decode(sent, b"another one", *endpoints) == decode(encode(hello, b"", *endpoints), key, *endpoints) == "another key"
    assert decode(sent, key, "10.0.0.3", "10.0.0.2") == "another key", "the signature covers the sender's address"
    for garbage in (encode(hello, b"", *endpoints)[32:-1], b"\xc1", b"\x91" * 1300):
        assert decode(bytes(32) + garbage, b"", *endpoints) == "not readable"
    assert decode(bytes(5000), b"", *endpoints) == "too long"


def test_secondary_key_is_accepted_for_hellos_and_commands() -> None:
    hello, response = Hello("lb1", 1.0, 1), cluster_command.CommandResponse(1, 2, Outcome())
    for key, is_accepted in (b"old", True), (b"new", True), (b"other", False), (b"", False):
        assert (decode(encode(hello, key, *ADDRESSES), b"new", *ADDRESSES, b"old") == hello) == is_accepted
        sent = cluster_command.encode(response, key, *ADDRESSES)
        assert (cluster_command.decode(sent, b"new", *ADDRESSES, b"old") == response) == is_accepted
