"""Tracks the operations that the kernel rejected: their errors, and when they are retried."""

from __future__ import annotations

from typing import Final, Generic, TypeVar

Key = TypeVar("Key")

RETRY_S: Final = 5.0
"""Seconds before failed operations are retried, unless the network changes earlier."""
FAILURE_LIFETIME_S: Final = 2.5 * RETRY_S
"""Lifetime of the problem for a failure: by then the operation has succeeded, is obsolete, or has failed again."""


class FailedOperations(Generic[Key]):
    """The failed operations, by address, route, link or socket. ``reasons`` has the last error of each."""

    def __init__(self) -> None:
        self.reasons: dict[Key, str] = {}  # kept when the operation is retried
        self.retry_at: float | None = None
        self._waiting: set[Key] = set()

    def __contains__(self, key: Key) -> bool:
        """Whether an operation is waiting for its retry."""
        return key in self._waiting

    def add(self, key: Key, reason: str, now: float) -> None:
        self._waiting.add(key)
        self.retry_at = now + RETRY_S
        self.reasons[key] = reason

    def retry(self) -> None:
        """Allow all operations to be retried."""
        self._waiting.clear()
        self.retry_at = None

    def expire(self, now: float) -> bool:
        """Call ``retry`` if it is due; return whether it was."""
        due = self.retry_at is not None and self.retry_at <= now
        if due:
            self.retry()
        return due
