"""The sockets at which the web worker listens: opened by the supervisor, who may use any port and write into any folder."""

from __future__ import annotations

import errno
import socket
from pathlib import Path
from typing import Final

from relevo.errors import HostError
from relevo.host.sockets.unix_socket import private_listener
from relevo.model import Endpoint
from relevo.model.web import Web

IP_FREEBIND: Final = 15
"""ip(7): the address may be one that this node does not have now, such as a virtual one. IPv6 sockets know it too."""
QUEUE: Final = 128


class WebSockets:
    """What a ``web`` block asks for. A reload leaves the sockets open that it still wants, so that nobody is turned away."""

    def __init__(self) -> None:
        self.present: dict[Endpoint | str, socket.socket] = {}  # by address and port, or by path

    def match(self, web: Web | None) -> list[str]:
        """Open what is wanted and not open, and close the rest. Return why some cannot be opened: the next call tries again."""
        problems = []
        declared: tuple[Endpoint | str, ...] = () if web is None else (*web.listen, *web.sockets)
        for place in [place for place in self.present if place not in declared]:
            self._close(place)
        for place in declared:
            if place not in self.present:
                try:
                    self.present[place] = private_listener(Path(place)) if isinstance(place, str) else _listen(place)
                except HostError as error:
                    problems.append(str(error))
        return problems

    def elsewhere(self) -> list[Endpoint]:
        """Return the places whose address this host does not have now, as far as it says (``ip_nonlocal_bind``)."""
        return [place for place in self.present if isinstance(place, Endpoint) and not _is_here(place.address)]

    def _close(self, place: Endpoint | str) -> None:
        self.present.pop(place).close()
        if isinstance(place, str):
            Path(place).unlink(missing_ok=True)


def _is_here(address: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as sock:
            sock.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _listen(endpoint: Endpoint) -> socket.socket:
    family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
    # asyncio switches Nagle's algorithm off only where the protocol is named; with it, each answer waits 40 ms for an ACK.
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # connections of a former daemon are in TIME_WAIT for a minute
        sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # a file may name 0.0.0.0 and [::] with the same port
        sock.bind((endpoint.address, endpoint.port))
        sock.listen(QUEUE)
    except OSError as error:
        sock.close()
        raise HostError(f"cannot listen at {endpoint}: {error.strerror}") from error
    return sock
