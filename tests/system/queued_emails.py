"""Compares the email alerts that a booted system has queued with those that arrive."""

from __future__ import annotations

import re
from email.message import Message
from typing import Protocol

QUEUED_EMAILS = "cat {}/mail/*.mail 2>/dev/null || true"
STATE_DIR = "/var/lib/relevo"


class System(Protocol):
    def run(self, command: str, /) -> str: ...


def queued_emails(system: System, state_dir: str = STATE_DIR) -> list[str]:
    """Return the message IDs in the queue, oldest first."""
    return re.findall(r'"identification":"(.*?)"', system.run(QUEUED_EMAILS.format(state_dir)))


def assert_delivered_once(queued: list[str], emails: list[Message], sender: str) -> None:
    """The message ID of a batch consists of the number of its alerts and the ID of the first."""
    received = [email["Message-ID"] for email in emails if sender in email["X-Peer"]]
    position = 0
    for count, first in re.findall(r"^<(?:(\d{1,4})\.)?(.*)$", "\n".join(received), re.MULTILINE):
        assert queued[position : position + 1] in ([f"<{first}"], []), f"queued {queued}, received {received}"
        position += int(count or 1)
    assert position >= len(queued) > 0, f"queued {queued}, received {received}"
