"""Tell this node's address in ``directors`` from those of its peers."""

from __future__ import annotations

import socket
from collections.abc import Sequence

from relevo.errors import HostError
from relevo.node.cluster.hello import PORT


def local_address_and_peers(directors: Sequence[str]) -> tuple[str, list[str]]:
    """Return this node's address among ``directors``, and the peers of the same IP version; ``HostError`` if none is local."""
    own = next(filter(_is_local, directors), None)
    if own is None:
        raise HostError(
            "none of the addresses in `directors` belongs to this node",
            hint="list the addresses of all nodes, including this one",
        )
    return own, peers_of(own, directors)


def peers_of(own: str, directors: Sequence[str]) -> list[str]:
    return [other for other in directors if other != own and _family(other) == _family(own)]


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _is_local(address: str) -> bool:
    """Whether an address is local, based on its route. A bind is not a valid test: ``ip_nonlocal_bind`` allows any."""
    try:
        with socket.socket(_family(address), socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as probe:
            if ":" not in address and not address.startswith("127."):
                # Unbound, a secondary address would get the primary one as its source. Bound to a foreign one, connect fails.
                probe.bind((address, 0))
            probe.connect((address, PORT))  # sends nothing: the kernel looks for a route, and takes its source address (udp(7))
            return bool(probe.getsockname()[0] == address)
    except OSError:
        return False
