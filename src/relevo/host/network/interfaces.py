"""Network interfaces: their state, and notification of changes.

The state comes from ioctl, which uses the network namespace of the socket; sysfs would use that of its mount.
"""

from __future__ import annotations

import fcntl
import socket
import struct
from typing import Final

from msgspec.structs import replace

from relevo.host.network.netlink import ROUTE, NetlinkSocket
from relevo.host.sockets.socket_filter import accept_routes_of, attach_filter
from relevo.model.link import Link
from relevo.model.routes import PROTOCOL
from relevo.wire.netlink import Malformed, rtnetlink

_SIOCGIFFLAGS: Final = 0x8913
_SIOCGIFHWADDR: Final = 0x8927
_IFREQ: Final = struct.Struct("=16s24x")
"""``struct ifreq`` (netdevice(7)): the interface name, followed by the requested value."""
_FLAGS_IN_IFREQ: Final = 16
_MAC_ADDRESS: Final = slice(18, 24)
"""Position of the MAC address: after the name and the family field of a ``struct sockaddr``."""
_IFF_UP: Final = 0x1
_IFF_LOOPBACK: Final = 0x8
_IFF_NOARP: Final = 0x80
_IFF_RUNNING: Final = 0x40
_RTMGRP_LINK: Final = 0x1
_RTMGRP_IPV4_IFADDR: Final = 0x10
_RTMGRP_IPV6_IFADDR: Final = 0x100
_RTMGRP_IPV6_IFINFO: Final = 0x800
"""Reports that IPv6 has been enabled on a link that is up."""
_RTMGRP_IPV4_NETCONF: Final = 1 << 23
_ROUTE_GROUPS: Final = (7, 8, 11, 19)
"""``RTNLGRP_…`` of routes and rules, IPv4 and IPv6."""
_SOL_NETLINK: Final = 270
_ADD_MEMBERSHIP: Final = 1


class Interfaces:
    """Looks up interfaces through a socket of ``family``. Any family will do, so a sandbox need not allow IP sockets."""

    def __init__(self, family: socket.AddressFamily = socket.AF_INET) -> None:
        self._socket = socket.socket(family, socket.SOCK_DGRAM)
        self._netlink: NetlinkSocket | None = None

    def find(self, name: str, *, virtual: bool = False) -> Link | None:
        """Return the interface, or ``None`` if it does not exist. Kind, parent, mode and VRF need ``virtual``."""
        try:
            index = socket.if_nametoindex(name)
            (flags,) = struct.unpack_from("=H", self._ioctl(_SIOCGIFFLAGS, name), _FLAGS_IN_IFREQ)
            mac_address = self._ioctl(_SIOCGIFHWADDR, name)[_MAC_ADDRESS]
        except OSError:
            return None
        admin_up = bool(flags & _IFF_UP)
        up = admin_up and bool(flags & _IFF_RUNNING)  # without IFF_RUNNING it has no carrier
        neighbours = not flags & (_IFF_LOOPBACK | _IFF_NOARP)
        link = Link(name, index, up, mac_address, neighbours=neighbours, raised=admin_up)
        if not virtual:
            return link
        details = self._link_details(index)
        if details is None:
            return replace(link, kind="?")
        return replace(
            link, kind=details.kind, base=details.base, mode=details.mode, vrf=details.vrf, ipv6_disabled=details.ipv6_disabled
        )

    def with_vrf(self, link: Link) -> Link:
        """Return an interface with the index of its VRF."""
        details = self._link_details(link.index)
        return link if details is None else replace(link, vrf=details.vrf)

    def _link_details(self, index: int) -> rtnetlink.Link | None:
        if self._netlink is None:
            self._netlink = NetlinkSocket(ROUTE)
        try:
            return next(rtnetlink.decode_links(self._netlink.request(rtnetlink.get_link, index)), None)
        except (OSError, Malformed):
            return None  # the interface was just removed; the next lookup reports that

    def _ioctl(self, request: int, name: str) -> bytes:
        return fcntl.ioctl(self._socket, request, _IFREQ.pack(name.encode()[:15]))

    def close(self) -> None:
        self._socket.close()
        if self._netlink is not None:
            self._netlink.close()


def change_monitor() -> socket.socket:
    """Return a non-blocking netlink socket that becomes readable when a link, an address or an ``rp_filter`` changes.

    The messages are not decoded: the reader drains them and looks up its interfaces. A receive buffer overrun therefore
    loses nothing.
    """
    monitor = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    monitor.bind((0, _RTMGRP_LINK | _RTMGRP_IPV4_IFADDR | _RTMGRP_IPV6_IFADDR | _RTMGRP_IPV6_IFINFO | _RTMGRP_IPV4_NETCONF))
    return monitor


def watch_routes(monitor: socket.socket) -> None:
    """Also subscribe a monitor to policy rules and to Relevo's own routes. Other routes may number a million."""
    attach_filter(monitor, accept_routes_of(PROTOCOL))  # before joining the groups, so that no other routes are queued
    for group in _ROUTE_GROUPS:
        monitor.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, group)
