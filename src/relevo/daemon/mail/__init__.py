"""Alerts: emails and webhooks, sent by a process that runs while alerts are queued, and notify scripts and FIFOs."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, INET, IO_CALLS, MODIFY_CALLS, OPEN_CALLS, RESOLVER_FILES, TLS, Role

ROLE: Final = Role(
    name="mail",
    user="relevo-mail",
    fallback_uid=64844,
    purpose="keeps the email queue, resolves the mail server's name, and sends to it, optionally over TLS",
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS | OPEN_CALLS | MODIFY_CALLS,
    families=(*INET, socket.AF_UNIX, socket.AF_NETLINK),
    files=RESOLVER_FILES,
    threads=True,
    modules=(*TLS, "relevo.migrations.eml_alerts", "relevo.alerts.mail_outbox", "relevo.alerts.webhook"),
)
