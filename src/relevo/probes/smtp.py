"""SMTP_CHECK: a mail server sends its greeting, accepts HELO, and replies to QUIT (RFC 5321)."""

from __future__ import annotations

import re
from typing import Final

from relevo.fsm.check import Result
from relevo.model.checks import SmtpCheck
from relevo.model.server_states import Failure
from relevo.probes.probe_protocol import Exchange, SocketOptions, Step, exchange_for

MAX_REPLY: Final = 8192
"""Maximum reply size in bytes: sixteen lines of maximum length (RFC 5321 §4.5.3.1.5). Some servers send long greetings."""
_REPLY: Final = re.compile(rb"\A(?:(\d{3})-[^\n]*\n)*(\d{3})(?:[ \r][^\n]*)?\n")
"""The lines of one reply: all but the last have a hyphen after the code."""


@exchange_for(SmtpCheck)
class SmtpExchange(Exchange[SmtpCheck]):
    """Passes on any reply to QUIT: a server that accepts HELO accepts mail."""

    default_options = SocketOptions(server_first=True)

    def __init__(self, check: SmtpCheck) -> None:
        super().__init__(check)
        self._buffer = b""
        # Each step has a name for error messages, the expected reply code, and the command to send next.
        self._steps = [("the greeting", b"220", f"HELO {check.helo_name}\r\n"), ("HELO", b"250", "QUIT\r\n"), ("QUIT", b"", "")]

    def opened(self) -> Step:
        return b""

    def received(self, data: bytes) -> Step:
        self._buffer += data
        reply = _REPLY.match(self._buffer)
        if reply is None:
            if len(self._buffer) > MAX_REPLY:
                return Result(Failure.TOO_LARGE, f"more than {MAX_REPLY} bytes after {self._steps[0][0]}")
            if b"\n" in self._buffer and not self._buffer[:3].isdigit():
                return Result(Failure.WRONG_REPLY, f"the reply begins with {self._buffer[:40].decode('ascii', 'replace')!r}")
            return b""
        step_name, code, command = self._steps.pop(0)
        if code and reply[2] != code:
            return Result(Failure.STATUS, f"{reply[2].decode()} after {step_name}, expected {code.decode()}")
        self._buffer = self._buffer[reply.end() :]
        if not self._steps:
            return Result(detail="mail server")
        return command.encode("ascii", "replace")

    def closed(self) -> Step:
        """Pass if the server closes the connection instead of replying to QUIT."""
        if len(self._steps) == 1:
            return Result(detail="mail server")
        if self._buffer:
            return Result(Failure.CONNECTION_RESET, f"the server closed the connection after {self._steps[0][0]}")
        return super().closed()
