"""VRRP adverts: version 2 over IPv4 (RFC 3768, with PASS authentication), and version 3 over IPv4 and IPv6 (RFC 9568).

      0          1          2          3
    |   0x21   |  router  | priority |  count   |   version 2 (RFC 3768 §5.1), type 1; virtual router id
    |   auth   | interval |      checksum       |   authentication type; seconds
    |          virtual IP addresses …           |
    |  secret: 8 bytes                          |

    |   0x31   |  router  | priority |  count   |   version 3 (RFC 9568 §5.1)
    |  interval, 12 bits  |      checksum       |   hundredths of a second
    |          virtual IP addresses …           |

The address family is that of the packet's source. ``node.vrrp.build_and_check_adverts`` decides whether an instance accepts an
advert. ``wire.ah`` handles the IPsec header. Addresses are text, and intervals are in seconds.

Implementations differ in whether the version 3 checksum over IPv4 covers the IP pseudo-header: it does in keepalived, but not
in many routers. The caller therefore chooses with ``pseudo_header``.
"""

from __future__ import annotations

import enum
import struct
from ipaddress import IPv6Address, ip_address
from typing import Final

import msgspec

from relevo.model import AuthenticationType, VrrpInstance
from relevo.non_utf8 import encode_lossless
from relevo.wire.ip import dotted, internet_checksum, packed_ipv4

PROTOCOL: Final = 112
"""IP protocol number of VRRP."""
ADVERTISEMENT: Final = 1
AUTH_NONE: Final = 0
AUTH_PASS: Final = 1
AUTH_AH: Final = 2
AUTH_LENGTH: Final = 8
PRIORITY_STOP: Final = 0
TTL: Final = 255
"""An advert with another TTL or hop limit crossed a router and may be forged (RFC 9568 §5.1.1.3, §5.1.2.3)."""
TOS: Final = 0xC0
"""Internetwork control precedence, as keepalived sends."""

_HEADER_2 = struct.Struct("!BBBBBBH")
_HEADER_3 = struct.Struct("!BBBBHH")
_HEADER: Final = 8
"""Size of either header in bytes."""
_MAX_INTERVAL: Final = 0xFFF


class AdvertDropReason(enum.StrEnum):
    """Why an advert was discarded. The values appear in metrics and the status, and must not change."""

    TRUNCATED = "truncated"
    LENGTH = "length"
    VERSION = "version"
    TYPE = "type"
    CHECKSUM = "checksum"
    TTL = "ttl"
    UNKNOWN_VIRTUAL_ROUTER = "unknown_virtual_router"
    OWN = "own"
    NOT_A_PEER = "not_a_peer"
    OTHER_CLUSTER = "other_cluster"
    MULTICAST_OR_UNICAST = "multicast_or_unicast"
    AUTHENTICATION_TYPE = "authentication_type"
    AUTHENTICATION = "authentication"
    SEQUENCE_NUMBER = "sequence_number"
    NOT_SIGNED = "not_signed"
    UNKNOWN_KEY = "unknown_key"
    TIME_WINDOW = "time_window"
    INTERVAL = "interval"


class Advert(msgspec.Struct, frozen=True):
    """One advertisement. ``secret`` is the authentication data of version 2, or empty."""

    version: int
    virtual_router_id: int
    priority: int
    interval_s: float
    addresses: tuple[str, ...]
    secret: bytes = b""
    auth_type: int = AUTH_NONE


class Envelope(msgspec.Struct, frozen=True):
    """The addresses and the TTL or hop limit of a received packet. ``ttl`` is ``None`` if it is unknown (UDP).

    ``headers`` are the IP and AH headers, if the packet has an AH header.
    """

    source: str
    destination: str
    ttl: int | None = None
    headers: bytes = b""


def encode(advert: Advert, source: str, destination: str, *, pseudo_header: bool = True) -> bytes:
    """Encode ``advert``. ``pseudo_header`` selects whether a version 3 checksum covers the addresses of the IP header.

    With IPv6 it must (RFC 9568 §5.2.8), unless the advert is carried in UDP.
    """
    addresses = b"".join(map(_packed, advert.addresses))
    head = (advert.version << 4 | ADVERTISEMENT, advert.virtual_router_id, advert.priority, len(advert.addresses))
    if advert.version == 2:
        secret = advert.secret[:AUTH_LENGTH].ljust(AUTH_LENGTH, b"\0")  # present even without authentication
        return _with_checksum(_HEADER_2.pack(*head, advert.auth_type, int(advert.interval_s), 0) + addresses + secret)
    packet = _HEADER_3.pack(*head, round(advert.interval_s * 100) & _MAX_INTERVAL, 0) + addresses
    return _with_checksum(packet, _pseudo_header(source, destination, len(packet)) if pseudo_header else b"")


def with_trailer(data: bytes, trailer: bytes, source: str, destination: str, *, pseudo_header: bool = True) -> bytes:
    """Append a trailer to an encoded advert. The checksum covers the trailer only with IPv6."""
    packet = data + trailer
    if ":" not in source or not pseudo_header:
        return packet
    return _with_checksum(packet, _pseudo_header(source, destination, len(packet)))


def _with_checksum(packet: bytes, prefix: bytes = b"") -> bytes:
    zeroed = packet[:6] + b"\0\0" + packet[8:]
    return packet[:6] + internet_checksum(prefix + zeroed).to_bytes(2, "big") + packet[8:]


def _pseudo_header(source: str, destination: str, length: int) -> bytes:
    """Return the pseudo-header for the checksum (RFC 5798 §5.2.8, RFC 8200 §8.1)."""
    if ":" in source:
        return _packed(source) + _packed(destination) + struct.pack("!II", length, PROTOCOL)
    return _packed(source) + _packed(destination) + struct.pack("!HH", PROTOCOL, length)


def split(data: bytes, envelope: Envelope, length: int) -> tuple[bytes, bytes]:
    """Split a packet into the advert and a trailer of ``length`` bytes, which is empty if there is none.

    While signing is being rolled out, some nodes send unsigned adverts. ``decode`` rejects a packet of any other length.
    """
    end = _advert_length(data, ipv6=":" in envelope.source) if len(data) >= _HEADER else len(data)
    return (data[:end], data[end:]) if len(data) == end + length else (data, b"")


def _advert_length(data: bytes, *, ipv6: bool) -> int:
    """Return the length of an advert according to its header, which must be complete."""
    version, count = data[0] >> 4, data[3]
    return _HEADER + (16 if ipv6 else 4) * count + (AUTH_LENGTH if version == 2 else 0)


def check_header(data: bytes) -> AdvertDropReason | None:
    """Return why a packet is not an advert of a known version; ``None`` if it is one."""
    if len(data) < _HEADER:
        return AdvertDropReason.TRUNCATED
    if data[0] >> 4 not in (2, 3):
        return AdvertDropReason.VERSION
    if data[0] & 0x0F != ADVERTISEMENT:
        return AdvertDropReason.TYPE
    return None


def decode(data: bytes, envelope: Envelope, *, pseudo_header: bool = True, trailer: bytes = b"") -> Advert | AdvertDropReason:
    """Decode an advert that arrived in ``envelope``, followed by ``trailer``, or return the reason for discarding it."""
    if (refusal := check_header(data)) is not None:
        return refusal
    version = data[0] >> 4
    ipv6 = ":" in envelope.source
    if ipv6 and version == 2:
        return AdvertDropReason.VERSION
    if len(data) != _advert_length(data, ipv6=ipv6):
        return AdvertDropReason.LENGTH
    covered = data
    if version == 3 and pseudo_header:
        packet = data + trailer if ipv6 else data
        covered = _pseudo_header(envelope.source, envelope.destination, len(packet)) + packet
    if internet_checksum(covered) != 0:  # the sum over data that includes its own checksum is 0
        return AdvertDropReason.CHECKSUM
    return _unpack(data, version, ipv6=ipv6)


def _unpack(data: bytes, version: int, *, ipv6: bool) -> Advert:
    """Return the fields of an advert whose length and checksum are valid."""
    size, text = (16, _text6) if ipv6 else (4, dotted)
    end = _HEADER + size * data[3]
    addresses = tuple(text(data[at : at + size]) for at in range(_HEADER, end, size))
    if version == 2:
        _, router, priority, _, auth_type, interval_s, _ = _HEADER_2.unpack_from(data)
        return Advert(2, router, priority, float(interval_s), addresses, data[end:], auth_type)
    _, router, priority, _, interval, _ = _HEADER_3.unpack_from(data)
    return Advert(3, router, priority, (interval & _MAX_INTERVAL) / 100, addresses)


def virtual_router_id(data: bytes) -> int | None:
    """Return the virtual router id of a packet, whether the rest is valid or not; ``None`` if the packet is too short."""
    return data[1] if len(data) > 1 else None


def auth_type(instance: VrrpInstance) -> int:
    """Return the version 2 authentication type in the adverts of ``instance``."""
    if instance.authentication is None:
        return AUTH_NONE
    return AUTH_AH if instance.authentication.type is AuthenticationType.AH else AUTH_PASS


def secret_of(instance: VrrpInstance) -> bytes:
    """Return the secret of ``instance``: eight bytes, zero-padded. PASS adverts carry it, and AH uses it as the key."""
    if instance.authentication is None:
        return b""
    return encode_lossless(instance.authentication.password)[:AUTH_LENGTH].ljust(AUTH_LENGTH, b"\0")


def is_multicast(address: str) -> bool:
    """Whether an address is in 224.0.0.0/4 or ff00::/8."""
    if ":" in address:
        return address[:2].lower() == "ff" and address.index(":") == 4  # ff::1 is 00ff::1
    return 224 <= int(address.partition(".")[0]) < 240


def _packed(address: str) -> bytes:
    return IPv6Address(address).packed if ":" in address else packed_ipv4(address)


def _text6(packed: bytes) -> str:
    return str(IPv6Address(packed))


def address_rank(address: str) -> int:
    """Return the rank of an address for breaking priority ties: the higher address wins (RFC 9568 §6.4.3)."""
    return int(ip_address(address))
