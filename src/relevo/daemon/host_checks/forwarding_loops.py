"""Finds the services whose connections two nodes would send back and forth, because both are also its DR or TUN servers.

These methods keep the VIP as the destination, so the backup balances the master's packets again, and returns some of them. Relevo
cannot tell those packets from a client's without changing the firewall, or what the backup does with other traffic.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final, NamedTuple

from relevo.errors import HostError
from relevo.firewall import iptables
from relevo.firewall.service_connections import ServiceConnections, any_connection
from relevo.host.network.netlink import NETFILTER, dump_or_empty
from relevo.model import Configuration, ServiceKey, Sysctl, VirtualServer
from relevo.model.plane_name import PlaneName
from relevo.model.scheduling import ANY_HASH, has_trait
from relevo.model.service_table import TRANSLATING
from relevo.planes.ipvs.kernel import is_backup_only
from relevo.wire.firewall import nftables
from relevo.wire.firewall.evaluate import NO_INTERFACE

HINT: Final = "use lb_kind FULLNAT, or a firewall mark that the packets from the MAC addresses of the other nodes do not get"


class ForwardingLoop(NamedTuple):
    service: VirtualServer
    doubt: str
    """What cannot be verified, and may prevent the loop."""

    def __str__(self) -> str:
        text = (
            f"this node is a DR or TUN server of {self.service.label}, and as backup it would send connections back to the master"
        )
        return f"{text}, unless {self.doubt}" if self.doubt else text


def forwarding_loops(configuration: Configuration, plane: str) -> Iterator[ForwardingLoop]:
    if plane not in (PlaneName.IPVS, PlaneName.EBPF) or configuration.global_defs.processes.net_namespace:
        return
    if plane == PlaneName.IPVS and configuration.global_defs.lvs_sync_daemon is not None and _has_backup_only(configuration):
        return
    with contextlib.suppress(OSError, HostError):  # the check of the firewall reports that
        host = ServiceConnections(configuration, plane)
        for service in configuration.virtual_servers:
            direct = {server.endpoint.address for server in service.real_servers if server.forwarding not in TRANSLATING}
            others = {address for address in direct - host.local_addresses if not ip_address(address).is_loopback}
            if others and others != direct and any(_is_balanced_again(key, host) for key in service.keys):
                yield ForwardingLoop(service, _doubt(service, others, host))


def _has_backup_only(configuration: Configuration) -> bool:
    """With this sysctl, IPVS ignores all packets while the backup sync daemon runs."""
    return Sysctl("backup_only", (1,)) in configuration.global_defs.lvs_sysctls or is_backup_only()


def _is_balanced_again(key: ServiceKey, host: ServiceConnections) -> bool:
    """Whether the master's packets would reach the service while this node is backup. Rules can recognise them by their MAC."""
    version = 6 if key.is_ipv6 else 4
    if not host.configuration.vrrp_instances or _has_rule_for_mac(version):
        return False
    if key.mark:
        return host.ruleset.may_set_mark(version, key.mark)
    if host.plane == PlaneName.EBPF:  # it balances an address only while this node holds it
        return False
    is_redirected = host.ruleset.possible_dnat(any_connection(key, NO_INTERFACE).request()._replace(input=None))
    return key.endpoint.address in host.configuration.virtual_addresses() and not is_redirected


def _has_rule_for_mac(version: int) -> bool:
    if any(map(nftables.reads_ethernet_header, dump_or_empty(NETFILTER, nftables.list_all_rules))):
        return True
    with contextlib.closing(iptables.LegacyIptables()) as legacy:
        tables = [iptables.read_table(version, name) for name in ("raw", "mangle") if version in legacy.versions_with(name)]
    return any(match.name == "mac" for table in tables for _, entry in table.entries() for match in entry.matches)


def _doubt(service: VirtualServer, others: set[str], host: ServiceConnections) -> str:
    """Return what may prevent the loop; empty if nothing does."""
    configuration = host.configuration
    instances = configuration.vrrp_instances
    peers = {*configuration.directors.addresses, *(peer for each in instances for peer in each.unicast_peers)}
    if peers and peers.isdisjoint(others):
        return "no other node is one of its servers"
    if configuration.notifies_takeovers():
        return "a notify script changes the table or the firewall of the backup"
    if host.plane == PlaneName.IPVS and _has_backup_only(configuration):
        return "another program runs the backup sync daemon, which backup_only needs"
    if has_trait(service.scheduler, ANY_HASH) or service.scheduler == "fo":
        return f"{service.scheduler} selects the same server on every node"
    interfaces = {interface.name for address in others for interface in host.client_interfaces(address)[:1]}
    if service.keys[0].mark and interfaces.isdisjoint(each.interface for each in instances):
        return "the mark is not set on the interface between the nodes"
    return ""
