"""Builds DNS queries and parses the header of their responses (RFC 1035 §4.1).

A health check only needs to determine whether the server responds without an error, so the records are not parsed.
"""

from __future__ import annotations

import struct
from typing import Final

_HEADER: Final = struct.Struct("!HHHHHH")
"""Identifier, flags, and the numbers of questions, answers, authorities and additional records."""
_RECURSION_DESIRED: Final = 0x0100
_RESPONSE: Final = 0x8000
_RESPONSE_CODE: Final = 0x000F
_CLASS_IN: Final = 1
MAX_LABEL: Final = 63
MAX_NAME: Final = 255
"""Maximum length of a name in bytes, including the length bytes of its labels."""

RESPONSE_CODES: Final = {1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}


def query(identifier: int, name: str, kind: int) -> bytes:
    """Return the query for the records of type ``kind`` of a name. Raise ``ValueError`` if the name is invalid."""
    return _HEADER.pack(identifier, _RECURSION_DESIRED, 1, 0, 0, 0) + encode_name(name) + struct.pack("!HH", kind, _CLASS_IN)


def encode_name(name: str) -> bytes:
    """Encode a name as labels; ``ValueError`` if a label is empty, or a label or the name is too long. ``.`` is the root.

    ``example.com`` is ``\\7example\\3com\\0``: each label follows its length, and an empty label ends the name.
    """
    labels = name.removesuffix(".").encode().split(b".") if name.rstrip(".") else []
    if not labels and name != ".":
        raise ValueError(f"'{name}' is not a valid DNS name")
    if any(not 0 < len(label) <= MAX_LABEL for label in labels):
        raise ValueError(f"a label of '{name}' is empty or longer than {MAX_LABEL} bytes")
    encoded = b"".join(bytes((len(label),)) + label for label in labels) + b"\0"
    if len(encoded) > MAX_NAME:
        raise ValueError(f"'{name}' is longer than {MAX_NAME} bytes")
    return encoded


def response_code(data: bytes, identifier: int) -> int | None:
    """Return the response code (RCODE); ``None`` if ``data`` is not a response to the query with this identifier."""
    if len(data) < _HEADER.size:
        return None
    # A late response to a previous query has a different identifier.
    response_id, flags, *_ = _HEADER.unpack_from(data)
    if response_id != identifier or not flags & _RESPONSE:
        return None
    return int(flags & _RESPONSE_CODE)
