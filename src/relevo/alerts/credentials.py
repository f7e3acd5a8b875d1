"""The secret for sending alerts: an SMTP password or a webhook URL. A rejected secret is not retried for a while."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.errors import ConfigurationError
from relevo.model import Mail

REFUSED_S: Final = 900.0
"""Seconds before rejected credentials are retried. One login may try three methods, and fail2ban bans an address after five
failures in ten minutes (``maxretry`` and ``findtime`` in its jail.conf).
"""
LOOK_S: Final = 3.0
"""Seconds between checks for a changed secret."""

Secret = Callable[[], Awaitable[str]]
"""Reads a secret from its file; raises ``ConfigurationError`` on failure."""


class Credentials:
    """A secret that is read from a file, and the last rejected one. Shared by all queues for one server."""

    def __init__(self, read: Secret) -> None:
        self.read = read
        self._refused: tuple[Mail, str] | None = None
        self._until = 0.0
        self._reason = ""

    def refuse(self, mail: Mail, secret: str, reason: str) -> float:
        """Record that the server rejected this secret; return the seconds until it may be retried."""
        self._refused, self._until, self._reason = (mail, secret), time.monotonic() + REFUSED_S, reason
        return REFUSED_S

    def refused(self, mail: Mail, secret: str) -> tuple[str, float] | None:
        """Return why the secret was rejected and the seconds until it may be retried; ``None`` if it may be used now."""
        left_s = self._until - time.monotonic()
        return (self._reason, left_s) if (mail, secret) == self._refused and left_s > 0 else None

    @property
    def are_refused(self) -> bool:
        """Whether rejected credentials are still waiting for their retry."""
        return self._until > time.monotonic()

    async def change(self) -> None:
        """Wait until the secret in the file has changed, or until the rejected one may be retried."""
        while self._refused is not None and self.are_refused:
            await asyncio.sleep(LOOK_S)
            try:
                if await self.read() != self._refused[1]:
                    self._until = 0.0
            except ConfigurationError:
                continue  # the file may be in the middle of an edit
