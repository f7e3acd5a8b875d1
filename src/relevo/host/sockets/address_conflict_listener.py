"""Detects other hosts that claim a virtual address, on every interface: by ARP, neighbour advertisements or adverts."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Collection, Iterator
from typing import Final

from relevo.errors import HostError
from relevo.host.sockets.socket_filter import Instruction, accept_advertisements, accept_claims, accept_owners, attach_filter
from relevo.host.sockets.vrrp_socket import Arrived
from relevo.wire import arp, ndp
from relevo.wire.ip import decode_ipv4
from relevo.wire.vrrp import PROTOCOL, Envelope

MAX_CLAIMS: Final = 16
"""Messages read at once. More of them say nothing new, and anybody on the LAN can send them by the thousand."""
PAUSE_S: Final = 0.1
"""Seconds between two readings; meanwhile the kernel keeps what comes, or drops it."""
_ROOM: Final = 2048
"""Bytes read of a message: more than an advert with 255 addresses."""
_EVERY_TYPE: Final = 3
"""ETH_P_ALL. A socket for IPv4 or IPv6 alone would cost real servers on this node their clients (``PacketRules.cloned_at``).
A raw socket would be behind the firewall, and firewalld drops IPv6 packets from an address that the host has itself."""
_SOL_PACKET, _IGNORE_OUTGOING = 263, 23
_PROTOCOL_AT: Final = 9
"""The byte of an IPv4 header that names its protocol."""


class _Listener:
    """A packet socket for one type of frames; needs CAP_NET_RAW."""

    def __init__(self, ethertype: int) -> None:
        try:
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ethertype))
        except OSError as error:
            raise HostError(f"cannot hear who else has the virtual addresses: {error.strerror}") from error
        self._socket.setblocking(False)
        with contextlib.suppress(OSError):  # before Linux 4.20 the kernel clones all that the host sends, for the filter to drop
            self._socket.setsockopt(_SOL_PACKET, _IGNORE_OUTGOING, 1)

    def fileno(self) -> int:
        """Return the descriptor, which is readable when there is something to read."""
        return self._socket.fileno()

    def _filter(self, program: list[Instruction]) -> None:
        try:
            attach_filter(self._socket, program)
        except OSError as error:
            raise HostError(f"cannot hear who else has the virtual addresses: {error.strerror}") from error

    def _messages(self) -> Iterator[tuple[str, bytes]]:
        """Yield what has come, each with the name of its interface, ``MAX_CLAIMS`` at most."""
        for _ in range(MAX_CLAIMS):
            try:
                message, (interface, *_) = self._socket.recvfrom(_ROOM)
            except OSError:  # nothing left, or an interface is down
                return
            yield interface, message

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


class ClaimListener(_Listener):
    """Receives what others say of some addresses of one IP version."""

    def __init__(self, *, ipv6: bool) -> None:
        super().__init__(_EVERY_TYPE if ipv6 else arp.ETHERTYPE)
        self._ipv6 = ipv6

    def listen_for(self, addresses: Collection[str]) -> None:
        """Receive what others say of these addresses from now on; ``HostError`` if the kernel refuses."""
        accept = accept_advertisements if self._ipv6 else accept_claims
        self._filter(accept(sorted(addresses)))

    def receive(self) -> list[tuple[str, arp.Claim]]:
        """Return the claims that have come, each with the name of its interface."""
        read_claim = ndp.read_claim if self._ipv6 else arp.read_claim
        return [(interface, claim) for interface, message in self._messages() if (claim := read_claim(message)) is not None]


class OwnerListener(_Listener):
    """Receives the adverts of routers whose own IPv4 address is a virtual address here.

    While this host has that address, its kernel drops them as martians before any raw socket (``__fib_validate_source`` in
    net/ipv4/fib_frontend.c). ``accept_local`` would let them in, and every other packet with a forged local source too.
    """

    def __init__(self) -> None:
        super().__init__(_EVERY_TYPE)

    def listen_for(self, addresses: Collection[str]) -> None:
        """Receive the adverts from these addresses from now on; ``HostError`` if the kernel refuses."""
        self._filter(accept_owners(sorted(addresses)))

    def receive(self) -> list[tuple[str, Arrived]]:
        """Return the adverts that have come, each behind the name of its interface."""
        adverts = []
        for interface, message in self._messages():
            packet = decode_ipv4(message)
            if packet is not None and message[_PROTOCOL_AT] == PROTOCOL:  # others came before the filter was attached
                adverts.append((interface, Arrived(packet.payload, Envelope(packet.source, packet.destination, packet.ttl))))
        return adverts
