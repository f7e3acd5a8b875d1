"""Derives the lab's hosts from configuration files. ``plan_topology`` is the entry point; this module creates and starts nothing.

The hosts are on the networks that ``networks`` derives:

    director-1, director-2     one per file, on every network, each with an inbox; a node may also be a real server
    web-4, mail-6, sorry-2     named after their role and the last octet of their address
    client                     has a whole subnet of addresses; is on the networks of the services and of DR servers
    router                     between the client and the nodes, if they announce their VIPs with BGP
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from relevo.errors import LabError
from relevo.lab.networks import Networks, interface_names, is_ipv4, peer_addresses, plan_networks, remote_addresses
from relevo.model import Configuration, Forwarding, Protocol, RealServer, VirtualServer
from relevo.model.bgp import BgpRoute
from relevo.model.checks import HttpCheck, TcpCheck

SMTP_PORTS: Final = (25, 465, 587)
INBOX_PORTS: Final = range(2525, 2535)
"""Alternative inbox ports for a node that is also a real server on the port of ``smtp_server``."""
PORT_SHIFT: Final = 8000
"""Added to ports below 1024 if the lab is not allowed to bind them."""
CLIENTS: Final = IPv4Network("10.77.0.0/16")
"""The client's addresses. Persistence tests need many different ones."""


class Service(msgspec.Struct, frozen=True):
    """A service on a port of a host: ``smtp``, ``udp`` (echo), ``http``, or the ``inbox`` of a director."""

    kind: str
    port: int
    proxy_protocol: bool = False
    check_ports: tuple[int, ...] = ()
    """Further ports of a web server, for health checks with their own ``connect_port``."""


class Link(NamedTuple):
    """An address of a host, and its interface. The address determines the network."""

    interface: str
    address: str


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
    """The sanitised configuration that a node runs instead of its file, if set."""
    return_gateway: str = ""
    """The gateway of a NAT server to the clients, or of a FULLNAT server to a source address in another network."""
    vips: list[str] = []
    """For a DR server: the VIPs that it must have locally, because packets reach it unchanged."""
    other_links: list[Link] = []
    """The host's addresses other than ``address``, usually on further networks."""
    preset_addresses: list[str] = []
    """For a node: service and FULLNAT source addresses that the daemon does not add, but expects on the host."""
    missing_keys: frozenset[str] = frozenset()
    """For a node: the key files that cannot be read on this host, which a generated key replaces."""

    @property
    def links(self) -> list[Link]:
        return [Link(self.interface, self.address), *self.other_links]

    def link_to(self, network: IPv4Network) -> Link | None:
        return next((link for link in self.links if IPv4Address(link.address) in network), None)

    @property
    def model(self) -> Configuration:
        assert self.configuration is not None
        return self.configuration

    @property
    def inbox(self) -> Service | None:
        """The service that receives a director's emails."""
        return next((service for service in self.services if service.kind == "inbox"), None)


class Topology(msgspec.Struct):
    """All lab hosts. ``lan`` connects the client to the nodes, through a ``router`` if they announce VIPs with BGP."""

    lan: IPv4Network
    directors: list[Host]
    servers: list[Host]
    client: Host
    router: Host | None = None
    networks: Networks = {}
    """All networks, if there are others than ``lan``."""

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
        return next(host for host in (*self.servers, *self.directors) if any(link.address == address for link in host.links))

    def network_of(self, address: str) -> IPv4Network:
        return next((network for network in self.networks if IPv4Address(address) in network), self.lan)

    def networks_without_gateway(self) -> list[IPv4Network]:
        """Return the networks of NAT servers whose gateway is on another network, so that they miss its gratuitous ARP."""
        gateways = ((self.network_of(host.address), host.return_gateway) for host in self.servers if host.return_gateway)
        return sorted({network for network, gateway in gateways if IPv4Address(gateway) not in network})


class _AddressPool:
    """Allocates addresses to hosts that have no configured one, from the top of each network."""

    def __init__(self, used: Iterable[str]) -> None:
        self._used = set(used)

    def allocate(self, network: IPv4Network) -> str:
        last = network.num_addresses - 2
        # The three highest addresses come last, because routers often have them.
        for index in chain(range(last - 3, 0, -1), range(last, max(0, last - 3), -1)):
            if (address := str(network[index])) not in self._used:
                self._used.add(address)
                return address
        raise LabError(f"cannot plan the lab's networks: {network} has too few free addresses for the nodes and the client")


def plan_topology(files: list[tuple[str, Configuration]]) -> Topology:
    """Return the topology for ``files`` (name and model of each director). Raise ``LabError`` if the lab cannot build it."""
    if not files:
        raise LabError("the lab needs at least one configuration file")
    models = [model for _, model in files]
    servers = _servers(models)
    served = _service_addresses(models)
    others = [*served, *servers, *(address for model in models for address in _source_addresses(model))]
    networks = plan_networks(models, others)
    lan = next((network for address in served for network in networks if IPv4Address(address) in network), next(iter(networks)))
    own = _own_addresses(models)
    managed = {address for model in models for address in _managed_addresses(model)}
    pool = _AddressPool(chain(others, managed, *own, *map(peer_addresses, models)))

    directors: list[Host] = []
    for (file, model), addresses in zip(files, own, strict=True):
        names = interface_names(models[0], model)
        first, *rest = (
            Link(names.get(networks[network], networks[network]), address)
            for network in dict.fromkeys((lan, *networks))
            for address in [each for each in addresses if IPv4Address(each) in network] or [pool.allocate(network)]
        )
        director = Host(f"director-{len(directors) + 1}", first.address, first.interface, file=file, configuration=model)
        director.other_links = rest
        for link in director.links:
            if link.address in servers:  # it is a real server too
                director.services += servers.pop(link.address).services
        _add_inbox(director)
        expected = [*([] if model.vrrp_instances else served), *_source_addresses(model)]
        director.preset_addresses = [address for address in dict.fromkeys(expected) if address not in {*managed, *addresses}]
        managed.update(director.preset_addresses)  # two hosts cannot have the same address
        directors.append(director)

    client = Host("client", pool.allocate(lan))
    router = Host("router", pool.allocate(lan)) if any(_announced(model) for model in models) else None
    topology = Topology(lan, directors, list(servers.values()), client, router, networks if len(networks) > 1 else {})
    _connect_client(topology, [*served, *_direct_servers(models)], pool)
    return topology


def _connect_client(topology: Topology, addresses: list[str], pool: _AddressPool) -> None:
    """Connect the client to the networks of these addresses, with one interface for each segment."""
    segments = [topology.networks.get(topology.lan)]
    for network in dict.fromkeys(map(topology.network_of, addresses)):
        if network != topology.lan:
            if topology.networks[network] not in segments:
                segments.append(topology.networks[network])
            topology.client.other_links.append(Link(f"eth{segments.index(topology.networks[network])}", pool.allocate(network)))


def _own_addresses(models: list[Configuration]) -> list[list[str]]:
    """Return the addresses that each director must have, so that its file runs on it unchanged."""
    own = [[instance.source_address for instance in model.vrrp_instances if is_ipv4(instance.source_address)] for model in models]
    listed = dict.fromkeys(address for model in models for address in remote_addresses(model))
    for model, addresses in zip(models, own, strict=True):
        # A list of peers omits the director's own address, which the other files list.
        addresses.extend(address for address in listed if _is_omitted_only_by(model, models, address))
    for model, addresses in zip(models, own, strict=True):
        # Every file lists all ``directors`` without identifying its own entry.
        if not set(addresses).intersection(model.directors.addresses):
            taken = set(chain(*own))
            addresses.extend([address for address in model.directors.addresses if address not in taken][:1])
    return [list(dict.fromkeys(addresses)) for addresses in own]


def _is_omitted_only_by(model: Configuration, models: list[Configuration], address: str) -> bool:
    omitting = [other for other in models if address not in remote_addresses(other)]
    return len(models) > 1 and len(omitting) == 1 and omitting[0] is model


def _servers(models: list[Configuration]) -> dict[str, Host]:
    """Return the hosts of real and sorry servers, by address."""
    lab_services: dict[str, list[Service]] = {}
    sorry_addresses: set[str] = set()
    for service in _ipv4_services(models):
        proxied = {server.endpoint for server in service.real_servers if server.proxy_protocol}
        endpoints = [server.endpoint for server in service.real_servers]
        if service.sorry_server:
            endpoints.append(service.sorry_server)
            sorry_addresses.add(service.sorry_server.address)
        for endpoint in endpoints:
            running = lab_services.setdefault(endpoint.address, [])
            lab_service = Service(service_kind(endpoint.port, service.protocol), endpoint.port, endpoint in proxied)
            is_shared = any((other.kind, other.port) == (lab_service.kind, lab_service.port) for other in running)
            if endpoint.port and not is_shared:  # several virtual servers may share a real server
                running.append(lab_service)
    for service in _ipv4_services(models):
        for server in service.real_servers:
            _add_check_ports(server, lab_services[server.endpoint.address])
    hosts: dict[str, Host] = {}
    for address, running in lab_services.items():
        role = "sorry" if address in sorry_addresses else _role(running)
        octets = address.split(".")
        names = (f"{role}-{'.'.join(octets[-count:])}" for count in range(1, 5))
        name = next(name for name in names if all(host.name != name for host in hosts.values()))
        hosts[address] = Host(name, address, services=running)
    return hosts


def _add_check_ports(server: RealServer, running: list[Service]) -> None:
    """Let a web server also listen on the ports of its checks that no service of its host uses, so that all stop together."""
    ports = {check.connect.port for check in server.checks if isinstance(check, HttpCheck | TcpCheck)}
    ports -= {port for each in running if each.kind != "udp" for port in (each.port, *each.check_ports)}
    for index, each in enumerate(running):
        if (each.kind, each.port) == ("http", server.endpoint.port):
            running[index] = msgspec.structs.replace(each, check_ports=(*each.check_ports, *sorted(ports)))


def _role(lab_services: list[Service]) -> str:
    return {"http": "web", "smtp": "mail", "udp": "udp"}[lab_services[0].kind] if lab_services else "server"


def _ipv4_services(models: list[Configuration]) -> list[VirtualServer]:
    """Return the services that have IPv4 servers."""
    services = (service for model in models for service in model.virtual_servers)
    return [service for service in services if all(is_ipv4(address) for address in _server_addresses(service))]


def _server_addresses(service: VirtualServer) -> list[str]:
    return [address for address, _ in _forwarding_by_server(service)]


def _service_addresses(models: list[Configuration]) -> list[str]:
    """Return the IPv4 addresses of the services, except those announced with BGP, which are behind the router."""
    routes = [route for model in models for route in _announced(model)]
    services = (service for model in models for service in model.virtual_servers if not is_fwmark_service(service))
    addresses = dict.fromkeys(service.endpoint.address for service in services)
    return [address for address in addresses if is_ipv4(address) and not any(route.covers(address) for route in routes)]


def _source_addresses(model: Configuration) -> list[str]:
    """Return the IPv4 source addresses for FULLNAT."""
    return [address for service in model.virtual_servers for address in service.local_addresses if is_ipv4(address)]


def _managed_addresses(model: Configuration) -> set[str]:
    """Return the addresses that the daemon adds to its host."""
    return {*model.virtual_addresses(), *(static.address for static in model.static.addresses)}


def _direct_servers(models: list[Configuration]) -> list[str]:
    """Return the addresses of the servers that reply to the client directly."""
    servers = (server for service in _ipv4_services(models) for server in _forwarding_by_server(service))
    return [address for address, forwarding in servers if forwarding is Forwarding.DR]


def _forwarding_by_server(service: VirtualServer) -> list[tuple[str, Forwarding]]:
    servers = [(server.endpoint.address, server.forwarding) for server in service.real_servers]
    if service.sorry_server:
        servers.append((service.sorry_server.address, service.sorry_forwarding or service.forwarding))
    return servers


def _add_inbox(director: Host) -> None:
    """Give a node that sends emails its own inbox, regardless of its ``smtp_server``.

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
            if not is_fwmark_service(service) and not uses_ipv6(service):
                _prepare_servers(topology, service)


def _prepare_servers(topology: Topology, service: VirtualServer) -> None:
    virtual = service.endpoint.address
    for address, forwarding in _forwarding_by_server(service):
        host = topology.server_at(address)
        is_director = host in topology.directors
        if _needs_gateway(topology, service, address, forwarding) and not is_director:
            # Replies must pass through the director. A server has one gateway, so active-active directors need FULLNAT.
            host.return_gateway = host.return_gateway or _gateway(topology, host, virtual)
        # DR packets arrive unchanged. A director gets the VIP from VRRP, unless it announces the VIP to a router.
        elif forwarding is Forwarding.DR and (topology.router or not is_director) and virtual not in host.vips:
            host.vips.append(virtual)


def _needs_gateway(topology: Topology, service: VirtualServer, server: str, forwarding: Forwarding) -> bool:
    """Whether a server's replies reach the node only by a route: with NAT, or with a FULLNAT source in another network."""
    if forwarding is Forwarding.FULLNAT:
        sources = filter(is_ipv4, service.local_addresses)
        return any(IPv4Address(source) not in topology.network_of(server) for source in sources)
    return forwarding is Forwarding.NAT


def _gateway(topology: Topology, server: Host, virtual: str) -> str:
    """Return a NAT server's gateway: if possible, a VIP on its network that fails over together with the service's VIP."""
    network, model = topology.network_of(server.address), topology.model
    owners = (instance for instance in model.vrrp_instances if any(vip.address == virtual for vip in instance.all_addresses))
    together = {name for instance in owners for name in model.members_with(instance.name)}
    instances = sorted(model.vrrp_instances, key=lambda instance: instance.name not in together)
    candidates = [virtual, *(vip.address for instance in instances for vip in instance.all_addresses)]
    if len(topology.directors) == 1 or not instances:
        candidates += [link.address for link in topology.directors[0].links]
    # The service's VIP is the last resort: the master answers ARP requests for it on every interface.
    return next((address for address in candidates if is_ipv4(address) and IPv4Address(address) in network), virtual)


def service_kind(port: int, protocol: Protocol) -> str:
    """Return the lab service for a configured port, with or without ``PORT_SHIFT``: ``udp``, ``smtp`` or ``http``."""
    if protocol is Protocol.UDP:
        return "udp"
    return "smtp" if port in SMTP_PORTS or port - PORT_SHIFT in SMTP_PORTS else "http"


def uses_ipv6(service: VirtualServer) -> bool:
    return any(":" in address for address in (service.endpoint.address, *_server_addresses(service)))


def is_fwmark_service(service: VirtualServer) -> bool:
    """Whether a service, or the first member of its group, is defined by a firewall mark instead of an address."""
    return bool(service.keys[0].mark)
