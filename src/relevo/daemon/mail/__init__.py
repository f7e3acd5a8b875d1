"""Alerts: mails and webhooks by a process of its own, which runs while something waits; scripts and pipes."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.sandbox import CHANGE, CONNECT, DESCRIPTORS, INET, LOOK, NAMES, RUN, TLS, Role

ROLE: Final = Role(
    name="mail",
    user="relevo-mail",
    number=64844,
    why="keeps the queue of mails, finds the mail server by name and sends to it, perhaps by TLS",
    calls=RUN | DESCRIPTORS | CONNECT | LOOK | CHANGE,
    families=(*INET, socket.AF_UNIX, socket.AF_NETLINK),
    files=NAMES,
    threads=True,
    modules=(*TLS, "relevo.alerts.legacy_queue", "relevo.alerts.mail", "relevo.alerts.webhook"),
)
