"""Rate limits for what adverts cause: answers and log lines. Anybody on the LAN can send adverts by the thousand."""

from __future__ import annotations

from typing import Final

LOG_EVERY_S: Final = 10.0
"""The usual pause between two log lines on one topic."""
MAX_SOURCES: Final = 64
"""The most senders that are remembered: a LAN has a handful of routers, but forged addresses are endless."""


class Throttle:
    """The rate limits of one virtual router."""

    def __init__(self) -> None:
        self._next_answer_at = 0.0
        self._topics: dict[str, tuple[float, int]] = {}  # topic → when its next line may be written, lines left out
        self._sources: set[str] = set()

    def may_answer(self, now: float, interval_s: float) -> bool:
        """Allow one answer in each advert interval. More are needless: the master's periodic adverts say the same."""
        if now < self._next_answer_at:
            return False
        self._next_answer_at = now + interval_s
        return True

    def line(self, topic: str, text: str, now: float, every_s: float = LOG_EVERY_S) -> str:
        """Return ``text`` with the count of the lines left out before it; an empty string if ``text`` is left out too."""
        due, left_out = self._topics.get(topic, (0.0, 0))
        if now < due:
            self._topics[topic] = (due, left_out + 1)
            return ""
        self._topics[topic] = (now + every_s, 0)
        return f"{text} ({left_out} more since the last line)" if left_out else text

    def is_new_source(self, source: str) -> bool:
        """Return true once for each sender, and for no more than ``MAX_SOURCES`` senders."""
        if source in self._sources or len(self._sources) >= MAX_SOURCES:
            return False
        self._sources.add(source)
        return True
