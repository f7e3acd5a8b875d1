"""Evaluates whether clients could reach the ports that a ``vrrp_script`` checks. No packet is sent.

A node's own checks pass its firewall, and a backup cannot run them at the VIP. The checked port may be closed on purpose, because
clients use another one, so a result matters only if it differs from a peer's or an earlier one
(``node.cluster.backup_readiness``).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Component, Daemon
from relevo.errors import HostError
from relevo.firewall.service_connections import REMOTE_CLIENTS, ServiceConnections
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.listening_ports import listening_endpoints
from relevo.host.network.route_lookup import find_route
from relevo.host.network.sysctl import read_value
from relevo.model import Configuration, Endpoint, ServiceKey
from relevo.model.plane_name import PlaneName
from relevo.model.readiness import MAX_CHECKED_PORTS, CheckedPort, CheckedPortsChanged
from relevo.wire.firewall.evaluate import Outcome

INTERVAL_S: Final = 3.0
MAX_CPU_SHARE: Final = 0.002
"""With many rules, the interval is extended so that the evaluations take at most this share of a CPU."""
MAX_INTERVAL_S: Final = 60.0


class CheckedPorts(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._task: asyncio.Task[None] | None = None
        self._ports: tuple[CheckedPort, ...] = ()
        self._opened: set[str] = set()
        self._wake = asyncio.Event()
        self._is_current = False

    def start(self) -> None:
        self._opened.clear()  # a reload accepts a port that the operator has closed on every node
        self._wake.set()
        if self._task is None:
            self._task = self.daemon.start_task(self._monitor(), "checked ports")

    def request_results(self) -> None:
        self._is_current = False
        self._wake.set()

    def has_results(self) -> bool:
        return self._is_current

    async def shutdown(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def snapshot(self) -> Mapping[str, Any]:
        return {"checked_ports": self._ports}

    async def _monitor(self) -> None:
        """An obstacle counts from its second round, because firewalld and ufw drop all new connections while they reload.

        That of a new port counts at once, unless it is a rule: a verified reload needs the result.
        """
        previous: list[CheckedPort] = []
        while True:
            self._wake.clear()
            found, cpu_s = await in_daemon_thread(self._timed_evaluation)
            self._opened |= {port.name for port in found if port.is_open}
            found = [replace(port, was_open=port.name in self._opened) for port in found]
            obstructed = {port.name for port in previous if port.obstacle}
            obstructed |= {port.name for port in found if not port.is_filtered} - {port.name for port in previous}
            ports = tuple(port if port.name in obstructed else replace(port, obstacle="") for port in found)
            if ports != self._ports:
                self._ports = ports
                self.daemon.broadcast(CheckedPortsChanged())
            previous = found
            self._is_current = list(ports) == found and not self._wake.is_set()  # no obstacle awaits its second round
            await is_set_within(self._wake, min(max(INTERVAL_S, cpu_s / MAX_CPU_SHARE), MAX_INTERVAL_S))

    def _timed_evaluation(self) -> tuple[list[CheckedPort], float]:
        started = time.thread_time()
        try:
            ports = list(evaluate_ports(self.daemon.configuration))
        except (OSError, HostError):  # the rules are unreadable or have just changed, so no port is known to be open or closed
            ports = []
        return ports, time.thread_time() - started


def evaluate_ports(configuration: Configuration) -> Iterator[CheckedPort]:
    """Raise ``OSError`` or ``HostError`` if the firewall or the addresses cannot be read."""
    host = ServiceConnections(configuration, PlaneName.PROXY)  # the clients of that data plane also connect to a local socket
    keys = list(configuration.checked_ports())[:MAX_CHECKED_PORTS]
    ports = [*(_evaluate_port(key, configuration, host) for key in keys), *_evaluate_routes(keys, configuration)]
    for port in ports:
        # A script may open the port, add the route or restart the service.
        awaits_script = port.vip not in host.local_addresses and configuration.notifies_takeovers()
        yield replace(port, obstacle="") if awaits_script else port


def _evaluate_port(key: ServiceKey, configuration: Configuration, host: ServiceConnections) -> CheckedPort:
    vip = key.endpoint.address
    has_vip = vip in host.local_addresses
    answer = host.answer_at_vip(key, Endpoint(REMOTE_CLIENTS[6 if key.is_ipv6 else 4]))
    listening = {own.address for own in listening_endpoints(key.protocol) if own.port == key.endpoint.port}
    listens_everywhere = not listening.isdisjoint(_wildcards(key))
    is_left_to_check = has_vip and listening.isdisjoint(configuration.virtual_addresses())  # the check at the VIPs reports it
    if answer.outcome is Outcome.DROPPED:
        return CheckedPort(str(key), vip, False, f"{answer.rule} drops its clients", is_filtered=True)
    if listening and not (is_left_to_check or listens_everywhere or vip in listening):
        return CheckedPort(str(key), vip, False, f"the service listens only on {', '.join(sorted(listening))}")
    # Some services bind a VIP only while the host has it, which proves nothing about a peer.
    binds_absent_vips = not has_vip or read_value(f"/proc/sys/net/ipv{6 if key.is_ipv6 else 4}/ip_nonlocal_bind") == "1"
    is_bound = listens_everywhere or (vip in listening and binds_absent_vips)
    return CheckedPort(str(key), vip, is_bound and answer.outcome is Outcome.PASSES)


def _evaluate_routes(keys: Sequence[ServiceKey], configuration: Configuration) -> Iterator[CheckedPort]:
    """The route is a port of its own, because a site without a default route on any node still has its other ports compared."""
    if any(instance.routes or instance.rules for instance in configuration.vrrp_instances):  # they change at a takeover
        return
    for version, key in {6 if key.is_ipv6 else 4: key for key in reversed(keys)}.items():
        is_routed = find_route(REMOTE_CLIENTS[version]) is not None
        obstacle = "" if is_routed else f"this node has no default route for IPv{version}"
        yield CheckedPort(f"{key} for other networks", key.endpoint.address, is_routed, obstacle)


def _wildcards(key: ServiceKey) -> tuple[str, ...]:
    return ("::",) if key.is_ipv6 else ("::", "0.0.0.0")  # noqa: S104 - nothing is bound
