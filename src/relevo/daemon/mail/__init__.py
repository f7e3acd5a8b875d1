"""Alerts: emails and webhooks, sent by a process that runs while alerts are queued, and notify scripts and FIFOs."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.sandbox import CHANGE, CONNECT, DESCRIPTORS, INET, LOOK, NAMES, RUN, TLS, Role

ROLE: Final = Role(
    name="mail",
    user="relevo-mail",
    number=64844,
    why="keeps the email queue, resolves the mail server's name, and sends to it, optionally over TLS",
    calls=RUN | DESCRIPTORS | CONNECT | LOOK | CHANGE,
    families=(*INET, socket.AF_UNIX, socket.AF_NETLINK),
    files=NAMES,
    threads=True,
    modules=(*TLS, "relevo.alerts.legacy_queue", "relevo.alerts.mail", "relevo.alerts.webhook"),
)
