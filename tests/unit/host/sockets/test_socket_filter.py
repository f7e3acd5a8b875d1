"""Socket filters, run in a small classic BPF interpreter, and their size on older kernels."""

from __future__ import annotations

import socket
import sys
from collections.abc import Sequence
from ipaddress import IPv6Address

import pytest

from relevo.host.sockets.socket_filter import (
    MAX_ADDRESSES,
    Instruction,
    accept_advertisements,
    accept_claims,
    accept_routes_of,
    accept_senders,
)
from relevo.wire.arp import gratuitous_arp
from relevo.wire.ndp import neighbour_advertisement

NETWORK, AUXILIARY = 0xFFF00000, 0xFFFFF000
ETHERTYPE, PACKET_TYPE, RANDOM = 0, 4, 56
MAC_ADDRESS = b"\2\0\0\0\0\1"
OPTMEM_MAX = 20_480
"""net.core.optmem_max in bytes, as it is on older kernels."""


def passes(
    program: Sequence[Instruction], data: bytes, *, outgoing: bool = False, random: int = 0, ethertype: int = 0x86DD
) -> bool:
    """Run a program on a packet that begins with the network header."""
    auxiliary = {ETHERTYPE: ethertype, PACKET_TYPE: 4 * outgoing, RANDOM: random}
    accumulator = at = 0
    while True:
        code, if_true, if_false, operand = program[at]
        at += 1
        match code:
            case 0x20 | 0x28 | 0x30 if operand >= AUXILIARY:
                accumulator = auxiliary[operand - AUXILIARY]
            case 0x20 | 0x28 | 0x30:
                offset = operand - NETWORK if operand >= NETWORK else operand
                accumulator = int.from_bytes(data[offset : offset + {0x20: 4, 0x28: 2, 0x30: 1}[code]])
            case 0x15:
                at += if_true if accumulator == operand else if_false
            case 0x35:
                at += if_true if accumulator >= operand else if_false
            case 0x06:
                return operand > 0


@pytest.mark.parametrize("ipv6", [False, True])
def test_known_senders_pass_and_others_are_sampled(ipv6: bool) -> None:
    known, unknown = ("fe80::2", "fe80::3") if ipv6 else ("10.0.0.2", "10.0.0.3")

    def packet(source: str) -> bytes:
        return bytes(8) + IPv6Address(source).packed if ipv6 else bytes(12) + socket.inet_aton(source)

    program = accept_senders(["fe80::9" if ipv6 else "10.0.0.9", known], 1024, ipv6=ipv6)
    assert passes(program, packet(known), random=1 << 31)
    assert not passes(program, packet(unknown), random=1 << 31)
    assert passes(program, packet(unknown), random=(1 << 22) - 1)


def test_incoming_arp_for_own_addresses_passes() -> None:
    ours, another = (gratuitous_arp(MAC_ADDRESS, address)[14:] for address in ("10.0.0.2", "10.0.0.3"))
    program = accept_claims(["10.0.0.1", "10.0.0.2"])
    assert passes(program, ours)
    assert not passes(program, ours, outgoing=True)
    assert not passes(program, another)


def test_only_replies_of_probed_hosts_pass() -> None:
    request, other_request = (gratuitous_arp(MAC_ADDRESS, address)[14:] for address in ("10.0.0.254", "10.0.0.3"))
    reply, other_reply = (message[:7] + b"\2" + message[8:] for message in (request, other_request))
    program = accept_claims(["10.0.0.1"], probed=["10.0.0.254"])
    assert [passes(program, message) for message in (reply, request, other_reply)] == [True, False, False]


def test_incoming_neighbour_advertisements_for_own_addresses_pass() -> None:
    ours, another = (neighbour_advertisement(MAC_ADDRESS, address)[14:] for address in ("fd00::2", "fd00::3"))
    program = accept_advertisements(["fd00::1", "fd00::2"])
    assert passes(program, ours)
    assert not passes(program, ours, outgoing=True)
    assert not passes(program, another)
    assert not passes(program, ours, ethertype=0x0800)
    assert not passes(program, ours[:6] + b"\x11" + ours[7:]), "UDP"
    assert not passes(program, ours[:40] + b"\x87" + ours[41:]), "neighbour solicitation"


def test_route_filter_passes_only_the_given_protocol() -> None:
    def message(kind: int, protocol: int) -> bytes:
        return bytes(4) + kind.to_bytes(2, sys.byteorder) + bytes(15) + bytes((protocol,))

    new_route, deleted_route, new_rule = 24, 25, 32
    program = accept_routes_of(18)
    assert all(passes(program, message(kind, 18)) for kind in (new_route, deleted_route, new_rule))
    assert [passes(program, message(kind, 3)) for kind in (new_route, deleted_route, new_rule)] == [False, False, True]


def test_two_filters_fit_into_optmem_max_of_older_kernels() -> None:
    """Otherwise a host with 65 IPv6 VIPs has no filter, and its VRRP process reads every packet."""
    addresses = [f"fd00::{number:x}" for number in range(MAX_ADDRESSES)]
    for program in (accept_advertisements(addresses), accept_senders(addresses, 1024, ipv6=True)):
        least = 8 * len(program)  # the kernel translates an instruction into one or more of eight bytes
        assert 2 * least < OPTMEM_MAX
