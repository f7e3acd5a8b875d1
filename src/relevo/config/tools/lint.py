"""Lint rules: settings that are valid and work as in keepalived, but are probably mistakes.

``relevo check`` adds these to the compiler's diagnostics. The compiler itself does not report them: ``keepalived -t`` accepts
such a file, so ours must too.

A rule inspects the model and yields a ``ModelDiagnostic`` with the path of the line to point at. An uncertain rule reports
nothing. ``likely_mistakes`` yields the likely mistakes, and the other public rules yield notes about settings that may be
intended. Only ``warn_if_empty`` and ``note_unmatched_id`` inspect the text instead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Final

from relevo.config.services.build_real_servers import KEEPS_PORT
from relevo.config.text.diagnostics import Diagnostics, Severity
from relevo.config.text.parse_tree import EMPTY_FILE
from relevo.config.text.position import Position, PositionIndex
from relevo.config.tools.lint_weights import weights_with_nopreempt
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.model import Configuration, Forwarding, GlobalDefs, Protocol, Sysctl, VirtualServer, VrrpInstance
from relevo.model.checks import BANNING_PORTS, NetworkCheck
from relevo.model.endpoint import DNS_PORT
from relevo.model.extensions import Extension
from relevo.model.plane_name import PlaneName
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.model.scheduling import Trait, has_trait
from relevo.model.single_writer import MAX_CLAIMS
from relevo.model.sysctls import EXPIRE_QUIESCENT, KEEP_NODEST_CONN

SOURCE_NAT_RISKS: Final = {
    25: "a mail server that trusts its own network becomes an open relay",
    **{
        port: f"after too many connections without a login, {setting} blocks all clients"
        for port, setting in BANNING_PORTS.items()
    },
}
"""By port: the risk if all clients of a server appear to have the same address."""
MAX_ADDRESSES_SHOWN: Final = 3
_NEED_THE_VIP: Final = (Forwarding.DR, Forwarding.TUN)


def likely_mistakes(configuration: Configuration, positions: PositionIndex, plane: str) -> Iterator[ModelDiagnostic]:
    for instance in configuration.vrrp_instances:
        yield from weights_with_nopreempt(instance)
        if not instance.accept:
            yield from _dropped_by_strict_mode(instance, configuration, positions)
        yield from _checks_from_vips(instance, configuration)
    yield from _unsupported_persistence_engines(configuration, plane)
    yield from _hidden_client_addresses(configuration, plane)
    yield from port_range_limits(configuration, plane, Severity.WARNING)
    yield from _too_many_separate_ports(configuration, plane)
    yield from weakened_single_writers(configuration)


def port_range_limits(configuration: Configuration, plane: str, severity: Severity) -> Iterator[ModelDiagnostic]:
    """Yield the warnings or the notes for the port ranges on a data plane that needs a service for each port."""
    for service in configuration.virtual_servers if plane in (PlaneName.IPVS, PlaneName.PROXY) else ():
        if not service.has_ranges or (service.port_count > MAX_EXPANDED_PORTS) is not (severity is Severity.WARNING):
            continue
        effect = f"scheduling{'' if service.persistence_group else ', persistence'} and connection limits apply per port"
        if (
            plane == PlaneName.IPVS
            and service.persistence_group
            and not (service.persistence_timeout_s and service.translates_ports)
        ):
            effect = "with nftables_ipvs, they share their scheduler and connection limits"
        if severity is Severity.WARNING:
            effect = "a range that exceeds this limit is not served"
        message = (
            f"{service.label}: data plane '{plane}' needs a service for each of the {service.port_count} ports, and supports at "
            f"most {MAX_EXPANDED_PORTS}: {effect}"
        )
        hint = "with data_plane ebpf, a port range of any size is one service"
        yield ModelDiagnostic(severity, message, hint, ("virtual_server", service.name), "virtual_server")


def settings_shared_by_ports(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    """Yield a note for each port range on ``ebpf`` with settings that apply per port on the other data planes."""
    for service in configuration.virtual_servers if plane == PlaneName.EBPF else ():
        limits = service.flood_protection
        settings = {
            "uthreshold": any(server.upper_threshold for server in service.possible_servers),
            "per-source limits": limits.src_conn_rate or limits.src_conn_cur,
            "persistence": service.persistence_timeout_s,
        }
        shared = ", ".join(name for name, is_set in settings.items() if is_set)
        if shared and service.has_ranges and not service.separate_ports and service.port_count <= MAX_EXPANDED_PORTS:
            message = f"{service.label}: a port range is one service on data plane 'ebpf', so its ports share {shared}"
            hint = "add separate_ports to make each port a separate service"
            yield ModelDiagnostic(Severity.NOTE, message, hint, ("virtual_server", service.name), "virtual_server")


def _too_many_separate_ports(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    for service in configuration.virtual_servers if plane not in (PlaneName.IPVS, PlaneName.PROXY) else ():
        if service.separate_ports and service.has_ranges and service.port_count > MAX_EXPANDED_PORTS:
            message = (
                f"{service.label}: separate_ports supports at most {MAX_EXPANDED_PORTS} ports, not {service.port_count}: "
                "a range that exceeds this limit stays one service"
            )
            hint = "use fewer ports, or remove separate_ports"
            yield ModelDiagnostic(Severity.WARNING, message, hint, ("virtual_server", service.name, "separate_ports"))


def sorry_servers_without_proxy_header(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Yield a note for each sorry server of a service with ``proxy_protocol``: only the real servers get the header."""
    for service in configuration.virtual_servers:
        if service.sorry_server is not None and any(server.proxy_protocol for server in service.possible_servers):
            message = f"{service.label}: the sorry server gets no PROXY header, unlike the real servers"
            hint = "use a port on which the sorry server does not expect the PROXY protocol"
            yield ModelDiagnostic(Severity.NOTE, message, hint, ("virtual_server", service.name, "sorry_server"))


def ineffective_slow_starts(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    for service in configuration.virtual_servers:
        if has_trait(service.scheduler, Trait.NO_SLOW_START) and any(server.slow_start_s for server in service.possible_servers):
            message = f"{service.label}: slow_start cannot increase a server's traffic gradually with lb_algo {service.scheduler}"
            yield ModelDiagnostic(Severity.NOTE, message, "use wrr or wlc", ("virtual_server", service.name), "virtual_server")


def moved_udp_flows(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    """Yield one note if a session over UDP, such as a VPN's, can lose its server where keepalived would keep it."""
    if plane not in ("auto", PlaneName.IPVS):
        return
    if not Extension.ENTRY_EXPIRY.is_allowed(configuration):
        return
    if any(sysctl.name == KEEP_NODEST_CONN.name for sysctl in configuration.global_defs.lvs_sysctls):
        return
    for service in configuration.virtual_servers:
        has_sessions = any(key.protocol is Protocol.UDP and key.endpoint.port != DNS_PORT for key in service.keys)
        if has_sessions and not service.one_packet and len(service.real_servers) > 1:
            message = f"{service.label}: UDP flows leave a failed server; keepalived drops their datagrams until it returns"
            hint = f"if the sessions must stay with their server, set lvs_sysctls {{ {KEEP_NODEST_CONN} }}"
            yield ModelDiagnostic(Severity.NOTE, message, hint, ("virtual_server", service.name), "virtual_server")
            return


def keepalived_differences(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Yield a note for each valid setting that behaves differently in keepalived."""
    host = configuration.global_defs.mail.server
    if host is not None and ":" not in host.address and not host.address[-1].isdecimal():  # a host name, not an address
        message = (
            f"{host.address} is resolved for each email; keepalived resolves it only once, and sends no emails if that fails"
        )
        yield ModelDiagnostic(Severity.NOTE, message, "", ("global_defs", "smtp_server"))
    yield from _dbus_differences(configuration)
    for script in configuration.trackers.scripts:
        if script.init_fail:
            message = f"'{script.name}' is treated as failed until its first success; in keepalived, init_fail has no effect"
            hint = "remove init_fail to start as early as keepalived does"
            yield ModelDiagnostic(Severity.NOTE, message, hint, ("vrrp_script", script.name, "init_fail"))
    for instance in configuration.vrrp_instances:
        if instance.version == 3 and instance.excluded_addresses and not instance.addresses:
            message = f"'{instance.name}' has only excluded addresses; with VRRPv3, keepalived 2.2.7 requires a virtual_ipaddress"
            yield ModelDiagnostic(Severity.NOTE, message, "", ("vrrp_instance", instance.name), "vrrp_instance")
    for service in configuration.virtual_servers:
        for message in _service_differences(service):
            yield ModelDiagnostic(Severity.NOTE, message, "", ("virtual_server", service.name), "virtual_server")


def _dbus_differences(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    settings = configuration.global_defs
    if settings.enable_dbus and settings.dbus_service_name != GlobalDefs().dbus_service_name:
        message = f"Relevo requests the name {settings.dbus_service_name} as the user relevo-dbus; keepalived does so as root"
        hint = "allow that user to own the name in your bus policy"
        yield ModelDiagnostic(Severity.NOTE, message, hint, ("global_defs", "dbus_service_name"))


def _service_differences(service: VirtualServer) -> Iterator[str]:
    if service.discovery is None:  # otherwise its servers are not known yet
        if not service.real_servers:
            yield f"{service.label} has only a sorry server; keepalived would ignore this virtual server"
        elif not any(server.weight for server in service.real_servers):
            yield (
                f"{service.label}: all real servers have weight 0, so the quorum is not reached; keepalived would lower the "
                "quorum to 0"
            )
    if service.group and not _methods(service).isdisjoint(KEEPS_PORT):
        yield (f"{service.label}: logs and emails show DR and TUN servers with port 0; keepalived shows the configured port")


def _methods(service: VirtualServer) -> set[Forwarding]:
    methods = {server.forwarding for server in service.real_servers}
    return methods if service.sorry_server is None else methods | {service.sorry_forwarding or service.forwarding}


def _dropped_by_strict_mode(
    instance: VrrpInstance, configuration: Configuration, positions: PositionIndex
) -> Iterator[ModelDiagnostic]:
    """Warn of VIPs for which strict mode drops every packet."""
    block = ("vrrp_instance", instance.name)
    if positions.has(*block, "accept"):  # no_accept is intentional; the compiler reports an accept that has no effect
        return
    keys = [key for service in configuration.virtual_servers for key in service.keys]  # the drop rules do not affect these
    if any(key.mark for key in keys):  # only the firewall rules have their addresses
        return
    served = {key.endpoint.address for key in keys}
    dropped = [virtual.address for virtual in instance.all_addresses if virtual.address not in served]
    if not dropped:
        return
    path = (*block, "strict_mode") if positions.has(*block, "strict_mode") else ("global_defs", "vrrp_strict")
    keyword = path[-1]
    addresses = " ".join(dropped[:MAX_ADDRESSES_SHOWN]) + (" …" if len(dropped) > MAX_ADDRESSES_SHOWN else "")
    message = (
        f"{keyword} drops every packet for {addresses} of '{instance.name}': local services on the master are unreachable "
        "at these VIPs"
    )
    hint = f"remove {keyword}, or add no_accept to the instance if the VIP is only a gateway address"
    yield ModelDiagnostic(Severity.WARNING, message, hint, path, is_harmful=True)


def _checks_from_vips(instance: VrrpInstance, configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Linux prefers the newest IPv6 address of a subnet as the source. With IPv4, a VIP is only a secondary address."""
    for vip in instance.all_addresses:
        if ":" not in vip.address or vip.deprecated:
            continue
        services = [each for each in configuration.virtual_servers if vip.address in (key.endpoint.address for key in each.keys)]
        if services:
            servers = [server for each in services for server in each.possible_servers if server.forwarding in _NEED_THE_VIP]
            cause = "which the DR and TUN servers have themselves"
        elif not instance.accept:
            servers, cause = list(configuration.possible_servers()), "for which no_accept drops packets"
        else:
            continue
        checks = (check for server in servers for check in server.checks if isinstance(check, NetworkCheck))
        subnet = ip_network(str(vip), strict=False)
        if any(check.bind is None and ip_address(check.connect.address) in subnet for check in checks):
            message = f"on the master, health checks fail: their source is the VIP {vip.address}, {cause}"
            hint = "add preferred_lft 0 to that address"
            path = ("vrrp_instance", instance.name)
            yield ModelDiagnostic(Severity.WARNING, message, hint, path, "vrrp_instance", is_harmful=True)


def _unsupported_persistence_engines(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    """Warn of each ``persistence_engine`` that the data plane ignores. With ``auto``, the data plane is not known."""
    for service in configuration.virtual_servers if plane not in (PlaneName.IPVS, "auto") else ():
        if service.persistence_engine:
            message = (
                f"{service.label}: data plane '{plane}' does not support persistence_engine: all sessions of a client address go "
                "to one real server"
            )
            path = ("virtual_server", service.name, "persistence_engine")
            yield ModelDiagnostic(Severity.WARNING, message, "use data_plane ipvs", path)


def _hidden_client_addresses(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    """Yield a note for each service whose servers trust or ban by address, but see only the address of the node."""
    for service in configuration.virtual_servers:
        # Either port may identify the protocol: 2222 in front of 22, or 25 in front of 10025.
        server_ports = [server.endpoint.port for server in service.possible_servers]
        ports = [key.endpoint.port for key in service.keys if not key.last_port] + server_ports
        if 0 in server_ports:  # a port of a range identifies a protocol only if it reaches the server
            ports += (port for port in SOURCE_NAT_RISKS if any(port in key.ports for key in service.members))
        risk = next((SOURCE_NAT_RISKS[port] for port in ports if port in SOURCE_NAT_RISKS), None)
        if risk is None:
            continue
        if plane == PlaneName.PROXY:
            hides = any(not server.proxy_protocol for server in service.possible_servers)
            cause, remedy = "the proxy data plane", "proxy_protocol passes the client's address"
        else:
            hides = service.uses(Forwarding.FULLNAT)
            cause, remedy = "FULLNAT", "lb_kind NAT and DR preserve the client's address"
        if hides:
            message = f"{service.label}: with {cause}, every client appears to have the load balancer's address: {risk}"
            hint = f"configure the real servers to neither trust nor ban the load balancers' addresses; {remedy}"
            yield ModelDiagnostic(Severity.NOTE, message, hint, ("virtual_server", service.name, "lb_kind"))


# -- settings outside a single_writer service that weaken its guarantees -----------------------------------------------


def weakened_single_writers(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    names = [service.name for service in configuration.virtual_servers if service.single_writer]
    for message, hint in _weakening_settings(configuration, len(names)) if names else ():
        yield ModelDiagnostic(Severity.WARNING, message, hint, ("virtual_server", names[-1], "single_writer"))


def _weakening_settings(configuration: Configuration, count: int) -> Iterator[tuple[str, str]]:
    settings, has_peers = configuration.global_defs, bool(configuration.directors.addresses)
    if has_peers and count > MAX_CLAIMS:
        message = f"the nodes agree on the writers of only the first {MAX_CLAIMS} of {count} services with single_writer"
        yield message, "move the other services to another cluster"
    if Sysctl(EXPIRE_QUIESCENT.name, (0,)) in settings.lvs_sysctls:
        message = "with expire_quiescent_template 0, persistent clients can reach an unchecked server at startup"
        yield message, "remove it from lvs_sysctls"


# -- mistakes that leave no trace in the model -------------------------------------------------------------------------

_CONDITION: Final = r"\s*@(\S+)\s"


def warn_if_empty(file: str, diagnostics: Diagnostics) -> None:
    if diagnostics.truncation_reason == EMPTY_FILE:
        hint = "to run without services, write an empty global_defs block"
        diagnostics.add(Severity.WARNING, Position(file, 1), f"{EMPTY_FILE}, so a reload rejects it", hint)


def note_unmatched_id(sources: Mapping[str, Sequence[str]], config_id: str, diagnostics: Diagnostics) -> None:
    """Add a note if the files have ``@ID`` lines, but none for this node."""
    first_use: dict[str, Position] = {}
    for file, lines in sources.items():
        for number, line in enumerate(lines, 1):
            if "@" in line and (condition := re.match(_CONDITION, line)):
                first_use.setdefault(condition[1], Position(file, number))
    # A negation applies to every other node, and a variable may stand for this one.
    if not first_use or any(name == config_id or name.startswith("^") or "$" in name for name in first_use):
        return
    message = f"no @ID line applies to '{config_id}': the file has lines for {', '.join(first_use)}"
    hint = "the ID is the short host name, unless --config-id is given"
    diagnostics.add(Severity.NOTE, next(iter(first_use.values())), message, hint)


# -- sysctls that Relevo sets, which apply to the whole network namespace and so to other programs ---------------------

IPVS_PREFIX: Final = "net.ipv4.vs."


def shared_sysctls(configuration: Configuration, plane: str, extensions: Iterable[Extension]) -> Iterator[ModelDiagnostic]:
    """Yield a note for each of these extensions that sets a sysctl. No sysctl is named twice, or if ``lvs_sysctls`` sets it."""
    omitted = {IPVS_PREFIX + sysctl.name for sysctl in configuration.global_defs.lvs_sysctls}
    for extension in extensions:
        if extension is Extension.PROXY_PLANE and _has_only_loopback_servers(configuration):
            continue  # the kernel's default already reuses the ports of loopback connections
        declaration = extension.declaration
        names = [name for name in declaration.sysctls if name not in omitted]
        if plane != PlaneName.IPVS:
            names = [name for name in names if not name.startswith(IPVS_PREFIX)]
        if not names:
            continue
        omitted.update(names)
        message = f"{declaration.title}: Relevo may set {' and '.join(names)}, which other programs share"
        if configuration.global_defs.plane == "auto" and declaration.planes:
            message += f" (on the {plane} data plane)"
        hint = f"{_switch(extension, configuration, names)}; relevo doctor gives the details"
        yield ModelDiagnostic(Severity.NOTE, message, hint, ("global_defs",), "extensions", public=True)


def _switch(extension: Extension, configuration: Configuration, names: list[str]) -> str:
    declaration = extension.declaration
    if declaration.is_requested(configuration):
        return "a Relevo keyword in this file requests that"
    if all(name.startswith(IPVS_PREFIX) for name in names):
        return "to prevent that, set your own value in lvs_sysctls, or add 'extensions off' to global_defs"
    return "to prevent that, add 'extensions off' to global_defs"


def _has_only_loopback_servers(configuration: Configuration) -> bool:
    if any(service.discovery for service in configuration.virtual_servers):
        return False
    return all(ip_address(server.endpoint.address).is_loopback for server in configuration.possible_servers())
