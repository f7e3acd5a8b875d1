"""Reads the lists of ``deny_file`` and ``allow_file``, which may have a million lines, in chunks.

    counts = LineCounts()
    for chunk in read_chunks(path):
        for bits, address in parse_prefixes(chunk, counts): …

The two steps may run in different processes. Invalid lines are counted and skipped. ``parse_line`` defines the syntax.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import re
import socket
import zlib
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network, summarize_address_range
from typing import BinaryIO, Final

import msgspec

from relevo.host.files.open_regular_file import open_regular
from relevo.host.files.text_file import InvalidText, require_utf_8

# -- files -------------------------------------------------------------------------------------------------------------

CHUNK_BYTES: Final = 1 << 20
"""Chunk size in bytes. A chunk is extended to the end of its last line."""
MAX_FILE: Final = 64 << 20
"""Maximum file size in bytes: a million of the longest prefixes, each with a comment."""
_COMMENT_STARTS: Final = (b"#", b";", b"/")
_COMMENT: Final = re.compile(rb"(?:[#;]|//)[^\r\n]*")
_DSHIELD_HEADING: Final = [b"Start", b"End"]
"""DShield's list names its columns in a line that is not marked as a comment."""


class LineCounts(msgspec.Struct):
    """Line counters of a list across all chunks. ``first_invalid`` is the number of the first invalid line, or 0."""

    lines: int = 0
    prefixes: int = 0
    invalid: int = 0
    first_invalid: int = 0

    @property
    def is_invalid(self) -> bool:
        """Whether the file has invalid lines and no prefix, like a downloaded error page. An empty file is a valid list."""
        return bool(self.invalid) and not self.prefixes

    def describe_errors(self) -> str:
        """Describe the invalid lines; empty if there are none."""
        if self.invalid == 1:
            return f"line {self.first_invalid} has no valid address or prefix"
        summary = f"{self.invalid} lines have no valid address or prefix, starting at line {self.first_invalid}"
        return summary if self.invalid else ""


def read_chunks(path: str) -> Iterator[bytes]:
    """Yield a file in chunks of whole lines, in UTF-8 without a byte-order mark. Raises ``OSError`` if it is unreadable."""
    with open_regular(path) as file:
        if os.fstat(file.fileno()).st_size > MAX_FILE:
            raise OSError(f"the file is larger than {MAX_FILE >> 20} MB")
        _skip_bom(file)
        while chunk := file.read(CHUNK_BYTES):
            yield chunk + _rest_of_line(file)


def checksum(path: str) -> int:
    """Return a checksum that ignores comments, layout and order. Raises ``OSError`` if the file is unreadable.

    It parses no prefix, which would take seconds for a large list.
    """
    return sum(sum(map(zlib.crc32, _COMMENT.sub(b"", chunk).split())) for chunk in read_chunks(path))


def _skip_bom(file: BinaryIO) -> None:
    beginning = file.read(16)
    file.seek(len(codecs.BOM_UTF8) if beginning.startswith(codecs.BOM_UTF8) else 0)
    try:
        require_utf_8(beginning)
    except InvalidText as error:
        raise OSError(str(error)) from None


def _rest_of_line(file: BinaryIO) -> bytes:
    """Read up to and including the next LF, CRLF or CR."""
    text = file.readline(CHUNK_BYTES)  # does not stop at a CR
    line = text.splitlines(keepends=True)[0] if text else b""
    file.seek(len(line) - len(text), os.SEEK_CUR)
    return line


def parse_prefixes(chunk: bytes, counts: LineCounts) -> Iterator[Prefix]:
    """Yield the prefixes in one chunk of a list, and count its lines in ``counts``."""
    for line in chunk.splitlines():
        counts.lines += 1
        words = line.split(None, 2)
        if not words or words[0].startswith(_COMMENT_STARTS):
            continue
        try:
            prefixes = parse_line(line, words)
        except (ValueError, OSError):
            if words[:2] != _DSHIELD_HEADING:
                counts.invalid += 1
                counts.first_invalid = counts.first_invalid or counts.lines
            continue
        bits, _ = prefixes[0]
        if bits <= IPV4_OFFSET and b":" in words[0]:  # only an IPv6 prefix this short can cover the IPv4-mapped range
            prefixes = [piece for prefix in prefixes for piece in without_ipv4(prefix)]
        counts.prefixes += len(prefixes)
        yield from prefixes


# -- the notations of one line -----------------------------------------------------------------------------------------

Prefix = tuple[int, bytes]
"""A length in bits, and an address of 16 bytes. IPv4 is mapped into ::ffff:0:0/96 (RFC 4291 §2.5.5.2)."""
IPV4_OFFSET: Final = 96
_MAPPED: Final = bytes(10) + b"\xff\xff"
_ALL_IPV4: Final = IPv6Network("::ffff:0:0/96")

_MIN_BARE_LENGTH: Final = 16
"""Shortest length accepted without a slash. IPsum's counts are lower; read as lengths, they would deny millions of hosts."""
_NETWORK_ENDS: Final = (b".0", b".000", b"::")
"""A number is a prefix length only after an address with one of these endings. Otherwise it is a count."""
_CONTINUATIONS: Final = frozenset(b"0123456789abcdefABCDEF:-/")
"""A second word that begins with another character is a comment."""


def parse_prefix(word: bytes) -> Prefix:
    """Parse ``ADDRESS`` or ``ADDRESS/LENGTH``. ``ip_network`` would take four times as long, for a million lines."""
    address, slash, length = word.partition(b"/")
    if b":" in address:
        data, offset, longest = socket.inet_pton(socket.AF_INET6, address.decode("ascii")), 0, 128
    else:
        data, offset, longest = _MAPPED + socket.inet_pton(socket.AF_INET, address.decode("ascii")), IPV4_OFFSET, 32
    if slash and not length.isdigit():  # ``int`` would accept -0, which covers every address
        raise ValueError("the prefix length is not a number")
    bits = int(length) if slash else longest
    if bits > longest:
        raise ValueError(f"prefix length {bits} is too large")
    return offset + bits, data


def parse_line(line: bytes, words: list[bytes]) -> list[Prefix]:
    """Return the prefixes of a line, which the caller has split into at least one word. A range may need several prefixes.

        203.0.113.0/24 ; spammers
        2001:db8:bad::/48
        192.0.2.0 24
        192.0.2.0 255.255.255.0
        192.0.2.10-192.0.2.19
        198.51.100.0    198.51.100.255    24    2514        DShield's block.txt: first, last, length, attacks
        198.51.100.7    9                                   IPsum: the address, and on how many lists it is

    The rest of a line is a comment. A line that could mean either a network or one address is rejected. Invalid input raises
    ``ValueError``, or the ``OSError`` of ``inet_pton``.
    """
    # Fast path for most lines: the first word stands alone, or is followed by a comment or a count.
    if len(words) == 1 or words[1][0] not in _CONTINUATIONS or (words[1].isdigit() and not words[0].endswith(_NETWORK_ENDS)):
        try:
            return [parse_prefix(words[0])]
        except (ValueError, OSError):
            pass
    return _parse_columns(line)


def _parse_columns(line: bytes) -> list[Prefix]:
    """Parse a line in any notation. The tokens are its words up to a comment, with each hyphen and slash on its own."""
    text = re.split(rb"[#;]|//", line, maxsplit=1)[0].decode("latin-1")
    match re.findall(r"[-/]|[^-/\s]+", text):
        case [address, "/", mask, *_] if "." in mask:
            return [_masked(address, mask)]
        case [address, "/", *rest]:
            return [parse_prefix(f"{address}/{''.join(rest[:1])}".encode())]
        case [first, "-", last, *_] if _is_address(last):
            return _range(first, last)
        case [_, "-", last, *_] if re.fullmatch(r"[\d.]+", last):  # 192.0.2.10-19, or a typo
            raise ValueError("the end of the range is not an address")
        case [address, mask, *_] if mask.startswith("255.") and _is_address(mask):
            return [_masked(address, mask)]
        case [first, last, *_] if _is_address(last):
            network = _range(first, last)
            if len(network) > 1:  # two unrelated addresses on one line would deny everything between them
                raise ValueError("the columns are not the first and last address of a network")
            return network
        case [address, length, *_] if _is_length(length, address):
            if int(length) < _MIN_BARE_LENGTH:
                raise ValueError("ambiguous number: prefix length or count")
            return [parse_prefix(f"{_address(address)}/{length}".encode())]
        case [address, *_]:
            return _range(address, address)
    raise ValueError("no address")


def _address(word: str) -> IPv4Address | IPv6Address:
    if re.fullmatch(r"(\d{3}\.){3}\d{3}", word):  # 192.000.002.000 is decimal, but ``ip_address`` rejects leading zeros
        word = ".".join(str(int(number)) for number in word.split("."))
    if "%" in word:
        raise ValueError("scoped addresses are not supported")
    return ip_address(word)


def _is_address(word: str) -> bool:
    with contextlib.suppress(ValueError):
        _address(word)
        return True
    return False


def _is_length(word: str, address: str) -> bool:
    """Whether a number could be the length of a network that begins at ``address``."""
    with contextlib.suppress(ValueError):
        is_round = address.encode().endswith(_NETWORK_ENDS)
        return word.isdecimal() and is_round and ip_network(f"{_address(address)}/{word}").num_addresses > 1
    return False


def _masked(address: str, mask: str) -> Prefix:
    # As a netmask, 0.0.0.0 covers every address; as Cisco's wildcard mask, only one.
    if mask == "0.0.0.0" and address != mask:  # noqa: S104 - nothing listens
        raise ValueError("ambiguous mask: netmask or wildcard mask")
    return parse_prefix(str(IPv4Network(f"{_address(address)}/{mask}", strict=False)).encode())


def _range(first: str, last: str) -> list[Prefix]:
    try:
        return [parse_prefix(str(network).encode()) for network in summarize_address_range(_address(first), _address(last))]
    except TypeError:
        raise ValueError("the range mixes IPv4 and IPv6") from None


def without_ipv4(prefix: Prefix) -> list[Prefix]:
    """Cut the mapped IPv4 addresses out of an IPv6 prefix: the reserved ::/8 must not deny all of IPv4. Only ::/0 keeps them."""
    bits, address = prefix
    differing_bits = int.from_bytes(address) ^ int(_ALL_IPV4.network_address)
    if not bits or differing_bits >> (128 - bits):  # ::/0, or a prefix that lies elsewhere
        return [prefix]
    remainder = IPv6Network((address, bits), strict=False).address_exclude(_ALL_IPV4)
    return [(network.prefixlen, network.network_address.packed) for network in remainder]
