"""``relevo alert``: tests the delivery of alerts.

The daemon adds an alert to the email queue and the webhook queue and retries until it is delivered, so the reply to the request
cannot contain the result. The command therefore polls both queues until they are empty, and compares them with their earlier
state.
"""

from __future__ import annotations

import sys
import time
from http import HTTPStatus
from typing import Final, NamedTuple

import click

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.model.snapshot import MailSnapshot, Snapshot

POLL_S: Final = 0.2


class _Queue(NamedTuple):
    """A queue of the daemon, before the alert was sent and at the last poll."""

    name: str
    before: MailSnapshot
    now: MailSnapshot


@click.group()
def alert() -> None:
    """Test email and webhook alerts."""


@alert.command()
@click.option("--timeout", default=60.0, show_default=True, help="Seconds to wait for delivery; exit 1 on timeout.")
@run_dir_option
def test(timeout: float, run_dir: str | None) -> None:
    """Send a test alert to every email recipient and to the webhook, and print the delivery results."""
    before = request_daemon(run_dir, schema.Status())
    if silent := request_daemon(run_dir, schema.TestAlert()).silent_instances:
        echo(f"relevo: warning: a failover of {', '.join(silent)} would send no alert; add smtp_alert to global_defs", err=True)
    queues = _wait_for_delivery(run_dir, before, timeout)
    if not queues:
        echo("relevo: the test alert was not queued for email or the webhook; check the daemon's log for the cause", err=True)
        sys.exit(1)
    arrived = [_report(queue) for queue in queues]
    if not all(arrived):
        sys.exit(1)


def _wait_for_delivery(run_dir: str | None, before: Snapshot, timeout_s: float) -> list[_Queue]:
    """Wait until the queues are empty or the timeout expires, printing each new error. Return the queues that were used."""
    deadline = time.monotonic() + timeout_s
    printed: set[str] = set()
    while True:
        time.sleep(POLL_S)
        now = request_daemon(run_dir, schema.Status())
        both = _Queue("mail", before.mail, now.mail), _Queue("webhook", before.webhook, now.webhook)
        queues = [queue for queue in both if queue.now != queue.before]  # a queue without a recipient does not change
        is_done = bool(queues) and not any(queue.now.waiting for queue in queues)
        if is_done or time.monotonic() > deadline:
            return queues
        for queue in queues:
            error = queue.now.last_error
            if error and error not in printed:
                printed.add(error)
                echo(f"{queue.name}: delivery failed, will retry: {error}", err=True)


def _report(queue: _Queue) -> bool:
    """Print the delivery result of a queue, and return whether every recipient accepted the alert."""
    error = queue.now.last_error
    if queue.now.delivered <= queue.before.delivered:
        echo(f"relevo: {queue.name}: not sent: {error or 'no response yet'}", err=True)
        return False
    if error:
        echo(f"relevo: {queue.name}: accepted for only some recipients: {error}", err=True)
        return False
    echo(f"{queue.name}: {_webhook_result(queue.now) if queue.name == 'webhook' else 'accepted'}")
    return True


def _webhook_result(webhook: MailSnapshot) -> str:
    """Describe the webhook's response. Teams returns status 202 for any request, and status 303 may point to a login page."""
    if webhook.last_status in (HTTPStatus.ACCEPTED, HTTPStatus.SEE_OTHER):
        return f"received (HTTP {webhook.last_status}), which does not confirm delivery; check that the receiver shows the alert"
    return "accepted"
