"""The authentication trailer of VRRP adverts: HMAC-SHA256 with an increasing sequence number, as in keepalived since 2.4.

      0          1          2          3
    |    1     |   key    |          0          |   HMAC-SHA256, key id
    |           sequence: 8 bytes               |
    |           digest: its first 16 bytes      |

The trailer follows the advert. The signed data begins with the IP version, VRRP version, VRID and source address, so that a
packet cannot be replayed to another virtual router with the same key, or from another host. The advert comes next, with its
checksum set to zero because the kernel writes it for IPv6, and then the trailer itself.

The advert's checksum covers the trailer only with IPv6, where the kernel computes it over the whole packet.
"""

from __future__ import annotations

import hmac
import struct
from ipaddress import ip_address
from typing import Final

import msgspec

TRAILER_SIZE: Final = 28
_TYPE: Final = 1
_HEAD: Final = struct.Struct("!BBHQ")
_DIGEST_SIZE: Final = TRAILER_SIZE - _HEAD.size
_CHECKSUM: Final = slice(6, 8)
_BINDING: Final = struct.Struct("!BBBx16s")
"""The fields that bind a signature to its sender: IP version, VRRP version, virtual router id, source address."""
MAX_SEQUENCE: Final = 2**64 - 1


class Trailer(msgspec.Struct, frozen=True):
    """A received trailer. ``sequence`` is a timestamp: the time since 1970 in units of 2^-32 s."""

    key: int
    sequence: int
    digest: bytes

    @property
    def utc(self) -> float:
        """The time of signing, in seconds since 1970."""
        return self.sequence / 2**32


def sign(advert: bytes, source: str, key_id: int, key: bytes, sequence: int) -> bytes:
    """Return the trailer for an encoded advert."""
    head = _HEAD.pack(_TYPE, key_id, 0, sequence)
    return head + _digest(advert, head, source, key)


def decode(data: bytes) -> Trailer | None:
    """Decode a trailer; ``None`` if it has another type or length."""
    kind, key, reserved, sequence = _HEAD.unpack_from(data)
    if kind != _TYPE or reserved or len(data) != TRAILER_SIZE:
        return None
    return Trailer(key, sequence, data[_HEAD.size :])


def is_authentic(trailer: Trailer, advert: bytes, source: str, key: bytes) -> bool:
    """Whether ``source`` signed this advert with ``key``."""
    head = _HEAD.pack(_TYPE, trailer.key, 0, trailer.sequence)
    return hmac.compare_digest(trailer.digest, _digest(advert, head, source, key))


def _digest(advert: bytes, head: bytes, source: str, key: bytes) -> bytes:
    address = ip_address(source)
    binding = _BINDING.pack(address.version, advert[0] >> 4, advert[1], address.packed)  # "16s" pads with zeros
    signed = bytearray(advert)
    signed[_CHECKSUM] = b"\0\0"
    # The digest field is signed too, as zeros.
    return hmac.digest(key, binding + bytes(signed) + head + bytes(_DIGEST_SIZE), "sha256")[:_DIGEST_SIZE]
