"""Rate limits for the replies and log lines that adverts trigger. Any host on the LAN can send thousands of adverts."""

from __future__ import annotations

from typing import Final

LOG_INTERVAL_S: Final = 10.0
"""The default minimum interval between log lines on one topic."""
JITTER: Final = 0.1
"""The share of an interval by which a periodic advert may arrive early, and still get a reply."""
MAX_SOURCES: Final = 64
"""Maximum number of senders that are remembered: a LAN has few routers, but forged addresses are unlimited."""


class Throttle:
    """The rate limits of one virtual router."""

    def __init__(self) -> None:
        self._next_reply_at = 0.0
        self._is_flooded = False  # an advert has gone unanswered since the last reply
        self._topics: dict[str, tuple[float, int]] = {}  # topic → (when its next line may be logged, suppressed lines)
        self._sources: set[str] = set()

    def may_reply(self, now: float, interval_s: float) -> bool:
        """Allow one reply per advert interval. More are unnecessary, as the master's periodic adverts carry the same data."""
        tolerance_s = 0.0 if self._is_flooded else JITTER * interval_s
        self._is_flooded = now < self._next_reply_at - tolerance_s
        if not self._is_flooded:
            self._next_reply_at = now + interval_s
        return not self._is_flooded

    def line(self, topic: str, text: str, now: float, interval_s: float = LOG_INTERVAL_S) -> str:
        """Return ``text`` with the number of lines suppressed before it, or an empty string if it is suppressed too."""
        due, suppressed = self._topics.get(topic, (0.0, 0))
        if now < due:
            self._topics[topic] = (due, suppressed + 1)
            return ""
        self._topics[topic] = (now + interval_s, 0)
        return f"{text} ({suppressed} similar messages suppressed)" if suppressed else text

    def is_new_source(self, source: str) -> bool:
        """Return true once for each sender, and for no more than ``MAX_SOURCES`` senders."""
        if source in self._sources or len(self._sources) >= MAX_SOURCES:
            return False
        self._sources.add(source)
        return True
