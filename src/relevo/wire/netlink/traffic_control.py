"""Traffic control (tc) filters that attach a BPF program to an interface (linux/pkt_sched.h, linux/pkt_cls.h).

The rtnetlink(7) requests correspond to these tc(8) commands:

    tc qdisc add dev eth0 clsact                           add_clsact
    tc filter replace dev eth0 ingress bpf da …            replace_filter
    tc filter add dev eth0 egress handle … bpf da …        add_filter
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Iterable
from typing import Final, NamedTuple

from relevo.wire.netlink import (
    ACKED_REQUEST,
    ADD,
    CREATE,
    LIST,
    REPLACE,
    Message,
    attributes,
    message,
    nested,
    read_text,
    read_u32,
    text,
    u32,
    unpack,
)

NEW_QDISC: Final = 36
DELETE_QDISC: Final = 37
GET_QDISC: Final = 38
NEW_FILTER: Final = 44
DELETE_FILTER: Final = 45
GET_FILTER: Final = 46

_CLSACT: Final = 0xFFFF0000
_CLSACT_PARENT: Final = 0xFFFFFFF1
INGRESS: Final = 0xFFFFFFF2
"""Parent of the filters for incoming packets (TC_H_MIN_INGRESS of clsact)."""
EGRESS: Final = 0xFFFFFFF3
_ALL_PROTOCOLS: Final = int.from_bytes(b"\x00\x03", sys.byteorder)
"""ETH_P_ALL, in network order."""
PRIORITY: Final = 0x7265
"""Priority of our filter, by which Relevo recognises its own: "re" in ASCII. Filters with lower numbers run before it."""
IPVS_PRIORITY: Final = PRIORITY + 0x10
"""Priority of the filters of the ipvs data plane."""
_HANDLE: Final = 1
"""The handle of our filter within its priority. It is fixed, so that a new filter replaces the old one."""

_TCA_KIND, _TCA_OPTIONS = 1, 2
_TCA_BPF_CLASSID, _TCA_BPF_FD, _TCA_BPF_NAME, _TCA_BPF_FLAGS, _TCA_BPF_ID = 3, 6, 7, 8, 11
_TCA_BPF_FLAGS_GEN, _SKIP_HARDWARE = 9, 1
_DIRECT_ACTION: Final = 1
"""The program's return value is the action for the packet, not a class id."""

_HEAD = struct.Struct("=BxxxiIII")
"""``tcmsg``: family, interface, handle, parent, info (for a filter: its priority and protocol)."""


class Filter(NamedTuple):
    """A filter as the kernel lists it. ``name`` and ``program_id`` are those of an eBPF program."""

    priority: int
    handle: int
    name: str = ""
    program_id: int = 0


def add_clsact(sequence: int, index: int) -> bytes:
    """Return the request for a ``clsact`` qdisc on an interface; it fails with EEXIST if there is one."""
    return message(NEW_QDISC, ADD, sequence, _HEAD.pack(0, index, _CLSACT, _CLSACT_PARENT, 0) + text(_TCA_KIND, "clsact"))


def delete_clsact(sequence: int, index: int) -> bytes:
    body = _HEAD.pack(0, index, _CLSACT, _CLSACT_PARENT, 0) + text(_TCA_KIND, "clsact")
    return message(DELETE_QDISC, ACKED_REQUEST, sequence, body)


def list_qdiscs(sequence: int) -> bytes:
    return message(GET_QDISC, LIST, sequence, _HEAD.pack(0, 0, 0, 0, 0))


def interfaces_with(qdisc: str, replies: Iterable[Message]) -> set[int]:
    """Return the interfaces that have this type of qdisc in the replies to ``list_qdiscs``."""
    matching = (reply for reply in replies if read_text(attributes(reply.payload[_HEAD.size :]).get(_TCA_KIND)) == qdisc)
    return {unpack(_HEAD, reply.payload, "qdisc")[1] for reply in matching}


def add_filter(sequence: int, index: int, hook: int, program: int, handle: int, name: str) -> bytes:
    """Return the request that attaches the BPF program with the descriptor ``program`` at ``IPVS_PRIORITY``."""
    options = u32(_TCA_BPF_FD, program) + text(_TCA_BPF_NAME, name) + u32(_TCA_BPF_FLAGS, _DIRECT_ACTION)
    options += u32(_TCA_BPF_FLAGS_GEN, _SKIP_HARDWARE)
    body = _head(index, IPVS_PRIORITY, handle, hook) + text(_TCA_KIND, "bpf") + nested(_TCA_OPTIONS, options)
    return message(NEW_FILTER, ADD, sequence, body)


def delete_filter(sequence: int, index: int, hook: int, priority: int, handle: int = 0) -> bytes:
    """Return the request that deletes a filter or, without a handle, all filters with this priority."""
    return message(DELETE_FILTER, ACKED_REQUEST, sequence, _head(index, priority, handle, hook) + text(_TCA_KIND, "bpf"))


def replace_filter(sequence: int, index: int, priority: int, program: int, name: str, hook: int = INGRESS) -> bytes:
    """Return the request that attaches the BPF program with the descriptor ``program``, replacing a previous one."""
    options = u32(_TCA_BPF_CLASSID, 1) + u32(_TCA_BPF_FD, program)
    options += text(_TCA_BPF_NAME, name) + u32(_TCA_BPF_FLAGS, _DIRECT_ACTION)
    body = _head(index, priority, _HANDLE, hook) + text(_TCA_KIND, "bpf") + nested(_TCA_OPTIONS, options)
    return message(NEW_FILTER, ACKED_REQUEST | CREATE | REPLACE, sequence, body)


def list_filters(sequence: int, index: int, hook: int = INGRESS) -> bytes:
    """Return the request for the filters at ``INGRESS`` or ``EGRESS``."""
    return message(GET_FILTER, LIST, sequence, _HEAD.pack(0, index, 0, hook, 0))


def read_filter(reply: Message) -> Filter:
    """Decode a reply to ``list_filters``."""
    _, _, handle, _, information = unpack(_HEAD, reply.payload, "filter")
    priority = information >> 16
    values = attributes(reply.payload[_HEAD.size :])
    if read_text(values.get(_TCA_KIND)) != "bpf" or _TCA_OPTIONS not in values:
        return Filter(priority, handle)
    options = attributes(values[_TCA_OPTIONS])
    return Filter(priority, handle, read_text(options.get(_TCA_BPF_NAME)), read_u32(options.get(_TCA_BPF_ID)))


def _head(index: int, priority: int, handle: int, hook: int) -> bytes:
    return _HEAD.pack(0, index, handle, hook, priority << 16 | _ALL_PROTOCOLS)
