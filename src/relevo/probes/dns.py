"""DNS_CHECK: a name server answers a query without an error."""

from __future__ import annotations

import secrets

from relevo.fsm.check import Result
from relevo.model.checks import DnsCheck
from relevo.model.server_states import Failure
from relevo.probes.probe_protocol import Exchange, SocketOptions, Step, Transport, exchange_for
from relevo.wire import dns


@exchange_for(DnsCheck)
class DnsExchange(Exchange[DnsCheck]):
    """Passes on a response with RCODE 0. Datagrams that do not match the query are ignored."""

    default_options = SocketOptions(Transport.UDP)

    def __init__(self, check: DnsCheck) -> None:
        super().__init__(check)
        self._identifier = secrets.randbelow(1 << 16)  # unpredictable, to prevent spoofed responses (RFC 5452 §4.3)

    def opened(self) -> Step:
        return dns.query(self._identifier, self.check.domain, self.check.record_type)

    def received(self, data: bytes) -> Step:
        code = dns.response_code(data, self._identifier)
        if code is None:
            return b""
        if code:
            return Result(Failure.STATUS, f"{dns.RESPONSE_CODES.get(code, code)} for {self.check.domain}")
        return Result()
