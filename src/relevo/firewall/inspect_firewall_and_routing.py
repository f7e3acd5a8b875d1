"""Inspects how this host treats forwarded packets: firewall, policy routing, IPsec, forwarding.

``survey_host_network`` returns a ``HostNetworkSurvey``, from which ``planes.host_compatibility`` derives the incompatibilities of
each data plane. The survey changes nothing. It only finds which kinds of rules exist, and not what they do to a service.
"""

from __future__ import annotations

import contextlib
import re
import socket
from collections.abc import Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

import msgspec

from relevo.firewall.ruleset import Ruleset, legacy_hooks
from relevo.host.network.netlink import ROUTE, XFRM, dump_or_empty
from relevo.wire.firewall import nftables
from relevo.wire.firewall.evaluate import Source
from relevo.wire.netlink import Message, rtnetlink, rtnetlink_rules, traffic_control, xfrm

DOCKER_BRIDGE: Final = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}")
"""Names of Docker's bridges: default, swarm, and user-defined networks."""
_LAYER_4_HASH, _CUSTOM_HASH = "1", "3"
_HASHED_PORTS: Final = 0x30
"""The source and destination port in ``fib_multipath_hash_fields``."""


class HostNetworkSurvey(msgspec.Struct, frozen=True, kw_only=True):
    """Which kinds of rules exist. Anything that this process cannot read is treated as absent."""

    filters_forwarded: bool = False
    """The firewall has rules for packets that this host forwards."""
    translates_sources: bool = False
    """The firewall has rules for source NAT, such as MASQUERADE, other than those for Docker's containers."""
    tc_filter_interfaces: tuple[str, ...] = ()
    """Interfaces that have addresses and ``tc`` ingress filters."""
    uses_nfqueue: bool = False
    """A user-space program issues packet verdicts (NFQUEUE)."""
    routes_by_mark: bool = False
    """Policy routing rules match on firewall marks."""
    per_flow_rules: tuple[int, ...] = ()
    """The priorities of the policy routing rules that match on the protocol, a port or the type of service."""
    hashes_ports: bool = False
    """Multipath routes (ECMP) select the next hop by addresses and ports."""
    encrypts: bool = False
    """IPsec policies demand encryption for some destinations."""
    encrypts_by_mark: bool = False
    """An IPsec policy applies to every packet with a certain mark, and the firewall has rules that might set the mark."""
    forwards: bool = True
    forwards_ipv6: bool = True
    vrfs: tuple[str, ...] = ()


def survey_host_network() -> HostNetworkSurvey:
    """Survey the current network namespace."""
    addresses = list(rtnetlink.decode_addresses(dump_or_empty(ROUTE, rtnetlink.list_addresses)))
    links = rtnetlink.decode_links(dump_or_empty(ROUTE, rtnetlink.list_links))
    ipsec_policies = dump_or_empty(XFRM, xfrm.list_policies)
    ruleset = Ruleset()
    hooks = ruleset.nftables_hooks()
    with contextlib.suppress(OSError):
        hooks |= legacy_hooks("filter", "mangle")
    may_mark = bool(hooks & {nftables.PREROUTING, nftables.FORWARD})
    routing_rules = _routing_rules(ipv6=False) + _routing_rules(ipv6=True)
    return HostNetworkSurvey(
        filters_forwarded=nftables.FORWARD in hooks,
        translates_sources=_translates_sources(ruleset, addresses),
        tc_filter_interfaces=_interfaces_with_tc_filters(addresses),
        uses_nfqueue=bool(_read("/proc/thread-self/net/netfilter/nfnetlink_queue")),  # a line for each queue that a program reads
        routes_by_mark=any(map(rtnetlink_rules.matches_on_mark, routing_rules)),
        per_flow_rules=tuple(sorted(set(rtnetlink_rules.per_flow_priorities(routing_rules)))),
        hashes_ports=any(map(_hashes_ports, (4, 6))),
        encrypts=any(xfrm.protected_networks(ipsec_policies)),
        encrypts_by_mark=may_mark and any(xfrm.protected_networks(ipsec_policies, by_mark=True)),
        forwards=_read("/proc/sys/net/ipv4/ip_forward").strip() != "0",
        forwards_ipv6=_read("/proc/sys/net/ipv6/conf/all/forwarding").strip() != "0",
        vrfs=tuple(link.name for link in links if link.kind == "vrf"),
    )


def _translates_sources(ruleset: Ruleset, addresses: Sequence[rtnetlink.Address]) -> bool:
    try:
        sources = [rule.source() for version in (4, 6) for rule in ruleset.possible_snat(version)]
    except PermissionError:
        return False
    except OSError:  # the rules are too large, or have just changed
        return True
    return not _are_docker_networks(sources, addresses)


def _are_docker_networks(sources: Sequence[Source | None], addresses: Sequence[rtnetlink.Address]) -> bool:
    """Whether all sources lie within the networks of Docker's bridges."""
    bridges = {index for index, name in _interface_names(addresses).items() if DOCKER_BRIDGE.fullmatch(name)}
    networks = [ip_network((own.address, own.prefix_length), strict=False) for own in addresses if own.index in bridges]

    def is_within(source: Source) -> bool:
        last = bytes(byte | (0xFF ^ mask) for byte, mask in zip(source.address, source.mask, strict=True))
        return any(ip_address(source.address) in network and ip_address(last) in network for network in networks)

    return all(source is not None and is_within(source) for source in sources)


def _hashes_ports(version: int) -> bool:
    prefix = f"/proc/sys/net/ipv{version}/fib_multipath_hash"
    policy = _read(f"{prefix}_policy").strip()
    if policy == _CUSTOM_HASH:
        return bool(int(_read(f"{prefix}_fields").strip() or 0) & _HASHED_PORTS)
    return policy == _LAYER_4_HASH


def _routing_rules(*, ipv6: bool) -> list[Message]:
    return dump_or_empty(ROUTE, partial(rtnetlink_rules.list_rules, ipv6=ipv6))


def _interfaces_with_tc_filters(addresses: Sequence[rtnetlink.Address]) -> tuple[str, ...]:
    """Return the interfaces that have ``tc`` filters other than that of the eBPF data plane, identified by its priority."""
    names = []
    for index, name in sorted(_interface_names(addresses).items()):
        filters = dump_or_empty(ROUTE, partial(traffic_control.list_filters, index=index))
        priorities = {traffic_control.read_filter(reply).priority for reply in filters}
        if priorities - {traffic_control.PRIORITY, traffic_control.IPVS_PRIORITY}:
            names.append(name)
    return tuple(names)


def _interface_names(addresses: Sequence[rtnetlink.Address]) -> dict[int, str]:
    names = {}
    for index in {address.index for address in addresses}:
        with contextlib.suppress(OSError):  # the interface has just gone
            names[index] = socket.if_indextoname(index)
    return names


def _read(path: str) -> str:
    try:
        return Path(path).read_text(encoding="ascii")
    except OSError:  # the kernel was built without this feature
        return ""
