"""The secret for sending alerts: an SMTP password or a webhook URL. A rejected secret is not retried for a while."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.errors import ConfigurationError
from relevo.model import Mail

REJECTED_RETRY_S: Final = 900.0
"""Seconds before rejected credentials are retried. One login may try three methods, and fail2ban bans an address after five
failures in ten minutes (``maxretry`` and ``findtime`` in its jail.conf).
"""
POLL_INTERVAL_S: Final = 3.0
"""Seconds between checks for a changed secret."""

SecretReader = Callable[[], Awaitable[str]]
"""Reads a secret from its file; raises ``ConfigurationError`` on failure."""


class Credentials:
    """A secret that is read from a file, and the last rejected one. Shared by all queues for one server."""

    def __init__(self, read: SecretReader) -> None:
        self.read = read
        self._rejected: tuple[Mail, str] | None = None
        self._until = 0.0
        self._reason = ""

    def record_rejection(self, mail: Mail, secret: str, reason: str) -> float:
        """Record that the server rejected this secret; return the seconds until it may be retried."""
        self._rejected, self._until, self._reason = (mail, secret), time.monotonic() + REJECTED_RETRY_S, reason
        return REJECTED_RETRY_S

    def rejection(self, mail: Mail, secret: str) -> tuple[str, float] | None:
        """Return why the secret was rejected and the seconds until it may be retried; ``None`` if it may be used now."""
        remaining_s = self._until - time.monotonic()
        return (self._reason, remaining_s) if (mail, secret) == self._rejected and remaining_s > 0 else None

    @property
    def retry_pending(self) -> bool:
        """Whether rejected credentials are still waiting for their retry."""
        return self._until > time.monotonic()

    async def wait_for_change(self) -> None:
        """Wait until the secret in the file has changed, or until the rejected one may be retried."""
        while self._rejected is not None and self.retry_pending:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                if await self.read() != self._rejected[1]:
                    self._until = 0.0
            except ConfigurationError:
                continue  # the file may be in the middle of an edit
