"""Evaluates whether clients could reach the ports that a ``vrrp_script`` checks. No packet is sent.

A node's own checks pass its firewall, and a backup cannot run them at the VIP. The checked port may be closed on purpose, because
clients use another one, so a result matters only if it differs from a peer's or an earlier one
(``node.cluster.backup_readiness``).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from relevo.daemon.component import Component, Daemon
from relevo.errors import HostError
from relevo.firewall.service_connections import REMOTE_CLIENTS, ServiceConnections
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.listening_ports import listening_endpoints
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

    def start(self) -> None:
        self._opened.clear()  # a reload accepts a port that the operator has closed on every node
        if self._task is None:
            self._task = self.daemon.start_task(self._monitor(), "checked ports")

    async def shutdown(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def snapshot(self) -> Mapping[str, Any]:
        return {"checked_ports": self._ports}

    async def _monitor(self) -> None:
        """An obstacle counts from its second round, because firewalld and ufw drop all new connections while they reload."""
        previous: list[CheckedPort] = []
        while True:
            found, cpu_s = await in_daemon_thread(self._timed_evaluation)
            self._opened |= {port.name for port in found if port.is_open}
            found = [replace(port, was_open=port.name in self._opened) for port in found]
            obstructed = {port.name for port in previous if port.obstacle}
            ports = tuple(port if port.name in obstructed else replace(port, obstacle="") for port in found)
            if ports != self._ports:
                self._ports = ports
                self.daemon.broadcast(CheckedPortsChanged())
            previous = found
            await asyncio.sleep(min(max(INTERVAL_S, cpu_s / MAX_CPU_SHARE), MAX_INTERVAL_S))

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
    for key in list(configuration.checked_ports())[:MAX_CHECKED_PORTS]:
        vip = key.endpoint.address
        has_vip = vip in host.local_addresses
        answer = host.answer_at_vip(key, Endpoint(REMOTE_CLIENTS[6 if key.is_ipv6 else 4]))
        listening = {own.address for own in listening_endpoints(key.protocol) if own.port == key.endpoint.port}
        listens_everywhere = not listening.isdisjoint(_wildcards(key))
        if not has_vip and configuration.notifies_takeovers():  # a script may open the port, or restart the service
            obstacle = ""
        elif answer.outcome is Outcome.DROPPED:
            obstacle = f"{answer.rule} drops its clients"
        elif listening and not (has_vip or listens_everywhere or vip in listening):  # a master runs the check at the VIP
            obstacle = f"the service listens only on {', '.join(sorted(listening))}"
        else:
            obstacle = ""
        # A service that listens on single addresses may bind a VIP when it appears, so it proves nothing about a peer.
        is_open = listens_everywhere and answer.outcome is Outcome.PASSES
        yield CheckedPort(str(key), vip, is_open, obstacle)


def _wildcards(key: ServiceKey) -> tuple[str, ...]:
    return ("::",) if key.is_ipv6 else ("::", "0.0.0.0")  # noqa: S104 - nothing is bound
