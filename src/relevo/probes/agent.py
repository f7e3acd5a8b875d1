"""AGENT_CHECK: an agent on the server reports its state and weight in one line (HAProxy's manual, "agent-check").

    up 75%                   three quarters of its weight
    drain                    no new connections
    down # disk is full      out of service; the text after ``#`` is the reason

Words are separated by spaces, tabs or commas. ``fail``, ``failed`` and ``stopped`` mean the same as ``down``. The administrative
states are ``ready``, ``drain`` and ``maint``.
"""

from __future__ import annotations

import re
from typing import Final

from relevo.fsm.check import Result, Weight
from relevo.model.checks import AgentCheck
from relevo.model.server_states import Failure
from relevo.probes.probe_protocol import Exchange, SocketOptions, Step, exchange_for

MAX_LINE: Final = 1024
"""Maximum line length in bytes. HAProxy's buffer holds 16 KiB, but only a few words are used."""
_DOWN: Final = frozenset(("down", "fail", "failed", "stopped", "maint"))
_IN_SERVICE: Final = frozenset(("up", "ready"))
_PERCENTAGE: Final = re.compile(r"[0-9]{1,3}%")


@exchange_for(AgentCheck)
class AgentExchange(Exchange[AgentCheck]):
    """Sends the configured string, if any, and reads one line."""

    default_options = SocketOptions(server_first=True)

    def __init__(self, check: AgentCheck) -> None:
        super().__init__(check)
        self._buffer = b""

    def opened(self) -> Step:
        return f"{self.check.send}\n".encode() if self.check.send else b""

    def received(self, data: bytes) -> Step:
        self._buffer += data
        # The first CR or LF ends the line, as for HAProxy.
        line, end, _ = self._buffer.replace(b"\r", b"\n").lstrip(b"\n").partition(b"\n")
        if end:
            return parse_reply(line.decode("ascii", "replace"))
        if len(self._buffer) > MAX_LINE:
            return Result(Failure.TOO_LARGE, f"more than {MAX_LINE} bytes")
        return b""

    def closed(self) -> Step:
        """Accept a line without a terminator."""
        return parse_reply(self._buffer.decode("ascii", "replace")) if self._buffer.strip() else super().closed()


def parse_reply(line: str) -> Result:
    """Parse an agent's reply. If words contradict each other, the most restrictive one wins."""
    state, _, reason = line.partition("#")
    words = state.lower().replace(",", " ").split()
    shown = "".join(c if c.isprintable() else "?" for c in line.strip())[:80]
    down = next((word for word in words if word in _DOWN), "")
    if down:
        return Result(Failure.AGENT_SAYS, shown if reason else down)
    percentages = [0 if word == "drain" else int(word[:-1]) for word in words if word == "drain" or _PERCENTAGE.fullmatch(word)]
    if percentages:
        return Result(detail=shown, weight=Weight(min(percentages), percent=True))
    if _IN_SERVICE.intersection(words):
        return Result(detail=shown)
    return Result(Failure.WRONG_REPLY, f"unrecognised agent reply {shown!r}")
