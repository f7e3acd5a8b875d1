"""Aborts a TCP connection of another process on this host, as ``ss --kill`` does (sock_diag(7)). Needs CAP_NET_ADMIN."""

from __future__ import annotations

import socket
import struct
from ipaddress import ip_address
from typing import Final

from relevo.host.network.netlink import request_once
from relevo.model import Endpoint
from relevo.wire import netlink

_NETLINK_SOCK_DIAG: Final = 4
_GET, _DESTROY = 20, 21  # SOCK_DIAG_BY_FAMILY and SOCK_DESTROY
_ANY_COOKIE: Final = b"\xff" * 8
_LISTENING: Final = 10
_REQUEST: Final = struct.Struct("!BB6xHH16s16s4x8s")
"""``inet_diag_req_v2``: family, protocol, local and remote port, local and remote address, cookie."""
_REPLY: Final = struct.Struct("!xB42x8s")
"""``inet_diag_msg``: state and cookie."""


def abort_socket(local: Endpoint, remote: Endpoint) -> bool:
    """Abort a connection; return false if only its listening socket exists.

    Raise ``OSError`` on failure. ENOENT is one, because it means either that no socket exists or that the kernel lacks tcp_diag.
    """
    replies = request_once(_NETLINK_SOCK_DIAG, _request, _GET, local, remote, _ANY_COOKIE)
    state, cookie = _REPLY.unpack_from(replies[0].payload)
    # Without a connection, the kernel finds the listening socket. The cookie restricts the request to the socket just seen.
    if state != _LISTENING:
        request_once(_NETLINK_SOCK_DIAG, _request, _DESTROY, local, remote, cookie)
    return bool(state != _LISTENING)


def _request(sequence: int, command: int, local: Endpoint, remote: Endpoint, cookie: bytes) -> bytes:
    family = socket.AF_INET6 if ":" in local.address else socket.AF_INET
    addresses = ip_address(local.address).packed, ip_address(remote.address).packed
    body = _REQUEST.pack(family, socket.IPPROTO_TCP, local.port, remote.port, *addresses, cookie)
    return netlink.message(command, netlink.REQUEST | netlink.ACK, sequence, body)
