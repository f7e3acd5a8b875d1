"""The UDP sockets for the hellos, cluster commands and heartbeats between nodes."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterable, Sequence
from typing import ClassVar, Final

from relevo.errors import HostError
from relevo.host.sockets.socket_filter import limit_senders
from relevo.host.sockets.socket_setup import mark_as_network_control, opening_udp
from relevo.node.cluster import cluster_command
from relevo.node.cluster.cluster_command import Command, CommandResponse, Rejection, is_command_message
from relevo.node.cluster.hello import MAX_HELLO, PORT, Hello
from relevo.node.cluster.hello_datagram import decode, encode
from relevo.node.vrrp.inputs import HelloReceived
from relevo.wire import heartbeat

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


class PeerSocket:
    """Receives the datagrams that ``peers`` send to the address ``own``. Raises ``HostError`` if binding fails."""

    MESSAGES: ClassVar[str]
    PORT: ClassVar[int]
    MAX_SIZE: ClassVar[int]
    MAX_BATCH: ClassVar[int]
    """Maximum number of datagrams read before timers are serviced again."""

    def __init__(self, own: str, peers: Sequence[str], keeper: PortKeeper | None = None) -> None:
        self._own, self._peers = own, peers
        self._connected: dict[tuple[str, int], socket.socket] = {}  # by destination
        try:
            with opening_udp(own) as self._socket:
                limit_senders(self._socket, peers, _NO_SAMPLE)  # a flood from other hosts stays in the kernel
                if keeper is not None:
                    keeper.release()
                self._socket.bind((own, self.PORT))
                if keeper is not None:
                    keeper.keep(self._socket)
        except OSError as error:
            raise HostError(f"cannot listen for {self.MESSAGES} on {own}:{self.PORT}: {error.strerror}") from error

    def set_peers(self, peers: Sequence[str]) -> None:
        """Replace the peers without closing the port, which the remaining ones would take for a dead daemon."""
        limit_senders(self._socket, peers, _NO_SAMPLE)
        self._peers = peers
        for destination in [(address, port) for address, port in self._connected if address not in peers]:
            self._connected.pop(destination).close()

    def fileno(self) -> int:
        return self._socket.fileno()

    def receive(self) -> list[tuple[str, bytes]]:
        """Return the source address and the payload of each waiting datagram."""
        datagrams = []
        with contextlib.suppress(OSError):
            for _ in range(self.MAX_BATCH):
                payload, (source, *_) = self._socket.recvfrom(self.MAX_SIZE)
                datagrams.append((source, payload))
                if (source, PORT) in self._connected:  # the probe's socket may still hold a refusal, which is out of date
                    self._connected.pop((source, PORT)).close()
        return datagrams

    def close(self) -> None:
        for sock in (self._socket, *self._connected.values()):
            sock.close()


class HelloSocket(PeerSocket):
    MESSAGES, PORT, MAX_BATCH = "hello messages from peers", PORT, 64
    MAX_SIZE = MAX_HELLO + 1  # one extra byte detects oversized messages

    def send(self, hello: Hello, key: bytes) -> None:
        for address in self._peers:
            with contextlib.suppress(OSError):  # a peer that misses the hellos reports that itself
                self._socket.sendto(encode(hello, key, self._own, address), (address, PORT))

    def probe_peers(self) -> None:
        for address in self._peers:
            with contextlib.suppress(OSError):  # the missing hellos are reported
                self._socket.sendto(b"", (address, PORT))

    def decode(self, datagrams: Iterable[tuple[str, bytes]], key: bytes, secondary_key: bytes = b"") -> list[HelloReceived]:
        """Return the hellos of peers, or the reasons for rejecting them. An empty datagram is a port probe."""
        of_peers = ((source, data) for source, data in datagrams if data and source in self._peers)
        hellos = ((source, data) for source, data in of_peers if not is_command_message(data))
        return [HelloReceived(source, decode(data, key, source, self._own, secondary_key)) for source, data in hellos]

    def send_command(self, address: str, message: Command | CommandResponse, key: bytes) -> None:
        with contextlib.suppress(OSError):  # the sender of the command retransmits it, and finally reports the failure
            self._socket.sendto(cluster_command.encode(message, key, self._own, address), (address, PORT))

    def decode_commands(
        self, datagrams: Iterable[tuple[str, bytes]], key: bytes, secondary_key: bytes
    ) -> list[tuple[str, Command | CommandResponse | Rejection]]:
        """Return the source of each cluster command or response, with the message or the reason for rejecting it."""
        commands = ((source, data) for source, data in datagrams if is_command_message(data) and source in self._peers)
        return [(source, cluster_command.decode(data, key, source, self._own, secondary_key)) for source, data in commands]


class HeartbeatSocket(PeerSocket):
    """Each destination has its own sending socket. It is connected, so ICMP reports when the port is closed (udp(7)). Also,
    packets queued for a dead peer then fill only that socket's buffer.
    """

    MESSAGES, PORT, MAX_SIZE, MAX_BATCH = "heartbeats", heartbeat.PORT, heartbeat.MAX_SIZE, 16

    def send(self, address: str, payload: bytes, port: int = heartbeat.PORT) -> bool:
        """Send a datagram; return True if an earlier one was refused (ICMP). Other errors are treated as packet loss."""
        try:
            if (address, port) not in self._connected:  # connecting needs a route, which may be missing at the start
                with opening_udp(self._own) as sock:
                    mark_as_network_control(sock)
                    sock.bind((self._own, 0))
                    sock.connect((address, port))
                self._connected[address, port] = sock
            self._connected[address, port].send(payload)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        return False

    def send_or_probe(self, address: str, payload: bytes) -> bool:
        """Send a heartbeat or, after a refusal, probe the hello port instead. Return True if that port is closed too.

        An open hello port means that the peer is restarting its VRRP process, or that its supervisor has not exited yet. More
        refused heartbeats would exhaust the peer's ICMP rate limit (icmp(7)), so they resume only when the peer sends one.
        """
        is_refused = (address, PORT) in self._connected or self.send(address, payload)
        return is_refused and self.send(address, b"", PORT)
