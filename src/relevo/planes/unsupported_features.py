"""What a configuration asks of a data plane that it cannot do, for check time and for the log.

Only ``Capabilities`` is consulted, so the answer holds on every host and needs no plane that runs; what a plane lacks on one host
is in ``planes.host_compatibility``. Nothing is refused here: each message says what happens instead. A new capability needs its
rule here, or a file that asks for it passes in silence.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from relevo.model import Configuration, Forwarding, GlobalDefs, RealServer, TunnelChecksum, VirtualServer
from relevo.model.service_table import AddService, EditService, Operation
from relevo.planes.errors import Kind, Refusal
from relevo.planes.interface import Capabilities


class Shortcoming(msgspec.Struct, frozen=True):
    """Something a configuration asks of a plane that it cannot do; ``keyword`` is the configuration's keyword."""

    keyword: str
    message: str
    hint: str


def shortcomings(configuration: Configuration, able: Capabilities) -> list[Shortcoming]:
    """Return what ``configuration`` asks of a plane that it cannot do, each once."""
    of_services = [lacking for service in configuration.virtual_servers for lacking in _of_service(service, able)]
    return list(dict.fromkeys((*of_services, *_of_settings(configuration.global_defs, able))))


def refusal(operation: Operation, able: Capabilities) -> Refusal | None:
    """Return why an administrator's change of the table must not reach the plane; ``None`` if it may.

    A configuration gets another scheduler and a note for one that the plane lacks. Whoever changes the table sees no notes.
    """
    match operation:
        case AddService(service=entry) | EditService(service=entry) if entry.scheduler not in able.schedulers:
            return Refusal(Kind.NO_SCHEDULER)
    return None


def _of_service(service: VirtualServer, able: Capabilities) -> Iterator[Shortcoming]:
    name, plane = service.name, f"data plane '{able.name}'"
    if service.protocol not in able.transports:
        message = f"{name}: {plane} does not carry {service.protocol.value}: the virtual server is left out"
        yield Shortcoming("protocol", message, "write data_plane ipvs")
    if service.scheduler not in able.schedulers:
        message = f"{name}: {plane} has no scheduler '{service.scheduler}': wlc is used"
        yield Shortcoming("lb_algo", message, f"it has {' '.join(sorted(able.schedulers))}")
    if not able.any_port and any(key.endpoint.port == 0 and not key.mark for key in service.keys):  # a mark has port 0 too
        yield Shortcoming("virtual_server", f"{name}: {plane} cannot serve every port", "name the port")
    if not able.marks and any(key.mark for key in service.keys):
        yield Shortcoming("virtual_server", f"{name}: {plane} does not see firewall marks", "name addresses and ports")
    if service.one_packet:
        yield from _of_single_packets(service, able)
    if not able.shield:
        yield from _without_shield(service, plane)
    yield from _of_forwarding(service, able)


def _without_shield(service: VirtualServer, plane: str) -> Iterator[Shortcoming]:
    if service.shield.syn_proof is not None:
        message = f"{service.name}: {plane} has no shield: syn_proof has no effect"
        yield Shortcoming("syn_proof", message, "write data_plane ebpf, or turn on net.ipv4.tcp_syncookies where connections end")
    for keyword, limit in (("src_conn_rate", service.shield.src_conn_rate), ("src_conn_cur", service.shield.src_conn_cur)):
        if limit:
            message = f"{service.name}: {plane} has no limits for sources: {keyword} has no effect"
            yield Shortcoming(keyword, message, "write data_plane ebpf, or limit them by the firewall of this machine")


def _of_single_packets(service: VirtualServer, able: Capabilities) -> Iterator[Shortcoming]:
    if not able.one_packet:
        message = f"{service.name}: data plane '{able.name}' keeps a session for every client: ops has no effect"
        yield Shortcoming("ops", message, "choose another data_plane")
    elif any(server.forwarding in (Forwarding.NAT, Forwarding.FULLNAT) for server in service.possible_servers):
        message = f"{service.name}: with ops, answers come from the servers' own addresses: no connection says whose they are"
        yield Shortcoming("ops", message, "choose lb_kind DR or TUN, or leave ops out")


def _of_forwarding(service: VirtualServer, able: Capabilities) -> Iterator[Shortcoming]:
    name, plane = service.name, f"data plane '{able.name}'"
    for tunnel in sorted({_tunnel_of(server) for server in service.possible_servers if not _can_wrap(able, server)}):
        kinds = " ".join(sorted(able.tunnels))
        message = f"{name}: {plane} has no tunnel of type {tunnel}: its servers are left out"
        yield Shortcoming("lb_kind", message, f"it has {kinds}, without checksums" if kinds else "choose NAT or DR")
    if not able.translates_versions and service.translates_versions:
        message = f"{name}: {plane} does not translate between IPv4 and IPv6: clients get no server of the other version"
        yield Shortcoming("lb_kind", message, "write data_plane auto, or lb_kind TUN")
    methods = {server.forwarding for server in service.possible_servers}
    if service.sorry_forwarding is not None:
        methods.add(service.sorry_forwarding)
    for kind in sorted(methods - able.forwarding):
        message = f"{name}: {plane} cannot forward by {kind.value}"
        if kind is Forwarding.FULLNAT:  # IPVS lacks it; DR and TUN are what a proxy lacks
            yield Shortcoming("lb_kind", f"{message}: its servers are left out", "write data_plane auto")
        else:
            hint = "servers see the director's address; proxy_protocol sends the client's"
            yield Shortcoming("lb_kind", f"{message}: it terminates connections", hint)


def _of_settings(settings: GlobalDefs, able: Capabilities) -> Iterator[Shortcoming]:
    plane = f"data plane '{able.name}'"
    for sysctl in settings.lvs_sysctls:
        if sysctl.name not in able.sysctls:
            hint = f"it has {' '.join(sorted(able.sysctls))}" if able.sysctls else "leave it out"
            yield Shortcoming("lvs_sysctls", f"{plane} has no setting '{sysctl.name}'", hint)
    for keyword, file in (("deny_file", settings.deny_file), ("allow_file", settings.allow_file)):
        if file and not able.shield:
            message = f"{plane} has no lists of clients: {keyword} has no effect"
            yield Shortcoming(keyword, message, "deny them by the firewall of this machine")
    if settings.lvs_sync_daemon is not None and not able.keeps_connections:
        message = f"connection synchronisation has no effect: {plane} cannot hand connections over"
        yield Shortcoming("lvs_sync_daemon", message, "clients connect again after a takeover")


def _can_wrap(able: Capabilities, server: RealServer) -> bool:
    if server.forwarding is not Forwarding.TUN or Forwarding.TUN not in able.forwarding:
        return True  # a plane without tunnels is another shortcoming
    return server.tunnel.kind in able.tunnels and server.tunnel.checksum in able.tunnel_checksums


def _tunnel_of(server: RealServer) -> str:
    checksum = server.tunnel.checksum
    return server.tunnel.kind.value + ("" if checksum is TunnelChecksum.NONE else f" with {checksum}")
