"""Addresses and links over rtnetlink: requests and replies (rtnetlink(7), linux/if_addr.h, linux/if_link.h).

This covers only what a node needs: listing links and addresses, adding and removing addresses, managing macvlan and ipvlan
interfaces, and the related link settings. The lab uses pyroute2.

A message has a fixed header with the fields that every kernel supports, followed by attributes:

    RTM_NEWADDR   family │ prefix length │ flags │ scope │ link       struct ifaddrmsg
                  IFA_LOCAL=10.0.0.9  IFA_ADDRESS=10.0.0.9  IFA_LABEL="eth0:v"  …
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.wire.netlink import (
    ACKED_REQUEST,
    ADD,
    LIST,
    REPLACE,
    Fault,
    Malformed,
    Message,
    attribute,
    attributes,
    message,
    nested,
    read_text,
    read_u32,
    text,
    u32,
    unpack,
)

NEW_LINK: Final = 16
DELETE_LINK: Final = 17
GET_LINK: Final = 18
NEW_ADDRESS: Final = 20
DELETE_ADDRESS: Final = 21
GET_ADDRESS: Final = 22
GET_NETCONF: Final = 82

INET: Final = 2
INET6: Final = 10

# Flags of addresses (IFA_F_…).
SECONDARY: Final = 0x01
NODAD: Final = 0x02
"""IPv6 without duplicate address detection."""
TENTATIVE: Final = 0x40 | 0x08
"""``IFA_F_TENTATIVE`` and ``IFA_F_DADFAILED``: nothing can be bound to the address."""
OPTIMISTIC: Final = 0x04
"""A tentative address that can already be used (RFC 4429)."""
DEPRECATED: Final = 0x20
"""The address is not chosen as the source of new connections."""
HOME: Final = 0x10
PERMANENT: Final = 0x80
"""The address has no lifetime."""
MANAGE_TEMPORARY: Final = 0x100
NO_PREFIX_ROUTE: Final = 0x200
AUTO_JOIN: Final = 0x400
OPTIONS: Final = DEPRECATED | HOME | MANAGE_TEMPORARY | NO_PREFIX_ROUTE | AUTO_JOIN
"""The flags that a configuration can set (ip-address(8))."""

_ADDRESS = struct.Struct("=BBBBI")
"""``ifaddrmsg``: family, prefix length, flags, scope, link."""
_IFA_ADDRESS, _IFA_LOCAL, _IFA_LABEL, _IFA_BROADCAST, _IFA_CACHEINFO, _IFA_FLAGS = 1, 2, 3, 4, 6, 8
_IFA_RT_PRIORITY, _IFA_PROTO = 9, 11
_FOREVER: Final = 0xFFFFFFFF

_LINK = struct.Struct("=BxHiII")
"""``ifinfomsg``: family, hardware type, index, flags, changed flags."""
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_LINK, _IFLA_MASTER, _IFLA_LINKINFO = 1, 3, 5, 10, 18
_IFLA_QDISC, _IFLA_AF_SPEC, _IFLA_GROUP, _IFLA_LINK_NETNSID, _IFLA_XDP = 6, 26, 27, 37, 43
_IFLA_INFO_KIND, _IFLA_INFO_DATA, _IFLA_INFO_SLAVE_KIND = 1, 2, 4
_IFLA_XDP_PROG_ID: Final = 4
_IFF_UP: Final = 1

_IFLA_VRF_TABLE: Final = 1
_IFLA_MACVLAN_MODE: Final = 1
MACVLAN_PRIVATE: Final = 1
MACVLAN_VEPA: Final = 2
_IFLA_IPVLAN_MODE, _IFLA_IPVLAN_FLAGS, _IPVLAN_L2 = 1, 2, 0
_IPVLAN_FLAG: Final = {"bridge": 0, "private": 1, "vepa": 2}

_IFLA_INET_CONF: Final = 1
_IFLA_INET6_CONF: Final = 2
_DEVCONF_DISABLE_IPV6: Final = 26
_DEVCONF_FORWARDING: Final = 0
_IFLA_INET6_ADDR_GEN_MODE, _GEN_MODE_NONE = 8, 1
_NETCONFA_IFINDEX, _NETCONFA_RP_FILTER = 1, 3
_NETCONFA_IFINDEX_ALL: Final = struct.pack("=i", -1)
_NETCONF: Final = struct.Struct("=B3x")
"""``netconfmsg``: family, and the padding before the first attribute."""

_SETTING = struct.Struct("=I")
_SHORT = struct.Struct("=H")


class Ipv4Setting(enum.IntEnum):
    """``IPV4_DEVCONF_…`` of linux/ip.h; the kernel's array begins at 1."""

    RP_FILTER = 8
    ARP_FILTER = 13
    ARP_ANNOUNCE = 18
    ARP_IGNORE = 19
    PROMOTE_SECONDARIES = 20
    ACCEPT_LOCAL = 23
    DROP_GRATUITOUS_ARP = 31


class Address(msgspec.Struct, frozen=True):
    """One address as the kernel lists it. ``label`` and ``broadcast`` are empty if not set."""

    index: int
    address: str
    prefix_length: int
    label: str
    broadcast: str
    scope: int
    flags: int
    peer: str = ""
    """The other end of a point-to-point link."""
    protocol: int = 0
    """The originator of the address (IFA_PROTO). Linux stores it since 5.18; older kernels ignore it."""
    metric: int = 0
    """The metric of the route to its subnet."""


class Link(msgspec.Struct, frozen=True):
    """One interface as the kernel lists it. ``kind`` is empty for hardware, ``master_kind`` for an interface without a master."""

    index: int
    name: str
    hardware_type: int
    flags: int
    kind: str
    master_kind: str
    """The type of the master: ``bridge``, ``bond``, ``vrf`` and so on; ``?`` if the kernel does not report it."""
    peer_in_other_netns: bool
    """Whether its other end is in another network namespace."""
    xdp_program: int
    """Id of the XDP program, 0 for none."""
    base: int = 0
    """Index of the parent interface, 0 for none."""
    mode: int = 0
    """Mode of a macvlan (such as ``MACVLAN_VEPA``), else 0."""
    group: int = 0
    hardware_address: bytes = b""
    qdisc: str = ""
    """The type of the egress queueing discipline."""
    master: int = 0
    """Index of the master, 0 for none."""
    table: int = 0
    """Routing table of a VRF, else 0."""
    ipv6_disabled: bool = False
    """Whether a macvlan or ipvlan has no IPv6."""

    @property
    def vrf(self) -> int:
        """The index of the VRF of which it is a member, 0 for none."""
        return self.master if self.master_kind == "vrf" else 0


# -- addresses --------------------------------------------------------------------------------------------------------


def list_addresses(sequence: int) -> bytes:
    """Return the request for all addresses of both families."""
    return message(GET_ADDRESS, LIST, sequence, _ADDRESS.pack(0, 0, 0, 0, 0))


def add_address(sequence: int, address: Address) -> bytes:
    """Return the request to add an address; it fails with EEXIST if the address exists."""
    return message(NEW_ADDRESS, ADD, sequence, _address(address, _FOREVER))


def renew_address(sequence: int, address: Address, lifetime_s: int | None) -> bytes:
    """Return the request that sets the lifetime of an address in seconds (``None``: forever). A missing address is added."""
    return message(NEW_ADDRESS, ACKED_REQUEST | REPLACE, sequence, _address(address, lifetime_s or _FOREVER))


def _address(address: Address, lifetime_s: int) -> bytes:
    body = _address_key(address)
    if address.label:
        body += text(_IFA_LABEL, address.label)
    if address.broadcast and ":" not in address.address:
        body += attribute(_IFA_BROADCAST, ip_address(address.broadcast).packed)
    if address.protocol:
        body += attribute(_IFA_PROTO, bytes((address.protocol,)))
    if address.metric:
        body += u32(_IFA_RT_PRIORITY, address.metric)
    preferred_s = 0 if address.flags & DEPRECATED else lifetime_s  # the kernel derives this flag only from the lifetimes
    if preferred_s != _FOREVER:
        body += attribute(_IFA_CACHEINFO, struct.pack("=IIII", preferred_s, lifetime_s, 0, 0))
    if address.flags & ~DEPRECATED:
        body += u32(_IFA_FLAGS, address.flags & ~DEPRECATED)  # the header has room for only the lowest eight flags
    return body


def delete_address(sequence: int, address: Address) -> bytes:
    """Return the request to remove an address; it fails with EADDRNOTAVAIL if there is no such address."""
    return message(DELETE_ADDRESS, ACKED_REQUEST, sequence, _address_key(address))


def _address_key(address: Address) -> bytes:
    """Return the header and the two attributes that identify an address to the kernel."""
    family = INET6 if ":" in address.address else INET
    head = _ADDRESS.pack(family, address.prefix_length, address.flags & 0xFF, address.scope, address.index)
    local = ip_address(address.address).packed
    other = ip_address(address.peer).packed if address.peer else local
    # A removal compares the prefix length only if IFA_ADDRESS is given. Otherwise 10.0.0.9/32 could remove 10.0.0.9/24.
    return head + attribute(_IFA_LOCAL, local) + attribute(_IFA_ADDRESS, other)


def decode_addresses(replies: list[Message]) -> Iterator[Address]:
    """Decode the replies to ``list_addresses``; ``Malformed`` for an invalid one. Other families are skipped."""
    for reply in replies:
        if reply.type == NEW_ADDRESS:
            address = _decode_address(reply.payload)
            if address is not None:
                yield address


def _decode_address(payload: memoryview) -> Address | None:
    family, length, flags, scope, index = unpack(_ADDRESS, payload, "address")
    if family not in (INET, INET6):
        return None
    attrs = attributes(payload[_ADDRESS.size :])
    local = attrs.get(_IFA_LOCAL, attrs.get(_IFA_ADDRESS))  # IPv6 sends IFA_LOCAL only if there is a peer
    if local is None:
        raise Malformed(Fault.MISSING_ATTRIBUTE, "address")
    if length > (32 if family == INET else 128):
        raise Malformed(Fault.VALUE, "prefix length")
    other = attrs.get(_IFA_ADDRESS, local)
    return Address(
        index=index,
        address=_address_text(family, local),
        prefix_length=length,
        label=read_text(attrs.get(_IFA_LABEL)),
        broadcast=_address_text(family, attrs[_IFA_BROADCAST]) if _IFA_BROADCAST in attrs else "",
        scope=scope,
        flags=read_u32(attrs.get(_IFA_FLAGS), "flags", default=flags),
        peer=_address_text(family, other) if other != local else "",
        protocol=int.from_bytes(attrs.get(_IFA_PROTO, b"")),
        metric=read_u32(attrs.get(_IFA_RT_PRIORITY), "metric", default=0),
    )


def _address_text(family: int, packed: memoryview) -> str:
    if len(packed) != (4 if family == INET else 16):
        raise Malformed(Fault.ATTRIBUTE_SIZE, "address")
    return str(ip_address(bytes(packed)))


# -- links ------------------------------------------------------------------------------------------------------------


def list_links(sequence: int) -> bytes:
    return message(GET_LINK, LIST, sequence, _link())


def get_link(sequence: int, index: int) -> bytes:
    return message(GET_LINK, ACKED_REQUEST, sequence, _link(index))


def add_macvlan(sequence: int, name: str, base: int, hardware_address: bytes, mode: int, group: int | None) -> bytes:
    """Return the request for a macvlan on the link with index ``base``."""
    data = u32(_IFLA_MACVLAN_MODE, mode)
    return _add_link(sequence, name, base, group, "macvlan", data, attribute(_IFLA_ADDRESS, hardware_address))


def set_macvlan_mode(sequence: int, index: int, mode: int) -> bytes:
    """Return the request to change the mode of a macvlan, which keeps its state and its addresses."""
    information = text(_IFLA_INFO_KIND, "macvlan") + nested(_IFLA_INFO_DATA, u32(_IFLA_MACVLAN_MODE, mode))
    return message(NEW_LINK, ACKED_REQUEST, sequence, _link(index) + nested(_IFLA_LINKINFO, information))


def add_ipvlan(sequence: int, name: str, base: int, mode: str, group: int | None) -> bytes:
    """Return the request for an ipvlan in mode L2; ``mode`` is ``bridge``, ``private`` or ``vepa``."""
    flag = _SHORT.pack(_IPVLAN_FLAG[mode])
    data = attribute(_IFLA_IPVLAN_MODE, _SHORT.pack(_IPVLAN_L2)) + attribute(_IFLA_IPVLAN_FLAGS, flag)
    return _add_link(sequence, name, base, group, "ipvlan", data)


def add_lone_link(sequence: int, kind: str) -> bytes:
    """Return the request for a link that needs neither a base nor settings, such as a bridge. It is named after its kind."""
    return _add_link(sequence, kind, 0, None, kind, b"")


def _add_link(sequence: int, name: str, base: int, group: int | None, kind: str, data: bytes, extra: bytes = b"") -> bytes:
    body = _link() + text(_IFLA_IFNAME, name) + u32(_IFLA_LINK, base)
    if group is not None:
        body += u32(_IFLA_GROUP, group)
    body += extra + nested(_IFLA_LINKINFO, text(_IFLA_INFO_KIND, kind) + nested(_IFLA_INFO_DATA, data))
    return message(NEW_LINK, ADD, sequence, body)


def disable_address_generation(sequence: int, index: int) -> bytes:
    """Return the request that disables automatic IPv6 addresses on a link (ip-link(8), "addrgenmode none")."""
    return _change_link(sequence, index, INET6, attribute(_IFLA_INET6_ADDR_GEN_MODE, bytes([_GEN_MODE_NONE])))


def set_ipv4(sequence: int, index: int, settings: Mapping[Ipv4Setting, int]) -> bytes:
    """Return the request to change ``net.ipv4.conf.IF`` settings of a link. It works even if /proc/sys is read-only."""
    values = b"".join(u32(setting, value) for setting, value in settings.items())
    return _change_link(sequence, index, INET, nested(_IFLA_INET_CONF, values))


def _change_link(sequence: int, index: int, family: int, settings: bytes) -> bytes:
    """Return the request to change a link's settings for an address family. NEW_LINK without CREATE modifies an existing link."""
    return message(NEW_LINK, ACKED_REQUEST, sequence, _link(index) + nested(_IFLA_AF_SPEC, nested(family, settings)))


def set_link_state(sequence: int, index: int, *, up: bool) -> bytes:
    """Return the request to set a link administratively up or down."""
    return message(NEW_LINK, ACKED_REQUEST, sequence, _LINK.pack(0, 0, index, _IFF_UP if up else 0, _IFF_UP))


def set_master(sequence: int, index: int, master: int) -> bytes:
    """Return the request to make a link a member of the link with index ``master``, or of none with 0."""
    return message(NEW_LINK, ACKED_REQUEST, sequence, _link(index) + u32(_IFLA_MASTER, master))


def delete_link(sequence: int, index: int) -> bytes:
    return message(DELETE_LINK, ACKED_REQUEST, sequence, _link(index))


def _link(index: int = 0) -> bytes:
    return _LINK.pack(0, 0, index, 0, 0)


def decode_links(replies: list[Message]) -> Iterator[Link]:
    """Decode the replies to ``list_links``; ``Malformed`` for an invalid one."""
    for reply in replies:
        if reply.type != NEW_LINK:
            continue
        _, hardware_type, index, flags, _ = unpack(_LINK, reply.payload, "link")
        attrs = attributes(reply.payload[_LINK.size :])
        if _IFLA_IFNAME not in attrs:
            raise Malformed(Fault.MISSING_ATTRIBUTE, "link name")
        info = attributes(attrs.get(_IFLA_LINKINFO, memoryview(b"")))
        kind = read_text(info.get(_IFLA_INFO_KIND))
        xdp = attributes(attrs.get(_IFLA_XDP, memoryview(b"")))
        yield Link(
            index,
            read_text(attrs[_IFLA_IFNAME]),
            hardware_type,
            flags,
            kind=kind,
            master_kind=(read_text(info.get(_IFLA_INFO_SLAVE_KIND)) or "?") if _IFLA_MASTER in attrs else "",
            peer_in_other_netns=_IFLA_LINK_NETNSID in attrs,
            xdp_program=read_u32(xdp.get(_IFLA_XDP_PROG_ID), "XDP program"),
            base=read_u32(attrs.get(_IFLA_LINK), "parent link"),
            mode=_type_setting(info, _IFLA_MACVLAN_MODE) if kind == "macvlan" else 0,
            group=read_u32(attrs.get(_IFLA_GROUP), "link group"),
            hardware_address=bytes(attrs.get(_IFLA_ADDRESS, b"")),
            qdisc=read_text(attrs.get(_IFLA_QDISC)),
            master=read_u32(attrs.get(_IFLA_MASTER), "master link"),
            table=_type_setting(info, _IFLA_VRF_TABLE) if kind == "vrf" else 0,
            ipv6_disabled=kind in ("macvlan", "ipvlan") and _is_ipv6_disabled(reply, attrs),
        )


def _is_ipv6_disabled(reply: Message, attrs: Mapping[int, memoryview]) -> bool:
    if _IFLA_AF_SPEC not in attrs:
        return False  # unknown
    if INET6 not in attributes(attrs[_IFLA_AF_SPEC]):
        return True  # the kernel has no IPv6, or the MTU is too small for it
    return _setting(reply, INET6, _IFLA_INET6_CONF, _DEVCONF_DISABLE_IPV6) != 0


def _type_setting(info: Mapping[int, memoryview], number: int) -> int:
    """Read a setting of the link's type. Each type has its own attribute numbers."""
    data = attributes(info.get(_IFLA_INFO_DATA, memoryview(b"")))
    return read_u32(data.get(number), "link setting")


# -- settings of links ------------------------------------------------------------------------------------------------


def get_ipv4_conf_all(sequence: int) -> bytes:
    """Return the request for the settings in ``net.ipv4.conf.all``."""
    body = _NETCONF.pack(INET) + attribute(_NETCONFA_IFINDEX, _NETCONFA_IFINDEX_ALL)
    return message(GET_NETCONF, ACKED_REQUEST, sequence, body)


def rp_filter_all(reply: Message) -> int:
    """Read ``net.ipv4.conf.all.rp_filter`` from the reply to ``get_ipv4_conf_all``."""
    if len(reply.payload) < _NETCONF.size:
        raise Malformed(Fault.TRUNCATED, "net.ipv4.conf.all settings")
    return read_u32(attributes(reply.payload[_NETCONF.size :]).get(_NETCONFA_RP_FILTER), "rp_filter")


def ipv4_setting(reply: Message, setting: Ipv4Setting) -> int:
    """Read a setting from the reply to ``get_link``."""
    return _setting(reply, INET, _IFLA_INET_CONF, setting - 1)


def forwards_ipv6(reply: Message) -> bool:
    """Read from the reply to ``get_link`` whether the link forwards IPv6 packets (``net.ipv6.conf.IF.forwarding``)."""
    return _setting(reply, INET6, _IFLA_INET6_CONF, _DEVCONF_FORWARDING) != 0


def _setting(reply: Message, family: int, settings: int, number: int) -> int:
    """Return one setting of a link for an address family. The settings are an array of numbers, three attributes deep."""
    name = f"IPv{4 if family == INET else 6} settings"
    if len(reply.payload) < _LINK.size:
        raise Malformed(Fault.TRUNCATED, "link")
    value = reply.payload[_LINK.size :]
    for kind in (_IFLA_AF_SPEC, family, settings):
        attrs = attributes(value)
        if kind not in attrs:
            raise Malformed(Fault.MISSING_ATTRIBUTE, name)
        value = attrs[kind]
    if len(value) < (number + 1) * _SETTING.size:
        raise Malformed(Fault.ATTRIBUTE_SIZE, name)
    return int(_SETTING.unpack_from(value, number * _SETTING.size)[0])
