"""Tests of lossless decoding of invalid UTF-8, and of escaping terminal control characters."""

import json
import os

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from relevo.non_utf8 import decode_lossless, encode_lossless, escape_line, escape_unprintable, has_invalid_bytes


@given(st.binary() | st.text().map(str.encode))
@example(b"gr\xfcn")
@example("\U0010fe80\U0010fefc".encode())  # the escape characters themselves, in the input
@example("\U0010fe80".encode() + b"\xfc")
@example(b"\xf4\x8f\xba")
def test_bytes_round_trip_and_text_is_serialisable(data):
    text = decode_lossless(data)
    assert encode_lossless(text) == data
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(text)) == json.loads(msgspec.json.encode(text)) == text


def test_surrogate_escaped_path_is_encoded_to_its_bytes():
    assert encode_lossless(os.fsdecode(b"/pr\xfcfen/\xc3\xbc")) == b"/pr\xfcfen/\xc3\xbc"


@given(st.text(st.characters(max_codepoint=0x10FDFF, exclude_categories=["Cs"])))
def test_valid_utf8_is_decoded_unchanged(text):
    assert decode_lossless(text.encode()) == text
    assert not has_invalid_bytes(text)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Büro\t→\n", "Büro\t→\n"),
        ("VI\x1b]0;title\x07\r", r"VI\x1b]0;title\x07\x0d"),
        ("\x9b2J\x7f", r"\x9b2J\x7f"),
        ("a\u202eb\u2028c", r"a\u202eb\u2028c"),
        (decode_lossless(b"B\xfcro"), r"B\xfcro"),
        ("\udcfc\ud800", r"\xfc\ud800"),
    ],
)
def test_control_characters_are_escaped(text, shown):
    assert escape_unprintable(text) == shown


def test_single_line_escaping_covers_tabs_and_newlines():
    assert escape_line(" disk\tswap\r\n字\x1b[2J\n") == r"disk\x09swap\x0d\x0a字\x1b[2J"
