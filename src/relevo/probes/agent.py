"""AGENT_CHECK: an agent on the server says in a line how much the server takes (HAProxy's configuration manual, "agent-check").

    up 75%                   three quarters of its weight
    drain                    no new connections
    down # disk is full      out of service; what follows ``#`` is the reason

Words are separated by blanks, tabs or commas. ``fail``, ``failed`` and ``stopped`` mean the same as ``down``; an administrator
says ``ready``, ``drain`` or ``maint``.
"""

from __future__ import annotations

import re
from typing import Final

from relevo.fsm.check import Failure, Result, Weight
from relevo.model.checks import AgentCheck
from relevo.probes.probe_protocol import Exchange, Opening, Step, exchange_for

MAX_LINE: Final = 1024
"""Longest line in bytes. HAProxy's buffer takes 16 KiB, of which it uses a few words."""
_DOWN: Final = frozenset(("down", "fail", "failed", "stopped", "maint"))
_IN_SERVICE: Final = frozenset(("up", "ready"))
_PERCENTAGE: Final = re.compile(r"[0-9]{1,3}%")


@exchange_for(AgentCheck)
class AgentExchange(Exchange[AgentCheck]):
    """Sends what the agent wants to be sent, and reads one line."""

    plain = Opening(server_first=True)

    def __init__(self, check: AgentCheck) -> None:
        super().__init__(check)
        self._seen = b""

    def opened(self) -> Step:
        """Say what the file says."""
        return f"{self.check.send}\n".encode() if self.check.send else b""

    def received(self, data: bytes) -> Step:
        """Take a part of the line."""
        self._seen += data
        # The first CR or LF ends the line, as for HAProxy.
        line, end, _ = self._seen.replace(b"\r", b"\n").lstrip(b"\n").partition(b"\n")
        if end:
            return read_line(line.decode("ascii", "replace"))
        if len(self._seen) > MAX_LINE:
            return Result(Failure.TOO_LARGE, f"more than {MAX_LINE} bytes")
        return b""

    def closed(self) -> Step:
        """Take a line without an end."""
        return read_line(self._seen.decode("ascii", "replace")) if self._seen.strip() else super().closed()


def read_line(line: str) -> Result:
    """Return what a line means for the server. Of words that contradict each other the one that takes more away counts."""
    state, _, reason = line.partition("#")
    words = state.lower().replace(",", " ").split()
    shown = "".join(c if c.isprintable() else "?" for c in line.strip())[:80]
    down = next((word for word in words if word in _DOWN), "")
    if down:
        return Result(Failure.AGENT, shown if reason else down)
    percentages = [0 if word == "drain" else int(word[:-1]) for word in words if word == "drain" or _PERCENTAGE.fullmatch(word)]
    if percentages:
        return Result(detail=shown, weight=Weight(min(percentages), percent=True))
    if _IN_SERVICE.intersection(words):
        return Result(detail=shown)
    return Result(Failure.REPLY, f"the agent says {shown!r}")
