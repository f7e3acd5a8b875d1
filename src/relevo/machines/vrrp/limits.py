"""What packets of others may cost: answers to them, and lines about them. Anybody on the LAN can send adverts by the thousand."""

from __future__ import annotations

from typing import Final

LOG_EVERY_S: Final = 10.0
"""A line about adverts of one kind is written at most once in so many seconds; the next one counts those that were left out."""
MAIL_EVERY_S: Final = 3600.0
"""A mail about another host that uses the addresses is sent at most once in so many seconds."""
LET_GO_S: Final = 1.0
"""Seconds after a takeover in which the former master may still use the addresses: it keeps them until it hears its successor,
and its kernel asks for neighbours in their name. They are announced again, and nobody is told of a rival."""
MAX_SOURCES: Final = 64
"""Senders that are warned of: a LAN has a handful of routers, and forged ones have no end."""


class Quiet:
    """Answers at most once in an interval; writes at most a line of each kind in a while."""

    def __init__(self) -> None:
        self._answer_at = 0.0
        self._lines: dict[str, tuple[float, int]] = {}  # kind → when the next line may be written, lines left out
        self._warned: set[str] = set()

    def may_answer(self, now: float, interval_s: float) -> bool:
        """Return whether an advert is answered now. The master's own adverts, one in an interval, say the same as an answer."""
        if now < self._answer_at:
            return False
        self._answer_at = now + interval_s
        return True

    def line(self, kind: str, text: str, now: float, every_s: float = LOG_EVERY_S) -> str:
        """Return ``text`` if a line of this kind may be written now, with the count of those that were left out; else nothing."""
        due, left_out = self._lines.get(kind, (0.0, 0))
        if now < due:
            self._lines[kind] = (due, left_out + 1)
            return ""
        self._lines[kind] = (now + every_s, 0)
        return f"{text} ({left_out} more since the last line)" if left_out else text

    def first_of(self, source: str) -> bool:
        """Return whether ``source`` is to be warned of: once each, and of no more than ``MAX_SOURCES``."""
        if source in self._warned or len(self._warned) >= MAX_SOURCES:
            return False
        self._warned.add(source)
        return True


class Defence:
    """When a master whose address somebody else uses announces it again: soon at first, then more and more rarely.

    Two masters that meet for a moment (a switch that fails, an advert that is lost) leave neighbours that send to the wrong one:
    a second sets that right. Two that never hear each other would take the neighbours from each other for ever, and end their
    connections each time. So a master whose announcements are answered by announcements yields (RFC 5227 §2.4): it keeps the
    address, and announces it no more until the other has gone.
    """

    FIRST_S: Final = 1.0
    LONGEST_S: Final = 600.0
    FORGET_S: Final = 60.0
    """Seconds without a claim after which the next one is a new conflict."""
    MAX_RETORTS: Final = 2
    """The first may be a part of the other's takeover or start, and say nothing of what it does next."""
    GONE_S: Final = 3.5
    """Seconds without a claim after which the other has gone: the node asks for it every second."""

    def __init__(self) -> None:
        self._heard_at = float("-inf")
        self._next_at = float("-inf")
        self._pause_s = self.FIRST_S
        self._retorts = 0
        self._had_last_word = False

    @property
    def yields_until(self) -> float:
        """Until when the neighbours are left to the other master."""
        return self._heard_at + self.GONE_S if self._retorts >= self.MAX_RETORTS else float("-inf")

    def take_over(self, now: float, *, from_silent: bool) -> None:
        """Record a takeover. A master that fell silent and then retorts is alive and has the connections: it is not fought."""
        self._forget_if_old(now)
        self._retorts, self._had_last_word = self.MAX_RETORTS - 1 if from_silent else 0, True

    def due(self, now: float, interval_s: float, *, announced: bool) -> float:
        """Return when a claim that came now is answered: not at once, as the advert of a new master precedes its claim."""
        self._forget_if_old(now)
        if announced and self._had_last_word:
            self._retorts, self._had_last_word = self._retorts + 1, False
        return max(now + interval_s, self._next_at)

    def _forget_if_old(self, now: float) -> None:
        if now - self._heard_at > self.FORGET_S and now >= self._next_at:
            self._pause_s, self._retorts, self._had_last_word = self.FIRST_S, 0, False
        self._heard_at = now

    def done(self, now: float) -> None:
        """Record an answer."""
        self._next_at, self._had_last_word = now + self._pause_s, True
        self._pause_s = min(2 * self._pause_s, self.LONGEST_S)
