"""Warns about conflicts between a data plane and this host's network setup, for ``check``, ``doctor``, ``status`` and the log.

``HostNetworkSurvey`` describes the host's firewall, policy routing and IPsec. Each function here compares that with how one data
plane forwards packets, and yields a warning for each conflict:

    ipvs     is part of the kernel's stack, and needs IP forwarding
    ebpf     sends most packets itself, bypassing the stack and its rules
    proxy    terminates connections on this host, so nothing is forwarded

Host-independent limitations are in ``unsupported_features.py``. Test results by host are in
``docs/reference/host-compatibility.md``.
"""

from __future__ import annotations

from collections.abc import Iterator

from relevo.firewall.inspect_firewall_and_routing import HostNetworkSurvey
from relevo.model import Configuration, Forwarding
from relevo.model.plane_name import PlaneName
from relevo.model.service_table import TRANSLATING
from relevo.node.vrrp.inputs import is_loopback_address


def host_limitations(
    plane: str, rules: HostNetworkSurvey, configuration: Configuration | None = None, problem: str = ""
) -> Iterator[str]:
    """Yield a warning for each limitation of a data plane on this host.

    Without a configuration, cover all possible ones. ``problem`` is the reason why the eBPF data plane has no netfilter program.
    """
    if rules.vrfs:
        yield f"clients and servers in VRF {' or '.join(rules.vrfs)} may be unreachable: no data plane supports VRFs"
    if plane == PlaneName.IPVS:
        yield from _ipvs_limitations(rules, _versions_with(configuration, Forwarding.NAT, Forwarding.FULLNAT))
        if configuration is not None:
            yield from _ipvs_server_limitations(configuration)
        return
    if plane == PlaneName.EBPF:
        yield from _routing_limitations(rules)
        yield from _bypass_limitations(rules, uses_nat=bool(_versions_with(configuration, Forwarding.NAT)))
    if plane == PlaneName.PROXY and configuration is None:
        yield "firewall marks, DR and TUN are not supported: the proxy terminates connections"
    if problem:
        yield (
            "the host's firewall does not apply to virtual servers, nftables and iptables marks are ignored, "
            f"and recreating an interface may reset connections: {problem}"
        )
    yield from _reply_limitations(rules)


def _versions_with(configuration: Configuration | None, *methods: Forwarding) -> set[int]:
    if configuration is None:
        return {4}  # most hosts do not forward IPv6, and do not need to
    servers = (server for server in configuration.possible_servers() if server.forwarding in methods)
    return {6 if ":" in server.endpoint.address else 4 for server in servers}


def _ipvs_server_limitations(configuration: Configuration) -> Iterator[str]:
    for service in configuration.virtual_servers:
        for server in service.real_servers:
            is_translated = server.forwarding in TRANSLATING
            if (
                is_translated
                and is_loopback_address(server.endpoint.address)
                and not is_loopback_address(service.endpoint.address)
            ):
                yield f"IPVS sends no remote client to {server.endpoint}: use the address of one of the node's interfaces"
                return


def _ipvs_limitations(rules: HostNetworkSurvey, nat_versions: set[int]) -> Iterator[str]:
    """IPVS translates replies at the FORWARD hook, which they reach only if forwarding is enabled for their IP version."""
    if 4 in nat_versions and not rules.forwards:
        yield "net.ipv4.ip_forward is 0: with IPVS, replies from lb_kind NAT and FULLNAT servers are dropped"
    if 6 in nat_versions and not rules.forwards_ipv6:
        yield "net.ipv6.conf.all.forwarding is 0: with IPVS, replies from lb_kind NAT and FULLNAT servers are dropped"
    if rules.encrypts:
        yield "IPsec policies do not apply to packets that IPVS sends to servers"


def _routing_limitations(rules: HostNetworkSurvey) -> Iterator[str]:
    """The eBPF data plane caches one route for each pair of addresses."""
    if rules.per_flow_rules:
        priorities = ", ".join(map(str, rules.per_flow_rules))
        yield (
            f"ip rules that match a port, protocol or TOS (priority {priorities}) are not followed reliably for balanced "
            "packets: match the VIP with 'from', or use ipvs"
        )
    if rules.hashes_ports:
        yield "fib_multipath_hash_policy hashes ports, but all balanced packets between two addresses use one path of a route"


def _bypass_limitations(rules: HostNetworkSurvey, *, uses_nat: bool) -> Iterator[str]:
    """The eBPF data plane sends most packets itself. Those that need the kernel's stack enter it through ``lo``."""
    if rules.translates_sources and uses_nat:
        yield (
            "the host's source NAT (MASQUERADE, SNAT) does not apply to lb_kind NAT: use lb_kind FULLNAT for servers that need it"
        )
    if rules.tc_filter_interfaces:
        interfaces = " and ".join(rules.tc_filter_interfaces)
        yield f"established connections bypass the tc ingress filters on {interfaces}: they are not policed or shaped"
    if rules.uses_nfqueue:
        yield (
            "an NFQUEUE program, such as Suricata, receives only the first packet of a connection: use ipvs to inspect all "
            "packets"
        )
    if rules.encrypts and rules.filters_forwarded:
        yield "packets that IPsec encrypts reach the firewall's forward hook with input interface lo: the rules must accept them"
    if rules.encrypts_by_mark:
        yield (
            "mark-based IPsec policies apply to packets routed through their interface (VTI), not to packets marked by the "
            "firewall"
        )


def _reply_limitations(rules: HostNetworkSurvey) -> Iterator[str]:
    """With the eBPF and proxy data planes, the kernel does not forward the servers' replies."""
    if rules.filters_forwarded:
        yield "rules in the firewall's forward hook do not apply to replies from servers: the data plane sends them itself"
    if rules.routes_by_mark:
        yield "ip rules that match firewall marks (fwmark) do not apply to replies from servers"
