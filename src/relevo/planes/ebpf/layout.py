"""Map values as ctypes structures. This file mirrors ``bpf/layout.h``, in the same order; that file documents each field.

Change a structure in both files; the tests compare them by name. Pinned maps survive upgrades, so every change needs a new
``LAYOUT_VERSION``.
"""

from __future__ import annotations

import ctypes
import enum
from ctypes import c_uint8, c_uint16, c_uint32, c_uint64
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import Final

from relevo.schedulers.base import fold
from relevo.schedulers.source_hash import hash32

LAYOUT_VERSION: Final = 17
SNAT_FROM_VIP: Final = 0xFFFF
BUCKET_SLOTS: Final = 8
SEGMENT_BUCKETS: Final = 16_384
FILTER_BITS: Final = 15
TIMEOUTS: Final = 16
NO_INDEX: Final = 0xFFFFFFFF
"""The slot number that means "no entry in the connection table"."""
MAX_LISTINGS: Final = 1_048_576
LAST_SYNC_RETRIES: Final = 3
"""Mask of the bits of ``last_sync`` that count retries; the other bits are ticks."""


class _Value(ctypes.LittleEndianStructure):
    """A map's value. Ports are in network order: use ``port_to_network`` and ``port_from_network``."""


class Address(_Value):
    """Sixteen bytes; an IPv4 address is mapped."""

    _fields_ = [("bytes", c_uint8 * 16)]


# -- connections -------------------------------------------------------------------------------------------------------


class ConnectionFlag(enum.IntFlag):
    """``enum connection_flag``."""

    TEMPLATE = 1
    ACTIVE = 2
    NO_OUTPUT = 4
    FULLNAT = 8
    ASSURED = 16
    FOREIGN = 32
    KEEP_PORT = 64
    OWN_ADDRESS = 128
    FROM_HERE = 256
    ANSWERED_TWICE = 512
    STREAM = 1024
    HANDSHAKE = 1 << 11
    RETRANSMITTED = 1 << 12
    GROUP = 8192
    ODD = 1 << 14
    RECHECKING = 1 << 15


class Connection(_Value):
    """One connection or persistence template."""

    _fields_ = [
        ("client", Address),
        ("virtual", Address),
        ("client_port", c_uint16),
        ("virtual_port", c_uint16),
        ("protocol", c_uint8),
        ("state", c_uint8),
        ("flags", c_uint16),
        ("server", c_uint32),
        ("expires", c_uint32),
        ("control", c_uint32),  # in a template: the number of its connections
        ("packets", c_uint16),
        ("last_sync", c_uint16),
        ("local_port", c_uint16),
        ("snat_address", c_uint16),
        ("generation", c_uint32),
    ]


class Bucket(_Value):
    """Eight connections under one lock."""

    _fields_ = [
        ("lock", c_uint32),
        ("spilled", c_uint16),
        ("earlier_filter", c_uint8),
        ("earlier_sizes", c_uint8),
        ("tag", c_uint8 * BUCKET_SLOTS),
        ("slot", Connection * BUCKET_SLOTS),
    ]


# -- services and servers ----------------------------------------------------------------------------------------------


class ServiceKeyValue(_Value):
    """The key of the map ``service_index``."""

    _fields_ = [
        ("address", Address),
        ("port", c_uint16),
        ("protocol", c_uint8),
        ("family", c_uint8),
        ("reserved", c_uint32),
    ]


class RangeKey(_Value):
    """The key of the map ``service_ranges``."""

    _fields_ = [("prefix", c_uint32), ("address", c_uint8 * 16), ("protocol", c_uint8), ("reserved", c_uint8), ("port", c_uint16)]


class SchedulerNumber(enum.IntEnum):
    """``enum scheduler``."""

    NONE = 0
    RR = 1
    WRR = 2
    LC = 3
    WLC = 4
    SED = 5
    NQ = 6
    FO = 7
    OVF = 8
    SH = 9
    DH = 10
    MH = 11


class ServiceFlag(enum.IntFlag):
    """``enum service_flag``."""

    USED = 1
    CLOSED = 2
    FALLBACK = 4
    HASH_PORT = 8
    ONE_PACKET = 16
    ANY_PORT = 32
    RESET = 64
    SYN_PROOF = 128
    LIMITED = 256
    RANGE = 512
    GROUPED = 1024


class Counters(_Value):
    """Traffic of a server on one CPU."""

    _fields_ = [
        ("connections", c_uint64),
        ("packets_in", c_uint64),
        ("packets_out", c_uint64),
        ("bytes_in", c_uint64),
        ("bytes_out", c_uint64),
    ]


class ServiceValue(_Value):
    _fields_ = [
        ("address", Address),
        ("mask", Address),
        ("port", c_uint16),
        ("protocol", c_uint8),
        ("family", c_uint8),
        ("flags", c_uint32),
        ("scheduler", c_uint32),
        ("persistence", c_uint32),
        ("server_list", c_uint64),
        ("table", c_uint64),
        ("cursor", c_uint32),
        ("threshold", c_uint32),
        ("step", c_uint32),
        ("ceiling", c_uint32),
        ("refused", c_uint64),
        ("former", Counters),
    ]


class ServiceGroup(_Value):
    """A value of the map ``service_groups``."""

    _fields_ = [("number", c_uint64), ("mark", c_uint32), ("reserved", c_uint32)]


class TunnelNumber(enum.IntEnum):
    """``enum tunnel``."""

    IPIP = 0
    GUE = 1


class ServerValue(_Value):
    _fields_ = [
        ("address", Address),
        ("outer_source", Address),
        ("port", c_uint16),
        ("forwarding", c_uint8),
        ("tunnel", c_uint8),
        ("tunnel_port", c_uint16),
        ("snat_count", c_uint16),
        ("snat_first", c_uint32),
        ("service", c_uint32),
        ("weight", c_uint32),
        ("upper", c_uint32),
        ("lower", c_uint32),
        ("generation", c_uint32),
        ("overloaded", c_uint32),
        ("active", c_uint32),
        ("inactive", c_uint32),
        ("templates", c_uint32),
        ("is_local", c_uint32),
        ("is_retained", c_uint32),
    ]


# -- passive health detection ------------------------------------------------------------------------------------------


class HandshakesValue(_Value):
    """The TCP handshakes of a server. Times are in jiffies."""

    _fields_ = [
        ("succeeded", c_uint64),
        ("failed", c_uint64),
        ("refused", c_uint64),
        ("confirmed", c_uint64),
        ("ended_without_data", c_uint64),
        ("waiting_since", c_uint32),
        ("notified_at", c_uint32),
        ("half_open", c_uint32),
        ("sweep", c_uint32),
    ]


class OutcomesValue(_Value):
    """The TCP handshakes and the answered UDP flows of a service's clients."""

    _fields_ = [("arrived", c_uint64), ("completed", c_uint64), ("known_failed", c_uint64), ("answered", c_uint64)]


class RefusalsValue(_Value):
    """The new connections of a service that had a server but were dropped."""

    _fields_ = [("table_full", c_uint64), ("no_port", c_uint64)]


class PortList(_Value):
    """A value of the map ``unserved_ports``. These ports are in host order."""

    _fields_ = [("count", c_uint32), ("port", c_uint16 * (1 << 16))]


# -- routes ------------------------------------------------------------------------------------------------------------


class PathMtu(_Value):
    """Path MTU to a tunnel endpoint, from a router's ICMP error. ``expires`` is in jiffies."""

    _fields_ = [("expires", c_uint32), ("mtu", c_uint16), ("reserved", c_uint16)]


# -- flood protection --------------------------------------------------------------------------------------------------


class ShieldKeys(_Value):
    """The secret key from which SYN challenge values are derived."""

    _fields_ = [("key", c_uint64 * 2)]


class Guard(_Value):
    """The SYN challenge state of a service. Times are in jiffies."""

    _fields_ = [
        ("above", c_uint32),
        ("up", c_uint32),
        ("since", c_uint32),
        ("until", c_uint32),
        ("began", c_uint32),
        ("rate", c_uint32),
        ("unverified", c_uint64),
        ("before", c_uint64),
        ("asked", c_uint64),
        ("proven", c_uint64),
    ]


class Limit(_Value):
    """The per-source limits of a service."""

    _fields_ = [
        ("mask", Address),
        ("rate", c_uint32),
        ("burst", c_uint32),
        ("open", c_uint32),
        ("refused_at", c_uint32),
        ("refused", c_uint64),
    ]


class SourceKey(_Value):
    """The key of the map ``sources``: a masked client address and a service."""

    _fields_ = [("client", Address), ("service", c_uint32), ("reserved", c_uint32)]


class Share(_Value):
    """A source's connection counts in one sweep."""

    _fields_ = [("sweep", c_uint32), ("open", c_uint32), ("opened", c_uint32), ("ended", c_uint32)]


class Source(_Value):
    """The rate limiter state and connection counts of a source."""

    _fields_ = [("tokens", c_uint64), ("refilled", c_uint32), ("refused", c_uint32), ("even", Share), ("odd", Share)]


class SweepProgress(_Value):
    """The progress of the sweep, which counts each source's open connections."""

    _fields_ = [("begun", c_uint32), ("done", c_uint32), ("at", c_uint32), ("reserved", c_uint32)]


class Listing(_Value):
    """An entry of the deny or allow list."""

    _fields_ = [("access", c_uint32), ("source", c_uint32), ("packets", c_uint64)]


# -- synchronisation ---------------------------------------------------------------------------------------------------


class SyncGrace(_Value):
    _fields_ = [("jiffies", c_uint32)]


class EndpointRole(enum.IntFlag):
    """``enum endpoint_role``."""

    NAT_SERVER = 1
    FULLNAT_SERVER = 2
    FULLNAT_SOURCE = 4


class EndpointKey(_Value):
    _fields_ = [("address", Address), ("port", c_uint16), ("is_rejected", c_uint8), ("reserved", c_uint8 * 5)]


# -- settings ----------------------------------------------------------------------------------------------------------


class TcpState(enum.IntEnum):
    """``enum tcp_state``, the numbers of IPVS."""

    NONE = 0
    ESTABLISHED = 1
    SYN_SENT = 2
    SYN_RECV = 3
    FIN_WAIT = 4
    TIME_WAIT = 5
    CLOSE = 6
    CLOSE_WAIT = 7
    LAST_ACK = 8
    LISTEN = 9
    SYNACK = 10
    UDP = 11


TIMEOUT_S: Final[dict[TcpState, int]] = {
    TcpState.NONE: 2,
    TcpState.ESTABLISHED: 900,
    TcpState.SYN_SENT: 120,
    TcpState.SYN_RECV: 60,
    TcpState.FIN_WAIT: 120,
    TcpState.TIME_WAIT: 120,
    TcpState.CLOSE: 10,
    TcpState.CLOSE_WAIT: 60,
    TcpState.LAST_ACK: 30,
    TcpState.LISTEN: 120,
    TcpState.SYNACK: 120,
    TcpState.UDP: 300,
}
"""Idle timeouts in seconds; these are the defaults of IPVS."""


class SettingFlag(enum.IntFlag):
    """``enum setting_flag``."""

    SLOPPY_TCP = 1
    SYNC = 2
    MARKS = 4
    KEEP_ORPHANS = 8
    EXPIRE_QUIESCENT = 16
    SECURE_TCP = 32
    SYNC_TEMPLATES_ONLY = 64
    SERVES_ITSELF = 128
    FILTERS = 256
    LATE_MARKS = 512
    SYN_CHALLENGE = 1024
    LISTINGS = 2048
    LIMITS = 4096
    SYNC_EAGER = 8192
    SYNC_GRACE = 16384
    SYNC_GRACE_REPLIES = 32768
    SYNC_FULLNAT = 1 << 16
    SYNC_TRANSFER = 1 << 17
    LOG = 1 << 20


class Settings(_Value):
    _fields_ = [
        ("version", c_uint32),
        ("flags", c_uint32),
        ("hz", c_uint32),
        ("replies_per_second", c_uint32),
        ("timeout", c_uint32 * TIMEOUTS),
        ("key", c_uint64 * 2),
        ("bucket_mask", c_uint32),
        ("path_mtus", c_uint16),
        ("filtered_mask", c_uint16),
        ("sync_threshold", c_uint16),
        ("sync_period", c_uint16),
        ("sync_refresh", c_uint32),
        ("sync_retries", c_uint8),
        ("segment_mask", c_uint8),
        ("tick_shift", c_uint8),
        ("awaits_crowding", c_uint8),
        ("local_port_first", c_uint16),
        ("local_port_count", c_uint16),
        ("virtual_filter", c_uint8 * (1 << (FILTER_BITS - 3))),
        ("server_filter", c_uint8 * (1 << (FILTER_BITS - 3))),
    ]


# -- numbers and addresses ---------------------------------------------------------------------------------------------


def jiffies_of(seconds: int, hz: int) -> int:
    """Return a timeout in jiffies, at most 2³¹-1 (24 days at 1000 Hz), the range of the signed comparison in ``past()``."""
    return min(max(0, seconds) * hz, 0x7FFFFFFF)


def signed(jiffies: int) -> int:
    """Interpret the difference of two wrapping 32-bit times as a signed number, which is negative if the first was earlier."""
    jiffies &= 0xFFFFFFFF
    return jiffies - (1 << 32) if jiffies >> 31 else jiffies


def port_to_network(port: int) -> int:
    """Swap a port's two bytes, which gives network order on a little-endian machine."""
    return port >> 8 | (port & 0xFF) << 8


port_from_network = port_to_network


MAPPED: Final = b"\0" * 10 + b"\xff\xff"
"""The prefix of an IPv4-mapped address (RFC 4291 §2.5.5.2)."""


def mapped(data: bytes) -> bytes:
    """Return an address of 4 or 16 bytes as 16 bytes, IPv4 mapped."""
    return data if len(data) == 16 else MAPPED + data


@lru_cache(maxsize=1024)  # parsing is slow, and thousands of services may share their addresses
def packed(text: str) -> bytes:
    """Return an address as 16 bytes, IPv4 mapped."""
    return mapped(ip_address(text).packed)


def address_text(data: bytes) -> str:
    """Return 16 bytes as the text of an address."""
    address = IPv6Address(data)
    return str(address.ipv4_mapped or address)


def filter_bit(data: bytes) -> int:
    """Return an address's bit index in the Bloom filters, as ``fold_address`` and ``hash_32`` compute it in C."""
    return hash32(fold(int.from_bytes(data.removeprefix(MAPPED), "big")), FILTER_BITS)
