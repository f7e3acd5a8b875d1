"""The UDP socket for the hellos between nodes."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterable, Sequence
from typing import Final

from relevo.errors import HostError
from relevo.host.sockets.socket_filter import limit_senders
from relevo.host.sockets.socket_setup import opening_udp
from relevo.node.vrrp.inputs import HelloReceived
from relevo.wire.hello import MAX_HELLO, PORT, Hello
from relevo.wire.signed_hello import decode, encode

MAX_BATCH: Final = 64
"""Maximum messages per read; each peer sends one per second."""
_NO_SAMPLE: Final = 1 << 32


class PortKeeper:
    """Keeps the hello port open while the VRRP process restarts, because peers take a closed port for a dead daemon.

    The supervisor creates this socket pair and never reads it. A socket that is queued in it (SCM_RIGHTS, unix(7)) stays open
    until it is released, or until both the supervisor and the VRRP process have exited.
    """

    def __init__(self) -> None:
        self.pair = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def keep(self, sock: socket.socket) -> None:
        self.pair[0].sendmsg([b"\0"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", sock.fileno()))])

    def release(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self.pair[1].recv(1)  # without a buffer for the descriptor, the kernel closes it

    def close(self) -> None:
        for sock in self.pair:
            sock.close()


class HelloSocket:
    """Exchanges hellos between the address ``own`` and ``peers``, signed with ``key``. Raises ``HostError`` if binding fails."""

    def __init__(self, own: str, peers: Sequence[str], key: bytes, keeper: PortKeeper) -> None:
        self._own, self._peers, self._key = own, peers, key
        try:
            with opening_udp(own) as self._socket:
                limit_senders(self._socket, peers, _NO_SAMPLE)  # a flood from other hosts stays in the kernel
                keeper.release()
                self._socket.bind((own, PORT))
                keeper.keep(self._socket)
        except OSError as error:
            raise HostError(f"cannot listen for hello messages from peers on {own}:{PORT}: {error.strerror}") from error

    def fileno(self) -> int:
        return self._socket.fileno()

    def send(self, hello: Hello) -> None:
        for address in self._peers:
            with contextlib.suppress(OSError):  # a peer that misses the hellos reports that itself
                self._socket.sendto(encode(hello, self._key, self._own, address), (address, PORT))

    def receive(self) -> list[tuple[str, bytes]]:
        """Return the source address and the payload of each waiting datagram."""
        datagrams = []
        with contextlib.suppress(OSError):
            for _ in range(MAX_BATCH):
                data, (source, *_) = self._socket.recvfrom(MAX_HELLO + 1)  # one extra byte detects oversized messages
                datagrams.append((source, data))
        return datagrams

    def decode(self, datagrams: Iterable[tuple[str, bytes]]) -> list[HelloReceived]:
        """Return the hellos of peers, or the reasons for rejecting them. An empty datagram is a port probe."""
        of_peers = ((source, data) for source, data in datagrams if data and source in self._peers)
        return [HelloReceived(source, decode(data, self._key, source, self._own)) for source, data in of_peers]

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
