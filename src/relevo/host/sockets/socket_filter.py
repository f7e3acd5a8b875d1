"""Classic BPF programs for sockets (socket(7), SO_ATTACH_FILTER), so that the kernel drops unwanted packets before we read them.

    attach_filter(sock, accept_senders(["10.0.0.2"], sample=1024))

attaches this program:

    load the source address
    if it is 10.0.0.2: accept
    load a random number
    if it is at least 2³² / 1024: reject
    accept

A program has one accumulator. The ``accept_…`` functions chain small tests, each of which ends the program or falls through to
the next test, so no jump leaves its test. A load beyond the end of the packet rejects the packet.
"""

from __future__ import annotations

import contextlib
import ctypes
import socket
import struct
from collections.abc import Collection, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from relevo.model import Endpoint
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.wire import ndp, tcp, vrrp

SO_ATTACH_FILTER: Final = 26
SO_DETACH_FILTER: Final = 27

_LOAD_WORD: Final = 0x20
_LOAD_HALF: Final = 0x28
_LOAD_BYTE: Final = 0x30
_INDEXED: Final = 0x20
"""Add this to a load, so that its offset is relative to the index register."""
_LOAD_INDEX: Final = 0x01
_LOAD_MEMORY: Final = 0x60
_STORE: Final = 0x02
_JUMP: Final = 0x05
_JUMP_ANY_BIT: Final = 0x45
_JUMP_EQUAL: Final = 0x15
_JUMP_GREATER_EQUAL: Final = 0x35
_LOAD_CONSTANT: Final = 0x00
_LOAD_INDEX_FROM_MEMORY: Final = 0x61
_COPY_TO_INDEX: Final = 0x07
_AND: Final = 0x54
_SHIFT_RIGHT: Final = 0x74
_SHIFT_RIGHT_BY_INDEX: Final = 0x7C
_XOR_INDEX: Final = 0xAC
_RETURN: Final = 0x06
_NETWORK_HEADER: Final = -0x100000 & 0xFFFFFFFF
"""Add an offset to this to load from the network header, wherever the socket's data begin (SKF_NET_OFF)."""
_LINK_HEADER: Final = -0x200000 & 0xFFFFFFFF
"""Add an offset to this to load from the Ethernet header (SKF_LL_OFF)."""
_SOURCE_IN_ETHERNET: Final = 6
_ANCILLARY: Final = -0x1000 & 0xFFFFFFFF  # SKF_AD_OFF
_RANDOM: Final = _ANCILLARY + 56
"""Loading this yields a random number (SKF_AD_RANDOM)."""
_PACKET_TYPE: Final = _ANCILLARY + 4
"""Loading this yields ``sll_pkttype`` of packet(7) (SKF_AD_PKTTYPE)."""
_ETHERTYPE: Final = _ANCILLARY + 0
"""Loading this yields the type of the frame (SKF_AD_PROTOCOL)."""
_IPV4: Final = 0x0800
_ADVERT_PROTOCOLS: Final = (socket.IPPROTO_AH, vrrp.PROTOCOL)
_OUTGOING: Final = 4
"""PACKET_OUTGOING: a packet socket also receives the packets that this host sends."""

# Offsets in the network header (RFC 8200 §3, RFC 4861 §4.4). For an IPv6 address it is the offset of its last four bytes.
_TTL_IN_IPV4: Final = 8
_PROTOCOL_IN_IPV4: Final = 9
_SOURCE_IN_IPV4: Final = 12
_DESTINATION_IN_IPV4: Final = 16
_PRIORITY_IN_ADVERT: Final = 20 + 2
_OPERATION_IN_ARP, _ARP_REPLY = 6, 2
_SENDER_IN_ARP: Final = 14
_PROTOCOL_IN_IPV6: Final = 6
_TYPE_IN_ICMPV6: Final = 40
_SOURCE_IN_IPV6: Final = 8 + 12
_DESTINATION_IN_IPV6: Final = 24  # its first byte
_TARGET_IN_ADVERTISEMENT: Final = 48 + 12

_SOURCE_PORT, _DESTINATION_PORT, _SEQUENCE, _ACKNOWLEDGED, _TCP_FLAGS = 0, 2, 4, 8, 13  # in the TCP header
_LENGTH_IN_UDP, _UDP_HEADER_BYTES = 4, 8
_PORT_PAIR_BITS: Final = 2048

# Offsets in a netlink message about a route, and the types of such messages (rtnetlink(7)).
_TYPE_IN_NETLINK: Final = 4
_PROTOCOL_IN_ROUTE: Final = 16 + 5
_FLAGS_IN_NETLINK, _NLM_F_REPLACE = 6, 0x100
_RTPROT_STATIC: Final = 4  # higher numbers belong to daemons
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


def accept_adverts_from_mac(
    address: bytes, group: str, protocol: int, senders: Sequence[str] | None, sample: int
) -> list[Instruction]:
    """Return a filter for a packet socket that passes an IP protocol from a MAC address to a multicast group.

    With ``senders``, ``accept_senders`` applies too. The frames of a foreign VLAN do not have the packet type "multicast".
    """
    ipv6 = ":" in group
    destination = _DESTINATION_IN_IPV6 if ipv6 else _DESTINATION_IN_IPV4
    words = struct.iter_unpack("!I", ip_address(group).packed)
    return [
        *_require(_LOAD_WORD, _PACKET_TYPE, socket.PACKET_MULTICAST),  # first: this sees every packet for a VIP
        *_require(_LOAD_BYTE, _PROTOCOL_IN_IPV6 if ipv6 else _PROTOCOL_IN_IPV4, protocol),
        *(step for number, (word,) in enumerate(words) for step in _require(_LOAD_WORD, destination + 4 * number, word)),
        *_require(_LOAD_WORD, _LINK_HEADER + _SOURCE_IN_ETHERNET, int.from_bytes(address[:4])),
        *_require(_LOAD_HALF, _LINK_HEADER + _SOURCE_IN_ETHERNET + 4, int.from_bytes(address[4:])),
        *([_ACCEPT] if senders is None else accept_senders(_of_ip_version(senders, ipv6=ipv6), sample, ipv6=ipv6)),
    ]


def accept_claims(addresses: Sequence[str], probed: Sequence[str] = ()) -> list[Instruction]:
    """Return a filter that passes incoming ARP packets from ``addresses``, and replies from ``probed``."""
    incoming = _reject_if(_LOAD_WORD, _PACKET_TYPE, _OUTGOING)
    if len(addresses) + len(probed) > MAX_ADDRESSES:
        return [*incoming, _ACCEPT]
    return [
        *incoming,
        *_accept_addresses(addresses, _SENDER_IN_ARP),
        *_require(_LOAD_HALF, _NETWORK_HEADER + _OPERATION_IN_ARP, _ARP_REPLY),
        *_accept_only(probed, _SENDER_IN_ARP),
    ]


def accept_advertisements(addresses: Sequence[str]) -> list[Instruction]:
    """Return a filter that passes incoming neighbour advertisements whose target is one of ``addresses``."""
    return [
        *_require(_LOAD_WORD, _ETHERTYPE, ndp.ETHERTYPE),
        *_require(_LOAD_BYTE, _PROTOCOL_IN_IPV6, ndp.ICMPV6),
        *_reject_if(_LOAD_WORD, _PACKET_TYPE, _OUTGOING),
        *_require(_LOAD_BYTE, _TYPE_IN_ICMPV6, ndp.NEIGHBOUR_ADVERTISEMENT),
        *_accept_only(addresses, _TARGET_IN_ADVERTISEMENT),
    ]


def accept_adverts(*, ipv6: bool) -> list[Instruction]:
    """Return a filter for a packet socket of that IP version that passes VRRP and AH."""
    return [*_require_any(_LOAD_BYTE, (_PROTOCOL_IN_IPV6 if ipv6 else _PROTOCOL_IN_IPV4,), _ADVERT_PROTOCOLS), _ACCEPT]


def accept_owners(addresses: Sequence[str], shared: Sequence[str]) -> list[Instruction]:
    """Return a filter that passes IPv4 adverts with the priority of an owner whose source is one of ``addresses``.

    From the addresses in ``shared`` it passes adverts of any priority, also with AH. All must originate on the link (TTL 255),
    even if unicast: a packet socket receives them before the host's firewall.
    """
    too_many = len(addresses) + len(shared) > MAX_ADDRESSES
    return [
        # First, and by the fast plain load: this sees every packet.
        *_require_any(_LOAD_BYTE, (_PROTOCOL_IN_IPV4,), _ADVERT_PROTOCOLS),
        *_require(_LOAD_WORD, _ETHERTYPE, _IPV4),
        *_reject_if(_LOAD_WORD, _PACKET_TYPE, _OUTGOING),
        *_require(_LOAD_BYTE, _TTL_IN_IPV4, vrrp.TTL),
        *([_ACCEPT] if shared and too_many else _accept_addresses(shared, _SOURCE_IN_IPV4)),
        *_require(_LOAD_BYTE, _PROTOCOL_IN_IPV4, vrrp.PROTOCOL),
        *_require(_LOAD_BYTE, _PRIORITY_IN_ADVERT, PRIORITY_OWNER),
        *_accept_only(addresses, _SOURCE_IN_IPV4),
    ]


def accept_routes_of(protocol: int) -> list[Instruction]:
    """Return a filter for a netlink socket that drops the messages about routes of other protocols, and passes all others.

    ``ip route replace`` removes a route without a message about it, so replacements pass too, except those of routing daemons.
    """
    return [
        # BPF loads in network byte order, but netlink headers are in host order: hence htons.
        Instruction(_LOAD_HALF, 0, 0, _TYPE_IN_NETLINK),
        Instruction(_JUMP_EQUAL, 2, 0, socket.htons(_RTM_NEWROUTE)),
        Instruction(_JUMP_EQUAL, 1, 0, socket.htons(_RTM_DELROUTE)),
        _ACCEPT,  # not about a route
        Instruction(_LOAD_BYTE, 0, 0, _PROTOCOL_IN_ROUTE),
        Instruction(_JUMP_EQUAL, 0, 1, protocol),
        _ACCEPT,
        Instruction(_JUMP_GREATER_EQUAL, 0, 1, _RTPROT_STATIC + 1),
        _REJECT,
        *_require(_LOAD_HALF, _FLAGS_IN_NETLINK, socket.htons(_NLM_F_REPLACE)),
        _ACCEPT,
    ]


def accept_handshakes(addresses: Collection[str], ports: Collection[int]) -> list[Instruction]:
    """Return a filter that passes the SYNs and SYN-ACKs that have one of ``addresses`` and one of ``ports``, at either end."""
    suffixes = [int.from_bytes(ip_address(address).packed[-4:]) for address in addresses]
    return [
        *_require_tcp(),
        Instruction(_LOAD_BYTE + _INDEXED, 0, 0, _TCP_FLAGS),
        Instruction(_JUMP_ANY_BIT, 1, 0, tcp.SYN),
        _REJECT,
        *_require_any(_LOAD_MEMORY, (0, 1), suffixes),
        *_require_any(_LOAD_HALF + _INDEXED, (_SOURCE_PORT, _DESTINATION_PORT), ports),
        _ACCEPT,
    ]


def accept_established(services: Collection[Endpoint]) -> list[Instruction]:
    """Return a filter that passes the segments without SYN or RST to an address and to a port of these services."""
    if not services:
        return [_REJECT]
    suffixes = {int.from_bytes(ip_address(service.address).packed[-4:]) for service in services}
    return [
        *_require_tcp(),
        Instruction(_LOAD_BYTE + _INDEXED, 0, 0, _TCP_FLAGS),
        Instruction(_JUMP_ANY_BIT, 0, 1, tcp.SYN | tcp.RST),
        _REJECT,
        *_require_any(_LOAD_MEMORY, (1,), suffixes),
        *_require_any(_LOAD_HALF + _INDEXED, (_DESTINATION_PORT,), {service.port for service in services}),
        _ACCEPT,
    ]


def accept_sequence_prefix(prefix: int) -> list[Instruction]:
    """Return a filter that passes the TCP segments whose sequence or acknowledgement number begins with these 16 bits."""
    return [*_require_tcp(), *_require_any(_LOAD_HALF + _INDEXED, (_SEQUENCE, _ACKNOWLEDGED), [prefix]), _ACCEPT]


def port_pair_bit(first: int, second: int) -> int:
    """Return the bit of a connection with these ports in the bitmap of ``accept_port_pairs``. Other connections share it."""
    return 1 << (first ^ second) % _PORT_PAIR_BITS


def accept_port_pairs(bitmap: int, *, all_resets: bool = False) -> list[Instruction]:
    """Return a filter that passes the TCP segments whose ``port_pair_bit`` is set. Its size is limited for any number of them."""
    program = _require_tcp()
    if all_resets:
        program += [Instruction(_LOAD_BYTE + _INDEXED, 0, 0, _TCP_FLAGS), Instruction(_JUMP_ANY_BIT, 0, 1, tcp.RST), _ACCEPT]
    program += [
        Instruction(_LOAD_HALF + _INDEXED, 0, 0, _SOURCE_PORT),
        Instruction(_STORE, 0, 0, 2),
        Instruction(_LOAD_HALF + _INDEXED, 0, 0, _DESTINATION_PORT),
        Instruction(_LOAD_INDEX_FROM_MEMORY, 0, 0, 2),
        Instruction(_XOR_INDEX, 0, 0, 0),
        Instruction(_AND, 0, 0, _PORT_PAIR_BITS - 1),
        Instruction(_STORE, 0, 0, 2),
        Instruction(_AND, 0, 0, 31),
        Instruction(_COPY_TO_INDEX, 0, 0, 0),  # the position in a 32-bit word
        Instruction(_LOAD_MEMORY, 0, 0, 2),
        Instruction(_SHIFT_RIGHT, 0, 0, 5),  # the number of that word
    ]
    for number in range(_PORT_PAIR_BITS // 32):
        if word := bitmap >> 32 * number & 0xFFFFFFFF:
            test = [
                Instruction(_LOAD_CONSTANT, 0, 0, word),
                Instruction(_SHIFT_RIGHT_BY_INDEX, 0, 0, 0),
                Instruction(_JUMP_ANY_BIT, 0, 1, 1),
                _ACCEPT,
                _REJECT,
            ]
            program += [Instruction(_JUMP_EQUAL, 0, len(test), number), *test]
    return [*program, _REJECT]


def _require_tcp() -> list[Instruction]:
    """Return a test that rejects all but TCP. It points the index register to the TCP header, assuming that IP has no options.

    It stores the last four bytes of the source and destination address in the memory words 0 and 1.
    """

    def prepare(protocol: int, source: int, header: int) -> list[Instruction]:
        return [
            *_require(_LOAD_BYTE, protocol, socket.IPPROTO_TCP),
            Instruction(_LOAD_WORD, 0, 0, source),
            Instruction(_STORE, 0, 0, 0),
            Instruction(_LOAD_WORD, 0, 0, header - 4),
            Instruction(_STORE, 0, 0, 1),
            Instruction(_LOAD_INDEX, 0, 0, header),
        ]

    ipv4 = prepare(_PROTOCOL_IN_IPV4, _SOURCE_IN_IPV4, 20)
    ipv6 = [*_require(_LOAD_WORD, _ETHERTYPE, ndp.ETHERTYPE), *prepare(_PROTOCOL_IN_IPV6, _SOURCE_IN_IPV6, 40)]
    is_ipv4 = [Instruction(_LOAD_WORD, 0, 0, _ETHERTYPE), Instruction(_JUMP_EQUAL, 0, len(ipv4) + 1, _IPV4)]
    return [*is_ipv4, *ipv4, Instruction(_JUMP, 0, 0, len(ipv6)), *ipv6]


def _require_any(load: int, offsets: Sequence[int], values: Collection[int]) -> list[Instruction]:
    """Return a test that rejects a packet unless one of the fields has one of the values, of which there may be about 100."""
    test = [_REJECT]
    for offset in offsets:  # built from its end, to which a match jumps
        for value in values:
            test.insert(0, Instruction(_JUMP_EQUAL, len(test), 0, value))
        test.insert(0, Instruction(load, 0, 0, offset))
    return test


def accept_udp_size(size: int) -> list[Instruction]:
    """Return a filter for a UDP socket that passes the datagrams with a payload of this size."""
    return [*_require(_LOAD_HALF, _LENGTH_IN_UDP, _UDP_HEADER_BYTES + size), _ACCEPT]


def reject_all() -> list[Instruction]:
    return [_REJECT]


def _require(load: int, offset: int, value: int) -> list[Instruction]:
    """Return a test that rejects a packet unless the field at ``offset`` has ``value``."""
    return [Instruction(load, 0, 0, offset), Instruction(_JUMP_EQUAL, 1, 0, value), _REJECT]


def _reject_if(load: int, offset: int, value: int) -> list[Instruction]:
    """Return a test that rejects a packet if the field at ``offset`` has ``value``."""
    return [Instruction(load, 0, 0, offset), Instruction(_JUMP_EQUAL, 0, 1, value), _REJECT]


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


def attach_filter(sock: socket.socket, program: Sequence[Instruction]) -> None:
    """Attach ``program`` to a socket, replacing any earlier filter; ``OSError`` if the kernel rejects it."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *instruction) for instruction in program))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("@HP", len(program), ctypes.addressof(code)))


def open_packet_socket(ethertype: int) -> socket.socket:
    """Return a packet socket for all interfaces that receives nothing until ``attach_filter`` is called."""
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ethertype))
    attach_filter(sock, reject_all())
    with contextlib.suppress(BlockingIOError):
        while True:  # the kernel has queued every packet that arrived before the filter
            sock.recv(1, socket.MSG_DONTWAIT)
    return sock


def limit_senders(sock: socket.socket, senders: Sequence[str] | None, sample: int) -> None:
    """Attach ``accept_senders`` for those of the socket's IP version, or with ``None`` detach it; ``OSError`` on failure."""
    if senders is None:
        with contextlib.suppress(FileNotFoundError):  # there was no filter
            sock.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
        return
    ipv6 = sock.family is socket.AF_INET6
    attach_filter(sock, accept_senders(_of_ip_version(senders, ipv6=ipv6), sample, ipv6=ipv6))


def _of_ip_version(addresses: Sequence[str], *, ipv6: bool) -> list[str]:
    return [address for address in addresses if (":" in address) is ipv6]
