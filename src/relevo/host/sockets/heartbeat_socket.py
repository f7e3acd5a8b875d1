"""UDP sockets for the heartbeats between nodes (``wire.heartbeat``).

One socket receives from all peers, and each peer has its own sending socket. That socket is connected, so ICMP reports when the
peer's port is closed (udp(7)). Also, packets queued for a dead peer then fill only that socket's buffer.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence
from typing import Final

from relevo.errors import HostError
from relevo.host.sockets.socket_setup import mark_as_network_control, opening_udp
from relevo.wire import hello
from relevo.wire.heartbeat import MAX_SIZE, PORT

MAX_BATCH: Final = 16
"""Maximum number of datagrams read before timers are serviced again."""


class HeartbeatSocket:
    """Exchanges heartbeats between the address ``own`` and the peers ``peers``. Raises ``HostError`` if binding fails."""

    def __init__(self, own: str, peers: Sequence[str]) -> None:
        try:
            with contextlib.ExitStack() as opened:
                self._receiver = opened.enter_context(_bound(own, PORT))
                self._senders = {peer: opened.enter_context(_bound(own, 0)) for peer in peers}
                self._opened = opened.pop_all()
        except OSError as error:
            raise HostError(f"cannot listen for heartbeats on {own}:{PORT}: {error.strerror}") from error
        self._own = own
        self._connected: set[str] = set()  # the peers whose sending socket is connected
        # By peer, from the first ``probe_hello_port`` until its next heartbeat.
        self._probe_sockets: dict[str, socket.socket] = {}

    def fileno(self) -> int:
        return self._receiver.fileno()

    def send(self, address: str, payload: bytes) -> bool:
        """Send a heartbeat; return True if an earlier one was refused (ICMP). Other errors are treated as packet loss."""
        sender = self._senders[address]
        try:
            if address not in self._connected:  # connecting needs a route, which may be missing at the start
                sender.connect((address, PORT))
                self._connected.add(address)
            sender.send(payload)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        return False

    def probe_hello_port(self, address: str) -> bool:
        """Send an empty datagram to a peer's hello port; return True if an earlier one was refused.

        If the heartbeat port is closed but the hello port is open, the peer is alive and only restarting its VRRP process.
        """
        try:
            if address not in self._probe_sockets:
                self._probe_sockets[address] = _bound(self._own, 0)
                self._probe_sockets[address].connect((address, hello.PORT))
            self._probe_sockets[address].send(b"")
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        return False

    def receive(self) -> list[tuple[str, bytes]]:
        """Return the source address and the payload of each waiting datagram."""
        datagrams = []
        for _ in range(MAX_BATCH):
            try:
                payload, (source, *_) = self._receiver.recvfrom(MAX_SIZE)
            except OSError:
                break
            datagrams.append((source, payload))
            if source in self._probe_sockets:  # the socket may still hold a refusal, which is out of date
                self._probe_sockets.pop(source).close()
        return datagrams

    def close(self) -> None:
        self._opened.close()
        for probe in self._probe_sockets.values():
            probe.close()


def _bound(address: str, port: int) -> socket.socket:
    with opening_udp(address) as sock:
        mark_as_network_control(sock)
        sock.bind((address, port))
    return sock
