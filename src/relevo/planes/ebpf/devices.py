"""Lists the network interfaces that may carry balanced traffic, and determines which of them can run XDP."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

import msgspec

from relevo.errors import HostError
from relevo.host.network.generic_netlink import GenericNetlink
from relevo.host.network.netlink import ROUTE, ask_once
from relevo.wire import netlink, rtnetlink

ARPHRD_ETHER: Final = 1
ARPHRD_LOOPBACK: Final = 772
BARE: Final = frozenset((65534, 512, 519, 768, 769, 776, 778, 823))
"""Hardware types without Ethernet header: tun and WireGuard, PPP, modems, the tunnels ipip, ip6tnl, sit, gre and ip6gre."""

# From linux/netdev.h.
NETDEV_FAMILY_VERSION: Final = 1
NETDEV_CMD_DEV_GET: Final = 1
NETDEV_A_DEV_IFINDEX: Final = 1
NETDEV_A_DEV_XDP_FEATURES: Final = 3
NETDEV_XDP_ACT_NDO_XMIT: Final = 1 << 2

RECEIVE_ONLY: Final = frozenset(("ixgbevf", "nfp", "nicvf"))
"""XDP drivers without ``ndo_xdp_xmit`` in Linux 6.1, which does not yet report this feature."""
NO_XDP: Final = frozenset(
    ("lo", "veth", "bridge", "vlan", "macvlan", "bond", "tun", "vxlan", "dummy", "team", "ipvlan", "netkit", "ifb")
)
"""Kinds of software interfaces, on which XDP is no faster or loses frames."""


class Device(msgspec.Struct, frozen=True):
    """An interface that may carry balanced traffic."""

    name: str
    index: int
    kind: str
    xdp_program: int
    """The id of the attached XDP program; 0 if there is none."""
    peer: bool = False
    """Whether frames may be redirected straight to its peer: true for a veth to another namespace with no qdisc to bypass."""
    bare: bool = False
    """Whether its frames have no Ethernet header."""
    hardware_address: bytes = b""

    @property
    def program(self) -> str:
        """The name of its TC program, without the prefix ``relevo_``."""
        return "bare" if self.bare else "tc"


def devices() -> list[Device]:
    """Return the interfaces that may carry balanced traffic. The frames of a bridge's or bond's ports appear on the master."""
    carriers = []
    for link in rtnetlink.decode_links(ask_once(ROUTE, rtnetlink.list_links)):
        bare = link.hardware_type in BARE
        if not bare and link.hardware_type not in (ARPHRD_ETHER, ARPHRD_LOOPBACK):
            continue
        if link.port_of not in ("", "vrf"):  # frames still arrive on the members of a VRF
            continue
        peer = link.kind == "veth" and link.peer_elsewhere and link.qdisc == "noqueue"
        kind = "lo" if link.hardware_type == ARPHRD_LOOPBACK else link.kind
        carriers.append(Device(link.name, link.index, kind, link.xdp_program, peer, bare, link.hardware_address))
    # Sort interfaces with an address first: client traffic arrives on them, and attaching to a thousand others takes 10 s.
    addressed = _addressed()
    return sorted(carriers, key=lambda device: device.index not in addressed)


def _addressed() -> set[int]:
    """Return the interfaces that have an address other than the IPv6 link-local address, which every interface has."""
    addresses = rtnetlink.decode_addresses(ask_once(ROUTE, rtnetlink.list_addresses))
    return {address.index for address in addresses if not address.address.startswith("fe80:")}


def survey() -> list[tuple[str, bool, str]]:
    """Return name, usability and hooks of each Ethernet interface in this namespace."""
    rows = []
    for device in devices():
        reason = no_xdp(device)
        rows.append((device.name, True, f"TC; {reason}" if reason else "TC, and XDP if the driver supports it"))
    return rows


def no_xdp(device: Device) -> str:
    """Return why XDP is not tried on a device, or an empty string."""
    if device.bare:
        return "XDP is not used on interfaces without an Ethernet header"
    if device.kind in NO_XDP:
        return f"XDP is not used on {device.kind}"
    if device.xdp_program:
        return f"another XDP program is attached (id {device.xdp_program})"
    return ""


def is_card(name: str) -> bool:
    """Whether an interface is a NIC, either physical or of a virtual machine."""
    return Path(f"/sys/class/net/{name}/device").exists()


def sends_redirected(device: Device) -> bool:
    """Whether an interface can transmit frames that XDP redirects to it. Some drivers support XDP but drop such frames."""
    try:
        netdev = GenericNetlink("netdev", NETDEV_FAMILY_VERSION)
    except HostError:  # Linux before 6.3
        driver = Path(f"/sys/class/net/{device.name}/device/driver")
        return not (driver.exists() and driver.resolve().name in RECEIVE_ONLY)
    with contextlib.closing(netdev):
        try:
            answer = netdev.ask(NETDEV_CMD_DEV_GET, netlink.attribute(NETDEV_A_DEV_IFINDEX, device.index.to_bytes(4, "little")))
        except OSError:
            return False
    features = netlink.attributes(answer or memoryview(b"")).get(NETDEV_A_DEV_XDP_FEATURES, b"")
    return bool(int.from_bytes(features, "little") & NETDEV_XDP_ACT_NDO_XMIT)
