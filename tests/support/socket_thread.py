"""Runs a thread that blocks on a socket, and ends that thread before the socket is closed.

Closing a socket does not wake a thread that is blocked on it. After the next signal, that thread would repeat its system call
with the same file descriptor, which by then belongs to another test.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Final

JOIN_LIMIT_S: Final = 10.0


@contextlib.contextmanager
def socket_thread(sock: socket.socket, serve: Callable[..., None], *arguments: object) -> Iterator[None]:
    """Run ``serve(sock, *arguments)`` during the block. It must return when its socket is shut down."""
    sock.settimeout(None)
    thread = threading.Thread(target=serve, args=(sock, *arguments), daemon=True)
    thread.start()
    try:
        yield
    finally:
        with contextlib.suppress(OSError):  # an unconnected socket reports ENOTCONN, but still wakes its reader
            sock.shutdown(socket.SHUT_RDWR)
        thread.join(JOIN_LIMIT_S)
        assert not thread.is_alive(), f"{thread.name} still uses its socket"
        sock.close()


def datagrams(sock: socket.socket) -> Iterator[tuple[bytes, tuple[str, int]]]:
    """Yield each datagram and its sender, until the socket is shut down."""
    while True:
        data, sender = sock.recvfrom(1 << 16)
        if sender is None:
            return
        yield data, sender
