"""Finds out which peers our adverts do not reach, and why, from the ICMP errors that come back (``IP_RECVERR``, ip(7))."""

from __future__ import annotations

import errno
import os
import socket
import struct
from typing import Final

from relevo.errors import HostError
from relevo.host.sockets.socket_filter import attach_filter, reject_all
from relevo.model.reason import Reason, Why, in_words
from relevo.wire import ah
from relevo.wire.vrrp import PROTOCOL

_IPV6_RECVERR: Final = 25
_IP_RECVERR: Final = 11
_EXTENDED_ERROR: Final = struct.Struct("=IBBB")
"""The beginning of ``struct sock_extended_err``: errno, origin, and the type and code of ICMP."""
_FROM_ICMP, _FROM_ICMPV6 = 2, 3  # SO_EE_ORIGIN_…
_PROHIBITED: Final = {
    (_FROM_ICMP, 3): (9, 10, 13),  # network, host or communication prohibited (RFC 1812 §5.2.7.1)
    (_FROM_ICMPV6, 1): (1, 5, 6),  # prohibited, source failed a policy, reject route (RFC 4443 §3.1)
}
"""The codes with which firewalls answer, by origin and type. The errno does not tell a firewall from a dead host."""
_ANCILLARY_SIZE: Final = 128
MAX_ERRORS: Final = 16
"""Errors read at once: more of them say nothing new."""
NO_PROGRAM: Final = (errno.ENOPROTOOPT, errno.EPROTO)
"""What a host without a socket for the protocol answers: protocol unreachable, or in IPv6 an unknown next header."""


class UndeliveredListener:
    """A raw socket that receives no packet, but the errors of those that this host sends; needs CAP_NET_RAW.

    The kernel tells an error to every raw socket of the protocol, not only to the one that sent (raw_icmp_error() in
    net/ipv4/raw.c). This socket is bound to no interface: it would miss the error that this host makes itself when nobody
    answers ARP.
    """

    def __init__(self, *, ipv6: bool, with_ah: bool) -> None:
        family, level, option = (
            (socket.AF_INET6, socket.IPPROTO_IPV6, _IPV6_RECVERR) if ipv6 else (socket.AF_INET, socket.IPPROTO_IP, _IP_RECVERR)
        )
        try:
            self._socket = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, ah.PROTOCOL if with_ah else PROTOCOL)
            attach_filter(self._socket, reject_all())
            self._socket.setsockopt(level, option, 1)
        except OSError as error:
            raise HostError(f"cannot hear which peers take no adverts: {error.strerror}") from error

    def fileno(self) -> int:
        """Return the descriptor, which has an error pending when there is something to read."""
        return self._socket.fileno()

    def receive(self) -> dict[str, Reason]:
        """Return the addresses that a packet did not reach, each with the reason."""
        reasons = {}
        for _ in range(MAX_ERRORS):
            try:
                _, ancillary, _, (destination, *_) = self._socket.recvmsg(0, _ANCILLARY_SIZE, socket.MSG_ERRQUEUE)
            except OSError:  # nothing left
                break
            for _level, _kind, error in ancillary:
                if len(error) >= _EXTENDED_ERROR.size:
                    reasons[destination] = _reason(error)
                    break
        # An error for which the kernel had no memory is in no queue, but wakes the reader until it is asked for here.
        self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        return reasons


def _reason(extended_error: bytes) -> Reason:
    number, origin, icmp_type, icmp_code = _EXTENDED_ERROR.unpack_from(extended_error)
    if icmp_code in _PROHIBITED.get((origin, icmp_type), ()):
        return Reason(Why.PROHIBITED)
    if number in NO_PROGRAM:
        return Reason(Why.NO_PROGRAM)
    return Reason(Why.HOST_SILENT) if number == errno.EHOSTUNREACH else in_words(os.strerror(number).lower())
