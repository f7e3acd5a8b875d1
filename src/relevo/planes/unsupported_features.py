"""Finds the configured features that a data plane does not support, for ``relevo check`` and the log.

Only ``Capabilities`` is consulted, so the result is valid on every host and needs no running data plane. Host-specific
limitations are in ``planes.host_compatibility``. Nothing is rejected here: each message describes the effect. Every new
capability needs a rule here, or a configuration that requires it is accepted without a diagnostic.
"""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.model import Configuration, Forwarding, GlobalDefs, RealServer, TunnelChecksum, VirtualServer
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.model.service_table import TRANSLATING, AddService, EditService, Operation
from relevo.planes.interface import Capabilities
from relevo.planes.refusals import Kind, Refusal

IPVS_PRIORITY: Final = 99
"""The priority of IPVS at netfilter's input hook (NF_IP_PRI_NAT_SRC - 1)."""


class UnsupportedFeature(msgspec.Struct, frozen=True):
    """A configured feature that the data plane does not support; ``keyword`` is its configuration keyword."""

    keyword: str
    message: str
    hint: str
    rejected: bool = False
    """Whether the data plane rejects a service, a server or connection sync, which the daemon reports as a problem."""
    is_protection: bool = False
    """Whether the feature restricts clients. The daemon then reports a problem too."""
    as_in_keepalived: bool = False
    """Whether keepalived with IPVS has a limitation here too. It is then no reason to select another data plane."""


def unsupported_features(configuration: Configuration, capabilities: Capabilities) -> list[UnsupportedFeature]:
    """Return the features of ``configuration`` that a data plane does not support, without duplicates."""
    service_features = [feature for service in configuration.virtual_servers for feature in _check_service(service, capabilities)]
    return list(dict.fromkeys((*service_features, *_check_settings(configuration.global_defs, capabilities))))


def predict_rejections(service: VirtualServer, capabilities: Capabilities) -> list[str]:
    """Return why a data plane would reject a virtual server or some of its servers."""
    return [feature.message for feature in _check_service(service, capabilities) if feature.rejected]


def check_manual_change(operation: Operation, capabilities: Capabilities) -> Refusal | None:
    """Return why a manual table change must be rejected; ``None`` if it is acceptable.

    In a configuration, an unsupported scheduler is replaced and a note is shown. A manual change has no way to show notes.
    """
    match operation:
        case AddService(service=entry) | EditService(service=entry) if entry.scheduler not in capabilities.schedulers:
            return Refusal(Kind.NO_SCHEDULER)
    return None


def _check_service(service: VirtualServer, capabilities: Capabilities) -> Iterator[UnsupportedFeature]:
    name, plane = service.label, f"data plane '{capabilities.name}'"
    if service.protocol not in capabilities.transports:
        message = f"{name}: {plane} does not support {service.protocol.value}: the virtual server is ignored"
        yield UnsupportedFeature("protocol", message, "use data_plane ipvs", rejected=True)
    if service.scheduler not in capabilities.schedulers:
        message = f"{name}: {plane} does not support scheduler '{service.scheduler}': wlc is used"
        yield UnsupportedFeature("lb_algo", message, f"supported schedulers: {' '.join(sorted(capabilities.schedulers))}")
    # A firewall mark has port 0 too.
    if not capabilities.any_port and any(key.endpoint.port == 0 and not key.mark for key in service.keys):
        yield UnsupportedFeature(
            "virtual_server", f"{name}: {plane} does not support wildcard ports", "specify a port", rejected=True
        )
    if not capabilities.marks and any(key.mark for key in service.keys):
        yield UnsupportedFeature(
            "virtual_server", f"{name}: {plane} does not support firewall marks", "specify addresses and ports", rejected=True
        )
    if not capabilities.port_ranges and service.has_ranges and service.port_count > MAX_EXPANDED_PORTS:
        message = f"{name}: {plane} supports at most {MAX_EXPANDED_PORTS} ports per virtual server, not {service.port_count}"
        yield UnsupportedFeature("virtual_server_group", message, "use data_plane ebpf", rejected=True)
    if (limit := capabilities.max_servers) is not None and len(service.real_servers) > limit:
        message = f"{name}: {plane} supports at most {limit} servers per service: the others are not used"
        yield UnsupportedFeature("virtual_server", message, "use data_plane ipvs, or fewer servers", rejected=True)
    if service.one_packet:
        yield from _check_one_packet(service, capabilities)
    if service.persistence_engine and not capabilities.persistence_engines:
        message = f"{name}: {plane} does not support persistence_engine: persistence is based on the client's address"
        yield UnsupportedFeature("persistence_engine", message, "use data_plane ipvs")
    if not capabilities.proxy_protocol and any(server.proxy_protocol for server in service.possible_servers):
        message = f"{name}: {plane} does not support proxy_protocol: the servers receive no header with a client's connection"
        yield UnsupportedFeature("proxy_protocol", message, "use data_plane proxy")
    if service.persistence_group is not None and service.port_count > 1:
        yield from _check_group(service, capabilities)
    if not capabilities.flood_protection:
        yield from _check_flood_protection(service, plane)
    yield from _check_forwarding(service, capabilities)


def _check_group(service: VirtualServer, capabilities: Capabilities) -> Iterator[UnsupportedFeature]:
    subject = f"{service.label}: data plane '{capabilities.name}'"
    if capabilities.groups_by_mark:
        if service.persistence_timeout_s and service.translates_ports:
            message = f"{subject} cannot translate ports with nftables_ipvs: each address and port has its own persistence"
            yield UnsupportedFeature(
                "nftables_ipvs", message, "omit the ports of the servers, or use data_plane ebpf", as_in_keepalived=True
            )
    elif len(service.keys) > 1 and any(server.upper_threshold for server in service.possible_servers):
        message = f"{subject} applies uthreshold to each member of the group; keepalived applies it to the whole group"
        yield UnsupportedFeature("nftables_ipvs", message, "use data_plane ipvs")


def _check_flood_protection(service: VirtualServer, plane: str) -> Iterator[UnsupportedFeature]:
    if service.flood_protection.syn_challenge is not None:
        message = f"{service.label}: {plane} does not support SYN flood protection: syn_challenge has no effect"
        yield UnsupportedFeature(
            "syn_challenge",
            message,
            "use data_plane ebpf, or enable net.ipv4.tcp_syncookies where TCP is terminated",
            is_protection=True,
        )
    limits = service.flood_protection
    for keyword, limit in (("src_conn_rate", limits.src_conn_rate), ("src_conn_cur", limits.src_conn_cur)):
        if limit:
            message = f"{service.label}: {plane} does not support per-source limits: {keyword} has no effect"
            yield UnsupportedFeature(
                keyword, message, "use data_plane ebpf, or set the limits in the host's firewall", is_protection=True
            )


def _check_one_packet(service: VirtualServer, capabilities: Capabilities) -> Iterator[UnsupportedFeature]:
    if not capabilities.one_packet:
        message = f"{service.label}: data plane '{capabilities.name}' keeps a session for every client: ops has no effect"
        yield UnsupportedFeature("ops", message, "choose another data_plane")
    elif any(server.forwarding in TRANSLATING for server in service.possible_servers):
        message = (
            f"{service.label}: with ops, replies keep the real server's source address: there is no connection entry for NAT"
        )
        yield UnsupportedFeature("ops", message, "use lb_kind DR or TUN, or remove ops", as_in_keepalived=True)


def _check_forwarding(service: VirtualServer, capabilities: Capabilities) -> Iterator[UnsupportedFeature]:
    name, plane = service.label, f"data plane '{capabilities.name}'"
    unsupported = {_tunnel_of(server) for server in service.possible_servers if not _supports_tunnel(capabilities, server)}
    for tunnel in sorted(unsupported):
        kinds = " ".join(sorted(capabilities.tunnels))
        message = f"{name}: {plane} does not support tunnel type {tunnel}: its servers are ignored"
        hint = f"supported types: {kinds}, without checksums" if kinds else "use NAT or DR"
        yield UnsupportedFeature("lb_kind", message, hint, rejected=True)
    if not capabilities.translates_versions and service.translates_versions:
        message = f"{name}: {plane} does not translate between IPv4 and IPv6: servers of the other IP version are not used"
        yield UnsupportedFeature("lb_kind", message, "use data_plane auto, or lb_kind TUN", rejected=True)
    elif Forwarding.FULLNAT in capabilities.forwarding and capabilities.any_address and _translates_to_loopback(service):
        message = f"{name}: {plane} cannot reach a loopback address of the other IP version: that server is not used"
        yield UnsupportedFeature("lb_kind", message, "use data_plane proxy, or another address of the server", rejected=True)
    methods = {server.forwarding for server in service.possible_servers}
    if service.sorry_forwarding is not None:
        methods.add(service.sorry_forwarding)
    for kind in sorted(methods - capabilities.forwarding):
        message = f"{name}: {plane} does not support lb_kind {kind.value}"
        hint = "servers see this node's address; use proxy_protocol to pass the client's address"
        yield UnsupportedFeature("lb_kind", f"{message}: it terminates connections", hint)


def _check_settings(settings: GlobalDefs, capabilities: Capabilities) -> Iterator[UnsupportedFeature]:
    plane = f"data plane '{capabilities.name}'"
    for sysctl in settings.lvs_sysctls:
        if sysctl.name not in capabilities.sysctls:
            hint = f"supported settings: {' '.join(sorted(capabilities.sysctls))}" if capabilities.sysctls else "remove it"
            yield UnsupportedFeature("lvs_sysctls", f"{plane} does not support the setting '{sysctl.name}'", hint)
    if capabilities.groups_by_mark and settings.mark_chain is not None and settings.mark_chain.priority >= IPVS_PRIORITY:
        message = f"{plane} receives packets before nftables_ipvs has marked them: each address and port has its own persistence"
        yield UnsupportedFeature(
            "nftables_ipvs_priority", message, f"use a priority below {IPVS_PRIORITY}", as_in_keepalived=True
        )
    for keyword, file in (("deny_file", settings.deny_file), ("allow_file", settings.allow_file)):
        if file and not capabilities.flood_protection:
            message = f"{plane} does not support deny and allow lists: {keyword} has no effect"
            yield UnsupportedFeature(keyword, message, "use data_plane ebpf, or the host's firewall", is_protection=True)
    if settings.connection_log is not None and not capabilities.connection_log:
        message = f"{plane} does not report the end of a connection: connection_log has no effect"
        yield UnsupportedFeature("connection_log", message, "use data_plane ebpf or proxy")
    if settings.lvs_sync_daemon is not None and not capabilities.connection_sync:
        message = f"connection sync has no effect: {plane} cannot transfer connections to another node"
        yield UnsupportedFeature(
            "lvs_sync_daemon", message, "use data_plane ebpf or ipvs, or clients must reconnect after a failover"
        )
    elif (daemon := settings.lvs_sync_daemon) is not None:
        if daemon.peers and not capabilities.sync_peers:
            message = f"connection sync does not start: {plane} cannot send to a peer by unicast"
            yield UnsupportedFeature("lvs_sync_daemon", message, "remove 'peer', or use data_plane ebpf", rejected=True)
        if daemon.key_file and not capabilities.sync_keys:
            message = f"connection sync does not start: {plane} cannot authenticate its messages"
            yield UnsupportedFeature("lvs_sync_key", message, "remove lvs_sync_key, or use data_plane ebpf", rejected=True)


def _translates_to_loopback(service: VirtualServer) -> bool:
    """Whether a server has a loopback address and clients of the other IP version."""
    servers = (server.endpoint.address for server in service.real_servers if server.forwarding is Forwarding.FULLNAT)
    return any((":" in address) != (":" in service.endpoint.address) and ip_address(address).is_loopback for address in servers)


def _supports_tunnel(capabilities: Capabilities, server: RealServer) -> bool:
    if server.forwarding is not Forwarding.TUN or Forwarding.TUN not in capabilities.forwarding:
        return True  # missing tunnel support is reported separately
    return server.tunnel.kind in capabilities.tunnels and server.tunnel.checksum in capabilities.tunnel_checksums


def _tunnel_of(server: RealServer) -> str:
    checksum = server.tunnel.checksum
    return server.tunnel.kind.value + ("" if checksum is TunnelChecksum.NONE else f" with {checksum}")
