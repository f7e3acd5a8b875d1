"""Derives the possible connections of each service from the host's addresses and routes, and asks its firewall about them."""

from __future__ import annotations

import contextlib
import functools
import itertools
import socket
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

from relevo.firewall.packet_path import (
    Connection,
    Finding,
    Stage,
    first_step,
    follow_connection,
    later_steps,
    neighbour_discovery,
)
from relevo.firewall.ruleset import Ruleset
from relevo.host import running_kernel
from relevo.host.network.local_addresses import list_addresses
from relevo.host.network.route_lookup import route_to
from relevo.host.network.sysctl import Sysctl as SysctlFile
from relevo.model import Configuration, Endpoint, Forwarding, Protocol, RealServer, ServiceKey, Sysctl, VirtualServer
from relevo.model.plane_name import PlaneName
from relevo.wire.firewall.evaluate import NO_INTERFACE, Answer, Interface, Outcome, Packet

CONNTRACK_SYSCTL: Final = Path("/proc/sys/net/ipv4/vs/conntrack")
REMOTE_CLIENTS: Final = {4: "198.19.255.254", 6: "2001:2::fffe"}
"""Stand for any remote client. No host has these addresses (RFC 2544, RFC 5180)."""
ANY: Final = Endpoint("")
_TRACKING: Final = Sysctl("conntrack", (1,))
_BEFORE_CLOSE: Final = frozenset(Stage) - {Stage.CLOSE}


def any_connection(key: ServiceKey, interface: Interface) -> Connection:
    """Return the connection of any client at an interface to a service, before a server is selected."""
    destination = Endpoint(key.endpoint.address) if key.last_port else key.endpoint
    return Connection(key.protocol, _version(destination.address), ANY, interface, destination)


class ServiceConnections:
    """The host at one moment. Raises ``HostError`` if its addresses cannot be read, and the errors of ``Ruleset``."""

    def __init__(self, configuration: Configuration, plane: str) -> None:
        self.configuration = configuration
        self.plane = plane
        self.ruleset = Ruleset()
        self.is_tracked = ipvs_tracks_connections(configuration)
        self._addresses = list_addresses()
        self.local_addresses = {each.address for each in self._addresses}
        self.client_interfaces = functools.cache(self._find_client_interfaces)
        self._vip_interfaces = functools.cache(self._find_vip_interfaces)
        self._interface_to = functools.cache(_interface_to)
        self._source_towards = functools.cache(_source_towards)
        self._later_findings = functools.cache(self._follow_later_steps)

    def has_chains(self, service: VirtualServer, key: ServiceKey) -> bool:
        addresses = (key.endpoint.address, *(server.endpoint.address for server in service.real_servers))
        return any(map(self.ruleset.has_chains, set(map(_version, addresses))))

    def bypass_firewall(self) -> bool:
        """Whether the data plane takes the packets before any rule."""
        if self.plane != PlaneName.EBPF:
            return False
        return bool(running_kernel.netfilter_unavailable_reason())

    def with_server(self, connection: Connection, server: RealServer) -> Connection:
        address = server.endpoint.address
        return connection._replace(
            server=Endpoint(address, server.endpoint.port or connection.service.port),
            server_version=_version(address),
            server_interface=self._interface_to(address),
            forwarding=server.forwarding,
            is_tracked=self.is_tracked,
            own_address=self._source_towards(address) if self.plane == PlaneName.PROXY else "",
        )

    def has_route(self, connection: Connection) -> bool:
        """Whether the server of a connection, if it has one, is on this host or behind one of its interfaces."""
        address = connection.server.address
        if not address or connection.server_interface is not None:
            return True
        return address in self.local_addresses or ip_address(address).is_loopback

    def answer_to_request(self, connection: Connection) -> Answer:
        request = first_step(connection, self.plane)
        return self.ruleset.answer(request.packet, request.path)

    def answer_at_vip(self, key: ServiceKey, client: Endpoint) -> Answer:
        """Return the answer for a client's first packet. It is dropped only if that happens at every interface of the VIP."""
        vip = key.endpoint.address
        drops = []
        for interface in (*self.client_interfaces(vip), *self.configured_interfaces(vip)):
            answer = self.answer_to_request(any_connection(key, interface)._replace(client=client))
            if answer.outcome is not Outcome.DROPPED:
                return answer
            drops.append(answer)
        return drops[0] if drops else Answer(Outcome.UNKNOWN)

    def rule_against_icmpv6(self, vip: str) -> str:
        """Return the rule that drops all of it at every interface of a VIP. Unlike ARP, neighbour discovery is filtered."""
        steps = map(neighbour_discovery, (*self.client_interfaces(vip), *self.configured_interfaces(vip)))
        answers = [self.ruleset.answer(step.packet, step.path) for step in steps]
        return answers[0].rule if answers and all(each.outcome is Outcome.DROPPED for each in answers) else ""

    def follow(self, connection: Connection) -> Finding:
        """Follow all packets of a connection that has a server."""
        request = first_step(connection, self.plane)
        return follow_connection(self.ruleset, (request, *later_steps(connection, self.plane)), request)

    def later_drops(
        self, key: ServiceKey, servers: Iterable[RealServer], *, is_tracked: bool, stages: frozenset[Stage] = _BEFORE_CLOSE
    ) -> Iterator[tuple[RealServer, Finding]]:
        """Yield the servers for which a packet after the first is dropped, whoever and wherever the client is."""
        possible = list(self._possible_connections(key))
        admitted = [each for each in possible if self.answer_to_request(each).outcome is not Outcome.DROPPED]
        if key.mark or not admitted:  # a closed port would otherwise be reported for a later packet
            stages &= {Stage.REPLY}
        for server in servers:
            self.ruleset.check_time()
            address = server.endpoint.address
            if address not in self.local_addresses and self._interface_to(address) is None:
                continue
            connections = [self.with_server(each, server)._replace(is_tracked=is_tracked) for each in admitted or possible]
            if drop := self._common_drop(connections, stages):
                yield server, drop

    def source_nat(self, key: ServiceKey, server: RealServer) -> str:
        """Return the rule that replaces the address of every client if IPVS tracks its connection to a remote server."""
        packet = self._tracked_request(key, server)
        decision = None if packet is None else self.ruleset.find_snat(packet)
        return "" if decision is None else decision.rule

    def source_nat_for_ipvs(self, key: ServiceKey, server: RealServer) -> str:
        """Like ``source_nat``, but return only a rule that selects this NAT service with the match ``ipvs``."""
        packet = self._tracked_request(key, server)
        if packet is None or self.ruleset.find_snat(packet) is not None:
            return ""
        decision = self.ruleset.find_snat(packet._replace(nat_service=key.endpoint))
        return "" if decision is None else decision.rule

    def may_translate_source(self, key: ServiceKey, server: Endpoint) -> bool:
        """Whether a rule of the host may replace the address of a remote client that IPVS forwards to a NAT server."""
        interface = self._interface_to(server.address)
        if not self.is_tracked or interface is None:
            return False
        connection = any_connection(key, NO_INTERFACE)
        client = Endpoint(REMOTE_CLIENTS[connection.version])
        connection = connection._replace(client=client, server=server, server_interface=interface, is_tracked=True)
        packet = connection.forwarded(connection.request())._replace(nat_service=None if key.mark else key.endpoint)
        return bool(self.ruleset.possible_snat(connection.version, packet))

    def _tracked_request(self, key: ServiceKey, server: RealServer) -> Packet | None:
        if key.mark or self._interface_to(server.endpoint.address) is None:
            return None
        connection = self.with_server(any_connection(key, NO_INTERFACE), server)._replace(is_tracked=True)
        return connection.forwarded(connection.request())

    def _common_drop(self, connections: Sequence[Connection], stages: frozenset[Stage]) -> Finding | None:
        """Few rules distinguish the servers, so one cached answer for all of them is tried first."""
        findings = []
        for connection in connections:
            finding = self._later_findings(connection._replace(server=Endpoint("", connection.server.port)), stages)
            if finding.answer.outcome is Outcome.UNKNOWN:
                finding = self._follow_later_steps(connection, stages)
            if finding.answer.outcome is not Outcome.DROPPED:
                return None
            findings.append(finding)
        return next(iter(findings), None)

    def _follow_later_steps(self, connection: Connection, stages: frozenset[Stage]) -> Finding:
        steps = [step for step in later_steps(connection, self.plane) if step.stage in stages]
        return follow_connection(self.ruleset, steps, first_step(connection, self.plane))

    def _possible_connections(self, key: ServiceKey) -> Iterator[Connection]:
        """A service with a firewall mark may have TCP or UDP clients on any VIP."""
        if not key.mark:
            yield from (any_connection(key, interface) for interface in self.client_interfaces(key.endpoint.address))
            return
        for protocol, interface in itertools.product((Protocol.TCP, Protocol.UDP), self._vip_interfaces(key.is_ipv6)):
            yield Connection(protocol, 6 if key.is_ipv6 else 4, client=ANY, client_interface=interface, service=ANY)

    def configured_interfaces(self, vip: str) -> Iterator[Interface]:
        """Yield the interfaces on which a master has a VIP, such as that of ``use_vmac``."""
        for instance in self.configuration.vrrp_instances:
            for name in (each.device or instance.interface for each in instance.all_addresses if each.address == vip):
                with contextlib.suppress(OSError):
                    yield Interface(socket.if_nametoindex(name), name)

    def _find_vip_interfaces(self, is_ipv6: bool) -> list[Interface]:
        """Return the interfaces at which the clients of any VIP may be or, without VIPs, those of any address of this host."""
        addresses = self.configuration.virtual_addresses() or self.local_addresses
        vips = sorted(address for address in addresses if (":" in address) == is_ipv6)
        return list(dict.fromkeys(interface for vip in vips for interface in self.client_interfaces(vip)))

    def _find_client_interfaces(self, vip: str) -> list[Interface]:
        """Return the interfaces at which remote clients may be, the most likely one first."""
        address = ip_address(vip)
        if address.is_loopback:
            return []
        near = [each for each in self._addresses if address in ip_network((each.address, each.prefix_length), strict=False)]
        near.sort(key=lambda each: each.address != vip)
        interfaces = [_interface(each.index) for each in near]
        interfaces += filter(None, [self._interface_to(REMOTE_CLIENTS[address.version])])
        return [interface for interface in dict.fromkeys(interfaces) if interface.name != "lo"]


def tracks_only_for_fullnat(configuration: Configuration) -> bool:
    """Whether Relevo makes IPVS track all connections although the file does not ask for that."""
    if _TRACKING in configuration.global_defs.lvs_sysctls:
        return False
    return any(server.forwarding is Forwarding.FULLNAT for server in configuration.possible_servers())


def ipvs_tracks_connections(configuration: Configuration) -> bool:
    """Whether IPVS tracks connections now, or will with this configuration."""
    if _TRACKING in configuration.global_defs.lvs_sysctls or tracks_only_for_fullnat(configuration):
        return True
    with contextlib.suppress(OSError):
        return SysctlFile(CONNTRACK_SYSCTL).read() != "0"
    return False


def _interface_to(address: str) -> Interface | None:
    """Return the interface that leads to another host."""
    try:
        route = route_to(address)
    except OSError:
        return None
    return None if route.is_local else _interface(route.link)


def _source_towards(address: str) -> str:
    try:
        return route_to(address).source
    except OSError:
        return ""


def _interface(index: int) -> Interface:
    return Interface(index, socket.if_indextoname(index))


def _version(address: str) -> int:
    return 6 if ":" in address else 4
