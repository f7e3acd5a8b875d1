"""Listening sockets of the web process. The supervisor opens them, because it can bind any port and write anywhere."""

from __future__ import annotations

import contextlib
import errno
import socket
from pathlib import Path
from typing import Final

from relevo.errors import HostError
from relevo.host.files.path_security import ForeignLink, remove_file
from relevo.host.sockets.unix_socket import private_listener
from relevo.model import Endpoint
from relevo.model.web import Web

IP_FREEBIND: Final = 15
"""Allows binding an address that this node does not currently have, such as a VIP (ip(7)). Also valid for IPv6 sockets."""
BACKLOG: Final = 128


class WebListeners:
    """The listeners of a ``web`` block. A reload keeps those that are still configured open, so no client is refused."""

    def __init__(self) -> None:
        self.listeners: dict[Endpoint | str, socket.socket] = {}  # by address and port, or by path

    def reconcile(self, web: Web | None) -> list[str]:
        """Open the missing listeners and close the obsolete ones. Return the errors; the next call retries."""
        problems = []
        declared: tuple[Endpoint | str, ...] = () if web is None else (*web.listen, *web.sockets)
        for location in [location for location in self.listeners if location not in declared]:
            self._close(location)
        for location in declared:
            if location not in self.listeners:
                try:
                    listener = private_listener(Path(location)) if isinstance(location, str) else _listen(location)
                    self.listeners[location] = listener
                except HostError as error:
                    problems.append(str(error))
        return problems

    def non_local_endpoints(self) -> list[Endpoint]:
        """Return the listeners whose address this host does not currently have; ``ip_nonlocal_bind`` hides them."""
        return [location for location in self.listeners if isinstance(location, Endpoint) and not _is_local(location.address)]

    def _close(self, location: Endpoint | str) -> None:
        self.listeners.pop(location).close()
        if isinstance(location, str):
            with contextlib.suppress(ForeignLink):  # the socket is no longer at this path
                remove_file(location)


def _is_local(address: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as sock:
            sock.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _listen(endpoint: Endpoint) -> socket.socket:
    family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
    # asyncio disables Nagle's algorithm only if the protocol is explicit; otherwise each response waits 40 ms for an ACK.
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        # A previous daemon's connections stay in TIME_WAIT for a minute.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # both 0.0.0.0 and [::] may be configured with one port
        sock.bind((endpoint.address, endpoint.port))
        sock.listen(BACKLOG)
    except OSError as error:
        sock.close()
        raise HostError(f"cannot listen on {endpoint}: {error.strerror}") from error
    return sock
