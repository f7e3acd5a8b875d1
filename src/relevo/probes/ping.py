"""PING_CHECK: the server answers an ICMP echo request (RFC 792, RFC 4443)."""

from __future__ import annotations

import secrets
import struct
from typing import Final

from relevo.fsm.check import Result
from relevo.model.checks import PingCheck
from relevo.probes.probe_protocol import Exchange, SocketOptions, Step, Transport, exchange_for

_HEADER: Final = struct.Struct("!BBHHH")
"""Type, code, checksum, identifier and sequence number. The kernel sets the checksum and the identifier."""
_REQUEST: Final = {4: 8, 6: 128}
_REPLY: Final = {4: 0, 6: 129}
"""Message types of ICMP and ICMPv6, by IP version."""
PAYLOAD: Final = 24
"""Number of random bytes in a request. The reply must repeat them, so that a reply to an earlier request is not accepted."""


@exchange_for(PingCheck)
class PingExchange(Exchange[PingCheck]):
    """Passes on the reply to its request. The kernel delivers only replies with this socket's identifier."""

    default_options = SocketOptions(Transport.ICMP_ECHO)

    def __init__(self, check: PingCheck) -> None:
        super().__init__(check)
        self._version = 6 if ":" in check.connect.address else 4
        self._payload = secrets.token_bytes(PAYLOAD)

    def opened(self) -> Step:
        return _HEADER.pack(_REQUEST[self._version], 0, 0, 0, 1) + self._payload

    def received(self, data: bytes) -> Step:
        if len(data) >= _HEADER.size and data[0] == _REPLY[self._version] and data[_HEADER.size :] == self._payload:
            return Result()
        return b""
