"""Sends ICMP port unreachable for a datagram that a socket has already received; needs CAP_NET_RAW."""

from __future__ import annotations

import socket

from relevo.model import Endpoint
from relevo.wire.icmp_unreachable import port_unreachable


def send_port_unreachable(client: Endpoint, local: Endpoint) -> None:
    """Send port unreachable for ``local``, which must be an address of this node, to ``client``. ``OSError`` on failure."""
    family, protocol = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if ":" in local.address else (socket.AF_INET, socket.IPPROTO_ICMP)
    source, destination = (socket.inet_pton(family, end.address) for end in (client, local))
    with socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol) as sock:
        sock.bind((local.address, 0))
        sock.sendto(port_unreachable(source, client.port, destination, local.port), (client.address, 0))
