"""``relevo alert``: whether alerts arrive, before one is needed.

The daemon puts an alert into a queue for mails and one for the webhook, and tries until it arrives. So nobody can answer the
request with the outcome: the command compares the queues with what they were before, and looks until nothing waits any more.
"""

from __future__ import annotations

import sys
import time
from http import HTTPStatus
from typing import Final

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.observe.snapshot import MailSnapshot, Snapshot

POLL_S: Final = 0.2


@click.group()
def alert() -> None:
    """Try the alerts of the running daemon."""


@alert.command()
@click.option("--timeout", default=60.0, show_default=True, help="Seconds to wait for an answer; exit 1 after that.")
@run_dir_option
def test(timeout: float, run_dir: str | None) -> None:
    """Send an alert to every recipient and to the webhook, and say what the mail server and the receiver answer."""
    before = ask_daemon(run_dir, schema.Status())
    ask_daemon(run_dir, schema.TestAlert())
    deadline, reported = time.monotonic() + timeout, set[str]()
    while True:
        time.sleep(POLL_S)
        present = ask_daemon(run_dir, schema.Status())
        # A queue that does not change has no recipient.
        queues = {name: (former, now) for name, former, now in _queues(before, present) if now != former}
        if (queues and all(not now.waiting for _, now in queues.values())) or time.monotonic() > deadline:
            break
        for name, (_, now) in queues.items():
            if now.last_error and now.last_error not in reported:
                reported.add(now.last_error)
                echo(f"not yet, {name}: {now.last_error}", err=True)
    failed = not queues
    if failed:
        echo("relevo: the alert went nowhere; the log says why", err=True)
    for name, (former, now) in queues.items():
        if now.delivered > former.delivered and now.last_error:
            failed = True
            echo(f"relevo: {name}: accepted, but not for everybody: {now.last_error}", err=True)
        elif now.delivered > former.delivered:
            echo(f"{name}: {_taken(now) if name == 'webhook' else 'accepted'}")
        else:
            failed = True
            echo(f"relevo: {name}: not sent: {now.last_error or 'no answer yet'}", err=True)
    if failed:
        sys.exit(1)


def _taken(webhook: MailSnapshot) -> str:
    """Say what the answer of a receiver proves. 202 is noncommittal (RFC 9110 §15.3.3): Teams gives it to anything."""
    if webhook.last_status == HTTPStatus.ACCEPTED:
        return "received (status 202); the receiver does not say whether it shows the alert: look there"
    if not webhook.last_status:  # a daemon of a former release
        return "received; the daemon does not say with which status: look whether the alert is shown"
    return "accepted"


def _queues(before: Snapshot, present: Snapshot) -> list[tuple[str, MailSnapshot, MailSnapshot]]:
    return [("mail", before.mail, present.mail), ("webhook", before.webhook, present.webhook)]
