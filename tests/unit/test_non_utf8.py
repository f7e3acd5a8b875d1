"""Bytes that are no UTF-8 pass through text, and what is printed steers no terminal."""

import json
import os

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from relevo.non_utf8 import bytes_of, has_foreign, in_one_line, text_of, visible


@given(st.binary() | st.text().map(str.encode))
@example(b"gr\xfcn")
@example("\U0010fe80\U0010fefc".encode())  # the characters that stand for bytes, in a file
@example("\U0010fe80".encode() + b"\xfc")
@example(b"\xf4\x8f\xba")
def test_every_byte_comes_back_and_the_text_can_be_sent(data):
    text = text_of(data)
    assert bytes_of(text) == data
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(text)) == json.loads(msgspec.json.encode(text)) == text


def test_a_path_as_python_has_it_gives_its_bytes_too():
    assert bytes_of(os.fsdecode(b"/pr\xfcfen/\xc3\xbc")) == b"/pr\xfcfen/\xc3\xbc"


@given(st.text(st.characters(max_codepoint=0x10FDFF, exclude_categories=["Cs"])))
def test_utf_8_is_read_as_it_is(text):
    assert text_of(text.encode()) == text
    assert not has_foreign(text)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Büro\t→\n", "Büro\t→\n"),
        ("VI\x1b]0;title\x07\r", r"VI\x1b]0;title\x07\x0d"),
        ("\x9b2J\x7f", r"\x9b2J\x7f"),
        ("a\u202eb\u2028c", r"a\u202eb\u2028c"),
        (text_of(b"B\xfcro"), r"B\xfcro"),
        ("\udcfc\ud800", r"\xfc\ud800"),
    ],
)
def test_what_would_steer_a_terminal_is_written_out(text, shown):
    assert visible(text) == shown


def test_a_part_of_a_line_has_no_end_of_a_line():
    assert in_one_line(" disk\tswap\r\n字\x1b[2J\n") == r"disk\x09swap\x0d\x0a字\x1b[2J"
