"""UDP_CHECK: the server does not reject a datagram, or replies with the expected bytes."""

from __future__ import annotations

from relevo.fsm.check import Result
from relevo.model.checks import UdpCheck
from relevo.model.server_states import Failure
from relevo.probes.probe_protocol import Exchange, SocketOptions, Step, Transport, exchange_for

MAX_QUOTED = 32
"""Number of bytes of an unexpected reply that are quoted in the reason."""


@exchange_for(UdpCheck)
class UdpExchange(Exchange[UdpCheck]):
    """Passes if no ICMP error arrives before the timeout, unless a reply is required."""

    default_options = SocketOptions(Transport.UDP, all_icmp_errors=True)

    def opened(self) -> Step:
        return self.check.payload

    def received(self, data: bytes) -> Step:
        """Compare a reply with the configured one, up to the length of the shorter, as keepalived does."""
        check = self.check
        if not check.require_reply or not check.reply:
            return Result()
        if not check.min_reply_length <= len(data) <= check.max_reply_length:
            return Result(
                Failure.WRONG_REPLY, f"{len(data)} bytes, expected {check.min_reply_length} to {check.max_reply_length}"
            )
        ignored = check.ignored or bytes(len(check.reply))
        if any((byte ^ declared) & ~mask for byte, declared, mask in zip(data, check.reply, ignored, strict=False)):
            return Result(Failure.WRONG_REPLY, f"the reply begins with {data[:MAX_QUOTED].hex()}")
        return Result()

    def expired(self) -> Result:
        return self.timeout() if self.check.require_reply else Result(detail="not refused")
