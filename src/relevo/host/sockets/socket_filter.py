"""Classic BPF programs for sockets (socket(7), SO_ATTACH_FILTER), so that the kernel drops unwanted packets before we read them.

    attach_filter(sock, accept_senders(["10.0.0.2"], sample=1024))

attaches this program:

    load the source address
    if it is 10.0.0.2: accept
    load a random number
    if it is at least 2³² / 1024: reject
    accept

A program has one accumulator. A jump only skips the next few instructions, so inserting an instruction means adjusting every jump
over it. A load beyond the end of the packet rejects the packet.
"""

from __future__ import annotations

import contextlib
import ctypes
import socket
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from relevo.model.vrrp import PRIORITY_OWNER
from relevo.wire import ndp, vrrp

SO_ATTACH_FILTER: Final = 26
SO_DETACH_FILTER: Final = 27

_LOAD_WORD: Final = 0x20
_LOAD_HALF: Final = 0x28
_LOAD_BYTE: Final = 0x30
_JUMP_EQUAL: Final = 0x15
_JUMP_GREATER_EQUAL: Final = 0x35
_RETURN: Final = 0x06
_NETWORK_HEADER: Final = -0x100000 & 0xFFFFFFFF
"""Add an offset to this to load from the network header, wherever the socket's data begin (SKF_NET_OFF)."""
_RANDOM: Final = -0x1000 + 56 & 0xFFFFFFFF
"""Loading this yields a random number (SKF_AD_OFF + SKF_AD_RANDOM)."""
_PACKET_TYPE: Final = -0x1000 + 4 & 0xFFFFFFFF
"""Loading this yields ``sll_pkttype`` of packet(7) (SKF_AD_OFF + SKF_AD_PKTTYPE)."""
_ETHERTYPE: Final = -0x1000 & 0xFFFFFFFF
"""Loading this yields the type of the frame (SKF_AD_OFF + SKF_AD_PROTOCOL)."""
_IPV4: Final = 0x0800
_OUTGOING: Final = 4
"""PACKET_OUTGOING: a packet socket also receives the packets that this host sends."""

# Offsets in the network header (RFC 8200 §3, RFC 4861 §4.4). For an IPv6 address it is the offset of its last four bytes.
_TTL_IN_IPV4: Final = 8
_PROTOCOL_IN_IPV4: Final = 9
_SOURCE_IN_IPV4: Final = 12
_PRIORITY_IN_ADVERT: Final = 20 + 2
_SENDER_IN_ARP: Final = 14
_PROTOCOL_IN_IPV6: Final = 6
_TYPE_IN_ICMPV6: Final = 40
_SOURCE_IN_IPV6: Final = 8 + 12
_TARGET_IN_ADVERTISEMENT: Final = 48 + 12

# Offsets in a netlink message about a route, and the types of such messages (rtnetlink(7)).
_TYPE_IN_NETLINK: Final = 4
_PROTOCOL_IN_ROUTE: Final = 16 + 5
_RTM_NEWROUTE, _RTM_DELROUTE = 24, 25

MAX_ADDRESSES: Final = 250
"""Addresses in one program. Older kernels have room for two programs of this size: the attached one and its replacement."""


class Instruction(NamedTuple):
    """``struct sock_filter`` of linux/filter.h. A jump skips ``if_true`` or ``if_false`` instructions."""

    code: int
    if_true: int
    if_false: int
    operand: int


_ACCEPT: Final = Instruction(_RETURN, 0, 0, 0xFFFFFFFF)
"""The operand is the number of bytes to keep: all."""
_REJECT: Final = Instruction(_RETURN, 0, 0, 0)


def accept_senders(senders: Sequence[str], sample: int, *, ipv6: bool = False) -> list[Instruction]:
    """Return a filter that passes all packets from ``senders``, and one in ``sample`` of the other packets."""
    return [
        *_accept_addresses(senders, _SOURCE_IN_IPV6 if ipv6 else _SOURCE_IN_IPV4),
        Instruction(_LOAD_WORD, 0, 0, _RANDOM),
        Instruction(_JUMP_GREATER_EQUAL, 0, 1, (1 << 32) // sample),
        _REJECT,
        _ACCEPT,
    ]


def accept_claims(addresses: Sequence[str]) -> list[Instruction]:
    """Return a filter that passes incoming ARP packets whose sender address is one of ``addresses``."""
    return [
        Instruction(_LOAD_WORD, 0, 0, _PACKET_TYPE),
        Instruction(_JUMP_EQUAL, 0, 1, _OUTGOING),
        _REJECT,
        *_accept_only(addresses, _SENDER_IN_ARP),
    ]


def accept_advertisements(addresses: Sequence[str]) -> list[Instruction]:
    """Return a filter that passes incoming neighbour advertisements whose target is one of ``addresses``."""
    return [
        Instruction(_LOAD_WORD, 0, 0, _ETHERTYPE),
        Instruction(_JUMP_EQUAL, 0, 6, ndp.ETHERTYPE),  # not IPv6: to the reject
        Instruction(_LOAD_BYTE, 0, 0, _PROTOCOL_IN_IPV6),  # by the fast plain load: this sees every packet
        Instruction(_JUMP_EQUAL, 0, 4, ndp.ICMPV6),  # another protocol: to the reject
        Instruction(_LOAD_WORD, 0, 0, _PACKET_TYPE),
        Instruction(_JUMP_EQUAL, 2, 0, _OUTGOING),  # this host's own: to the reject
        Instruction(_LOAD_BYTE, 0, 0, _TYPE_IN_ICMPV6),
        Instruction(_JUMP_EQUAL, 1, 0, ndp.NEIGHBOUR_ADVERTISEMENT),  # over the reject
        _REJECT,
        *_accept_only(addresses, _TARGET_IN_ADVERTISEMENT),
    ]


def accept_owners(addresses: Sequence[str]) -> list[Instruction]:
    """Return a filter that passes IPv4 adverts with the priority of an owner whose source is one of ``addresses``.

    They must come from the link, also by unicast: a packet socket has them before the host's firewall could keep others out.
    """
    return [
        Instruction(_LOAD_BYTE, 0, 0, _PROTOCOL_IN_IPV4),  # first, and by the fast plain load: this sees every packet
        Instruction(_JUMP_EQUAL, 0, 8, vrrp.PROTOCOL),  # another protocol: to the reject
        Instruction(_LOAD_WORD, 0, 0, _ETHERTYPE),
        Instruction(_JUMP_EQUAL, 0, 6, _IPV4),  # that byte was no protocol: to the reject
        Instruction(_LOAD_WORD, 0, 0, _PACKET_TYPE),
        Instruction(_JUMP_EQUAL, 4, 0, _OUTGOING),  # this host's own: to the reject
        Instruction(_LOAD_BYTE, 0, 0, _TTL_IN_IPV4),
        Instruction(_JUMP_EQUAL, 0, 2, vrrp.TTL),  # it has passed a router: to the reject
        Instruction(_LOAD_BYTE, 0, 0, _PRIORITY_IN_ADVERT),
        Instruction(_JUMP_EQUAL, 1, 0, PRIORITY_OWNER),  # over the reject
        _REJECT,
        *_accept_only(addresses, _SOURCE_IN_IPV4),
    ]


def _accept_only(addresses: Sequence[str], offset: int) -> list[Instruction]:
    """Return the end of a filter that passes only ``addresses``; if they are too many for a program, it passes everything."""
    return [_ACCEPT] if len(addresses) > MAX_ADDRESSES else [*_accept_addresses(addresses, offset), _REJECT]


def _accept_addresses(addresses: Sequence[str], offset: int) -> list[Instruction]:
    """Return instructions that accept a packet with one of ``addresses`` at this offset, and otherwise fall through.

    They compare only the last four bytes of an IPv6 address, so the reader must check the whole address. Comparing all sixteen
    would make the program too large: older kernels allow 20 kB for the options of a socket (net.core.optmem_max).
    """
    program = [Instruction(_LOAD_WORD, 0, 0, _NETWORK_HEADER + offset)]
    for address in addresses:
        packed = socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
        program += [Instruction(_JUMP_EQUAL, 0, 1, int.from_bytes(packed[-4:])), _ACCEPT]
    return program


def accept_routes_of(protocol: int) -> list[Instruction]:
    """Return a filter for a netlink socket that drops the messages about routes of other protocols, and passes all others."""
    return [
        # BPF loads in network byte order, but netlink headers are in host order: hence htons.
        Instruction(_LOAD_HALF, 0, 0, _TYPE_IN_NETLINK),
        Instruction(_JUMP_EQUAL, 1, 0, socket.htons(_RTM_NEWROUTE)),
        Instruction(_JUMP_EQUAL, 0, 3, socket.htons(_RTM_DELROUTE)),  # not about a route: to the accept
        Instruction(_LOAD_BYTE, 0, 0, _PROTOCOL_IN_ROUTE),
        Instruction(_JUMP_EQUAL, 1, 0, protocol),
        _REJECT,
        _ACCEPT,
    ]


def reject_all() -> list[Instruction]:
    """Return a filter that passes nothing."""
    return [_REJECT]


def attach_filter(sock: socket.socket, program: Sequence[Instruction]) -> None:
    """Attach ``program`` to a socket, replacing any earlier filter; ``OSError`` if the kernel refuses it."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *instruction) for instruction in program))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("@HP", len(program), ctypes.addressof(code)))


def limit_senders(sock: socket.socket, senders: Sequence[str] | None, sample: int) -> None:
    """Attach ``accept_senders`` for those of the socket's IP version, or with ``None`` detach it; ``OSError`` on failure."""
    if senders is None:
        with contextlib.suppress(FileNotFoundError):  # there was no filter
            sock.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
        return
    ipv6 = sock.family is socket.AF_INET6
    attach_filter(sock, accept_senders([sender for sender in senders if (":" in sender) is ipv6], sample, ipv6=ipv6))
