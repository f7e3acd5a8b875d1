"""Names of hosts and ports, from the system's resolver: on the command line, and in a listing without ``-n``."""

from __future__ import annotations

import socket
from functools import cache


def find_host(name: str) -> str | None:
    """Return the IPv4 address of a host name, or of an address in any form that ``inet_aton`` takes."""
    try:
        return socket.inet_ntoa(socket.inet_aton(name)) if " " not in name else None
    except OSError:
        pass
    try:
        return socket.gethostbyname(name)
    except (OSError, UnicodeError):
        return None


def find_port(name: str, protocol: str) -> int | None:
    """Return the port of a named service; ``None`` when there is none."""
    try:
        return socket.getservbyname(name, protocol)
    except OSError:
        return None


@cache
def host_name(address: str) -> str:
    """Return the name of a host, or its address if it has no name."""
    try:
        return socket.gethostbyaddr(address)[0]
    except (OSError, UnicodeError):
        return address


@cache
def port_name(port: int, protocol: str) -> str:
    """Return the name of a port, or its number if it has no name."""
    try:
        return socket.getservbyport(port, protocol)
    except OSError:
        return str(port)
