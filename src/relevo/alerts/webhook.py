"""Alerts as JSON, posted to a URL: to a chat, an on-call service, or a program of one's own.

``Outbox`` queues, stores and repeats; ``chats`` knows the body that each receiver wants. This module makes one attempt, and says
whether another one is of use, and when.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import h11

from relevo.alerts.credentials import Credentials, Secret
from relevo.alerts.message import StoredAlert
from relevo.alerts.outbox import Outbox
from relevo.alerts.spool import Spool
from relevo.alerts.webhook_formats import Receiver, receiver_of, request_body
from relevo.errors import ConfigurationError
from relevo.fsm.mail_queue import Failed, Input, Sent
from relevo.fsm.reporting import Say
from relevo.host.sockets.http_client import request
from relevo.model.problems import WEBHOOK_ALERTS

LIMIT_S: Final = 10.0
"""Seconds for one request, from the connection to the status."""
NEVER_TAKEN: Final = frozenset((400, 413, 415, 422))
"""Statuses of a request that would be refused again (RFC 9110 §15.5). Any other one may be mended at the receiver."""
LONGEST_PAUSE_S: Final = 900.0
"""Longest pause in seconds that a receiver can ask for (RFC 9110 §10.2.3, ``Retry-After``)."""
_REFUSAL: Final = re.compile(rb"Microsoft Teams endpoint returned HTTP error (?P<status>[45]\d\d)")
"""A connector of Teams answers with the status 200 also when Teams has refused, and says so in the body alone."""


class WebhookOutbox(Outbox):
    """The queue to ``webhook``. ``secret`` returns the URL that is in a file; ``ConfigurationError`` if it cannot be read."""

    what, way = "Webhook alert", WEBHOOK_ALERTS

    def __init__(self, spool: Spool, say: Say, secret: Secret, changed: Callable[[], None] = lambda: None) -> None:
        super().__init__(spool, say, Credentials(self._url), changed)
        self._secret = secret
        self.last_status = 0

    async def _url(self) -> str:
        return await self._secret() if self.mail.webhook.startswith("file:") else self.mail.webhook

    @property
    def is_configured(self) -> bool:
        """Whether there is a URL."""
        return bool(self.mail.webhook)

    async def deliver(self, number: int, alerts: Sequence[StoredAlert]) -> Input:
        """Post one request with these alerts, the oldest first."""
        if not self.is_configured:
            return Failed(number, "no webhook is configured any more", permanent=True)
        try:
            async with asyncio.timeout(LIMIT_S):
                url = await self.credentials.read()
                refusal = self.credentials.refused(self.mail, url)
                if refusal is not None:  # to show a wrong password again and again may get this node banned
                    reason, wait_s = refusal
                    return Failed(number, reason, wait_s=wait_s)
                status, pause_s = await post(url, alerts, self.router_id)
        except TimeoutError:
            return Failed(number, f"no answer within {LIMIT_S:g} s")
        except (OSError, h11.ProtocolError, ValueError, ConfigurationError) as error:
            return Failed(number, getattr(error, "strerror", None) or str(error) or "the connection was lost")
        self.last_status = status
        if 200 <= status <= 299:
            return Sent(number)
        reason = f"status {status}"
        if status == HTTPStatus.UNAUTHORIZED and urlsplit(url).username:
            reason += ": the account in the URL is refused; another URL is used at once"
            return Failed(number, reason, wait_s=self.credentials.refuse(self.mail, url, reason))
        return Failed(number, reason, permanent=status in NEVER_TAKEN, wait_s=pause_s)


async def post(url: str, alerts: Sequence[StoredAlert], router_id: str) -> tuple[int, float]:
    """Post alerts to ``url``; return the status, and the seconds until another request is welcome.

    ``OSError``, ``ValueError`` or ``h11.ProtocolError`` if there is no answer.
    """
    receiver = receiver_of(url)
    body = request_body(receiver, alerts, router_id)
    async with request(url, method="POST", headers={"Content-Type": "application/json"}, body=body) as answer:
        refusal = _REFUSAL.search(await answer.read()) if receiver is Receiver.CONNECTOR else None
        status = int(refusal["status"]) if refusal else answer.status
        retry_after = answer.headers.get("retry-after", "")
        pause_s = float(retry_after) if retry_after.isdecimal() else 0.0  # for a date, the queue's own back-off has to do
        return status, min(pause_s, LONGEST_PAUSE_S)
