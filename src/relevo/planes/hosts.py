"""What a host may have, and what each data plane does with it: the table of ``docs/reference/hosts.md``.

The measure is IPVS. ``tests/conformance/hosts.py`` builds each of these hosts and holds every plane to its column.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import Final

import msgspec

from relevo.host.network.packet_rules import PacketRules
from relevo.model import Configuration, Forwarding


class Way(enum.StrEnum):
    """How a plane serves clients on such a host."""

    WORKS = "works"
    KERNEL = "works, through the kernel"
    """The packets that matter take the way through the kernel's stack, and all others the fast one."""
    LACKS = "does not"
    """``check``, ``doctor``, ``status`` and the log say so."""


class Feature(msgspec.Struct, frozen=True):
    """Something that a host has; ``key`` names its test."""

    key: str
    text: str
    ipvs: Way
    ebpf: Way
    proxy: Way
    filters: bool = False
    """Whether the ebpf plane needs its program behind the host's filters for it: before Linux 6.4 it has none."""


_WORKS, _KERNEL, _LACKS = Way.WORKS, Way.KERNEL, Way.LACKS

FEATURES: Final = (
    # key, text, and then the planes: ipvs, ebpf, proxy. ``lacking`` has the sentence for a host where a plane does not.
    Feature("input-ban", "a firewall that bans clients, in `input`", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("prerouting-ban", "the same in `prerouting`", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("allow-list", "a firewall that drops all but some clients", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("rate-limit", "a limit for new connections", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("queue", "a program that decides on new connections (NFQUEUE)", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("queue-holds", "such a program, which holds a packet for seconds", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("queue-dies", "such a program, which dies, with and without `--queue-bypass`", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("reject", "a firewall that rejects clients with a reset", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("redirect", "a rule that sends some clients to another port (`REDIRECT`)", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("notrack", "a firewall that tracks all but the service (`NOTRACK`)", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature(
        "red-hat", "Red Hat's defaults: zones, states, `rp_filter` 1 at each interface", _WORKS, _KERNEL, _WORKS, filters=True
    ),
    Feature("docker", "Docker's rules, with one for the servers in `DOCKER-USER`", _WORKS, _WORKS, _WORKS),
    Feature("flow-ban", "a ban of a client whose UDP flow is open", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("route-ban", "a ban by a route (`blackhole`, with `rp_filter`)", _WORKS, _KERNEL, _WORKS, filters=True),
    Feature("large-datagrams", "a firewall, and first datagrams in fragments", _WORKS, _KERNEL, _WORKS),
    Feature("refusals", "a firewall that forwards nothing, and clients to refuse", _WORKS, _WORKS, _WORKS),
    Feature("masquerade", "source NAT towards the servers (MASQUERADE)", _WORKS, _LACKS, _WORKS),
    Feature("forward-ban", "rules in `forward` for servers' answers", _WORKS, _LACKS, _LACKS),
    Feature("marks-of-nftables", "services by firewall marks of nftables or iptables", _WORKS, _KERNEL, _LACKS, filters=True),
    Feature("marks-of-tc", "services by firewall marks of `tc`", _WORKS, _KERNEL, _LACKS),
    Feature("tc-ingress", "filters of `tc` at ingress that police or shape clients", _WORKS, _LACKS, _WORKS),
    Feature("tc-egress", "a queue of `tc` that shapes what servers are sent", _WORKS, _WORKS, _WORKS),
    Feature("no-forwarding", "forwarding is off, and servers are reached by NAT", _LACKS, _WORKS, _WORKS),
    Feature("strict-sources", "packets must come in by the interface that leads back (`rp_filter` 1)", _WORKS, _WORKS, _WORKS),
    Feature("source-rules", "two uplinks, chosen by source address (`ip rule from`)", _WORKS, _WORKS, _WORKS),
    Feature("mark-rules", "two uplinks, chosen by marks of servers' answers (`ip rule fwmark`)", _WORKS, _LACKS, _LACKS),
    Feature("ipsec-to-clients", "IPsec policies for clients", _WORKS, _KERNEL, _WORKS),
    Feature("ipsec-to-servers", "IPsec policies for servers", _LACKS, _KERNEL, _WORKS),
    Feature("vpn-by-routes", "an IPsec policy for every address, of a VPN by routes (VTI)", _WORKS, _WORKS, _WORKS),
    Feature("vpn-to-servers", "servers behind a VPN without Ethernet (WireGuard, tun, PPP)", _WORKS, _WORKS, _WORKS),
    Feature("vpn-to-clients", "clients behind such a VPN", _WORKS, _WORKS, _WORKS),
    Feature("new-interfaces", "interfaces that are made anew under open connections", _WORKS, _WORKS, _WORKS, filters=True),
    Feature("vlan", "clients in a VLAN", _WORKS, _WORKS, _WORKS),
    Feature("bond", "clients at a bond whose active port changes", _WORKS, _WORKS, _WORKS),
    Feature("vxlan", "servers in a VXLAN", _WORKS, _WORKS, _WORKS),
    Feature("vrf", "clients and servers in a VRF", _LACKS, _LACKS, _LACKS),
    Feature("vrf-beside", "a VRF of other interfaces, as for management", _WORKS, _WORKS, _WORKS),
    Feature("priority-tags", "frames with a priority and no VLAN (802.1p)", _WORKS, _WORKS, _WORKS),
    Feature("bridge", "clients behind a bridge of this host", _WORKS, _WORKS, _WORKS),
    Feature("macvlan", "a virtual address on a macvlan, as with `use_vmac`", _WORKS, _WORKS, _WORKS),
    Feature("other-programs", "another eBPF program at the same interface, which was there first", _WORKS, _WORKS, _WORKS),
    Feature("own-clients", "programs on the director use the virtual address", _WORKS, _WORKS, _WORKS),
    Feature("own-server", "a real server on the director", _WORKS, _WORKS, _WORKS),
    Feature("own-server-cookies", "the same while SYN cookies are sent", _WORKS, _WORKS, _WORKS),
    Feature("own-server-secondary", "such a server at a secondary address", _WORKS, _WORKS, _WORKS),
    Feature("own-server-ipv6", "such a server for an IPv6 address of VRRP", _WORKS, _WORKS, _WORKS),
    Feature("own-server-tcpdump", "such a server beside a packet socket for all frames (tcpdump)", _WORKS, _WORKS, _WORKS),
    Feature("own-server-dhcp", "such a server beside a packet socket for IP alone (some DHCP clients)", _WORKS, _LACKS, _WORKS),
    Feature("shared-ports", "a client that uses one port for two services with a common server", _WORKS, _WORKS, _WORKS),
    Feature("narrow-servers", "a smaller MTU towards the servers", _WORKS, _WORKS, _WORKS),
    Feature("narrow-clients", "a smaller MTU towards the clients (PPPoE), which they do not know", _WORKS, _WORKS, _WORKS),
    Feature("passive-ftp", "passive FTP by DR, with persistence", _WORKS, _WORKS, _LACKS),
)


def lacking(plane: str, rules: PacketRules, configuration: Configuration | None = None, problem: str = "") -> Iterator[str]:
    """Yield a sentence for each thing that a plane does not do on this host.

    ``problem`` is why the eBPF plane has no program behind the host's firewall. Without a configuration, assume any that has
    IPv4 alone: most hosts forward no IPv6, and need not.
    """
    nat_versions = {4} if configuration is None else _versions_by_nat(configuration)
    if rules.vrfs:
        yield f"clients and servers in the VRF {' or '.join(rules.vrfs)} may not be reached: no data plane follows VRFs"
    if plane == "ipvs":
        # IPVS translates answers at the hook FORWARD, which the kernel only reaches if it forwards their IP version.
        if 4 in nat_versions and not rules.forwards:
            yield "net.ipv4.ip_forward is 0: IPVS then loses the answers of servers by lb_kind NAT"
        if 6 in nat_versions and not rules.forwards_ipv6:
            yield "net.ipv6.conf.all.forwarding is 0: IPVS then loses the answers of servers by lb_kind NAT"
        if rules.encrypts:
            yield "IPsec policies do not apply to what IPVS sends to servers"
        return
    if plane == "ebpf":
        yield from _of_own_servers(rules, configuration)
        yield from _past_the_kernel(rules, uses_nat=bool(nat_versions))
    if plane == "proxy" and configuration is None:
        yield "no firewall marks, DR or TUN: it terminates connections"
    if problem:
        yield (
            "the host's firewall does not apply to virtual servers, marks of nftables and iptables are not seen, "
            f"and an interface that is made anew may reset connections: {problem}"
        )
    if rules.filters_forwarded:
        yield "rules of the firewall's forward hook do not apply to answers of servers: the balancer sends them itself"
    if rules.routes_by_mark:
        yield "ip rules for firewall marks (fwmark) do not apply to answers of servers"


def _versions_by_nat(configuration: Configuration) -> set[int]:
    by_nat = (server for server in configuration.possible_servers() if server.forwarding is Forwarding.NAT)
    return {6 if ":" in server.endpoint.address else 4 for server in by_nat}


def _of_own_servers(rules: PacketRules, configuration: Configuration | None) -> Iterator[str]:
    """Return what follows from the eBPF plane choosing the socket of a server on this node, instead of translating for it."""
    declared = configuration.possible_servers() if configuration is not None else ()
    addresses = {server.endpoint.address for server in declared if server.forwarding not in (Forwarding.DR, Forwarding.TUN)}
    if own := sorted(addresses & rules.alone_at):
        yield f"the server at {own[0]}, on this node, must not share its port with others (SO_REUSEPORT) before Linux 6.6"
    own = sorted(addresses & rules.cloned_at)
    if own or (rules.cloned_at and configuration is None):
        subject = f"the server at {own[0]}, on this node," if own else "a real server on this node"
        cause = "a program has a packet socket for IPv4 or IPv6 alone (ss -0p names it)"
        yield f"{subject} must listen at its service's port on all addresses while {cause}"


def _past_the_kernel(rules: PacketRules, uses_nat: bool) -> Iterator[str]:
    """Return what follows from the eBPF plane sending packets itself, and giving others to the kernel by ``lo``."""
    if rules.translates_sources and uses_nat:
        yield "the host's source NAT (MASQUERADE, SNAT) does not apply to lb_kind NAT: servers that need it need lb_kind FULLNAT"
    if interfaces := " and ".join(rules.polices_at):
        yield f"filters of tc at the ingress of {interfaces} do not see open connections: they are not policed or shaped"
    if rules.queues:
        yield "a program at NFQUEUE, such as Suricata, sees the first packet of a connection and not its data: ipvs shows it all"
    if rules.encrypts and rules.filters_forwarded:
        yield "what IPsec encrypts passes the firewall's forward hook as coming in by lo: its rules must accept that"
    if rules.encrypts_by_mark:
        yield "IPsec policies for a mark apply to what is routed by their interface (VTI), not to what the firewall marks"
