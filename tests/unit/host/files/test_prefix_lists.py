"""Parsing of prefix lists in the notations and encodings of published block lists."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.host.files import prefix_lists
from relevo.host.files.prefix_lists import LineCounts, parse_prefix, parse_prefixes, read_chunks


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("192.0.2.7", "192.0.2.7"),
        ("192.0.2.0/24 ; SBL1", "192.0.2.0/24"),
        ("192.0.2.0/24;SBL1", "192.0.2.0/24"),
        ("192.0.2.7 bad host", "192.0.2.7"),
        ("192.0.2.7 - scanner", "192.0.2.7"),
        ("192.0.2.7 // scanner", "192.0.2.7"),
        ("192.0.2.7 2026-01-02", "192.0.2.7"),
        ("192.0.2.8\t30", "192.0.2.8"),
        ("192.0.2.0\t9", "192.0.2.0"),
        ("192.0.2.0 24", "192.0.2.0/24"),
        ("192.000.002.000 24", "192.0.2.0/24"),
        ("2001:db8:: 32", "2001:db8::/32"),
        ("192.0.2.0 255.255.255.0", "192.0.2.0/24"),
        ("192.0.2.0/255.255.255.128", "192.0.2.0/25"),
        ("192.0.2.0\t192.0.2.255\t24\t2514\tSome-Net, Inc.\tES", "192.0.2.0/24"),
        ("192.000.002.000\t192.000.002.255\t24", "192.0.2.0/24"),
        ("192.0.2.3-192.0.2.5", "192.0.2.3 192.0.2.4/31"),
        ("2001:db8::2 - 2001:db8::3 # two", "2001:db8::2/127"),
        ("2001:db8::/32 documentation", "2001:db8::/32"),
        ("Start\tEnd\tNetblock", ""),
        ("# 192.0.2.7", ""),
    ],
)
def test_line_notations_are_parsed(line: str, expected: str) -> None:
    tally = LineCounts()
    assert list(parse_prefixes(line.encode(), tally)) == [parse_prefix(word.encode()) for word in expected.split()]
    assert not tally.invalid


@pytest.mark.parametrize(
    "line",
    [
        "<html>",
        "192.0.2.300",
        "192.0.2.0/33",
        "192.0.2.0/",
        "192.0.2.010",
        "192.0.2.7 203.0.113.9",
        "192.0.2.0 255.0.255.0",
        "192.0.2.0 0.0.0.255",
        "192.0.2.9-192.0.2.1",
        "192.0.2.1-9",
        "192.0.2.1-2001:db8::1",
        "10.0.0.0 8",
        "192.0.2.7/0.0.0.0",
        "192.0.2.7/-0",
    ],
)
def test_ambiguous_or_malformed_line_is_invalid(line: str) -> None:
    tally = LineCounts()
    assert list(parse_prefixes(b"\n" + line.encode(), tally)) == []
    assert (tally.describe_errors(), tally.is_invalid) == ("line 2 has no valid address or prefix", True)


@given(st.lists(st.sampled_from([b"192.0.2.0", b"::", b"/", b"-", b" ", b"24", b"255.255.0.0", b"\xb2", b"\0", b"%", b"#"])))
def test_arbitrary_input_never_raises(pieces: list[bytes]) -> None:
    tally = LineCounts()
    assert len(list(parse_prefixes(b"".join(pieces), tally))) == tally.prefixes


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_list_is_independent_of_file_encoding(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "list").write_bytes("192.0.2.7\r\n192.0.2.8\r\n".encode(encoding))
    (lines,) = read_chunks(str(tmp_path / "list"))
    assert lines.splitlines() == [b"192.0.2.7", b"192.0.2.8"]


@pytest.mark.parametrize(
    ("line", "addresses"), [("::/8", 2**120 - 2**32), ("::ffff:0:0/96", 0), ("100::/8", 2**120), ("::/0", 2**128)]
)
def test_reserved_ipv6_prefix_excludes_mapped_ipv4(line: str, addresses: int) -> None:
    assert sum(2 ** (128 - bits) for bits, _ in parse_prefixes(line.encode(), LineCounts())) == addresses


@pytest.mark.parametrize("line_end", [b"\n", b"\r\n", b"\r"])
@pytest.mark.parametrize("part", [25, 26, 27, 28])
def test_chunks_end_at_line_boundaries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line_end: bytes, part: int) -> None:
    """Otherwise 192.0.2.0/24 could be read as 192.0.2.0/2."""
    monkeypatch.setattr(prefix_lists, "CHUNK_BYTES", part)
    lines = [b"192.0.2.0/24" + line_end] * 20
    (tmp_path / "list").write_bytes(b"".join(lines))
    assert [line for text in read_chunks(str(tmp_path / "list")) for line in text.splitlines(keepends=True)] == lines


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_list_in_utf_16_is_refused(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "list").write_text("192.0.2.1\n", encoding)
    with pytest.raises(OSError, match="not in UTF-8"):
        list(read_chunks(str(tmp_path / "list")))
