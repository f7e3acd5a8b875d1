"""The Internet checksum (RFC 1071)."""

from __future__ import annotations

import struct


def internet_checksum(data: bytes) -> int:
    """Return the one's complement of the one's complement sum of ``data``; 0 for data that includes a correct checksum."""
    if len(data) % 2:
        data += b"\0"
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total > 0xFFFF:  # the carries may be added at the end (RFC 1071 §2)
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF


def with_checksum(data: bytes, offset: int) -> bytes:
    """Return ``data`` with its checksum in the field at ``offset``, which must be zero."""
    return data[:offset] + internet_checksum(data).to_bytes(2, "big") + data[offset + 2 :]
