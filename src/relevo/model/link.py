"""A network interface as reported by the kernel. Used by the VRRP process and by ``relevo check``."""

import msgspec


class Link(msgspec.Struct, frozen=True):
    """A network interface."""

    name: str
    index: int
    up: bool
    """Whether it is administratively up and has a carrier."""
    hardware_address: bytes = bytes(6)
    neighbours: bool = True
    """Whether it uses ARP or neighbour discovery."""
    # The remaining fields are set only for a macvlan or ipvlan, and ``vrf`` also for its parent.
    kind: str = ""
    base: int = 0
    """The index of the parent interface."""
    mode: int = 0
    """The mode of a macvlan, as the kernel numbers it."""
    raised: bool = True
    """Whether it is administratively up, with or without a carrier."""
    vrf: int = 0
    """The index of its VRF; 0 if it is in none."""
    ipv6_disabled: bool = False
