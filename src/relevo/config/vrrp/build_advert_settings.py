"""Selects and validates the settings of an instance's adverts: addresses, version, interval, source and destinations.

::

    vrrp_instance VI_1 {
        interface eth0
        version 3
        advert_int 0.5
        unicast_src_ip 192.0.2.11
        unicast_peer {
            192.0.2.12 min_ttl 255
        }
        virtual_ipaddress {
            192.0.2.80/24
        }
    }

An advert is an IPv4 or IPv6 packet and can carry only addresses of its own version, which the first VIP determines. As in
keepalived, a VIP or peer of the other version is dropped, which does less harm than dropping the instance. With ``dual_stack``
such a VIP follows the master as an excluded address, so the adverts remain identical to keepalived's for the same file.
"""

from __future__ import annotations

import math
from typing import Final

from relevo.config.language.argument_types import Located
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.config.vrrp.advanced_keywords import NATIVE_IPV6, NO_ADDRESSES
from relevo.config.vrrp.advert_keywords import GROUP4, GROUP6, TRANSPORT, VERSION
from relevo.config.vrrp.keywords import ADDRESSES, ADVERT_INT, DUAL_STACK, EXCLUDED, GROUP_ADDRESS, INTERFACE, PEERS, SOURCE
from relevo.model import VirtualAddress, VrrpInstance
from relevo.model.vrrp import PeerLimits, is_link_local

MAX_ADVERTISED: Final = 255
"""Maximum number of addresses in an advert: the count is one byte (RFC 9568 §5.2.5)."""
MAX_ADVERTISED_IPV6: Final = 89
"""The number that fits in 1500 bytes, as keepalived computes it. Peers compare the lists, so all must truncate them alike."""
MIN_INTERVAL_S, MAX_INTERVAL_S = 0.01, 40.95
"""The range of VRRPv3 advert intervals: twelve bits of centiseconds (RFC 9568 §5.2.7)."""

Addresses = tuple[VirtualAddress, ...]


def is_ipv6(address: str) -> bool:
    return ":" in address


# -- the contents of an advert -----------------------------------------------------------------------------------------


def addresses(fields: Fields) -> tuple[Addresses, Addresses]:
    """Return the advertised addresses, which have one IP version, and the excluded ones; both without duplicates."""
    seen: set[tuple[str, str]] = set()
    listed = _without_duplicates(fields, ADDRESSES, seen)
    versions = [is_ipv6(address.address) for address in listed]
    ipv6 = any(versions) and (versions[0] or _native_ipv6_comes_first(fields))
    dual_stack = fields.effective(DUAL_STACK)
    if dual_stack and len(set(versions)) > 1 and (declared := fields.given(PEERS, ())):
        ipv6 = is_ipv6(declared[0].value.address)  # adverts of the other version would have no peer
    advertised = tuple(address for address in listed if is_ipv6(address.address) is ipv6)
    others = tuple(address for address in listed if is_ipv6(address.address) is not ipv6)
    if others and not dual_stack:
        message = f"virtual_ipaddress mixes IP versions: {len(others)} address(es) of the other version are ignored"
        hint = f"add {DUAL_STACK.name}, or move them to {EXCLUDED.name}, which keepalived also supports"
        fields.report(Severity.ERROR, ADDRESSES.key, message, hint)
        others = ()
    return advertised, (*others, *_without_duplicates(fields, EXCLUDED, seen))


def _native_ipv6_comes_first(fields: Fields) -> bool:
    """Whether ``native_ipv6`` precedes the addresses. keepalived rejects it after an IPv4 address (vrrp_parser.c)."""
    written = list(fields)
    return NATIVE_IPV6.key in fields and written.index(NATIVE_IPV6.key) < written.index(ADDRESSES.key)


def _without_duplicates(
    fields: Fields, keyword_def: Keyword[tuple[Located[VirtualAddress], ...]], seen: set[tuple[str, str]]
) -> Addresses:
    unique = []
    for address in fields.given(keyword_def, ()):
        key = (address.value.address, address.value.device or fields.given(INTERFACE, ""))
        if key in seen:
            message = f"duplicate address {key[0]}: ignored"
            fields.diagnostics.add(Severity.WARNING, address.at.position(1), message, "remove one of the two", keyword_def.name)
            continue
        seen.add(key)
        unique.append(address.value)
    return tuple(unique)


def limited_to_one_advert(
    fields: Fields, advertised: Addresses, excluded: Addresses, *, unicast: bool
) -> tuple[Addresses, Addresses]:
    """Return the advertised and the excluded addresses, after moving those that do not fit into an advert to the excluded."""
    if not advertised and not excluded and not fields.effective(NO_ADDRESSES):
        message = "no virtual_ipaddress: the instance has no addresses"
        hint = f"add a virtual_ipaddress block, or {NO_ADDRESSES.name} if a notify script moves the address, as in a cloud"
        fields.report(Severity.WARNING, "name", message, hint)  # not an error: nothing is ignored, and the instance runs
    ipv6 = bool(advertised) and is_ipv6(advertised[0].address)
    limit = MAX_ADVERTISED_IPV6 if ipv6 else MAX_ADVERTISED
    if len(advertised) > limit:
        message = f"an advert holds at most {limit} addresses: the rest are treated as excluded"
        fields.report(Severity.WARNING, ADDRESSES.key, message)
    if ipv6 and not unicast and not is_link_local(advertised[0].address):
        message = f"the first IPv6 address should be link-local, but {advertised[0].address} is not (RFC 9568 §5.2.9)"
        fields.report(Severity.NOTE, ADDRESSES.key, message, "begin the list with an address such as fe80::10")
    return advertised[:limit], (*advertised[limit:], *excluded)


def are_ipv6(fields: Fields, advertised: Addresses) -> bool:
    """Whether the adverts are IPv6. The first VIP decides; without one, ``native_ipv6``, the source, a peer or the group."""
    if advertised:
        ipv6 = is_ipv6(advertised[0].address)
        if fields.effective(NATIVE_IPV6) and not ipv6:
            message = f"native_ipv6 is ignored: the first address, {advertised[0].address}, makes the adverts IPv4"
            fields.report(Severity.WARNING, NATIVE_IPV6.key, message, "remove the line")
        return ipv6
    if fields.effective(NATIVE_IPV6):
        return True
    others = (
        fields.given(SOURCE, ""),
        *(peer.value.address for peer in fields.given(PEERS, ())),
        fields.given(GROUP_ADDRESS, ""),
    )
    return is_ipv6(next(filter(None, others), ""))


def version(fields: Fields, *, ipv6: bool) -> int:
    """Return the VRRP version. IPv6 needs version 3, and an explicit ``version 2`` then gets a warning."""
    declared = fields.effective(VERSION)
    if not ipv6 or declared == 3:
        return declared
    if VERSION.key in fields:  # an inherited 2 was not meant for IPv6
        message = "VRRPv2 supports only IPv4: version 3 is used, unlike in keepalived"
        fields.report(Severity.WARNING, VERSION.key, message, "set version 3 on every node")
    return 3


def interval(fields: Fields, version: int) -> float:
    """Return the advert interval, rounded to what the version can encode: whole seconds in 2, hundredths in 3."""
    declared = fields.effective(ADVERT_INT)
    # Halves are rounded up. ``round`` would go to the even number: 2 for 2.5, but 4 for 3.5.
    if version == 2:
        encodable = float(max(1, math.floor(declared + 0.5)))
        hint = "use whole seconds, or version 3 for shorter intervals"
    else:
        encodable = min(MAX_INTERVAL_S, max(MIN_INTERVAL_S, math.floor(declared * 100 + 0.5) / 100))
        hint = f"VRRPv3 supports multiples of 0.01 s up to {MAX_INTERVAL_S} s"
    if not math.isclose(encodable, declared):
        message = f"VRRPv{version} cannot encode an advert interval of {declared:g} s: {encodable:g} s is used"
        fields.report(Severity.WARNING, ADVERT_INT.key, message, hint)
    return encodable


# -- source and destinations -------------------------------------------------------------------------------------------


def peers(fields: Fields, *, ipv6: bool) -> tuple[str, ...]:
    """Return the unicast peers that have the IP version of the adverts."""
    peer_addresses: dict[str, None] = {}
    declared = fields.given(PEERS, ())
    for peer in declared:
        if is_ipv6(peer.value.address) != ipv6:
            message = f"peer {peer.value.address} has a different IP version than the VIPs: ignored"
            hint = "use the peer's address of the VIPs' IP version"
            fields.diagnostics.add(Severity.ERROR, peer.at.position(1), message, hint, PEERS.name)
        else:
            peer_addresses[peer.value.address] = None
    if declared and not peer_addresses:
        message = "no valid unicast peer remains: adverts are sent to the multicast group"
        fields.report(Severity.WARNING, PEERS.key, message, "list the peers' addresses")
    return tuple(peer_addresses)


def limits(fields: Fields, peer_addresses: tuple[str, ...]) -> tuple[PeerLimits, ...]:
    """Return the TTL limits of the peers that have ``min_ttl`` or ``max_ttl``."""
    declared = {peer.value.address: peer.value for peer in fields.given(PEERS, ())}
    limited = tuple(declared[peer] for peer in peer_addresses if declared[peer] != PeerLimits(peer))
    if limited and fields.effective(TRANSPORT).udp_port:
        message = (
            "min_ttl and max_ttl have no effect with the UDP transport: its adverts may cross routers, and their TTL is "
            "not checked"
        )
        fields.report(Severity.WARNING, PEERS.key, message, "remove these options, or remove vrrp_transport")
        return ()
    return limited


def source(fields: Fields, *, ipv6: bool) -> str:
    """Return the source of adverts; empty for the interface's own address."""
    declared = fields.given(SOURCE, "")
    if declared and is_ipv6(declared) != ipv6:
        message = f"source address {declared} has a different IP version than the VIPs: ignored"
        fields.report(Severity.ERROR, SOURCE.key, message, "use a local address of the VIPs' IP version")
        return ""
    return declared


def group(fields: Fields, defaults: Fields, *, ipv6: bool) -> str:
    """Return the multicast group: the instance's own if it is of the right IP version, else that of ``global_defs``.

    A unicast instance has one too, because it records the IP version of the adverts.
    """
    default = defaults.effective(GROUP6 if ipv6 else GROUP4)
    own = fields.given(GROUP_ADDRESS, default)
    if is_ipv6(own) is ipv6:
        return own
    message = f"multicast group {own} has a different IP version than the VIPs: {default} is used"
    fields.report(Severity.ERROR, GROUP_ADDRESS.key, message, "use a group of the VIPs' IP version")
    return default


def destinations(instance: VrrpInstance) -> list[tuple[str, int, str]]:
    """Return (interface, router id, destination) for each destination of the adverts. Two instances must not share one."""
    targets = instance.unicast_peers or (f"group {instance.multicast_group}",)  # a unicast and a multicast instance never collide
    return [(instance.interface, instance.virtual_router_id, target) for target in targets]
