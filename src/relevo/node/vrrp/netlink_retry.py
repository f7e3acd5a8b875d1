"""Operations that the kernel refused: when they are tried again, and why they were refused."""

from __future__ import annotations

from typing import Final, Generic, TypeVar

Key = TypeVar("Key")

RETRY_S: Final = 5.0
"""Seconds before refused operations are tried again, unless the network changes before."""
REFUSED_S: Final = 2.5 * RETRY_S
"""Seconds for which a refusal is a condition: by then it has worked, or is not wanted any more, unless it was refused again."""


class Refusals(Generic[Key]):
    """What was refused, by the address, route, link or socket that it was for; ``reasons`` are the last ones."""

    def __init__(self) -> None:
        self.reasons: dict[Key, str] = {}  # they stay when the operation is tried again
        self.retry_at: float | None = None
        self._waiting: set[Key] = set()

    def __contains__(self, key: Key) -> bool:
        """Whether an operation waits for its next try."""
        return key in self._waiting

    def add(self, key: Key, reason: str, now: float) -> None:
        """Note a refusal."""
        self._waiting.add(key)
        self.retry_at = now + RETRY_S
        self.reasons[key] = reason

    def retry(self) -> None:
        """Let everything be tried again."""
        self._waiting.clear()
        self.retry_at = None

    def expire(self, now: float) -> bool:
        """Do so if it is time; return whether it was."""
        due = self.retry_at is not None and self.retry_at <= now
        if due:
            self.retry()
        return due
