"""Finds what a data plane would change although the file does not request it: the firewall's effect, or a source address."""

from __future__ import annotations

import itertools
from ipaddress import ip_address
from typing import NamedTuple

from msgspec.structs import replace

from relevo.errors import HostError
from relevo.firewall.service_connections import ServiceConnections, ipvs_tracks_connections, tracks_only_for_fullnat
from relevo.model import Configuration, Forwarding, VirtualServer
from relevo.model.plane_name import PlaneName
from relevo.planes.unenforced_protection import firewall_bypass_reason


class SideEffect(NamedTuple):
    text: str
    accepted_by: str
    """The line with which a file accepts it."""


def side_effect_of(plane: str, configuration: Configuration) -> SideEffect | None:
    if plane == PlaneName.PROXY:
        return next(filter(None, map(_source_on_proxy, configuration.virtual_servers)), None)
    if reason := firewall_bypass_reason(plane, configuration):
        return SideEffect(f"it would bypass the host's firewall: {reason}", f"data_plane {plane}")
    try:
        return _source_nat_of_host(plane, configuration)
    except (HostError, OSError) as error:
        return SideEffect(f"the host's source NAT rules cannot be read: {error}", f"data_plane {plane}")


def _source_on_proxy(service: VirtualServer) -> SideEffect | None:
    """The proxy connects from the node's address. FULLNAT and ``proxy_protocol`` request that, and local clients have it."""
    if all(ip_address(key.endpoint.address).is_loopback for key in service.keys):
        return None
    methods = {server.forwarding for server in service.possible_servers if not server.proxy_protocol}
    if service.sorry_server is not None:  # it never receives a PROXY header
        methods.add(service.sorry_forwarding or service.forwarding)
    text = f"the servers of {service.label} would see this node's address"
    if methods - {Forwarding.FULLNAT}:
        return SideEffect(f"{text} instead of the client's", "lb_kind FULLNAT in that service, or data_plane proxy")
    if methods and service.local_addresses:
        return SideEffect(f"{text} instead of one from the local_address_group", "data_plane proxy")
    return None


def _source_nat_of_host(plane: str, configuration: Configuration) -> SideEffect | None:
    """The host's rules apply to the clients of IPVS only with ``net.ipv4.vs.conntrack``, and never to those of ``ebpf``."""
    if plane == PlaneName.IPVS and tracks_only_for_fullnat(configuration):
        change, accepted_by = "would begin to replace", "lvs_sysctls { conntrack 1 }"
    elif plane == PlaneName.EBPF and ipvs_tracks_connections(replace(configuration, virtual_servers=())):
        change, accepted_by = "would no longer replace", "data_plane ebpf"
    else:
        return None
    connections = ServiceConnections(configuration, PlaneName.IPVS)
    for service in configuration.virtual_servers:
        servers = [server for server in service.real_servers if server.forwarding is Forwarding.NAT]
        for key, server in itertools.product(service.keys, servers):
            if rule := connections.source_nat(key, server) or connections.source_nat_for_ipvs(key, server):
                return SideEffect(f"{rule} {change} the address of the clients of {key}", accepted_by)
    return None
