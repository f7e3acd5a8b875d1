"""Evaluates whether this host's firewall, routes and sysctls would let it serve each VIP. No packet is sent.

A backup lacks the routes that come with its VIPs, so no route is reported as missing if a takeover may add it. A notify script
may change any of these settings at a takeover, so the obstacles of a backup that has one are listed separately.
"""

from __future__ import annotations

import contextlib
import functools
import socket
from collections.abc import Callable, Sequence, Set
from ipaddress import ip_address, ip_network
from pathlib import Path

from relevo.firewall.conflicts import Conflict, Effect
from relevo.firewall.service_connections import REMOTE_CLIENTS
from relevo.host.network.route_lookup import find_route, route_to
from relevo.model import Configuration, ServiceKey, VirtualServer
from relevo.model.path_check import forwarding_sysctl, is_active
from relevo.model.plane_name import PlaneName
from relevo.model.readiness import HostReadiness
from relevo.model.service_table import TRANSLATING


def evaluate_host(
    configuration: Configuration, plane: str, conflicts: Sequence[Conflict], local: frozenset[str]
) -> HostReadiness:
    """``local`` are the VIPs on this node. Raise ``OSError`` if the routes cannot be read."""
    awaits_script = scripted_takeovers(configuration, local)
    causes = {each.key: each.message for each in conflicts if each.stops_all_clients}
    restricted = [each.key for each in conflicts if each.effect is Effect.RESTRICTED]
    routes = _Routes(configuration, plane)
    vips = configuration.virtual_addresses()
    routed: set[int] = set()
    unrouted: list[str] = []
    on_vips: list[ServiceKey] = []
    lacks_forwarding = False
    for service in configuration.virtual_servers:
        for key in (key for key in service.keys if key.endpoint.address in vips or (key.mark and vips)):
            on_vips.append(key)
            if routes.lacks_forwarding(service) and not awaits_script(key):
                lacks_forwarding = True
            if cause := routes.obstacle(service, key):
                causes.setdefault(key, cause)
            if key.mark or (plane != PlaneName.PROXY and not _translates(service)):
                continue
            version = 6 if key.is_ipv6 else 4
            if routes.lookup(REMOTE_CLIENTS[version]) is not None:
                routed.add(version)
            elif not routes.change_at_takeover and not awaits_script(key):
                unrouted.append(str(key))
    obstacles = {str(key): cause for key, cause in causes.items() if not awaits_script(key)}
    serves_nothing = bool(on_vips) and all(str(key) in obstacles for key in on_vips)
    return HostReadiness(
        obstacles=obstacles,
        cannot_forward=lacks_forwarding or serves_nothing,
        obstacles_before_script={str(key): cause for key, cause in causes.items() if awaits_script(key)},
        routed=tuple(sorted(routed)),
        unrouted=tuple(unrouted),
        restricted=tuple(str(key) for key in restricted if not awaits_script(key)),
    )


def scripted_takeovers(configuration: Configuration, local: frozenset[str]) -> Callable[[ServiceKey], bool]:
    """Return a test of whether a notify script would run before this node serves a service."""
    has_script, floating = configuration.notifies_takeovers(), configuration.virtual_addresses()
    return lambda key: has_script and not is_active(key, local, floating)


class ScriptEffects:
    """Compares the obstacles before and after a takeover, which is the only evidence of what the notify scripts do."""

    def __init__(self) -> None:
        self._obstructed: set[str] = set()  # when this node was last a backup
        self._cleared: set[str] = set()

    def update(self, readiness: HostReadiness, elsewhere: Set[str], settled: Set[str]) -> tuple[str, ...]:
        """Return the services whose obstacles have disappeared at a takeover.

        The VIPs of the services ``elsewhere`` are on another node. Those of ``settled`` are here, and the scripts have ended.
        """
        self._obstructed -= elsewhere
        self._obstructed |= elsewhere & readiness.obstacles_before_script.keys()
        self._cleared |= self._obstructed & settled
        self._obstructed -= settled
        self._cleared -= readiness.obstacles.keys()
        return tuple(sorted(self._cleared))


class _Routes:
    def __init__(self, configuration: Configuration, plane: str) -> None:
        self._instances = configuration.vrrp_instances
        self._plane = plane
        self._needs_forwarding = functools.cache(is_forwarding_off_for)
        self.lookup = functools.cache(find_route)
        self.change_at_takeover = any(instance.routes or instance.rules for instance in self._instances)

    def obstacle(self, service: VirtualServer, key: ServiceKey) -> str:
        if not service.real_servers:
            return ""
        if all(self._is_unreachable(server.endpoint.address) for server in service.real_servers):
            return "this node has no route to any of its servers"
        if self.lacks_forwarding(service):
            return f"IP forwarding is off ({forwarding_sysctl(ipv6=key.is_ipv6)}), so the replies of its servers are dropped"
        return ""

    def lacks_forwarding(self, service: VirtualServer) -> bool:
        translated = (server.endpoint.address for server in service.real_servers if server.forwarding in TRANSLATING)
        return self._plane == PlaneName.IPVS and any(map(self._needs_forwarding, translated))

    def _is_unreachable(self, address: str) -> bool:
        if self.change_at_takeover or self.lookup(address) is not None:
            return False
        vips = (vip for instance in self._instances for vip in instance.all_addresses)
        return not any(ip_address(address) in ip_network((vip.address, vip.prefix_length), strict=False) for vip in vips)


def _translates(service: VirtualServer) -> bool:
    return all(server.forwarding in TRANSLATING for server in service.real_servers)


def is_forwarding_off_for(server: str) -> bool:
    """Whether the host does not forward the packets of a remote server. It is assumed to, if that cannot be read."""
    with contextlib.suppress(OSError):
        route = route_to(server)
        if route.is_local:
            return False
        directory = "ipv6/conf/all" if ":" in server else f"ipv4/conf/{socket.if_indextoname(route.link)}"
        return Path("/proc/sys/net", directory, "forwarding").read_bytes().strip() == b"0"
    return False
