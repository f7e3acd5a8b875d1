"""Posts alerts as JSON to a URL: a chat, an on-call service, or a custom program.

``Outbox`` queues, stores and retries; ``webhook_formats`` builds the body for each type of receiver. This module makes one
attempt, and reports whether and when to retry.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import h11

from relevo.alerts.alert_texts import StoredAlert
from relevo.alerts.credentials import Credentials, SecretReader
from relevo.alerts.outbox import Outbox
from relevo.alerts.spool import Spool
from relevo.alerts.webhook_formats import Receiver, receiver_of, request_body
from relevo.errors import ConfigurationError
from relevo.fsm.mail_queue import Failed, Input, Sent
from relevo.fsm.reporting import Reporter
from relevo.host.sockets.http_client import request
from relevo.model.problem_kinds import WEBHOOK_ALERTS

REQUEST_TIMEOUT_S: Final = 10.0
"""Timeout in seconds for one request, from connecting to receiving the status."""
PERMANENT_STATUSES: Final = frozenset((400, 413, 415, 422))
"""Statuses for which a retry would fail too (RFC 9110 §15.5). Any other error may get fixed at the receiver."""
MAX_RETRY_AFTER_S: Final = 900.0
"""Maximum delay in seconds that a receiver can request (RFC 9110 §10.2.3, ``Retry-After``)."""
_TEAMS_ERROR: Final = re.compile(rb"Microsoft Teams endpoint returned HTTP error (?P<status>[45]\d\d)")
"""A Teams connector returns status 200 even if Teams rejected the message, and reports the error only in the body."""


class WebhookOutbox(Outbox):
    """The queue for ``webhook``. ``secret`` reads the URL from a file, or raises ``ConfigurationError``."""

    label, destination = "Webhook alert", WEBHOOK_ALERTS

    def __init__(self, spool: Spool, report: Reporter, secret: SecretReader, changed: Callable[[], None] = lambda: None) -> None:
        super().__init__(spool, report, Credentials(self._url), changed)
        self._secret = secret
        self.last_status = 0

    async def _url(self) -> str:
        return await self._secret() if self.mail.webhook.startswith("file:") else self.mail.webhook

    @property
    def is_configured(self) -> bool:
        return bool(self.mail.webhook)

    async def deliver(self, number: int, alerts: Sequence[StoredAlert]) -> Input:
        """Post one request with these alerts, the oldest first."""
        if not self.is_configured:
            return Failed(number, "webhook is no longer configured", permanent=True)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                url = await self.credentials.read()
                refusal = self.credentials.rejection(self.mail, url)
                if refusal is not None:  # repeating a wrong password may get this node banned
                    reason, wait_s = refusal
                    return Failed(number, reason, wait_s=wait_s)
                status, pause_s = await post(url, alerts, self.router_id)
        except TimeoutError:
            return Failed(number, f"no response within {REQUEST_TIMEOUT_S:g} s")
        except (OSError, h11.ProtocolError, ValueError, ConfigurationError) as error:
            return Failed(number, getattr(error, "strerror", None) or str(error) or "the connection was lost")
        self.last_status = status
        if 200 <= status <= 299 or status == HTTPStatus.SEE_OTHER:  # 303: the request was processed (RFC 9110 §15.4.4)
            return Sent(number)
        reason = f"status {status}"
        if status == HTTPStatus.UNAUTHORIZED and urlsplit(url).username:
            reason += ": the credentials in the URL were rejected; fix the URL to retry immediately"
            return Failed(number, reason, wait_s=self.credentials.record_rejection(self.mail, url, reason))
        return Failed(number, reason, permanent=status in PERMANENT_STATUSES, wait_s=pause_s)


async def post(url: str, alerts: Sequence[StoredAlert], router_id: str) -> tuple[int, float]:
    """Post alerts to ``url``; return the status, and the delay in seconds that the receiver requests before a retry.

    Raises ``OSError``, ``ValueError`` or ``h11.ProtocolError`` if there is no response.
    """
    receiver = receiver_of(url)
    body = request_body(receiver, alerts, router_id)
    async with request(url, method="POST", headers={"Content-Type": "application/json"}, body=body) as response:
        refusal = _TEAMS_ERROR.search(await response.read()) if receiver is Receiver.TEAMS_CONNECTOR else None
        status = int(refusal["status"]) if refusal else response.status
        retry_after = response.headers.get("retry-after", "")
        pause_s = float(retry_after) if retry_after.isdecimal() else 0.0  # a date is ignored: the queue's own backoff applies
        return status, min(pause_s, MAX_RETRY_AFTER_S)
