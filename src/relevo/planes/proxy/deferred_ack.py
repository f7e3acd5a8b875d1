"""Sends the last ACK of the handshake with a server together with the client's first data.

That saves one of the sixteen packets of a short connection, and a wake-up on the server. Without data, the kernel sends the ACK
after 200 ms (``tcp_rcv_synsent_state_process()``). The ACK is therefore deferred only while a server is known not to wait for it.
"""

from __future__ import annotations

import socket
import struct
from typing import Final

from relevo.planes.user_space_server import Server

LATE_S: Final = 0.1
"""A first response after this time may have waited for the ACK."""
_WINDOW_LIMITED_US: Final = struct.Struct("=176xQ")  # tcpi_rwnd_limited of struct tcp_info


def defer_if_possible(sock: socket.SocketType, server: Server) -> bool:
    """Call this before ``connect``. Return whether the ACK is deferred."""
    if not server.bytes_out or server.needs_ack:
        return False
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    return True


def end(sock: socket.SocketType, server: Server, waited_s: float, *, has_ended: bool) -> None:
    """Call this at the first response on a connection with a deferred ACK, ``waited_s`` after its start."""
    if waited_s > LATE_S and _had_no_window(sock):
        server.needs_ack = True
    if not has_ended:  # with Nagle's algorithm, the rest of the response may wait for an ACK
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)


def _had_no_window(sock: socket.SocketType) -> bool:
    """Whether the server kept its window closed, as a SYN proxy does until it receives the ACK."""
    state = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _WINDOW_LIMITED_US.size)
    (limited_us,) = _WINDOW_LIMITED_US.unpack(state.ljust(_WINDOW_LIMITED_US.size, b"\0"))  # a sandboxed kernel may return less
    return bool(limited_us > LATE_S * 1e6)
