"""Derives the lab's hosts from configuration files. ``plan_topology`` is the entry point; this module creates and starts nothing.

All hosts are on one IPv4 LAN:

    director-1, director-2     one per file, each with an inbox; a director may also be a real server
    web-4, mail-6, sorry-2     named after their role and the last octet of their address
    client                     has a whole subnet of addresses
    router                     between the client and the directors, if they announce their VIPs with BGP
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network, collapse_addresses, ip_address
from typing import Final

import msgspec

from relevo.errors import LabError
from relevo.model import Configuration, Forwarding, Protocol, VirtualServer
from relevo.model.bgp import BgpRoute

SMTP_PORTS: Final = (25, 465, 587)
INBOX_PORTS: Final = range(2525, 2535)
"""Alternative inbox ports for a director that is also a real server on the port of ``smtp_server``."""
PORT_SHIFT: Final = 8000
"""Added to ports below 1024 if the lab is not allowed to bind them."""
MIN_LAN_PREFIX_LENGTH: Final = 16
"""Shortest prefix length of the lab's LAN. Addresses that are further apart are unlikely to be on one segment."""
CLIENTS: Final = IPv4Network("10.77.0.0/16")
"""The client's addresses. Persistence tests need many different ones."""


class Service(msgspec.Struct, frozen=True):
    """A service on a port of a host: ``smtp``, ``udp`` (echo), ``http``, or the ``inbox`` of a director."""

    kind: str
    port: int


class Host(msgspec.Struct):
    """A lab host and its services. Only directors have ``file``, ``config_id`` and ``configuration``."""

    name: str
    address: str
    interface: str = "eth0"
    services: list[Service] = []
    file: str = ""
    config_id: str | None = None
    configuration: Configuration | None = None
    text: str = ""
    """The sanitised configuration that a director runs instead of its file, if set."""
    return_gateway: str = ""
    """For a NAT server: the VIP that is its gateway to the clients."""
    vips: list[str] = []
    """For a DR server: the VIPs that it must have locally, because packets reach it unchanged."""

    @property
    def model(self) -> Configuration:
        assert self.configuration is not None
        return self.configuration

    @property
    def inbox(self) -> Service | None:
        """The service that receives a director's emails."""
        return next((service for service in self.services if service.kind == "inbox"), None)


class Topology(msgspec.Struct):
    """All lab hosts, on one LAN. If the directors announce their VIPs with BGP, the client is behind a ``router``."""

    lan: IPv4Network
    directors: list[Host]
    servers: list[Host]
    client: Host
    router: Host | None = None

    @property
    def model(self) -> Configuration:
        """The configuration of the first director. All directors have the same services."""
        return self.directors[0].model

    def hosts(self) -> list[Host]:
        return [*self.directors, *self.servers, self.client, *([self.router] if self.router is not None else [])]

    def announced(self) -> list[str]:
        return [route.prefix for route in _announced(self.model)]

    def server_at(self, address: str) -> Host:
        """Return the host of a real server, which may be a director."""
        return next(host for host in (*self.servers, *self.directors) if host.address == address)


def plan_topology(files: list[tuple[str, Configuration]]) -> Topology:
    """Return the topology for ``files`` (name and model of each director). Raise ``LabError`` unless it fits one IPv4 LAN."""
    if not files:
        raise LabError("the lab needs at least one configuration file")
    models = [model for _, model in files]
    servers = _servers(models)
    used = _addresses_on_lan(models) | set(servers)
    lan = _lan(used)
    used.update(address for model in models for address in model.directors.addresses)
    candidates = list(lan.hosts())[:-3]
    # For hosts without a configured address.
    spare = (str(address) for address in reversed(candidates) if str(address) not in used)
    directors = [_director(number, file, model, lan, spare) for number, (file, model) in enumerate(files, 1)]
    client = Host("client", next(spare))
    for director in directors:
        if director.address in servers:  # it is a real server too
            director.services += servers.pop(director.address).services
        _add_inbox(director)
    router = Host("router", next(spare)) if any(_announced(model) for model in models) else None
    return Topology(lan, directors, list(servers.values()), client, router)


def _servers(models: list[Configuration]) -> dict[str, Host]:
    """Return the hosts of real and sorry servers, by address."""
    lab_services: dict[str, list[Service]] = {}
    sorry_addresses: set[str] = set()
    for service in (service for model in models for service in model.virtual_servers):
        endpoints = [server.endpoint for server in service.real_servers]
        if service.sorry_server:
            endpoints.append(service.sorry_server)
            sorry_addresses.add(service.sorry_server.address)
        for endpoint in endpoints:
            running = lab_services.setdefault(endpoint.address, [])
            lab_service = Service(service_kind(endpoint.port, service.protocol), endpoint.port)
            if endpoint.port and lab_service not in running:  # several virtual servers may share a real server
                running.append(lab_service)
    hosts: dict[str, Host] = {}
    for address, running in lab_services.items():
        role = "sorry" if address in sorry_addresses else _role(running)
        octets = address.split(".")
        name = f"{role}-{octets[-1]}"
        if any(host.name == name for host in hosts.values()):
            name = f"{role}-{'.'.join(octets[-2:])}"  # unique within ``MIN_LAN_PREFIX_LENGTH``
        hosts[address] = Host(name, address, services=running)
    return hosts


def _role(lab_services: list[Service]) -> str:
    return {"http": "web", "smtp": "mail", "udp": "udp"}[lab_services[0].kind] if lab_services else "server"


def _addresses_on_lan(models: list[Configuration]) -> set[str]:
    """Return the directors' addresses and the VIPs, except VIPs announced with BGP, which are behind the router."""
    routes = [route for model in models for route in _announced(model)]
    addresses: set[str] = set()
    for model in models:
        addresses |= model.virtual_addresses()
        addresses.update(instance.source_address for instance in model.vrrp_instances)
        if model.bgp is not None:
            addresses.update(model.bgp.directors)
        served = (service.endpoint.address for service in model.virtual_servers if not is_fwmark_service(service))
        addresses.update(address for address in served if not any(route.covers(address) for route in routes))
    return addresses - {""}  # the source address of an instance is optional


def _lan(addresses: Iterable[str]) -> IPv4Network:
    """Return the smallest network, /24 or larger, that contains all these addresses."""
    parsed = [ip_address(address) for address in addresses]
    if not parsed or any(address.version != 4 for address in parsed):
        raise LabError("the lab supports only IPv4 clusters, but this configuration has IPv6 addresses or no addresses")
    for length in range(24, MIN_LAN_PREFIX_LENGTH - 1, -1):
        network = IPv4Network((parsed[0], length), strict=False)
        if all(address in network for address in parsed):
            return network
    networks = collapse_addresses(IPv4Network((address, 24), strict=False) for address in parsed)
    raise LabError(f"the lab supports only one LAN, but the addresses are in {', '.join(map(str, networks))}")


def _director(number: int, file: str, model: Configuration, lan: IPv4Network, spare: Iterator[str]) -> Host:
    """Return the host for a file. It gets the configured address and interface, so the file runs on it unchanged."""
    instance = model.vrrp_instances[0] if model.vrrp_instances else None
    listed = [address for address in model.directors.addresses if ip_address(address) in lan]
    if instance and instance.source_address:
        address = instance.source_address
    elif number <= len(listed):  # every file lists all directors without identifying its own
        address = listed[number - 1]
    else:
        address = next(spare)
    interface = instance.interface if instance and instance.interface else "eth0"
    return Host(f"director-{number}", address, interface=interface, file=file, configuration=model)


def _add_inbox(director: Host) -> None:
    """Give a director that sends emails its own inbox, regardless of its ``smtp_server``.

    The configured server may be a host name, a remote host, or a real server that the drill stops just when emails are due.
    """
    mail = director.model.global_defs.mail.server
    if mail is None:
        return
    taken = {service.port for service in director.services}
    director.services.append(Service("inbox", next(port for port in (mail.port, *INBOX_PORTS) if port not in taken)))


def _announced(model: Configuration) -> list[BgpRoute]:
    return [announcement.route for announcement in model.bgp.announcements] if model.bgp is not None else []


def prepare_packet_forwarding(topology: Topology) -> None:
    """Record the setup that each server needs behind a packet-forwarding data plane, which is any but the proxy."""
    for director in topology.directors:
        for service in director.model.virtual_servers:
            if not is_fwmark_service(service):
                _prepare_servers(topology, service)


def _prepare_servers(topology: Topology, service: VirtualServer) -> None:
    virtual = service.endpoint.address
    servers = [(server.endpoint, server.forwarding) for server in service.real_servers]
    if service.sorry_server:
        servers.append((service.sorry_server, service.sorry_forwarding or service.forwarding))
    for endpoint, forwarding in servers:
        host = topology.server_at(endpoint.address)
        is_director = host in topology.directors
        if forwarding is Forwarding.NAT and not is_director:
            # Replies must pass through the director. A server has one gateway, so active-active directors need FULLNAT.
            host.return_gateway = host.return_gateway or virtual
        # DR packets arrive unchanged. A director gets the VIP from VRRP, unless it announces the VIP to a router.
        elif forwarding is Forwarding.DR and (topology.router or not is_director) and virtual not in host.vips:
            host.vips.append(virtual)


def service_kind(port: int, protocol: Protocol) -> str:
    """Return the lab service for a configured port, with or without ``PORT_SHIFT``: ``udp``, ``smtp`` or ``http``."""
    if protocol is Protocol.UDP:
        return "udp"
    return "smtp" if port in SMTP_PORTS or port - PORT_SHIFT in SMTP_PORTS else "http"


def is_fwmark_service(service: VirtualServer) -> bool:
    """Whether a service, or the first member of its group, is defined by a firewall mark instead of an address."""
    return bool(service.keys[0].mark)
