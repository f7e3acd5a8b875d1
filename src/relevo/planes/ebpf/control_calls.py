"""Requests to the control programs (``bpf/control.bpf.c``), which run the operations that need the connection table's locks.

The kernel runs a program on a packet, so each request is a packet, and the program writes its result into it. A request starts
with space for an Ethernet header, because the kernel rejects shorter packets. Two padding bytes then align the fields.
"""

from __future__ import annotations

import enum
from ctypes import LittleEndianStructure, c_uint8, c_uint16, c_uint32, c_uint64
from typing import Final

from relevo.planes.ebpf.layout import Address, Connection

ETHERNET: Final = 14
INSERT_MAX: Final = 32
"""Maximum connections per request. A request must fit in one page."""


class SweepRequest(LittleEndianStructure):
    """Packet of ``relevo_sweep``."""

    _fields_ = [("ethernet", c_uint8 * ETHERNET), ("reserved", c_uint8 * 2), ("next", c_uint32), ("deleted", c_uint32)]


class ClockRequest(LittleEndianStructure):
    """Packet of ``relevo_clock``."""

    _fields_ = [("ethernet", c_uint8 * ETHERNET), ("reserved", c_uint8 * 2), ("jiffies", c_uint64)]


class DeleteRequest(LittleEndianStructure):
    """Packet of ``relevo_delete``."""

    _fields_ = [("ethernet", c_uint8 * ETHERNET), ("client_port", c_uint16), ("place", c_uint32), ("done", c_uint32)]


class AdjustRequest(LittleEndianStructure):
    """Packet of ``relevo_adjust``. The differences are unsigned, and wrap around like the counters."""

    _fields_ = [
        ("ethernet", c_uint8 * ETHERNET),
        ("reserved", c_uint8 * 2),
        ("server", c_uint32),
        ("active", c_uint32),
        ("inactive", c_uint32),
        ("templates", c_uint32),
    ]


class Outcome(enum.IntEnum):
    """``enum outcome``: the result of inserting a connection."""

    NO_ROOM = 0
    INSERTED = 1
    UPDATED = 2
    IGNORED = 3


class Keep(enum.IntEnum):
    """``enum keep``: which entries of this node's own clients a received connection must not change."""

    NEWER = 0
    OPEN = 1
    ALL = 2


class InsertItem(LittleEndianStructure):
    _fields_ = [("connection", Connection), ("place", c_uint32), ("outcome", c_uint32)]


class InsertRequest(LittleEndianStructure):
    """Packet of ``relevo_insert``."""

    _fields_ = [
        ("ethernet", c_uint8 * ETHERNET),
        ("reserved", c_uint8 * 2),
        ("count", c_uint32),
        ("reserved_2", c_uint32),
        ("item", InsertItem * INSERT_MAX),
    ]


class SyncExport(enum.IntFlag):
    """``enum sync_export_flag``: which entries of the table are exported."""

    HALF_OPEN = 1
    UNSYNCED = 2
    SKIP_OPEN = 4
    SKIP_ENDED = 8


class SyncExportRequest(LittleEndianStructure):
    """Packet of ``relevo_sync_export``."""

    _fields_ = [
        ("ethernet", c_uint8 * ETHERNET),
        ("reserved", c_uint8 * 2),
        ("next", c_uint32),
        ("exported", c_uint32),
        ("limit", c_uint32),
        ("which", c_uint32),
    ]


class Traced(enum.IntEnum):
    """``enum traced``: the mechanism that selects a connection's server."""

    CONNECTION = 0
    TEMPLATE = 1
    SCHEDULER = 2
    NO_SERVICE = 3
    NO_SERVER = 4
    ELSEWHERE = 5


class TraceRequest(LittleEndianStructure):
    """Packet of ``relevo_trace``; the fields after ``mark`` are the result."""

    _fields_ = [
        ("ethernet", c_uint8 * ETHERNET),
        ("protocol", c_uint8),
        ("family", c_uint8),
        ("client", Address),
        ("virtual", Address),
        ("client_port", c_uint16),
        ("virtual_port", c_uint16),
        ("mark", c_uint32),
        ("traced", c_uint32),
        ("service", c_uint32),
        ("server", c_uint32),
        ("left", c_uint32),
    ]
