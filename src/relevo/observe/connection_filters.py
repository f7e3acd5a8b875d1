"""Converts addresses, ports and names into filters of the connection table, for the commands and the dashboard."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from relevo.errors import UnknownName
from relevo.model import Protocol
from relevo.model.service_names import normalise, served_ports, server_and_service
from relevo.model.service_table import ConnectionFilter
from relevo.model.snapshot import ServiceSnapshot
from relevo.observe.resolve_names import ServerIndex, resolve_services


class EndpointArg(NamedTuple):
    """An address or network, and a port. An empty, 0 or ``None`` field matches anything."""

    address: str = ""
    port: int = 0
    protocol: Protocol | None = None
    last_port: int = 0
    """The last port of a range that starts at ``port``."""


def parse_endpoint(value: str, *, or_name: bool = False) -> EndpointArg | str:
    """Parse an endpoint in any notation that Relevo prints. With ``or_name``, return a name or a port range unchanged."""
    protocol, rest = normalise(server_and_service(value)[0])
    # A value with several colons and no brackets is an IPv6 address without a port.
    parts = re.fullmatch(r"\[([^\]]*)\](?::(\d{1,6}))?", rest) or re.fullmatch(r"([^:]*):(\d{1,6})", rest)
    address, port = (parts[1], int(parts[2] or 0)) if parts else (rest, 0)
    if port > 65_535:
        raise ValueError(f"port {port} is out of range (0 to 65535)")
    try:
        ConnectionFilter(client=address).predicate()
        return EndpointArg(address, port, Protocol(protocol.upper()) if protocol else None)
    except ValueError:
        if or_name and re.fullmatch(r"[^:]*[^\W\d_][^:]*|.+:\d+-\d+|\S+ \(.+\)", rest):
            return value
        raise ValueError(f"'{value}' is not ADDRESS, NETWORK/LENGTH, ADDRESS:PORT, [IPV6]:PORT or :PORT") from None


def endpoints_of_service(virtual: EndpointArg | str, services: Sequence[ServiceSnapshot]) -> list[EndpointArg]:
    """Return the endpoint itself, or the endpoints of the named group's members."""
    if isinstance(virtual, EndpointArg):
        return [virtual]
    members = resolve_services(services, virtual)
    if not members:
        raise UnknownName(f"'{virtual}' is neither ADDRESS:PORT nor the name of a virtual server")
    if any(member.mark for member in members):
        raise UnknownName(
            f"{virtual} uses a firewall mark, which connections do not record: give the ADDRESS:PORT that its clients connect to"
        )
    return [
        EndpointArg(member.address, port, Protocol(member.protocol), last_port)
        for member in members
        for port, last_port in served_ports(member, services)
    ]


def endpoints_of_server(server: EndpointArg | str, services: Sequence[ServiceSnapshot]) -> list[EndpointArg]:
    """Return the endpoint itself, or the endpoints of the real servers with this name. No two of them overlap."""
    if isinstance(server, EndpointArg):
        return [server]
    named = ServerIndex(services).resolve(server)
    if not named:
        raise UnknownName(f"'{server}' is neither ADDRESS:PORT nor the name of a real server")
    endpoints = dict.fromkeys(EndpointArg(real.address, real.port) for _, real in named)
    return [endpoint for endpoint in endpoints if not endpoint.port or EndpointArg(endpoint.address) not in endpoints]


def connection_filter(client: EndpointArg, virtual: EndpointArg, server: EndpointArg) -> ConnectionFilter:
    return ConnectionFilter(
        protocol=virtual.protocol or server.protocol or client.protocol,
        client=client.address,
        client_port=client.port,
        virtual=virtual.address,
        virtual_port=virtual.port,
        virtual_last_port=virtual.last_port,
        server=server.address,
        server_port=server.port,
    )
