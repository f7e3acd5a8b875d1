"""Answers for ``relevo doctor`` whether the host's firewall passes the connections of each service.

A conflict (``firewall_conflicts``) is certain for all clients, so the absence of one proves nothing. The review therefore also
follows the connections of one remote client to all servers, and says so if their outcome is unknown.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final, NamedTuple

from relevo.firewall.conflicts import ConflictSearch, Effect
from relevo.firewall.host_readiness import scripted_takeovers
from relevo.firewall.packet_path import PACKETS_OF_STAGE, Connection, Finding, Stage
from relevo.firewall.ruleset import has_unreadable_tables
from relevo.firewall.service_connections import ANY, REMOTE_CLIENTS, ServiceConnections, any_connection
from relevo.model import Configuration, Endpoint, ServiceKey, VirtualServer
from relevo.wire.firewall.evaluate import Outcome

CLIENT_PORT: Final = 50000
"""Within the ephemeral ports of all common systems."""


class Review(NamedTuple):
    key: ServiceKey
    outcome: Outcome
    reason: str = ""


def review_services(configuration: Configuration, plane: str) -> list[Review]:
    """Raise ``HostError`` if the host's addresses cannot be read."""
    if namespace := configuration.global_defs.processes.net_namespace:
        keys = (key for service in configuration.virtual_servers for key in service.keys)
        return [Review(key, Outcome.UNKNOWN, f"the daemon runs in the network namespace {namespace}") for key in keys]
    connections = ServiceConnections(configuration, plane)
    search = ConflictSearch(connections)
    awaits_script = scripted_takeovers(configuration, frozenset(connections.local_addresses & configuration.virtual_addresses()))
    reviews = []
    for service in configuration.virtual_servers:
        for key in service.keys:
            try:
                outcome, reason = _review(connections, search, service, key)
            except OSError as error:
                outcome, reason = Outcome.UNKNOWN, f"cannot read the firewall: {error.strerror or error}"
            if outcome is Outcome.DROPPED and awaits_script(key):
                reason += " (unless a notify script changes that at a takeover)"
            reviews.append(Review(key, outcome, reason))
    return reviews


def _review(
    connections: ServiceConnections, search: ConflictSearch, service: VirtualServer, key: ServiceKey
) -> tuple[Outcome, str]:
    has_chains = connections.has_chains(service, key)
    conflicts = search.conflicts(service, key, with_closed=True, with_fin=True)
    conflict = next((each for each in conflicts if each.effect is not Effect.RESTRICTED), None)
    if conflict is not None:
        outcome = Outcome.UNKNOWN if conflict.effect is Effect.UNTRACKED else Outcome.DROPPED
        return outcome, f"{conflict.message}: {conflict.hint}"
    if has_unreadable_tables():
        return Outcome.UNKNOWN, "only root can read the tables of legacy iptables"
    if key.mark:
        return Outcome.UNKNOWN, "the addresses and ports of a firewall mark are not known"
    if not has_chains or connections.bypass_firewall():
        return Outcome.PASSES, ""
    interfaces = connections.client_interfaces(key.endpoint.address)
    if not interfaces:
        return Outcome.UNKNOWN, "no interface of this host leads to remote clients"
    client = Endpoint(REMOTE_CLIENTS[ip_address(key.endpoint.address).version], CLIENT_PORT)
    return _review_client(connections, service, any_connection(key, interfaces[0])._replace(client=client))


def _review_client(connections: ServiceConnections, service: VirtualServer, arriving: Connection) -> tuple[Outcome, str]:
    def follow(connection: Connection) -> Finding:
        return connections.follow(connection) if connection.server.address else Finding(connections.answer_to_request(connection))

    result = Outcome.PASSES, ""
    for connection in [connections.with_server(arriving, server) for server in service.real_servers] or [arriving]:
        if not connections.has_route(connection):  # it would be followed as if its server were on this host
            result = Outcome.UNKNOWN, f"this host has no route to {connection.server}"
            continue
        answer, stage = follow(connection)
        if answer.outcome is Outcome.PASSES:
            continue
        packets = PACKETS_OF_STAGE[stage].format(server=connection.server)
        if stage is Stage.REQUEST:
            packets += f" (at {connection.client_interface.name})"
        if answer.outcome is Outcome.UNKNOWN:
            result = Outcome.UNKNOWN, f"{answer.rule} may affect {packets}"
        elif follow(connection._replace(client=ANY)).answer.outcome is Outcome.DROPPED:
            return Outcome.DROPPED, f"{answer.rule} drops {packets}"
        else:
            result = Outcome.UNKNOWN, f"{answer.rule} drops {packets}, except for some addresses or ports"
    return result
