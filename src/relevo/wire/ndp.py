"""Neighbour advertisements (RFC 4861 §4.4, §7.2.6; RFC 9568 §8.2.2): the IPv6 counterpart of gratuitous ARP.

The message, behind the IPv6 header with a hop limit of 255:

      0          1          2          3
    |   136    |    0     |      checksum       |
    | R S O               0                     |   flags: router, solicited, override
    |  the address that is advertised: 16 bytes |
    |    2     |    1     |  hardware address   |   an option: its type, its length in units of 8 bytes
"""

from __future__ import annotations

import struct
from ipaddress import IPv6Address
from typing import Final

from relevo.wire.arp import Claim
from relevo.wire.checksum import internet_checksum

ETHERTYPE: Final = 0x86DD
ALL_NODES: Final = IPv6Address("ff02::1").packed
_SOLICITED_NODE: Final = IPv6Address("ff02::1:ff00:0").packed[:13]
_LINK_LOCAL: Final = IPv6Address("fe80::").packed[:8]
"""Prefixes; an interface's identifier is made of its hardware address (RFC 4291 §2.7.1, appendix A)."""
ICMPV6: Final = 58
"""The number of ICMPv6 as a protocol of IP."""
NEIGHBOUR_ADVERTISEMENT: Final = 136
_NEIGHBOUR_SOLICITATION: Final = 135
_ROUTER: Final = 0x8000_0000
"""Router flag. A router whose advertisement lacks it is no default router any more (RFC 4861 §7.2.5)."""
_SOLICITED: Final = 0x4000_0000
_OVERRIDE: Final = 0x2000_0000
"""Override flag: replace the cached entry."""
_HARDWARE_ADDRESS: Final = bytes((2, 1))
"""Type and length of the option "target link-layer address"."""
_SOURCE_HARDWARE_ADDRESS: Final = bytes((1, 1))
_ICMP: Final = struct.Struct("!BBHI16s")
_IPV6_HEADER: Final = 40


def neighbour_advertisement(hardware_address: bytes, address: str, *, router: bool = False) -> bytes:
    """Build the Ethernet frame that advertises ``address`` at ``hardware_address`` (6 bytes) to all nodes of a link.

    ``router`` says whether the sender forwards packets of the link.
    """
    source = IPv6Address(address).packed
    flags = _OVERRIDE | (_ROUTER if router else 0)
    message = _ICMP.pack(NEIGHBOUR_ADVERTISEMENT, 0, 0, flags, source) + _HARDWARE_ADDRESS + hardware_address
    return _frame(hardware_address, source, ALL_NODES, message)


def probe(hardware_address: bytes, address: str) -> bytes:
    """Build the frame that asks who has ``address`` (RFC 4861 §4.3), from the link-local address of ``hardware_address``.

    Not from ``::``, as duplicate address detection does: the answer to that goes to all nodes, who would believe it (§7.2.4).
    """
    target = IPv6Address(address).packed
    source = _LINK_LOCAL + bytes((hardware_address[0] ^ 2,)) + hardware_address[1:3] + b"\xff\xfe" + hardware_address[3:]
    message = _ICMP.pack(_NEIGHBOUR_SOLICITATION, 0, 0, 0, target) + _SOURCE_HARDWARE_ADDRESS + hardware_address
    return _frame(hardware_address, source, _SOLICITED_NODE + target[-3:], message)


def _frame(hardware_address: bytes, source: bytes, group: bytes, message: bytes) -> bytes:
    """Return an ICMPv6 message to a multicast group, with its checksum and the headers of IPv6 and Ethernet."""
    covered = source + group + struct.pack("!II", len(message), ICMPV6)  # RFC 8200 §8.1
    message = message[:2] + struct.pack("!H", internet_checksum(covered + message)) + message[4:]
    header = struct.pack("!IHBB", 6 << 28, len(message), ICMPV6, 255) + source + group  # another hop limit is dropped (§7.1.2)
    return b"\x33\x33" + group[-4:] + hardware_address + struct.pack("!H", ETHERTYPE) + header + message  # RFC 2464 §7


def read_claim(packet: bytes) -> Claim | None:
    """Return whose an address is according to a neighbour advertisement; ``None`` if ``packet``, from its IP header, is none."""
    option = packet[_IPV6_HEADER + _ICMP.size :][:8]
    if len(option) < 8 or packet[0] >> 4 != 6 or packet[6] != ICMPV6:
        return None
    kind, _, _, flags, target = _ICMP.unpack_from(packet, _IPV6_HEADER)
    if kind != NEIGHBOUR_ADVERTISEMENT or option[:2] != _HARDWARE_ADDRESS:
        return None
    return Claim(option[2:], str(IPv6Address(target)), gratuitous=not flags & _SOLICITED)
