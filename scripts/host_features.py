"""What a host may have, and whether each data plane works beside it. The measure is IPVS.

``docs/reference/host-compatibility.md`` is generated from this table, and ``tests/conformance/host_setups.py`` builds each of these hosts and holds
every plane to its entry. Where a plane lacks something, ``relevo.planes.host_compatibility`` tells the administrator.
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec


class Way(enum.StrEnum):
    """How a plane serves clients on such a host."""

    WORKS = "works"
    KERNEL = "works, through the kernel"
    """The packets that matter take the way through the kernel's stack, and all others the fast one."""
    LACKS = "does not"


class Feature(msgspec.Struct, frozen=True):
    """Something that a host has; ``key`` names its test. A plane works beside it unless the entry says otherwise."""

    key: str
    text: str
    ipvs: Way = Way.WORKS
    ebpf: Way = Way.WORKS
    proxy: Way = Way.WORKS
    filters: bool = False
    """Whether the ebpf plane needs its program behind the host's filters for it: before Linux 6.4 it has none."""


FEATURES: Final = (
    # Firewalls
    Feature("input-ban", "a firewall that bans clients, in `input`", ebpf=Way.KERNEL, filters=True),
    Feature("prerouting-ban", "the same in `prerouting`", ebpf=Way.KERNEL, filters=True),
    Feature("allow-list", "a firewall that drops all but some clients", ebpf=Way.KERNEL, filters=True),
    Feature("rate-limit", "a limit for new connections", ebpf=Way.KERNEL, filters=True),
    Feature("queue", "a program that decides on new connections (NFQUEUE)", ebpf=Way.KERNEL, filters=True),
    Feature("queue-holds", "such a program, which holds a packet for seconds", ebpf=Way.KERNEL, filters=True),
    Feature("queue-dies", "such a program, which dies, with and without `--queue-bypass`", ebpf=Way.KERNEL, filters=True),
    Feature("reject", "a firewall that rejects clients with a reset", ebpf=Way.KERNEL, filters=True),
    Feature("redirect", "a rule that sends some clients to another port (`REDIRECT`)", ebpf=Way.KERNEL, filters=True),
    Feature("notrack", "a firewall that tracks all but the service (`NOTRACK`)", ebpf=Way.KERNEL, filters=True),
    Feature("red-hat", "Red Hat's defaults: zones, states, `rp_filter` 1 at each interface", ebpf=Way.KERNEL, filters=True),
    Feature("docker", "Docker's rules, with one for the servers in `DOCKER-USER`"),
    Feature("flow-ban", "a ban of a client whose UDP flow is open", ebpf=Way.KERNEL, filters=True),
    Feature("route-ban", "a ban by a route (`blackhole`, with `rp_filter`)", ebpf=Way.KERNEL, filters=True),
    Feature("large-datagrams", "a firewall, and first datagrams in fragments", ebpf=Way.KERNEL),
    Feature("refusals", "a firewall that forwards nothing, and clients to refuse"),
    Feature("masquerade", "source NAT towards the servers (MASQUERADE)", ebpf=Way.LACKS),
    Feature("forward-ban", "rules in `forward` for servers' answers", ebpf=Way.LACKS, proxy=Way.LACKS),
    Feature(
        "marks-of-nftables", "services by firewall marks of nftables or iptables", ebpf=Way.KERNEL, proxy=Way.LACKS, filters=True
    ),
    Feature("marks-of-tc", "services by firewall marks of `tc`", ebpf=Way.KERNEL, proxy=Way.LACKS),
    # Traffic control
    Feature("tc-ingress", "filters of `tc` at ingress that police or shape clients", ebpf=Way.LACKS),
    Feature("tc-egress", "a queue of `tc` that shapes what servers are sent"),
    # Routing
    Feature("no-forwarding", "forwarding is off, and servers are reached by NAT", ipvs=Way.LACKS),
    Feature("strict-sources", "packets must come in by the interface that leads back (`rp_filter` 1)"),
    Feature("source-rules", "two uplinks, chosen by source address (`ip rule from`)"),
    Feature("mark-rules", "two uplinks, chosen by marks of servers' answers (`ip rule fwmark`)", ebpf=Way.LACKS, proxy=Way.LACKS),
    # VPNs
    Feature("ipsec-to-clients", "IPsec policies for clients", ebpf=Way.KERNEL),
    Feature("ipsec-to-servers", "IPsec policies for servers", ipvs=Way.LACKS, ebpf=Way.KERNEL),
    Feature("vpn-by-routes", "an IPsec policy for every address, of a VPN by routes (VTI)"),
    Feature("vpn-to-servers", "servers behind a VPN without Ethernet (WireGuard, tun, PPP)"),
    Feature("vpn-to-clients", "clients behind such a VPN"),
    # Interfaces
    Feature("new-interfaces", "interfaces that are made anew under open connections", filters=True),
    Feature("vlan", "clients in a VLAN"),
    Feature("bond", "clients at a bond whose active port changes"),
    Feature("vxlan", "servers in a VXLAN"),
    Feature("vrf", "clients and servers in a VRF", ipvs=Way.LACKS, ebpf=Way.LACKS, proxy=Way.LACKS),
    Feature("vrf-beside", "a VRF of other interfaces, as for management"),
    Feature("priority-tags", "frames with a priority and no VLAN (802.1p)"),
    Feature("bridge", "clients behind a bridge of this host"),
    Feature("macvlan", "a virtual address on a macvlan, as with `use_vmac`"),
    Feature("other-programs", "another eBPF program at the same interface, which was there first"),
    # Clients and servers on the director
    Feature("own-clients", "programs on the director use the virtual address"),
    Feature("own-server", "a real server on the director"),
    Feature("own-server-cookies", "the same while SYN cookies are sent"),
    Feature("own-server-secondary", "such a server at a secondary address"),
    Feature("own-server-ipv6", "such a server for an IPv6 address of VRRP"),
    Feature("own-server-tcpdump", "such a server beside a packet socket for all frames (tcpdump)"),
    Feature("own-server-dhcp", "such a server beside a packet socket for IP alone (some DHCP clients)", ebpf=Way.LACKS),
    # Ports, packet sizes and protocols
    Feature("shared-ports", "a client that uses one port for two services with a common server"),
    Feature("narrow-servers", "a smaller MTU towards the servers"),
    Feature("narrow-clients", "a smaller MTU towards the clients (PPPoE), which they do not know"),
    Feature("passive-ftp", "passive FTP by DR, with persistence", proxy=Way.LACKS),
)
