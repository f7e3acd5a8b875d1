"""Every supported encoding decodes to the same text, and encodes back to the same bytes."""

import codecs
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from relevo.host.files.decode_bom_and_newlines import decode_text_file, plain_text
from relevo.non_utf8 import decode_lossless

LINES = "global_defs {\n    router_id LB1 # Büro\n}\n"
SAVED = {
    "plain": LINES.encode(),
    "with BOM": codecs.BOM_UTF8 + LINES.encode(),
    "Windows": LINES.replace("\n", "\r\n").encode(),
    "Windows, with BOM": codecs.BOM_UTF8 + LINES.replace("\n", "\r\n").encode(),
    "old Mac": LINES.replace("\n", "\r").encode(),
    "UTF-16": codecs.BOM_UTF16_LE + LINES.encode("utf-16-le"),
    "UTF-16, Windows": codecs.BOM_UTF16_LE + LINES.replace("\n", "\r\n").encode("utf-16-le"),
    "UTF-16, big-endian": codecs.BOM_UTF16_BE + LINES.encode("utf-16-be"),
    "UTF-16 without BOM": LINES.encode("utf-16-le"),
    "UTF-16 without BOM, big-endian": LINES.encode("utf-16-be"),
    "UTF-32": codecs.BOM_UTF32_LE + LINES.encode("utf-32-le"),
}


@pytest.mark.parametrize("data", SAVED.values(), ids=SAVED)
def test_encodings_decode_to_same_text_and_round_trip(data):
    written = decode_text_file(data)
    assert written.text == LINES
    assert written.to_bytes(written.text) == data
    assert plain_text(data) == LINES
    changed = written.to_bytes(written.text.replace("LB1", "LB2"))
    assert decode_text_file(changed) == structs.replace(written, text=LINES.replace("LB1", "LB2"))


def test_decoding_imports_no_codec_module():
    program = (
        "import encodings; from relevo.host.files.decode_bom_and_newlines import decode_text_file; encodings.__path__.clear();"
        f"print(decode_text_file({SAVED['UTF-16']!r}).text == decode_text_file({SAVED['UTF-32']!r}).text)"
    )
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False).stdout == "True\n"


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
    with pytest.raises(ValueError, match="invalid UTF-16 at byte 3: save the file as UTF-8"):
        decode_text_file(codecs.BOM_UTF16_LE + b"a")
