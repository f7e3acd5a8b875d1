"""``relevo alert``: whether alerts arrive, before one is needed.

The daemon puts an alert into a queue for mails and one for the webhook, and tries until it arrives. So the answer to the request
cannot have the outcome. Instead, the command polls both queues until they are empty, and compares them with their former state.
"""

from __future__ import annotations

import sys
import time
from http import HTTPStatus
from typing import Final, NamedTuple

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.observe.snapshot import MailSnapshot, Snapshot

POLL_S: Final = 0.2


class _Queue(NamedTuple):
    """A queue of the daemon, before the alert was sent and at the last poll."""

    name: str
    before: MailSnapshot
    now: MailSnapshot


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
    queues = _wait_for_delivery(run_dir, before, timeout)
    if not queues:
        echo("relevo: the alert went nowhere; the log says why", err=True)
        sys.exit(1)
    arrived = [_report(queue) for queue in queues]
    if not all(arrived):
        sys.exit(1)


def _wait_for_delivery(run_dir: str | None, before: Snapshot, timeout_s: float) -> list[_Queue]:
    """Return the queues that got the alert, when they are empty or the time is over. Meanwhile print each new error."""
    deadline = time.monotonic() + timeout_s
    printed: set[str] = set()
    while True:
        time.sleep(POLL_S)
        now = ask_daemon(run_dir, schema.Status())
        both = _Queue("mail", before.mail, now.mail), _Queue("webhook", before.webhook, now.webhook)
        queues = [queue for queue in both if queue.now != queue.before]  # a queue without a recipient does not change
        is_done = bool(queues) and not any(queue.now.waiting for queue in queues)
        if is_done or time.monotonic() > deadline:
            return queues
        for queue in queues:
            error = queue.now.last_error
            if error and error not in printed:
                printed.add(error)
                echo(f"not yet, {queue.name}: {error}", err=True)


def _report(queue: _Queue) -> bool:
    """Print what became of the alert in a queue; return whether every recipient took it."""
    error = queue.now.last_error
    if queue.now.delivered <= queue.before.delivered:
        echo(f"relevo: {queue.name}: not sent: {error or 'no answer yet'}", err=True)
        return False
    if error:
        echo(f"relevo: {queue.name}: accepted, but not for everybody: {error}", err=True)
        return False
    echo(f"{queue.name}: {_receipt(queue.now) if queue.name == 'webhook' else 'accepted'}")
    return True


def _receipt(webhook: MailSnapshot) -> str:
    """Say what the answer of a receiver proves. 202 is noncommittal (RFC 9110 §15.3.3): Teams gives it to anything."""
    if webhook.last_status == HTTPStatus.ACCEPTED:
        return "received (status 202); the receiver does not say whether it shows the alert: look there"
    if not webhook.last_status:  # a daemon of a former release
        return "received; the daemon does not say with which status: look whether the alert is shown"
    return "accepted"
