"""The interface of an instance without an ``interface`` line: the only one that has an address in the subnet of its VIP."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

_PENDING_PREFIX: Final = "on the subnet of "
"""No interface can have such a name, and messages remain sentences: "interface on the subnet of 192.0.2.80 does not exist"."""


class HostAddress(NamedTuple):
    interface: str
    address: str
    prefix_length: int
    is_dynamic: bool = False
    """Whether it has a lifetime, as from DHCP or autoconfiguration."""


def addresses_on_subnet(vip: str, addresses: Iterable[HostAddress]) -> list[HostAddress]:
    """Return the other addresses whose subnets contain a VIP."""
    from ipaddress import ip_address, ip_network  # slow to import, and most files name their interfaces

    others = (each for each in addresses if each.address != vip)
    return [each for each in others if ip_address(vip) in ip_network((each.address, each.prefix_length), strict=False)]


def pending_interface(vip: str) -> str:
    """Return the name that stands for the interface while the host has no address in the subnet, as before a DHCP lease."""
    return f"{_PENDING_PREFIX}{vip}"


def vip_of_pending(interface: str) -> str:
    """Return the VIP of a name from ``pending_interface``; empty for any other name."""
    return interface.removeprefix(_PENDING_PREFIX) if interface.startswith(_PENDING_PREFIX) else ""
