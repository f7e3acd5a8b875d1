"""The PROXY protocol header, which passes the client's address to a server (HAProxy's proxy-protocol.txt, versions 1 and 2).

Version 1 is a line of text, and version 2 binary:

    PROXY TCP4 198.51.100.7 192.0.2.10 51234 80

    | signature 12 | 0x21 1 | family and transport 1 | length 2 | client and virtual address | their ports |
"""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final

from relevo.model import Endpoint

SIGNATURE: Final = b"\r\n\r\n\0\r\nQUIT\n"
_COMMAND_PROXY: Final = 0x21
"""Version 2, and the command PROXY: the addresses are those of a client."""
_INET, _INET6 = 0x10, 0x20
_STREAM: Final = 0x1
_DATAGRAM: Final = 0x2


def header(version: int, client: Endpoint, virtual: Endpoint, *, stream: bool = True) -> bytes:
    """Return the header that precedes the first byte; empty for version 0. Version 1 is for TCP (``stream``) only."""
    if version == 0 or (version == 1 and not stream):
        return b""
    # Both addresses have the same IP version, because a client can only reach a VIP of its own version.
    source, destination = ip_address(client.address), ip_address(virtual.address)
    if version == 1:
        family = "TCP4" if source.version == 4 else "TCP6"
        return f"PROXY {family} {source} {destination} {client.port} {virtual.port}\r\n".encode()
    transport = (_INET if source.version == 4 else _INET6) | (_STREAM if stream else _DATAGRAM)
    addresses = source.packed + destination.packed + struct.pack("!HH", client.port, virtual.port)
    return SIGNATURE + struct.pack("!BBH", _COMMAND_PROXY, transport, len(addresses)) + addresses
