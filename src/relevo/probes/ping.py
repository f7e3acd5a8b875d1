"""PING_CHECK: the server answers an ICMP echo request (RFC 792, RFC 4443)."""

from __future__ import annotations

import secrets
import struct
from typing import Final

from relevo.fsm.check import Result
from relevo.model.checks import PingCheck
from relevo.probes.probe_protocol import Exchange, Opening, Step, Transport, exchange_for

_HEADER: Final = struct.Struct("!BBHHH")
"""Type, code, checksum and identifier, which the kernel sets, and sequence number."""
_REQUEST: Final = {4: 8, 6: 128}
_REPLY: Final = {4: 0, 6: 129}
"""Types of ICMP and ICMPv6."""
PAYLOAD: Final = 24
"""Random bytes in a request. An answer has the same ones, so that no answer to an earlier request passes for it."""


@exchange_for(PingCheck)
class PingExchange(Exchange[PingCheck]):
    """Passes with the answer to its request. The kernel delivers no others but those with its identifier."""

    plain = Opening(Transport.ECHO)

    def __init__(self, check: PingCheck) -> None:
        super().__init__(check)
        self._version = 6 if ":" in check.connect.address else 4
        self._payload = secrets.token_bytes(PAYLOAD)

    def opened(self) -> Step:
        """Ask."""
        return _HEADER.pack(_REQUEST[self._version], 0, 0, 0, 1) + self._payload

    def received(self, data: bytes) -> Step:
        """Take a message."""
        if len(data) >= _HEADER.size and data[0] == _REPLY[self._version] and data[_HEADER.size :] == self._payload:
            return Result()
        return b""
