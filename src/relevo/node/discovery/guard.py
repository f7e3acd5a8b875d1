"""Decides whether an answer of a discovery source would remove too many servers (``max_leaving``).

    the answer lists                              it is accepted
    too few of the servers in use                 after a reload; that of a registry also when it has stood for ``PEAK_S``
    too few of the servers of a recent peak       when the peak is ``PEAK_S`` old: a series of answers must not empty a pool
    enough servers, but mostly different ones     when it has stood for ``PEAK_S``

The guard errs on the side of keeping servers. Trusting a wrong answer takes a service down, while holding back a right answer
only keeps dead servers, which their health checks remove anyway.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

PEAK_S: Final = 300.0
"""The time window of the guard, in seconds."""


class Comparison(NamedTuple):
    """Numbers of servers: ``in_use`` before an answer, ``listed`` by the answer, and ``common`` to both."""

    in_use: int
    listed: int
    common: int


class Objection(NamedTuple):
    """Why an answer is held back, and when it may be accepted; ``None`` if only a reload can confirm it."""

    text: str
    accept_at: float | None


class _Size(NamedTuple):
    at: float
    servers: int


class Guard:
    """Judges the answers of one source for one virtual server, and remembers for how long it has objected."""

    def __init__(self) -> None:
        self._shrunk_at: float | None = None  # since when a registry lists too few servers
        self._replaced_at: float | None = None  # since when the source lists mostly different servers
        self._sizes: deque[_Size] = deque()  # a sliding maximum over ``PEAK_S``, the largest first

    def judge(self, servers: Comparison, max_leaving: float, now: float, *, vouched: bool) -> Objection | None:
        """Return the objection to an answer, if any. ``vouched``: a registry says that the answer is complete."""
        in_use, listed, common = servers
        must_stay = (100 - max_leaving) / 100
        peak = self._peak(in_use, now)
        text = f"it names {listed} servers instead of {peak.servers}"

        if listed < in_use * must_stay or (in_use and not listed):  # an empty answer is too short even with ``max_leaving 100``
            if not vouched:
                self.restart_waits()
                return Objection(text, accept_at=None)
            self._replaced_at = None
            if self._shrunk_at is None:
                self._shrunk_at = now
            return _object_until(self._shrunk_at + PEAK_S, f"{text}, which counts after {PEAK_S / 60:g} minutes", now)

        self._shrunk_at = None
        accept_at = peak.at + PEAK_S if in_use and listed < peak.servers * must_stay else now
        if common >= in_use * must_stay:
            self._replaced_at = None
            return _object_until(accept_at, text, now)

        if self._replaced_at is None:
            self._replaced_at = now
        text = f"it names others in place of {in_use - common} of {in_use} servers"
        return _object_until(max(accept_at, self._replaced_at + PEAK_S), text, now)

    def restart_waits(self) -> None:
        """Let the next doubtful answer wait for the full ``PEAK_S``."""
        self._shrunk_at = self._replaced_at = None

    def forget_peak(self) -> None:
        """Compare the next answer with the servers in use alone."""
        self._sizes.clear()

    def _peak(self, in_use: int, now: float) -> _Size:
        """Record the number of servers in use; return the maximum of the last ``PEAK_S``."""
        while self._sizes and self._sizes[-1].servers <= in_use:  # older and not larger: it can never be the maximum again
            self._sizes.pop()
        self._sizes.append(_Size(now, in_use))
        while self._sizes[0].at <= now - PEAK_S:
            self._sizes.popleft()
        return self._sizes[0]


def _object_until(accept_at: float, text: str, now: float) -> Objection | None:
    return Objection(text, accept_at) if now < accept_at else None
