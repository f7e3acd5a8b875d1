"""The UDP socket for hello messages, with which active-active nodes compare their virtual servers."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence
from typing import Final

from relevo.errors import HostError
from relevo.host.files.key_files import get_key
from relevo.wire.hello import MAX_HELLO, PORT, Hello
from relevo.wire.signed_hello import decode, encode

MAX_BATCH: Final = 64
"""Maximum messages per read; each peer sends one per second."""


class HelloSocket:
    """Bound to this node's address among ``directors`` (else ``HostError``). Signs messages if ``key_file`` is set."""

    def __init__(self, directors: Sequence[str], key_file: str) -> None:
        self._key = get_key(key_file) if key_file else b""
        self._address, self.peers = local_address_and_peers(directors)
        self._socket = socket.socket(_family(self._address), socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
        try:
            self._socket.bind((self._address, PORT))
        except OSError as error:
            self._socket.close()
            raise HostError(f"cannot listen for hello messages from peers on {self._address}:{PORT}: {error.strerror}") from error
        self._socket.setblocking(False)

    def fileno(self) -> int:
        return self._socket.fileno()

    def send(self, hello: Hello) -> None:
        """Send a message to every peer, ignoring send errors."""
        for address in self.peers:
            with contextlib.suppress(OSError):  # a peer that misses our messages reports that itself
                self._socket.sendto(encode(hello, self._key, self._address, address), (address, PORT))

    def receive(self) -> list[tuple[str, Hello | str]]:
        """Return the source address and the message, or the reason for rejecting it. Unknown senders are ignored."""
        messages: list[tuple[str, Hello | str]] = []
        for _ in range(MAX_BATCH):
            try:
                data, (source, *_) = self._socket.recvfrom(MAX_HELLO + 1)  # one extra byte detects oversized messages
            except OSError:
                break
            if data and source in self.peers:  # an empty datagram is a port probe (``heartbeat_socket``)
                messages.append((source, decode(data, self._key, source, self._address)))
        return messages

    def close(self) -> None:
        self._socket.close()


def local_address_and_peers(directors: Sequence[str]) -> tuple[str, list[str]]:
    """Return this node's address among ``directors``, and the peers of the same IP version; ``HostError`` if none is local."""
    own = next(filter(_is_local, directors), None)
    if own is None:
        raise HostError(
            "none of the addresses in `directors` belongs to this node",
            hint="list the addresses of all nodes, including this one",
        )
    return own, [other for other in directors if other != own and _family(other) == _family(own)]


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
