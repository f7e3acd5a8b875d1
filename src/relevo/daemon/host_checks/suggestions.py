"""Suggestions of ``relevo doctor``: features that a correct file does not use, and limits that affect only some sites.

``relevo check`` does not print these, because an operator could never make them disappear for a site that works as intended.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Final

from relevo.errors import HostError
from relevo.firewall.conflicts import rule_against_clients
from relevo.firewall.ruleset import Ruleset
from relevo.host.network.listening_ports import has_listener, listening_endpoints
from relevo.host.network.local_addresses import local_addresses, local_networks
from relevo.model import Configuration, Endpoint, Forwarding, Protocol, Sysctl, VirtualServer, VrrpInstance
from relevo.model.local_connections import ResetScope
from relevo.model.plane_name import PlaneName
from relevo.node.cluster import hello
from relevo.planes import registry
from relevo.wire import heartbeat
from relevo.wire.firewall.evaluate import NEW, Packet

Suggestion = tuple[str, str]
"""What applies now, and how to change it."""
RELEVO_PORTS: Final = frozenset((hello.PORT, heartbeat.PORT))


def suggestions(configuration: Configuration, plane: str) -> Iterator[Suggestion]:
    """``plane`` is empty for a file without virtual servers."""
    if names := [tracker.name for tracker in configuration.trackers.scripts if tracker.script is not None]:
        message = f"vrrp_script '{names[0]}' runs a command; a built-in check starts no process, and can run every 0.2 s"
        yield message, 'the guide "A VIP for a local service" has the checks for a service and for a database role'
    yield from _checked_ports_behind_firewall(configuration)
    yield from _redirected_vips(configuration)
    if not configuration.virtual_servers:
        yield from _ports_closed_on_vips(configuration)
        return
    yield from _lost_connections(configuration, plane)
    daemon = configuration.global_defs.lvs_sync_daemon
    if daemon is not None and not daemon.key_file and registry.capabilities(plane).sync_keys:
        message = f"connection sync has no key, so any host on {daemon.interface} can inject forged connections"
        yield message, "set lvs_sync_key file:PATH if all nodes run Relevo"
    if plane != PlaneName.PROXY:  # with the proxy, real servers reply to the proxy itself
        yield from _one_arm_nat(configuration)


def _checked_ports_behind_firewall(configuration: Configuration) -> Iterator[Suggestion]:
    """A node's own checks pass its firewall. The checked port may be closed on purpose, because clients use another one."""
    reported = set()
    for key, script in configuration.checked_ports().items():
        if script not in reported and (rule := rule_against_clients(configuration, key)):
            reported.add(script)
            message = f"{rule} drops clients at {key}, which vrrp_script '{script}' does not notice"
            yield message, "if clients use this port, open it in the firewall"


def _redirected_vips(configuration: Configuration) -> Iterator[Suggestion]:
    """``reset_connections`` of an instance finds the sockets on its VIPs, and a redirected client has none."""
    for vip in ResetScope(configuration).instances:
        address = ip_address(vip)
        arriving = Packet(address.version, socket.IPPROTO_TCP, None, None, address.packed, None, NEW, input=None, is_to_host=True)
        try:
            rules = Ruleset().possible_dnat(arriving)
        except OSError:  # the rules cannot be read, so nothing is known
            return
        if rules:
            message = f"{rules[0].name} may redirect clients of {vip}, and reset_connections does not cover those"
            yield message, "run the container with the host's network, or make it a real server of a virtual_server"


def _ports_closed_on_vips(configuration: Configuration) -> Iterator[Suggestion]:
    """Yield the ports that are open on this node's address beside a VIP, but on no VIP of that subnet.

    A program that binds the addresses that exist at its start passes a local check, and refuses the clients of the VIP.
    """
    try:
        networks = local_networks()
    except HostError:  # the lines for the interfaces report that
        return
    all_vips = configuration.virtual_addresses()
    for network in dict.fromkeys(networks):
        vips = sorted(vip for vip in all_vips if ip_address(vip) in network)
        closed = _closed_on(vips, network) if vips else []
        if closed:
            message = f"this node accepts {', '.join(closed)} on its own address, but not on the VIP {vips[0]}"
            sysctl = f"net.ipv{network.version}.ip_nonlocal_bind=1"
            yield message, f"if clients use the VIP, let the program listen on all addresses, or on the VIP with {sysctl}"


def _closed_on(vips: list[str], network: IPv4Network | IPv6Network) -> list[str]:
    closed = []
    for protocol in (Protocol.TCP, Protocol.UDP):
        ports = {own.port for own in listening_endpoints(protocol) if ip_address(own.address) in network}
        for port in sorted(ports - RELEVO_PORTS):
            if not any(has_listener(protocol, Endpoint(vip, port)) for vip in vips):
                closed.append(f"{protocol.name} port {port}")
    return closed


def _one_arm_nat(configuration: Configuration) -> Iterator[Suggestion]:
    """Yield a suggestion for each subnet that has a VIP and one of its remote NAT servers."""
    try:
        networks, local = local_networks(), local_addresses()
    except HostError:  # the line for the firewall reports that
        return
    shared: dict[IPv4Network | IPv6Network, str] = {}
    for service in configuration.virtual_servers:
        servers = {server.endpoint.address for server in service.real_servers if server.forwarding is Forwarding.NAT} - local
        for network in networks:
            if ip_address(service.endpoint.address) in network and any(ip_address(server) in network for server in servers):
                shared.setdefault(network, service.label)
    for network, label in shared.items():
        message = (
            f"{label} has NAT servers in the subnet of its VIP ({network}), so clients in that subnet are served only with "
            "source NAT"
        )
        yield message, "if there are any, use lb_kind FULLNAT"


# -- connections that do not survive a change of the master ------------------------------------------------------------


def _lost_connections(configuration: Configuration, plane: str) -> Iterator[Suggestion]:
    """Yield each reason why a planned failover, a stop, a preemption or the end of a partition loses connections."""
    instances, services = configuration.vrrp_instances, configuration.virtual_servers
    if not instances:
        return
    served = {key.endpoint.address for service in services for key in service.keys}
    serving = (instance for instance in instances if any(virtual.address in served for virtual in instance.addresses))
    instance = next(serving, instances[0])  # only the firewall rules have the addresses of a mark
    yield from _loss_reasons(configuration, plane, instance)


def _loss_reasons(configuration: Configuration, plane: str, instance: VrrpInstance) -> Iterator[Suggestion]:
    daemon, services = configuration.global_defs.lvs_sync_daemon, configuration.virtual_servers
    fullnat = [service for service in services if _uses_fullnat(service)]
    if plane == PlaneName.PROXY:  # its connections are sockets, which no other node can take over
        if daemon is None:  # otherwise the keyword is reported as unsupported
            message = f"data plane proxy cannot synchronise connections: clients must reconnect when '{instance.name}' fails over"
            yield message, "to keep connections, use data_plane ebpf or ipvs with lvs_sync_daemon"
        return
    if daemon is None:
        message = (
            f"lvs_sync_daemon is not set: established connections are not synchronised when '{instance.name}' fails over, for "
            "example during an upgrade"
        )
        hint = f"add 'lvs_sync_daemon {instance.interface or 'INTERFACE'} {instance.name}' to global_defs on both nodes"
        yield message, hint + "; FULLNAT connections also need lvs_sync_key, and a VIP as their source address" * bool(fullnat)
        return
    if not daemon.key_file:
        message = (
            "without lvs_sync_key, connections can be reset at the end of a partition, if sync messages are lost, and when "
            f"'{instance.name}' moves to or from a keepalived node"
        )
        hint = "if all nodes run Relevo, set data_plane ebpf and lvs_sync_key; with a keepalived node, nopreempt avoids a move"
        yield message, hint
    if lost := next((service for service in fullnat if not daemon.key_file or not _sources_move(service, configuration)), None):
        message = f"{lost.name}: FULLNAT connections are lost when the master changes"
        yield message, "use data_plane ebpf, lvs_sync_key, and a local_address_group with only VIPs that move with the service"
    if plane == PlaneName.IPVS and Sysctl("backup_only", (1,)) in configuration.global_defs.lvs_sysctls:
        message = "with backup_only, a master cannot receive connections: those that open during a failover are reset"
        yield message, "remove backup_only from lvs_sysctls, or use data_plane ebpf"


def _uses_fullnat(service: VirtualServer) -> bool:
    return any(server.forwarding is Forwarding.FULLNAT for server in service.possible_servers)


def _sources_move(service: VirtualServer, configuration: Configuration) -> bool:
    """Whether all source addresses of a FULLNAT service are VIPs of its own VRRP instance or sync group."""
    versions = {":" in address for address in service.local_addresses}
    servers = (server.endpoint.address for server in service.real_servers if server.forwarding is Forwarding.FULLNAT)
    if not versions or any((":" in server) not in versions for server in servers):
        return False  # the node's own address is used
    instance_of = {vip.address: instance.name for instance in configuration.vrrp_instances for vip in instance.all_addresses}
    addresses = {*service.local_addresses, *(key.endpoint.address for key in service.keys if not key.mark)}
    if not addresses <= instance_of.keys():
        return False
    return len({configuration.members_with(instance_of[address]) for address in addresses}) == 1
