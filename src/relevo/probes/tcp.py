"""TCP_CHECK: the server accepts a connection, and replies to any send and expect steps."""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from relevo.errors import HostError
from relevo.fsm.check import Result
from relevo.host import pcre
from relevo.model.checks import BANNING_PORTS, TcpCheck, TcpStep
from relevo.model.secret import Secret
from relevo.model.server_states import Failure
from relevo.non_utf8 import encode_lossless, escape_line
from relevo.probes.probe_protocol import Exchange, SendLast, SocketOptions, Step, exchange_for

MAX_REPLY: Final = 65_536
"""Maximum size in bytes of the reply that an expect step searches: four times HAProxy's buffer."""
_STATUS_COMMAND: Final = re.compile(rb"(?im)^(?:ping|quit|role|status|version|(?:info|stats)(?: [a-z]+)?)\r?$")
"""A sent line that has no credential. Its words are not masked, because they also occur in the reply."""


@exchange_for(TcpCheck)
def tcp_exchange(check: TcpCheck) -> Exchange[TcpCheck]:
    if check.steps or check.tls:
        return StepsExchange(check)
    if check.half_open:
        return HalfOpenExchange(replace(check, proxy_protocol=0))  # the header would complete the handshake
    return Exchange(check)


def exchange_without_ban(check: TcpCheck, *, trusts_port: bool) -> Exchange[TcpCheck]:
    """Return the exchange for a server that must not ban this node. With ``trusts_port``, a standard port identifies it."""
    if check.half_open is not None or check.steps or check.tls or check.proxy_protocol:
        return tcp_exchange(check)
    if trusts_port and check.connect.port in BANNING_PORTS:
        return HalfOpenExchange(check)
    # A socket that waits for a greeting would keep a fixed source port from the next probe.
    return Exchange(check) if check.bind and check.bind.port else UnidentifiedExchange(check)


class HalfOpenExchange(Exchange[TcpCheck]):
    """Passes when the server's kernel responds."""

    default_options = SocketOptions(half_open=True)


class UnidentifiedExchange(Exchange[TcpCheck]):
    """Passes when the connection is open. The engine runs a half-open probe instead for the servers in ``BanningServers``."""


class StepsExchange(Exchange[TcpCheck]):
    """Runs the steps in order. As in HAProxy, an expect step searches everything that has arrived since the last send step."""

    restarts_timeout = False

    def __init__(self, check: TcpCheck) -> None:
        super().__init__(check)
        self._done = 0
        self._reply = b""

    @property
    def socket_options(self) -> SocketOptions:
        return SocketOptions.of(self.check, server_first=True)

    def opened(self) -> Step:
        return self.received(b"")

    def received(self, data: bytes) -> Step:
        self._reply += data
        request = b""
        try:
            for step in self.check.steps[self._done :]:
                if step.send:
                    request, self._reply = request + self.reveal(step.send), b""
                elif not (self._reply and self._matches(step)):
                    return request if len(self._reply) <= MAX_REPLY else self._mismatch(Failure.TOO_LARGE)
                self._done += 1
        except HostError as error:
            return Result(Failure.REGEX, str(error))
        return SendLast(request, Result())

    def closed(self) -> Step:
        return self._mismatch() if self._reply else super().closed()

    def reset(self) -> Step:
        return self._mismatch() if self._reply else super().reset()

    def expired(self) -> Result:
        return self._mismatch() if self._reply else self.timeout()

    def confidential(self, secret: Secret) -> bytes:
        return self.reveal(secret) if secret.file else _STATUS_COMMAND.sub(b"", secret.secret)

    def public_text(self) -> str:
        return "\n".join(step.regex or step.expect for step in self.check.steps)

    def _matches(self, step: TcpStep) -> bool:
        if step.regex:
            pattern = pcre.pattern(step.regex, step.regex_options)
            forms = {self._reply, self._reply.replace(b"\r\n", b"\n")}  # for PCRE2, ``$`` does not match before CRLF
            return any(pattern.search(form) is not None for form in forms)
        return encode_lossless(step.expect) in self._reply

    def _mismatch(self, failure: Failure = Failure.WRONG_REPLY) -> Result:
        step = self.check.steps[self._done]
        expected = escape_line(step.regex or step.expect)
        return Result(failure, f"step {self._done + 1} expected '{expected}', received '{self.quote(self._reply)}'")
