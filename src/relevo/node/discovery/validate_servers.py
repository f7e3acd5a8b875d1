"""Validates the servers that a source lists, and converts them to real servers using the ``real_server *`` template::

    10.0.0.1 port 8081  +  real_server * 80 { weight 7 … }  =  real_server 10.0.0.1 8081 { weight 7 … }

A source is another program, so nothing that it lists is trusted before ``normalise`` has accepted it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.model import Endpoint, Forwarding, RealServer, VirtualServer
from relevo.model.checks import Check, NetworkCheck
from relevo.model.discovery import ANY, FoundServer

MAX_DISCOVERED: Final = 16_384
"""Maximum number of servers that a source may list; the eBPF data plane has room for 4096 per service."""
MAX_PORT: Final = 65_535
MAX_WEIGHT: Final = 65_535
MAX_ADDRESS_LENGTH: Final = 45
"""Characters of the longest IPv6 address, which ends in IPv4 notation (``INET6_ADDRSTRLEN``)."""

Key = tuple[str, int]
"""The address and port of a server, as its source lists them."""
Servers = dict[Key, FoundServer]


def normalise(server: FoundServer) -> FoundServer | None:
    """Return the server with its address in canonical form; ``None`` if its address, port or weight is invalid."""
    port, weight = server.port, 0 if server.weight is None else server.weight
    # The values come from an untrusted JSON document and may have any type.
    if not (isinstance(server.address, str) and type(port) is int and type(weight) is int):
        return None
    address = _address(server.address) if len(server.address) <= MAX_ADDRESS_LENGTH else ""
    if not address or not (0 <= port <= MAX_PORT and 0 <= weight <= MAX_WEIGHT):
        return None
    return server if address == server.address else FoundServer(address, port, server.weight)


@lru_cache(MAX_DISCOVERED)  # a busy source lists the same addresses several times a second
def _address(text: str) -> str:
    """Return an IP address in canonical form; empty if it is invalid or has a zone."""
    try:
        address = str(ip_address(text))
    except ValueError:
        return ""
    return "" if "%" in address else address


def validated(listed: Iterable[FoundServer]) -> tuple[Servers, FoundServer | None]:
    """Return the valid servers, and the first invalid one."""
    servers: Servers = {}
    invalid: FoundServer | None = None
    for candidate in listed:
        server = normalise(candidate)
        if server is not None:
            servers[server.address, server.port] = server
        elif invalid is None:
            invalid = candidate
    return servers, invalid


def too_many_servers_error(count: int) -> str:
    return f"the source lists {count} servers, but the maximum is {MAX_DISCOVERED}"


def is_usable(service: VirtualServer, address: str) -> bool:
    """Whether a service can use a listed address: it has the IP version of the service, or a tunnel is used."""
    template = service.discovered
    same_version = (":" in address) == (":" in service.endpoint.address)
    return template is not None and (same_version or template.forwarding is Forwarding.TUN)


def count_usable(service: VirtualServer, servers: Iterable[Key]) -> int:
    return sum(is_usable(service, address) for address, _ in servers)


def real_server(service: VirtualServer, listed: FoundServer) -> RealServer | None:
    """Return the real server for a listed one; ``None`` if the service cannot use its address."""
    template = service.discovered
    if template is None or not is_usable(service, listed.address):
        return None
    service_port = 0 if service.group else service.endpoint.port  # each member of a group has its own port
    server_port = listed.port or template.endpoint.port or service_port
    # DR and TUN do not rewrite the destination port. The port that the source lists is then used only for the checks.
    keeps_port = template.forwarding in (Forwarding.DR, Forwarding.TUN)
    checked = Endpoint(listed.address, server_port or service.endpoint.port)
    return msgspec.structs.replace(
        template,
        endpoint=Endpoint(listed.address, service_port if keeps_port else server_port),
        weight=template.weight if listed.weight is None else listed.weight,
        checks=tuple(_check_of(checked, check) for check in template.checks),
    )


def _check_of(server: Endpoint, check: Check) -> Check:
    """Return a check of ``real_server *`` for one server."""
    if not isinstance(check, NetworkCheck) or check.connect.address != ANY.address:
        return check
    return msgspec.structs.replace(check, connect=Endpoint(server.address, check.connect.port or server.port))


def usable_endpoints(service: VirtualServer, servers: Iterable[FoundServer]) -> set[Endpoint]:
    """Return the servers that can receive connections."""
    real_servers = (real_server(service, listed) for listed in servers)
    return {server.endpoint for server in real_servers if server is not None and server.weight > 0}


def count_same(known: set[Endpoint], listed: set[Endpoint]) -> int:
    """Return how many of the ``known`` servers are still ``listed``.

    A server that has only changed its port is treated as the same server: it is a restarted container.
    """
    added = Counter(server.address for server in listed - known)
    removed = Counter(server.address for server in known - listed)
    return len(known & listed) + (added & removed).total()
