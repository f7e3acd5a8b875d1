"""The secret for sending alerts: an SMTP password or a webhook's URL. A refused secret is not tried again for a while."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.errors import ConfigurationError
from relevo.model import Mail

REFUSED_S: Final = 900.0
"""Seconds before credentials are shown again that were refused. A login may fail by three methods, and fail2ban bans an address
after five failures in ten minutes (its jail.conf, ``maxretry`` and ``findtime``)."""
LOOK_S: Final = 3.0
"""Seconds between two checks whether the secret has changed."""

Secret = Callable[[], Awaitable[str]]
"""Reads a secret from its file; ``ConfigurationError`` if that cannot be."""


class Credentials:
    """The secret in a file, and the last one that was refused. The queues to one server share them."""

    def __init__(self, read: Secret) -> None:
        self.read = read
        self._refused: tuple[Mail, str] | None = None
        self._until = 0.0
        self._reason = ""

    def refuse(self, mail: Mail, secret: str, reason: str) -> float:
        """Note that a server refused this secret; return the seconds for which it is not shown again."""
        self._refused, self._until, self._reason = (mail, secret), time.monotonic() + REFUSED_S, reason
        return REFUSED_S

    def refused(self, mail: Mail, secret: str) -> tuple[str, float] | None:
        """Return why a secret is not shown, and for how many seconds yet; ``None`` if it may be."""
        left_s = self._until - time.monotonic()
        return (self._reason, left_s) if (mail, secret) == self._refused and left_s > 0 else None

    @property
    def are_refused(self) -> bool:
        """Whether the last ones that were shown are not shown again yet."""
        return self._until > time.monotonic()

    async def change(self) -> None:
        """Return when the file has another secret than the one that was refused, or that may be shown again."""
        while self._refused is not None and self.are_refused:
            await asyncio.sleep(LOOK_S)
            try:
                if await self.read() != self._refused[1]:
                    self._until = 0.0
            except ConfigurationError:
                continue  # somebody is mending it
