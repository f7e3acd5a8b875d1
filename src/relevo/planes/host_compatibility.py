"""Warns of what a data plane does not do on this host, for ``check``, ``doctor``, ``status`` and the log.

``PacketRules`` says what the administrator has set up: a firewall, policy routing, IPsec. Each function here compares that with
the way in which one plane moves packets, and yields a sentence for each conflict:

    ipvs     is part of the kernel's stack, and needs it to forward
    ebpf     sends most packets itself, past the stack and its rules
    proxy    ends connections on this host, so that none is forwarded

What a plane lacks on every host is in ``shortcomings.py``; what was tested on which host, in
``docs/reference/host-compatibility.md``.
"""

from __future__ import annotations

from collections.abc import Iterator

from relevo.host.network.host_network_survey import PacketRules
from relevo.model import Configuration, Forwarding


def lacking(plane: str, rules: PacketRules, configuration: Configuration | None = None, problem: str = "") -> Iterator[str]:
    """Yield a sentence for each thing that a plane does not do on this host.

    Without a configuration, answer for any. ``problem`` is why the eBPF plane has no program behind the host's firewall.
    """
    if rules.vrfs:
        yield f"clients and servers in the VRF {' or '.join(rules.vrfs)} may not be reached: no data plane follows VRFs"
    if plane == "ipvs":
        yield from _of_ipvs(rules, _nat_versions(configuration))
        return
    if plane == "ebpf":
        yield from _of_own_servers(rules, configuration)
        yield from _of_bypassed_stack(rules, uses_nat=bool(_nat_versions(configuration)))
    if plane == "proxy" and configuration is None:
        yield "no firewall marks, DR or TUN: it terminates connections"
    if problem:
        yield (
            "the host's firewall does not apply to virtual servers, marks of nftables and iptables are not seen, "
            f"and an interface that is made anew may reset connections: {problem}"
        )
    yield from _of_answers(rules)


def _nat_versions(configuration: Configuration | None) -> set[int]:
    """Return the IP versions of the servers that are reached by NAT."""
    if configuration is None:
        return {4}  # most hosts forward no IPv6, and need not
    servers = (server for server in configuration.possible_servers() if server.forwarding is Forwarding.NAT)
    return {6 if ":" in server.endpoint.address else 4 for server in servers}


def _of_ipvs(rules: PacketRules, nat_versions: set[int]) -> Iterator[str]:
    """IPVS translates answers at the hook FORWARD, which the kernel only reaches if it forwards their IP version."""
    if 4 in nat_versions and not rules.forwards:
        yield "net.ipv4.ip_forward is 0: IPVS then loses the answers of servers by lb_kind NAT"
    if 6 in nat_versions and not rules.forwards_ipv6:
        yield "net.ipv6.conf.all.forwarding is 0: IPVS then loses the answers of servers by lb_kind NAT"
    if rules.encrypts:
        yield "IPsec policies do not apply to what IPVS sends to servers"


def _of_own_servers(rules: PacketRules, configuration: Configuration | None) -> Iterator[str]:
    """The eBPF plane hands packets for a server on this node straight to its socket, which not every socket allows."""
    declared = configuration.possible_servers() if configuration is not None else ()
    addresses = {server.endpoint.address for server in declared if server.forwarding not in (Forwarding.DR, Forwarding.TUN)}
    alone, cloned = addresses & rules.alone_at, addresses & rules.cloned_at
    if alone:
        yield f"the server at {min(alone)}, on this node, must not share its port with others (SO_REUSEPORT) before Linux 6.6"
    if cloned or (rules.cloned_at and configuration is None):
        subject = f"the server at {min(cloned)}, on this node," if cloned else "a real server on this node"
        cause = "a program has a packet socket for IPv4 or IPv6 alone (ss -0p names it)"
        yield f"{subject} must listen at its service's port on all addresses while {cause}"


def _of_bypassed_stack(rules: PacketRules, *, uses_nat: bool) -> Iterator[str]:
    """The eBPF plane sends most packets itself. Those that need the kernel's stack enter it by ``lo``."""
    if rules.translates_sources and uses_nat:
        yield "the host's source NAT (MASQUERADE, SNAT) does not apply to lb_kind NAT: servers that need it need lb_kind FULLNAT"
    if rules.polices_at:
        interfaces = " and ".join(rules.polices_at)
        yield f"filters of tc at the ingress of {interfaces} do not see open connections: they are not policed or shaped"
    if rules.queues:
        yield "a program at NFQUEUE, such as Suricata, sees the first packet of a connection and not its data: ipvs shows it all"
    if rules.encrypts and rules.filters_forwarded:
        yield "what IPsec encrypts passes the firewall's forward hook as coming in by lo: its rules must accept that"
    if rules.encrypts_by_mark:
        yield "IPsec policies for a mark apply to what is routed by their interface (VTI), not to what the firewall marks"


def _of_answers(rules: PacketRules) -> Iterator[str]:
    """Neither the eBPF plane nor the proxy has the kernel forward the answers of servers."""
    if rules.filters_forwarded:
        yield "rules of the firewall's forward hook do not apply to answers of servers: the balancer sends them itself"
    if rules.routes_by_mark:
        yield "ip rules for firewall marks (fwmark) do not apply to answers of servers"
