"""What this host's administrator has set up for packets that pass: filters, policy routing, forwarding.

``packet_rules`` takes one look, by which ``planes.hosts`` says what a plane does not do here. ``Filters`` is asked again and
again by the eBPF plane. Neither changes anything, nor works out what the firewall would do with a packet: it is enough to know
that it has rules at a hook.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

import msgspec

from relevo.host.network.iptables import Tables
from relevo.host.network.netlink import NETFILTER, ROUTE, XFRM, ask_once
from relevo.wire import nftables, routes, rtnetlink, traffic_control, xfrm
from relevo.wire.netlink import Message

SHARED_SOCKETS: Final = (6, 6)
"""The first kernel whose ``bpf_sk_assign`` takes sockets that share their port."""
LATE_LISTENERS: Final = (6, 15)
"""The first kernel in which the stack also comes before packet sockets of no interface (``ptype_head`` in net/core/dev.c)."""
_DOCKERS: Final = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}")
"""Names of Docker's bridges: the default one, that of a swarm, those of other networks."""
_INTERFACES: Final = Path("/proc/sys/net/ipv4/conf")
STRICT, LOOSE = "1", "2"
"""Of ``rp_filter`` (RFC 3704): a source is accepted if the way back leads by the same interface, or if there is one at all."""


class PacketRules(msgspec.Struct, frozen=True, kw_only=True):
    """Whether there are rules of each kind. What this process may not read counts as absent."""

    filters_forwarded: bool = False
    """The firewall has rules for packets that this host forwards."""
    translates_sources: bool = False
    """It has rules for source NAT, such as MASQUERADE, beside those by which Docker's containers reach the world."""
    polices_at: tuple[str, ...] = ()
    """Interfaces with addresses whose incoming packets meet filters of ``tc``."""
    queues: bool = False
    """A program in user space decides on packets (NFQUEUE)."""
    routes_by_mark: bool = False
    """Policy routing asks for firewall marks."""
    encrypts: bool = False
    """IPsec policies demand encryption for some destinations."""
    encrypts_by_mark: bool = False
    """One demands it for every packet with a mark, and the firewall has rules that might set it."""
    forwards: bool = True
    """This host forwards IPv4."""
    forwards_ipv6: bool = True
    vrfs: tuple[str, ...] = ()
    """Names of its VRFs."""
    alone_at: frozenset[str] = frozenset()
    """Addresses of this host at which an eBPF program only reaches sockets that share no port (SO_REUSEPORT)."""
    cloned_at: frozenset[str] = frozenset()
    """Those at which it may reach none. A packet socket for their IP version gets packets after the stack, which therefore takes
    a clone (``skb_share_check`` in ``ip_rcv_core``), and that lacks the socket which the program has chosen."""


def packet_rules() -> PacketRules:
    """Return those of this network namespace."""
    chains, policies = _listed(NETFILTER, nftables.list_chains), _listed(XFRM, xfrm.list_policies)
    addresses = list(rtnetlink.decode_addresses(list(_listed(ROUTE, rtnetlink.list_addresses))))
    links = rtnetlink.decode_links(list(_listed(ROUTE, rtnetlink.list_links)))
    routing_rules = (rule for ipv6 in (False, True) for rule in _listed(ROUTE, partial(routes.list_rules, ipv6=ipv6)))
    hooks, translated = set(nftables.hooks_in_use(chains)), _sources_after_routing(chains)
    with contextlib.closing(Tables()) as tables:  # legacy iptables has rules of which nftables knows nothing
        hooks |= tables.hooks_in_use("filter") | tables.hooks_in_use("mangle")
        translated += tables.sources("nat", nftables.POSTROUTING)
    may_mark = bool(hooks & {nftables.PREROUTING, nftables.FORWARD})
    return PacketRules(
        filters_forwarded=nftables.FORWARD in hooks,
        queues=bool(_read("/proc/thread-self/net/netfilter/nfnetlink_queue")),  # a line for each queue that a program reads
        routes_by_mark=any(map(routes.asks_for_mark, routing_rules)),
        translates_sources=not _are_containers(translated, addresses),
        polices_at=_policing(addresses),
        encrypts=any(xfrm.guarded_networks(policies)),
        encrypts_by_mark=may_mark and any(xfrm.guarded_networks(policies, by_mark=True)),
        forwards=_read("/proc/sys/net/ipv4/ip_forward").strip() != "0",
        forwards_ipv6=_read("/proc/sys/net/ipv6/conf/all/forwarding").strip() != "0",
        vrfs=tuple(link.name for link in links if link.kind == "vrf"),
        alone_at=frozenset() if kernel_version() >= SHARED_SOCKETS else frozenset(address.address for address in addresses),
        cloned_at=_cloned_at(addresses),
    )


def _sources_after_routing(chains: Sequence[Message]) -> list[tuple[bytes, bytes] | None]:
    """Return the source that each rule of nftables matches at the hook where source NAT is."""
    last = [chain for chain in chains if nftables.POSTROUTING in nftables.hooks_in_use((chain,))]
    return [nftables.source_of(rule) for chain in last for rule in _listed(NETFILTER, partial(nftables.list_rules, chain))]


def _read(path: str) -> str:
    try:
        return Path(path).read_text(encoding="ascii")
    except OSError:  # the kernel is without that part
        return ""


def kernel_version() -> tuple[int, ...]:
    """Return the first two numbers of the kernel's release."""
    return tuple(int(number) for number in re.findall(r"\d+", os.uname().release)[:2])


def _names(addresses: Sequence[rtnetlink.Address]) -> dict[int, str]:
    """Return the interfaces of addresses, by index."""
    names = {}
    for index in {address.index for address in addresses}:
        with contextlib.suppress(OSError):  # it has just gone
            names[index] = socket.if_indextoname(index)
    return names


def _are_containers(sources: Sequence[tuple[bytes, bytes] | None], addresses: Sequence[rtnetlink.Address]) -> bool:
    """Whether all sources, each an address and its mask, are in the networks of Docker's bridges."""
    bridges = {index for index, name in _names(addresses).items() if _DOCKERS.fullmatch(name)}
    networks = [ip_network((own.address, own.prefix_length), strict=False) for own in addresses if own.index in bridges]

    def is_within(address: bytes, mask: bytes) -> bool:
        last = bytes(byte | (255 - fixed) for byte, fixed in zip(address, mask, strict=True))  # of the source's network
        return any(ip_address(address) in network and ip_address(last) in network for network in networks)

    return all(source is not None and is_within(*source) for source in sources)


def _policing(addresses: Sequence[rtnetlink.Address]) -> tuple[str, ...]:
    """Return the interfaces with filters of ``tc`` other than the eBPF plane's own, which is known by its priority."""
    policing = []
    for index, name in sorted(_names(addresses).items()):
        filters = _listed(ROUTE, partial(traffic_control.list_filters, index=index))
        if any(traffic_control.priority_of(answer) != traffic_control.PRIORITY for answer in filters):
            policing.append(name)
    return tuple(policing)


def _cloned_at(addresses: Sequence[rtnetlink.Address]) -> frozenset[str]:
    # Below a heading, a line for each packet socket: sk RefCnt Type Proto Iface …; interface 0 is any.
    sockets = [line.split() for line in _read("/proc/thread-self/net/packet").splitlines()[1:]]
    late = kernel_version() >= LATE_LISTENERS
    ethertypes = {ethertype for _, _, _, ethertype, interface, *_ in sockets if late or interface != "0"}
    return frozenset(own.address for own in addresses if ("86dd" if ":" in own.address else "0800") in ethertypes)


class Filters:
    """Whether this host may drop packets that come in: by nftables, iptables, or a check of their sources.

    Chains and routes can be many. They are listed again only after the owner has said that they have changed.
    """

    def __init__(self) -> None:
        self.chains_changed = self._routes_changed = True
        self._has_chains = self._has_bans = False
        self._tables = Tables()

    def forget_routes(self) -> None:
        """Note that routes or their rules have changed."""
        self._routes_changed = True

    def present(self) -> bool:
        """Return whether there are any now."""
        if self.chains_changed:
            self.chains_changed = False  # first: a change during the listing counts
            hooks = set(nftables.hooks_in_use(_listed(NETFILTER, nftables.list_chains)))
            self._has_chains = bool(hooks & {nftables.PREROUTING, nftables.INPUT})
        if self._has_chains or self._tables.present():
            return True
        checks = _source_checks()
        if LOOSE in checks and self._routes_changed:  # systemd's default: it counts only where a route bans somebody
            self._routes_changed = False
            self._has_bans = _bans_by_route()
        return STRICT in checks or (LOOSE in checks and self._has_bans)

    def close(self) -> None:
        """Close what was opened."""
        self._tables.close()


def _source_checks() -> set[str]:
    """Return the ``rp_filter`` in force at the interfaces: the larger of an interface's own and that of all (ip-sysctl.rst)."""
    own = {}
    for file in _INTERFACES.glob("*/rp_filter"):
        with contextlib.suppress(OSError):  # the interface has just gone
            own[file.parent.name] = file.read_text(encoding="ascii").strip()
    return {max(value, own.get("all", "0")) for name, value in own.items() if name not in ("all", "default", "lo")}


def _bans_by_route() -> bool:
    """Whether a rule or route refuses packets: a loose check then drops what comes from there."""
    requests: list[Callable[[int], bytes]] = [partial(routes.list_rules, ipv6=False)]
    requests += [partial(routes.list_refusing_routes, kind=kind) for kind in routes.REFUSING]
    return any(routes.refuses(answer) for request in requests for answer in _listed(ROUTE, request))


def _listed(protocol: int, encode: Callable[[int], bytes]) -> Sequence[Message]:
    try:
        return ask_once(protocol, encode)
    except OSError:  # no such subsystem, or no right to ask it
        return ()
