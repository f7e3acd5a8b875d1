"""Finds the rules of the host's firewall that take a service's packets away, for ``check`` and the status.

    conflict     data planes   typical cause
    REDIRECTED   all           a container is published on the service's port, so DNAT takes the clients first
    DROPPED      ipvs          Docker or firewalld drops the replies of NAT servers
    INTERRUPTED  ipvs          a rule drops a forwarded request, or the client's packets after the SYN
    FIN_DROPPED  ipvs          clients are served, but a rule drops their FIN and RST as invalid; searched only on request
    TRACKED      ipvs          a rule drops or masquerades DR or TUN packets only because FULLNAT makes IPVS track them
    UNTRACKED    ipvs          a source NAT rule for the service has no effect, because IPVS does not track its connections
    UNREACHABLE  ipvs          a local server is a published port without docker-proxy, and IPVS delivers after DNAT
    IGNORED      ebpf          DNAT sends clients to a service, but the programs receive packets before it and send the replies
    UNMARKED     ipvs, ebpf    no rule sets the firewall mark of a service, because it was not saved or has another number
    CLOSED       all           an input chain drops every client of a VIP, or its neighbour discovery; searched only on request
    RESTRICTED   all           likewise, except for some addresses; it matters only if a peer admits every client

A rule that affects only some clients is assumed to be intended. The requests of a service with a firewall mark are unknown,
so only the rule for its mark and its replies are tested.
"""

from __future__ import annotations

import contextlib
import enum
import functools
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from relevo.errors import HostError
from relevo.firewall.inspect_firewall_and_routing import survey_host_network
from relevo.firewall.packet_path import PACKETS_OF_STAGE, Connection, Stage
from relevo.firewall.ruleset import ChangedError, has_unreadable_tables
from relevo.firewall.service_connections import (
    ANY,
    REMOTE_CLIENTS,
    ServiceConnections,
    ipvs_tracks_connections,
    tracks_only_for_fullnat,
)
from relevo.host import running_kernel
from relevo.host.network.listening_ports import has_listener
from relevo.model import Configuration, Endpoint, Forwarding, Protocol, RealServer, ServiceKey, VirtualServer
from relevo.model.path_check import PathResult, PathStatus
from relevo.model.plane_name import PlaneName
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import TRANSLATING
from relevo.wire.firewall.evaluate import Action, Outcome, Packet, Rule, Verdict
from relevo.wire.firewall.nftables_rules import TooLargeError

MAX_REPETITIONS: Final = 2
_TRACKING_HINT: Final = "set net.ipv4.vs.conntrack by adding lvs_sysctls { conntrack 1 } to global_defs"
_FULLNAT_HINT: Final = "the cause is net.ipv4.vs.conntrack, which lb_kind FULLNAT sets; change the rule, or use data_plane ebpf"


class Effect(enum.Enum):
    REDIRECTED = enum.auto()
    DROPPED = enum.auto()
    INTERRUPTED = enum.auto()
    FIN_DROPPED = enum.auto()
    TRACKED = enum.auto()
    UNTRACKED = enum.auto()
    UNREACHABLE = enum.auto()
    IGNORED = enum.auto()
    UNMARKED = enum.auto()
    CLOSED = enum.auto()
    RESTRICTED = enum.auto()


class Conflict(NamedTuple):
    service: VirtualServer
    key: ServiceKey
    effect: Effect
    endpoints: tuple[Endpoint, ...]
    """The affected servers or, for ``REDIRECTED``, the new destination if it is known. A port of this host has no address."""
    message: str
    hint: str

    @property
    def affects_all_servers(self) -> bool:
        return self.effect is not Effect.REDIRECTED and 0 < len(self.endpoints) == len(self.service.real_servers)

    @property
    def stops_all_clients(self) -> bool:
        return self.affects_all_servers or self.effect in (Effect.CLOSED, Effect.UNMARKED, Effect.REDIRECTED)


class Search(NamedTuple):
    conflicts: list[Conflict]
    unchecked: str = ""
    """Describes the services for which no time was left."""


def find_conflicts(configuration: Configuration, plane: str, *, with_closed: bool = False, with_fin: bool = False) -> Search:
    """Raise ``OSError`` or ``HostError`` if the firewall or the addresses cannot be read.

    Changes are common: a ban is one, and so is each renewal of the ``no_accept`` rules. The search is then repeated.
    """
    for _ in range(MAX_REPETITIONS):
        with contextlib.suppress(ChangedError):
            return _search(configuration, plane, with_closed=with_closed, with_fin=with_fin)
    return _search(configuration, plane, with_closed=with_closed, with_fin=with_fin)


def _search(configuration: Configuration, plane: str, *, with_closed: bool, with_fin: bool) -> Search:
    search = ConflictSearch(ServiceConnections(configuration, plane))
    conflicts: list[Conflict] = []
    for service in configuration.virtual_servers:
        for key in service.keys:
            try:
                conflicts += list(search.conflicts(service, key, with_closed=with_closed, with_fin=with_fin))
            except TooLargeError:
                return Search(conflicts, f"the host's firewall has too many rules to test them for {key} and later services")
    return Search(conflicts)


def rule_against_clients(configuration: Configuration, key: ServiceKey) -> str:
    """Return the rule that drops most clients of a local socket on a VIP; empty if there is none, or if that is unknown."""
    client = Endpoint(REMOTE_CLIENTS[6 if key.is_ipv6 else 4])
    try:
        return ConflictSearch(ServiceConnections(configuration, PlaneName.PROXY)).rule_against(key, client)
    except (OSError, HostError):
        return ""


def allow_for_source_nat(configuration: Configuration, results: Sequence[PathResult]) -> list[PathResult]:
    """Report a missing return route as not verified if source NAT may apply to the clients of ``ipvs``.

    A source NAT rule that selects them by a mark, or with the match ``ipvs``, does not apply to the SYN of a path check.
    """
    corrected = list(results)
    with contextlib.suppress(OSError, HostError):  # the firewall monitor reports that
        connections = ServiceConnections(configuration, PlaneName.IPVS)
        for position, result in enumerate(results):
            if lacks_return_route(result) and connections.may_translate_source(result.service, result.server):
                reason = Reason(ReasonKind.ONLY_CLIENTS_TRANSLATED)
                corrected[position] = PathResult(result.service, result.server, PathStatus.NOT_VERIFIED, reason)
    return corrected


def lacks_return_route(result: PathResult) -> bool:
    return result.reason is not None and result.reason.kind == ReasonKind.NO_RETURN_ROUTE


def harm_of_adding_fullnat(current: Configuration, new: Configuration) -> str:
    """Return how the first FULLNAT service on ``ipvs`` would break a DR or TUN service; empty if no rule certainly does."""
    if not tracks_only_for_fullnat(new) or ipvs_tracks_connections(current):
        return ""
    try:
        conflicts = find_conflicts(new, PlaneName.IPVS).conflicts
    except (OSError, HostError):  # the firewall monitor reports that
        return ""
    harmful = (each for each in conflicts if each.effect is Effect.TRACKED)
    return next((f"{each.key} would stop working, because {each.message}: {each.hint}" for each in harmful), "")


class ConflictSearch:
    def __init__(self, connections: ServiceConnections) -> None:
        self._connections = connections
        self._configuration = connections.configuration
        self._plane = connections.plane
        self._firewall = connections.ruleset
        self._local = connections.local_addresses
        self._vips = self._configuration.virtual_addresses()
        self._tracks_only_for_fullnat = tracks_only_for_fullnat(self._configuration)
        self._dnat_rules = functools.cache(self._find_dnat_rules)

    def conflicts(self, service: VirtualServer, key: ServiceKey, *, with_closed: bool, with_fin: bool) -> Iterator[Conflict]:
        self._firewall.check_time()
        if key.mark and self._plane != PlaneName.PROXY and not self._may_be_marked(key):
            hint = "add it on every node, and save it for the next boot"
            yield Conflict(service, key, Effect.UNMARKED, (), f"the rule that sets the mark {key.mark} is missing", hint)
        if not self._connections.has_chains(service, key):
            return
        if not key.mark:
            ignored = self._ignored_dnat(service, key) if self._plane == PlaneName.EBPF else None
            yield from [ignored] if ignored else self._redirection(service, key)
        if with_closed and not key.mark:
            yield from self._closed_port(service, key)
        if self._plane == PlaneName.IPVS:
            yield from self._dropped_later(service, key)
            yield from self._masqueraded_direct_routing(service, key)
            yield from self._ineffective_source_nat(service, key)
        if self._plane == PlaneName.IPVS and not key.mark:
            yield from self._unreachable_containers(service, key)
        if self._plane == PlaneName.IPVS and with_fin:
            yield from self._dropped_fin(service, key)

    def _may_be_marked(self, key: ServiceKey) -> bool:
        if self._firewall.may_set_mark(6 if key.is_ipv6 else 4, key.mark):
            return True
        return has_unreadable_tables() or self._has_tc_filters

    @functools.cached_property
    def _has_tc_filters(self) -> bool:
        return bool(survey_host_network().tc_filter_interfaces)

    def _redirection(self, service: VirtualServer, key: ServiceKey) -> Iterator[Conflict]:
        if self._is_direct_backup(service, key):
            return
        found = self._dnat(key.protocol, key.endpoint)
        if found is None:
            return
        rule, target, is_local = found
        if self._leads_to_service(key, target):
            return
        message = f"{rule} redirects its clients to {_describe(target)} (DNAT) before they are balanced"
        hint = "exclude the VIP from that rule"
        if not is_local:
            hint += ": publish a container on another port, or only on the node's own address"
        yield Conflict(service, key, Effect.REDIRECTED, (target,) if target.address or is_local else (), message, hint)

    def _ignored_dnat(self, service: VirtualServer, key: ServiceKey) -> Conflict | None:
        if self._is_direct_backup(service, key):
            return None
        cause = self._ignored_dnat_from(key) or self._dnat_towards(key)
        if not cause:
            return None
        message = f"{cause} (DNAT), but the ebpf data plane does not follow it"
        hint = "replace the rule with a virtual_server for the original address and port, or use data_plane ipvs"
        return Conflict(service, key, Effect.IGNORED, (), message, hint)

    def _dropped_later(self, service: VirtualServer, key: ServiceKey) -> Iterator[Conflict]:
        drops = dict(self._connections.later_drops(key, service.real_servers, is_tracked=self._connections.is_tracked))
        if not drops:
            return
        server, drop = next(iter(drops.items()))
        others = " and other real servers" if len(drops) > 1 else ""
        packets = PACKETS_OF_STAGE[drop.stage].format(server=f"{server.endpoint}{others}")
        message = f"{drop.answer.rule} drops {packets}"
        endpoints = tuple(each.endpoint for each in drops)
        effect = Effect.DROPPED if drop.stage is Stage.REPLY else Effect.INTERRUPTED
        is_tracked = self._connections.is_tracked
        sysctl_decides = not any(self._connections.later_drops(key, [server], is_tracked=not is_tracked))
        if sysctl_decides and not is_tracked:
            hint = _TRACKING_HINT
        elif not sysctl_decides or server.forwarding in TRANSLATING:
            hint = _how_to_accept(drop.stage, server)
        elif self._tracks_only_for_fullnat:
            effect, hint = Effect.TRACKED, _FULLNAT_HINT
        else:
            hint = "they are dropped only with net.ipv4.vs.conntrack: clear it, or accept them before that rule"
        yield Conflict(service, key, effect, endpoints, message, hint)

    def _dropped_fin(self, service: VirtualServer, key: ServiceKey) -> Iterator[Conflict]:
        """No server counts as affected, because the clients are served. A drop of earlier packets is reported instead."""
        later_drops = functools.partial(self._connections.later_drops, key, is_tracked=self._connections.is_tracked)
        found = next(later_drops(service.real_servers, stages=frozenset({Stage.CLOSE})), None)
        if found is None or any(later_drops(service.real_servers)):
            return
        server, drop = found
        message = f"{drop.answer.rule} drops the FIN and RST segments of its clients, so their connections stay open"
        hint = _TRACKING_HINT if server.forwarding in TRANSLATING else _how_to_exempt(key)
        yield Conflict(service, key, Effect.FIN_DROPPED, (), message, hint)

    def _masqueraded_direct_routing(self, service: VirtualServer, key: ServiceKey) -> Iterator[Conflict]:
        """An operator who sets the sysctl may intend that, and route the replies through the node."""
        if not self._tracks_only_for_fullnat:
            return
        direct = (server for server in service.real_servers if server.forwarding is Forwarding.DR)
        rules = {server.endpoint: rule for server in direct if (rule := self._connections.source_nat(key, server))}
        if rules:
            server, rule = next(iter(rules.items()))
            message = f"{rule} replaces the address of the clients of the DR server {server}"
            yield Conflict(service, key, Effect.TRACKED, tuple(rules), message, _FULLNAT_HINT)

    def _ineffective_source_nat(self, service: VirtualServer, key: ServiceKey) -> Iterator[Conflict]:
        """No server counts as affected, because one whose route leads through this node works without the rule."""
        server = next((server for server in service.real_servers if server.forwarding is Forwarding.NAT), None)
        if server is None or self._connections.is_tracked:
            return
        if rule := self._connections.source_nat_for_ipvs(key, server):
            message = f"{rule} should replace the address of its clients, but applies only to tracked connections"
            yield Conflict(service, key, Effect.UNTRACKED, (), message, _TRACKING_HINT)

    def _unreachable_containers(self, service: VirtualServer, key: ServiceKey) -> Iterator[Conflict]:
        for server in service.real_servers:
            if server.forwarding not in TRANSLATING or server.endpoint.address not in self._local:
                continue
            endpoint = Endpoint(server.endpoint.address, server.endpoint.port or key.endpoint.port)
            found = self._dnat(key.protocol, endpoint)
            if found is not None and not has_listener(key.protocol, endpoint):
                rule, target, _ = found
                message = f"{rule} redirects {endpoint} to {_describe(target)} (DNAT), but IPVS bypasses it on this node"
                hint = (
                    "enable Docker's userland-proxy, use the container's own address as the real server, or use data_plane ebpf"
                )
                yield Conflict(service, key, Effect.UNREACHABLE, (server.endpoint,), message, hint)

    def _closed_port(self, service: VirtualServer, key: ServiceKey) -> Iterator[Conflict]:
        vip = key.endpoint.address
        if vip not in self._vips:
            return
        if key.is_ipv6 and (rule := self._connections.rule_against_icmpv6(vip)):
            yield Conflict(service, key, Effect.CLOSED, (), f"{rule} drops IPv6 neighbour discovery", "accept ICMPv6")
            return
        rule = self.rule_against(key, Endpoint(REMOTE_CLIENTS[ip_address(vip).version]))
        if not rule or self._connections.bypass_firewall():
            return
        if self.rule_against(key, ANY):
            yield Conflict(service, key, Effect.CLOSED, (), f"{rule} drops its clients", "open the port")
        else:
            yield Conflict(service, key, Effect.RESTRICTED, (), f"{rule} drops most addresses", "open the port")

    def rule_against(self, key: ServiceKey, client: Endpoint) -> str:
        """Return the rule that drops a client's first packet, if one does so at every interface of the VIP."""
        answer = self._connections.answer_at_vip(key, client)
        return answer.rule if answer.outcome is Outcome.DROPPED else ""

    def _is_direct_backup(self, service: VirtualServer, key: ServiceKey) -> bool:
        """A backup that is also a DR server uses a DNAT rule to accept the master's packets."""
        is_direct = any(server.forwarding not in TRANSLATING for server in service.possible_servers)
        return is_direct and key.endpoint.address not in self._local

    def _ignored_dnat_from(self, key: ServiceKey) -> str:
        """Describe the rule that redirects a service's clients, if the eBPF programs still send them to its servers."""
        found = self._dnat(key.protocol, key.endpoint)
        if found is None:
            return ""
        rule, target, _ = found
        if self._leads_to_service(key, target) or running_kernel.netfilter_unavailable_reason():
            return f"{rule} redirects its clients to {_describe(target)}"
        return ""

    def _dnat_towards(self, key: ServiceKey) -> str:
        """Describe a rule that sends the clients of any other address or port to a service."""
        vip = key.endpoint.address
        packet = self._first_packet(key.protocol, key.endpoint)
        if packet is None:
            return ""
        rules = self._dnat_rules(packet._replace(destination=None, destination_port=None))
        for rule, verdict in (*rules.get(vip, ()), *rules.get("", ())):
            target = verdict.target
            if target.port and target.port not in key.ports:
                continue
            if verdict.is_redirect and vip in self._vips:
                continue
            original = packet._replace(  # the part that the rule keeps must be that of the service
                destination=None if target.address else packet.destination,
                destination_port=None if target.port else packet.destination_port,
            )
            if rule.evaluate(original).action is Action.DNAT:
                return f"{rule.name} sends clients to this service"
        return ""

    def _find_dnat_rules(self, packet: Packet) -> dict[str, list[tuple[Rule, Verdict]]]:
        """Return the rules that may give a packet a known address or port, by that address."""
        rules: dict[str, list[tuple[Rule, Verdict]]] = {}
        for rule in self._firewall.possible_dnat(packet):
            verdict = rule.evaluate(packet)
            if verdict.target != Endpoint(""):
                rules.setdefault(verdict.target.address, []).append((rule, verdict))
        return rules

    def _dnat(self, protocol: Protocol, destination: Endpoint) -> tuple[str, Endpoint, bool] | None:
        """Return the rule that redirects a new client, the new destination, and whether that is a port of this host."""
        packet = self._first_packet(protocol, destination)
        if packet is None:
            return None
        decision = self._firewall.find_dnat(packet)
        if decision is None:
            return None
        target = decision.verdict.target
        return decision.rule, Endpoint(target.address, target.port or destination.port), decision.verdict.is_redirect

    def _first_packet(self, protocol: Protocol, destination: Endpoint) -> Packet | None:
        """Return the packet of a new remote client, unless no interface leads to one."""
        version = ip_address(destination.address).version
        interfaces = self._connections.client_interfaces(destination.address)
        if not interfaces:
            return None
        return Connection(protocol, version, Endpoint(REMOTE_CLIENTS[version]), interfaces[0], destination).request()

    def _leads_to_service(self, key: ServiceKey, target: Endpoint) -> bool:
        """Whether the clients are balanced at their new destination."""
        if target == Endpoint("", key.endpoint.port):  # the rule changes the address, to an unknown one
            return False
        destination = key.protocol, target.address or key.endpoint.address
        keys = (other for service in self._configuration.virtual_servers for other in service.keys)
        return any((other.protocol, other.endpoint.address) == destination and target.port in other.ports for other in keys)


def _how_to_accept(stage: Stage, server: RealServer) -> str:
    if stage is not Stage.REPLY:
        return "accept them before that rule"
    address = server.endpoint.address
    program = "ip6tables" if ":" in address else "iptables"
    return f"accept them in that chain or, with Docker, run {program} -I DOCKER-USER -s {address} -j ACCEPT"


def _how_to_exempt(key: ServiceKey) -> str:
    program = "ip6tables" if key.is_ipv6 else "iptables"
    match = f"-d {key.endpoint.address} -p tcp"
    if key.endpoint.port:
        match += f" --dport {key.endpoint.port}"
    if key.last_port:
        match += f":{key.last_port}"
    return f"exempt it from connection tracking with the rule {program} -t raw -A PREROUTING {match} -j CT --notrack"


def _describe(target: Endpoint) -> str:
    return str(target) if target.address else f"port {target.port}"
