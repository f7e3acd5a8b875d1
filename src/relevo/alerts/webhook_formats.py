"""What is posted to a webhook. Its URL tells who receives it, and so in which format.

docs/design/third-party-behaviour.md says where each format was read.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from relevo.alerts.message import StoredAlert

MOST_SHOWN: Final = 15
"""Alerts that one message of a chat names; the others are counted."""
LONGEST_LINE: Final = 200
"""Characters of a subject or a reason. Teams takes 28 kB and Google Chat 32 000 bytes, also where each has four bytes."""
_NO_MARKUP: Final = str.maketrans({"<": "\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK}", "`": "'"})
"""Google Chat has no escapes: ``<users/all>`` calls everybody, ``<URL|words>`` is a link, a backquote ends a block of text."""
_ENTITIES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})
"""Slack's escapes, and all that it decodes: ``<!channel>`` calls everybody, ``<URL|words>`` is a link."""


class Receiver(enum.Enum):
    """Who is behind a URL."""

    PROGRAM = enum.auto()
    """Mattermost, a workflow of Slack, and every program."""
    SLACK = enum.auto()
    """An incoming webhook of Slack."""
    WORKFLOW = enum.auto()
    """A workflow of Microsoft Teams, or another of Power Automate or Logic Apps: their URLs look the same."""
    CONNECTOR = enum.auto()
    """A connector of Microsoft Teams, which workflows replace."""
    GOOGLE_CHAT = enum.auto()


def receiver_of(url: str) -> Receiver:
    """Return who is behind a URL. The path tells: hosts differ by region and change, and a relay has another one."""
    parts = urlsplit(url)
    if re.search(r"/v1/spaces/[^/]+/messages/?$", parts.path):
        return Receiver.GOOGLE_CHAT
    if re.search(r"/services/T[A-Z0-9]*/B[A-Z0-9]*/[^/]+/?$", parts.path):  # the ids of a team and of a bot
        return Receiver.SLACK
    if "/webhookb2/" in parts.path:
        return Receiver.CONNECTOR
    if "/workflows/" in parts.path and parts.hostname != "hooks.slack.com":  # Slack has workflows too
        return Receiver.WORKFLOW
    return Receiver.PROGRAM


def request_body(receiver: Receiver, alerts: Sequence[StoredAlert], router_id: str) -> bytes:
    """Return the JSON of a request."""
    match receiver:
        case Receiver.PROGRAM:
            fields = _for_programs(alerts, router_id)
        case Receiver.SLACK:  # without ``mrkdwn``, the ``_`` of a name begins no italics
            fields = _for_programs(alerts, router_id)
            fields |= {"text": fields["text"].translate(_ENTITIES), "mrkdwn": False}
        case Receiver.WORKFLOW:  # Teams reads the card alone; a workflow of one's own may read the rest
            fields = _for_programs(alerts, router_id) | _for_teams(alerts, router_id)
        case Receiver.CONNECTOR:
            fields = _for_teams(alerts, router_id)
        case Receiver.GOOGLE_CHAT:
            fields = _for_google_chat(alerts, router_id)
    return msgspec.json.encode(fields)


def _for_programs(alerts: Sequence[StoredAlert], router_id: str) -> dict[str, Any]:
    """Return ``text``, which chats show, and the alerts in their parts."""
    text = "\n".join(f"[{router_id}] {alert.subject}" for alert in alerts)
    entries = [
        {"at": alert.when.isoformat(timespec="milliseconds"), "subject": alert.subject, "body": alert.body} for alert in alerts
    ]
    return {"text": text, "router_id": router_id, "alerts": entries}


def _for_teams(alerts: Sequence[StoredAlert], router_id: str) -> dict[str, Any]:
    """Return a message with an Adaptive Card."""
    # A TextBlock would read Markdown in what a server has answered. A TextRun does not, but it computes {{DATE(…)}}.
    runs = [{"type": "TextRun", "text": re.sub(r"\{(?=\{)", "{ ", line)} for line in _lines(alerts, router_id)]
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [{"type": "RichTextBlock", "inlines": [run]} for run in runs],
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    return {"type": "message", "attachments": [attachment]}


def _for_google_chat(alerts: Sequence[StoredAlert], router_id: str) -> dict[str, Any]:
    """Return ``text`` alone: any field that it does not know is refused. In a block, the ``_`` of a name begins no italics."""
    lines = "\n".join(_lines(alerts, router_id)).translate(_NO_MARKUP)
    return {"text": f"```\n{lines}\n```"}


def _lines(alerts: Sequence[StoredAlert], router_id: str) -> list[str]:
    """Return what people read in a chat: subjects, each with its reason if it has one."""
    lines = [line for alert in alerts[:MOST_SHOWN] for line in (f"[{router_id}] {alert.subject}", alert.reason) if line]
    if len(alerts) > MOST_SHOWN:
        lines.append(f"and {len(alerts) - MOST_SHOWN} more: relevo events has them")
    return [_shortened(line) for line in lines]


def _shortened(line: str) -> str:
    # A control character has six bytes in JSON, and shows nothing.
    shown = "".join(character if character.isprintable() else " " for character in line[:LONGEST_LINE])
    return f"{shown}…" if len(line) > LONGEST_LINE else shown
