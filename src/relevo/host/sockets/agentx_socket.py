"""Connects to an AgentX master agent, at an address in the notation of snmpd(8), "LISTENING ADDRESSES"."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import socket
from typing import Any, Final, NamedTuple

from relevo.errors import HostError

TIMEOUT_S: Final = 5.0
"""Limit for resolving the host name and connecting."""
DEFAULT_PORT: Final = 705
_TRANSPORTS: Final = {
    "tcp": (socket.AF_INET, socket.SOCK_STREAM),
    "udp": (socket.AF_INET, socket.SOCK_DGRAM),
    **dict.fromkeys(("tcp6", "tcpv6", "tcpipv6"), (socket.AF_INET6, socket.SOCK_STREAM)),
    **dict.fromkeys(("udp6", "udpv6", "udpipv6"), (socket.AF_INET6, socket.SOCK_DGRAM)),
}
_HOST_AND_PORT: Final = re.compile(r"(?P<only_port>\d{1,5})|(?:\[(?P<ipv6>[^\]]+)\]|(?P<host>[\w.-]+))(?::(?P<port>\d{1,5}))?")
_HINTS: Final = {
    errno.ENOENT: "start snmpd with 'master agentx' in snmpd.conf",
    errno.ECONNREFUSED: "start snmpd with 'master agentx' in snmpd.conf",
    errno.EACCES: "give the daemon's user access with agentXPerms in snmpd.conf",
}


class AgentxAddress(NamedTuple):
    """``host`` is the path for ``AF_UNIX``."""

    family: socket.AddressFamily
    kind: socket.SocketKind
    host: str
    port: int = 0


def parse_address(text: str) -> AgentxAddress:
    """Parse ``[unix:]PATH`` or ``[tcp:|udp:|tcp6:|udp6:]HOST[:PORT]``; a port alone means this host. Raises ``HostError``."""
    prefix, _, rest = text.partition(":")
    if text.startswith("/") or (prefix.lower() == "unix" and rest):
        return AgentxAddress(socket.AF_UNIX, socket.SOCK_STREAM, text if text.startswith("/") else rest)
    family, kind = _TRANSPORTS.get(prefix.lower(), _TRANSPORTS["tcp"])
    found = _HOST_AND_PORT.fullmatch(rest if prefix.lower() in _TRANSPORTS else text)
    port = int(found["only_port"] or found["port"] or DEFAULT_PORT) if found else 0
    if found is None or not 0 < port < 65_536:
        raise HostError(f"invalid snmp_socket '{text}': write unix:PATH, tcp:HOST:PORT or udp:HOST:PORT")
    return AgentxAddress(socket.AF_INET6 if found["ipv6"] else family, kind, found["ipv6"] or found["host"] or "localhost", port)


async def connect(text: str) -> socket.socket:
    """Return a connected, non-blocking socket, or raise ``HostError``."""
    address = parse_address(text)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await _connect(address)
    except TimeoutError:
        cause = f"timed out after {TIMEOUT_S:g} s"
    except socket.gaierror as error:
        cause = str(error.strerror)
    except OSError as error:  # asyncio replaces ``strerror`` with its own text
        cause = os.strerror(error.errno) if error.errno else str(error)
        cause += f" ({_HINTS[error.errno]})" if error.errno in _HINTS else ""
    except ValueError as error:  # the host name or the path cannot be encoded
        cause = str(error)
    raise HostError(f"cannot connect to snmpd at {text}: {cause}")


async def _connect(address: AgentxAddress) -> socket.socket:
    loop, (family, kind, host, port) = asyncio.get_running_loop(), address
    destination: Any = host
    if family != socket.AF_UNIX:
        destination = (await loop.getaddrinfo(host, port, family=family, type=kind))[0][4]
    sock = socket.socket(family, kind)
    try:
        sock.setblocking(False)
        if family == socket.AF_UNIX:
            sock.connect(destination)  # this never waits: a full backlog gives EAGAIN (unix(7))
        else:
            await loop.sock_connect(sock, destination)
            if kind == socket.SOCK_STREAM:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except BaseException:
        sock.close()
        raise
    return sock
