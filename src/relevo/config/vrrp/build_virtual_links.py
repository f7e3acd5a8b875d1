"""Determines the macvlans and ipvlans of a VRRP instance, and assigns its VIPs to them.

    vrrp_instance VI_1 {
        interface eth0
        virtual_router_id 51
        use_vmac                           # creates the macvlan vrrp.51 on eth0
        virtual_ipaddress { 192.0.2.80 }   # the address is set on vrrp.51
    }

A macvlan has the virtual MAC address (RFC 9568 §7.3), so hosts need not learn a new one at a takeover. An ipvlan shares the MAC
address of its base interface, for networks that allow only one on each port. Addresses are placed as in keepalived:

- An address on the instance's interface, of the same IP version as the adverts, goes to the main link: that of ``use_vmac`` or
  ``use_ipvlan``.
- Any other address gets a macvlan for its interface and IP version if ``use_vmac_addr``, or its own ``use_vmac``, requests one.

With ``dual_stack`` the main link takes both versions. The virtual MAC address of the other version belongs to another virtual
router, which may exist on the LAN, and no advert would refresh it in the switches.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from relevo.config.language.argument_types import MAX_INTERFACE_NAME
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.config.vrrp.addresses import USE_VMAC_OPTION, with_device
from relevo.config.vrrp.keywords import DUAL_STACK, INTERFACE
from relevo.config.vrrp.strict import STRICT
from relevo.config.vrrp.virtual_link_keywords import ADDRESS_PREFIX, IPVLAN, PREFIX, VMAC, VMAC_ADDRESSES, XMIT_BASE, Ipvlan, Vmac
from relevo.model import LinkKind, VirtualAddress, VirtualLink, VrrpInstance
from relevo.model.vrrp import virtual_mac_address


def with_links(instance: VrrpInstance, fields: Fields, names: LinkNames) -> VrrpInstance:
    """Return the instance with its virtual links, and with each address on its link."""
    main = _main_link(instance, fields, names)
    placer = _AddressPlacer(instance, fields, names, main)
    addresses = tuple(map(placer.place, instance.addresses))
    excluded = tuple(map(placer.place, instance.excluded_addresses))
    links = (*((main,) if main else ()), *placer.links.values())
    if not links and fields.effective(XMIT_BASE):
        fields.report(Severity.WARNING, XMIT_BASE.key, "vmac_xmit_base requires use_vmac: ignored", "remove the line")
    for link in links:
        if link.name not in names.reserved and re.search(rf"\.{instance.virtual_router_id}\.\d+$", link.name):
            message = f"a further interface with this VRID is named {link.name}; keepalived puts the counter before the VRID"
            fields.report(Severity.NOTE, "", message, "if firewall rules or scripts need the name, write it after use_vmac")
    advert_link = _advert_link(instance, fields, main)
    instance = replace(instance, virtual_links=links, main_link=main.name if main else "", advert_link=advert_link)
    return replace(instance, addresses=addresses, excluded_addresses=excluded)


def _main_link(instance: VrrpInstance, fields: Fields, names: LinkNames) -> VirtualLink | None:
    """Return the link of ``use_vmac`` or ``use_ipvlan``; ``None`` if there is none."""
    vmac, ipvlan = fields.given(VMAC), fields.given(IPVLAN)
    chosen = vmac or ipvlan
    if chosen is None:
        return None
    keyword: Keyword[Any] = VMAC if vmac is not None else IPVLAN
    if vmac is not None and ipvlan is not None:
        fields.report(Severity.WARNING, IPVLAN.key, "use_vmac is also set: use_ipvlan is ignored", "remove one of the two")
    if INTERFACE.key not in fields:
        message = f"{keyword.name} requires a base interface: ignored, as in keepalived"
        fields.report(Severity.WARNING, keyword.key, message, "write interface NAME")
        return None
    ipv6 = instance.is_ipv6
    name = names.choose(chosen.name, instance.virtual_router_id, ipv6=ipv6)
    if chosen.name not in ("", name):
        message = f"interface name {chosen.name} is already used by another instance: {name} is used"
        fields.report(Severity.ERROR, keyword.key, message, "choose another name")
    if vmac is not None:
        return _macvlan(name, instance.interface, instance, vmac, ipv6=ipv6)
    return _ipvlan(name, instance, fields, ipvlan or Ipvlan())


def _macvlan(name: str, base: str, instance: VrrpInstance, vmac: Vmac, *, ipv6: bool) -> VirtualLink:
    hardware_address = vmac.hardware_address or virtual_mac_address(instance.virtual_router_id, ipv6=ipv6)
    if hardware_address.count(":") == 4:  # the VRID becomes the sixth octet, so all instances can use the same line
        hardware_address += f":{instance.virtual_router_id:02x}"
    return VirtualLink(name=name, base=base, hardware_address=hardware_address, group=vmac.group)


def _ipvlan(name: str, instance: VrrpInstance, fields: Fields, ipvlan: Ipvlan) -> VirtualLink:
    if not instance.is_ipv6 and not ipvlan.address:
        message = (
            "for IPv4, keepalived requires an address on the ipvlan and enters FAULT without one; Relevo does not require it"
        )
        fields.report(Severity.NOTE, IPVLAN.key, message, "Relevo sends adverts from the address of the base interface")
    elif ipvlan.address:
        message = f"{ipvlan.address} is not added to the ipvlan: adverts are sent from the address of the base interface"
        fields.report(Severity.NOTE, IPVLAN.key, message, "remove the address, or write unicast_src_ip")
    return VirtualLink(name=name, base=instance.interface, kind=LinkKind.IPVLAN, mode=ipvlan.mode, group=ipvlan.group)


def _advert_link(instance: VrrpInstance, fields: Fields, main: VirtualLink | None) -> str:
    """Return the name of the link that sends the adverts; empty for the base interface."""
    if main is None or main.kind is LinkKind.IPVLAN:
        return ""
    xmit_base = fields.effective(XMIT_BASE)
    if xmit_base and fields.effective(STRICT):
        message = "strict mode requires adverts from the virtual MAC address: vmac_xmit_base is ignored, as in keepalived"
        fields.report(Severity.WARNING, XMIT_BASE.key, message, "remove the line")
        xmit_base = False
    if instance.unicast_peers and not xmit_base:  # a unicast packet must leave by the interface that has its source address
        message = "unicast adverts are sent from the base interface, as with vmac_xmit_base"
        fields.report(Severity.NOTE, VMAC.key, message, "write vmac_xmit_base")
        return ""
    return "" if xmit_base else main.name


class _AddressPlacer:
    """Chooses the link of each address, and creates the additional macvlans."""

    def __init__(self, instance: VrrpInstance, fields: Fields, names: LinkNames, main: VirtualLink | None) -> None:
        self.links: dict[tuple[str, bool], VirtualLink] = {}  # by interface and IP version: each version has its own virtual MAC
        self._instance, self._names, self._main_link = instance, names, main
        self._use_vmac_addr = fields.effective(VMAC_ADDRESSES)
        self._dual_stack = fields.effective(DUAL_STACK)
        self._vmac = replace(fields.given(VMAC) or Vmac(), name="")

    def place(self, address: VirtualAddress) -> VirtualAddress:
        """Return the address with its link as the device."""
        base, ipv6 = address.device or self._instance.interface, ":" in address.address
        main = self._main_link
        # An ipvlan has no virtual MAC address, so it is not tied to an IP version.
        takes_both_versions = main is not None and (main.kind is LinkKind.IPVLAN or self._dual_stack)
        fits_main = base == self._instance.interface and (ipv6 is self._instance.is_ipv6 or takes_both_versions)
        if fits_main and main is not None:
            return with_device(address, main.name)
        if USE_VMAC_OPTION in address.options or (self._use_vmac_addr and not fits_main):
            link = self.links.get((base, ipv6)) or self._create_link(base, ipv6=ipv6)
            return with_device(address, link.name)
        return address

    def _create_link(self, base: str, *, ipv6: bool) -> VirtualLink:
        router_id = self._instance.virtual_router_id
        name = self._names.choose("", router_id, ipv6=ipv6, for_address=True)
        link = self.links[base, ipv6] = _macvlan(name, base, self._instance, self._vmac, ipv6=ipv6)
        return link


class LinkNames(msgspec.Struct, eq=False):
    """Allocates unique names for the links of all instances. The default is keepalived's: ``vrrp.51`` for router id 51."""

    prefix: str
    address_prefix: str = ""
    reserved: set[str] = set()
    """The names written in the configuration. No generated name may take one, even if its instance comes later."""
    taken: set[str] = set()
    last_suffix: dict[tuple[str, int], int] = {}
    """For each prefix and router id, the last suffix that was tried; the search continues there."""

    @classmethod
    def of(cls, defaults: Fields, instances: Sequence[Fields]) -> LinkNames:
        """Create the allocator with the prefixes of ``global_defs``, and reserve the explicitly configured names."""
        links = (fields.given(keyword_def) for fields in instances for keyword_def in (VMAC, IPVLAN))
        reserved = {link.name for link in links if link is not None}
        return cls(defaults.effective(PREFIX), defaults.given(ADDRESS_PREFIX, ""), reserved)

    def choose(self, requested: str, router_id: int, *, ipv6: bool, for_address: bool = False) -> str:
        """Take the ``requested`` name if it is free, else the first free generated one."""
        if requested and requested not in self.taken:
            name = requested
        else:
            prefix = self.address_prefix if for_address and self.address_prefix else self.prefix
            candidates = self._candidates(prefix, router_id, ipv6=ipv6)
            name = next(name for name in candidates if name not in self.taken and name not in self.reserved)
        self.taken.add(name)
        return name

    def _candidates(self, prefix: str, router_id: int, *, ipv6: bool) -> Iterator[str]:
        """Yield ``vrrp.51``, for IPv6 ``vrrp6.51``, and then ``vrrp.51.1``, ``vrrp.51.2`` and so on."""
        yield _fit(prefix, f".{router_id}")
        if ipv6:
            yield _fit(f"{prefix}6", f".{router_id}")
        for suffix in itertools.count(self.last_suffix.get((prefix, router_id), 1)):
            self.last_suffix[prefix, router_id] = suffix
            yield _fit(prefix, f".{router_id}.{suffix}")


def _fit(prefix: str, suffix: str) -> str:
    """Return a name within the kernel's length limit. The prefix is truncated, because the suffix distinguishes the links."""
    return prefix[: MAX_INTERFACE_NAME - len(suffix)] + suffix
