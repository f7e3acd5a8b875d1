"""Socket setup shared by VRRP, BFD, heartbeats and connection sync."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from typing import Final

from relevo.wire.vrrp import TOS

_FORCED: Final = {socket.SO_SNDBUF: 32, socket.SO_RCVBUF: 33}  # SO_SNDBUFFORCE, SO_RCVBUFFORCE


@contextlib.contextmanager
def opening_udp(address: str) -> Iterator[socket.socket]:
    """Yield a non-blocking UDP socket of the IP version of ``address``. It is closed only if the block raises."""
    sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        yield sock
    except BaseException:
        sock.close()
        raise


def mark_as_network_control(sock: socket.socket) -> None:
    """Give the packets of a socket the precedence of routing protocols."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, TOS)
    else:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, TOS)


def enlarge_buffer(sock: socket.socket, option: int, size: int) -> None:
    """Set ``SO_SNDBUF`` or ``SO_RCVBUF``. Only with CAP_NET_ADMIN can the size exceed the system's limit."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, _FORCED[option], size)
    except OSError:
        sock.setsockopt(socket.SOL_SOCKET, option, size)
