"""Selects the connections that ``reset_connections`` ends when a VIP moves."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from relevo.model.configuration import Configuration
from relevo.model.endpoint import Endpoint, Protocol
from relevo.model.plane_name import PlaneName
from relevo.model.services import Forwarding, VirtualServer
from relevo.model.vrrp import VrrpInstance

_ALL_PORTS = range(1 << 16)


class LocalConnection(NamedTuple):
    """A TCP connection of a program on the master, or of its data plane. ``local`` has the VIP."""

    local: Endpoint
    remote: Endpoint


class ClientsConnected(NamedTuple):
    """The event after a change of the instances on whose VIPs a client has connected since the takeover."""

    instances: frozenset[str] = frozenset()


class ResetScope:
    """``instances`` has the instance of each VIP whose sockets are reset, and ``forwarded_ports`` the ports of the virtual
    servers whose connections are. ``shared`` has the instance of each VIP that is in either.

    Invariant: ``covers`` is false for every port of a kernel data plane. The new master can forward such a connection to the
    same socket.
    """

    def __init__(self, configuration: Configuration) -> None:
        self.instances: dict[str, VrrpInstance] = {}
        for instance in configuration.vrrp_instances:
            if instance.reset_connections:
                self.instances |= {vip.address: instance for vip in instance.all_addresses}
        self._served_ports = {address: _served_ports(configuration, address) for address in self.instances}
        self.forwarded_ports = _forwarded_ports(configuration)
        self.shared = dict(self.instances)
        for instance in configuration.vrrp_instances:
            self.shared |= {vip.address: instance for vip in instance.all_addresses if vip.address in self.forwarded_ports}

    def covers_forwarded(self, virtual: Endpoint) -> bool:
        return any(virtual.port in ports for ports in self.forwarded_ports.get(virtual.address, ()))

    def covers(self, local: Endpoint) -> bool:
        served_ports = self._served_ports.get(local.address)
        if served_ports is None:
            return False
        return not any(local.port in ports for ports in served_ports)

    def client_interface(self, address: str) -> str:
        """Return the interface that needs a carrier to reach the clients of a VIP. A virtual link is down on a backup."""
        instance = self.shared[address]
        device = next(vip.device for vip in instance.all_addresses if vip.address == address) or instance.interface
        return next((link.base for link in instance.virtual_links if link.name == device), device)

    def is_served_entirely(self, address: str) -> bool:
        return _ALL_PORTS in self._served_ports[address]


def services_with_resets(configuration: Configuration) -> Iterator[tuple[VirtualServer, str, range]]:
    """Yield each address and its TCP ports of the virtual servers with the line ``reset_connections``. A mark has neither."""
    for service in configuration.virtual_servers:
        for key in service.keys if service.reset_connections else ():
            if not key.mark and key.protocol is Protocol.TCP:
                yield service, key.endpoint.address, key.ports if key.endpoint.port else _ALL_PORTS


def _forwarded_ports(configuration: Configuration) -> dict[str, list[range]]:
    """Return the ports, by VIP, whose connections a new master may lack."""
    by_vip: dict[str, list[range]] = {}
    vips = configuration.virtual_addresses()
    for service, address, ports in services_with_resets(configuration):
        if address in vips and not _is_synced(service, configuration):
            by_vip.setdefault(address, []).append(ports)
    return by_vip


def _is_synced(service: VirtualServer, configuration: Configuration) -> bool:
    """Whether sync transfers all connections of a service.

    Without a key, a node that has restarted lacks the idle ones. FULLNAT needs a VIP as the source, and a server on another host.
    """
    settings = configuration.global_defs
    if settings.lvs_sync_daemon is None or not settings.lvs_sync_daemon.key_file or settings.plane == PlaneName.PROXY:
        return False
    return not service.uses(Forwarding.FULLNAT)


def _served_ports(configuration: Configuration, address: str) -> list[range]:
    """Return the TCP ports of a VIP whose connections may continue through the next master."""
    settings = configuration.global_defs
    if settings.plane == PlaneName.PROXY:
        return []
    ports = []
    for key in (key for service in configuration.virtual_servers for key in service.keys):
        if key.mark:
            if settings.lvs_sync_daemon is not None:  # only the firewall knows which ports have the mark
                ports.append(_ALL_PORTS)
        elif key.protocol is Protocol.TCP and key.endpoint.address == address:
            ports.append(key.ports if key.endpoint.port else _ALL_PORTS)
    return ports
