"""Every supported encoding decodes to the same text, and encodes back to the same bytes."""

import codecs

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from relevo.host.files.text_file import InvalidText, decode_text_file, plain_text, without_bom
from relevo.non_utf8 import decode_lossless

LINES = "global_defs {\n    router_id LB1 # Büro\n}\n"
SAVED = {
    "plain": LINES.encode(),
    "with BOM": codecs.BOM_UTF8 + LINES.encode(),
    "Windows": LINES.replace("\n", "\r\n").encode(),
    "Windows, with BOM": codecs.BOM_UTF8 + LINES.replace("\n", "\r\n").encode(),
    "old Mac": LINES.replace("\n", "\r").encode(),
}
WIDE = [(mark + LINES).encode(f"utf-{width}-{order}") for mark in ("", "\ufeff") for width in (16, 32) for order in ("le", "be")]


@pytest.mark.parametrize("data", SAVED.values(), ids=SAVED)
def test_encodings_decode_to_same_text_and_round_trip(data):
    written = decode_text_file(data)
    assert written.text == LINES
    assert written.to_bytes(written.text) == data
    assert plain_text(data) == LINES
    changed = written.to_bytes(written.text.replace("LB1", "LB2"))
    assert decode_text_file(changed) == structs.replace(written, text=LINES.replace("LB1", "LB2"))


@pytest.mark.parametrize("data", WIDE)
def test_utf_16_and_utf_32_are_refused_with_the_remedy(data):
    with pytest.raises(InvalidText, match="save it as UTF-8"):
        decode_text_file(data)
    with pytest.raises(InvalidText):
        without_bom(data.replace(b"\xfc", b"u"))


@pytest.mark.parametrize("start", [codecs.BOM_UTF8, codecs.BOM_UTF16_LE, b"a\0b", b"\0"])
def test_binary_key_that_begins_like_a_text_is_unchanged(start):
    assert without_bom(start + b"\x01\0\x90key") == start + b"\x01\0\x90key"


@given(st.binary() | st.lists(st.sampled_from([b"a", b"\r", b"\n", b"\r\n", b"\xfc", codecs.BOM_UTF8]), max_size=9).map(b"".join))
def test_arbitrary_bytes_round_trip(data):
    try:
        written = decode_text_file(data)
    except ValueError:
        assert data[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, b"\0\0") or b"\0" in data
        return
    assert written.to_bytes(written.text) == data


def test_mixed_line_endings_are_preserved():
    assert decode_text_file(b"a\r\nb\nc\r").text == "a\r\nb\nc\r"


def test_invalid_text_is_reported_with_position():
    assert decode_text_file(b"a\nB\xfcro").text == decode_lossless(b"a\nB\xfcro")
    with pytest.raises(ValueError, match="invalid UTF-8 in line 2: save the file as UTF-8"):
        plain_text(b"a\nB\xfcro")
