"""Accepts the clients of a listener. ``socket.accept`` needs one more system call, and formats each address as text."""

from __future__ import annotations

import ctypes
import socket
import struct
from typing import Final

from relevo.host import libc
from relevo.planes.proxy.relay import Owner, Relay

_IPV4: Final = struct.Struct("!2xH4s")
_IPV6: Final = struct.Struct("!2xH4x16s")
"""The port and the address in ``sockaddr_in`` and ``sockaddr_in6``."""
_FLAGS: Final = int(socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
_NONBLOCKING_STREAM: Final = int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


class ClientQueue:
    """The accept queue of a listening socket."""

    def __init__(self, listener: socket.socket, owner: Owner) -> None:
        self._descriptor = listener.fileno()
        self._family = int(listener.family)
        self._layout = _IPV6 if listener.family is socket.AF_INET6 else _IPV4
        self._owner = owner
        self._address = ctypes.create_string_buffer(32)
        self._length = ctypes.pointer(ctypes.c_uint32(len(self._address)))  # every client's address has the same length

    def accept(self, limit: int) -> list[Relay]:
        """Accept up to ``limit`` clients. Raise ``OSError`` if there is none, or the first cannot be accepted."""
        accepted: list[Relay] = []
        while len(accepted) < limit:
            try:
                descriptor = libc.accept4(self._descriptor, self._address, self._length, _FLAGS)
            except OSError:
                if accepted:
                    break
                raise
            client = socket.SocketType(self._family, _NONBLOCKING_STREAM, 0, descriptor)
            port, address = self._layout.unpack_from(self._address)
            accepted.append(Relay(self._owner, client, int.from_bytes(address), port))
        return accepted
