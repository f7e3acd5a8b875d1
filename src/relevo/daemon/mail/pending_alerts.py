"""The supervisor's side of the mail process: alerts wait here until the process has written them to disk.

    supervisor ── settings, alert 1, alert 2 ──▶ mail process, which is started on demand
    supervisor ◀── Stored(2) ────────────────── alerts 1 and 2 are on disk
    supervisor ◀── request for the password ─── only the supervisor may read its file
    supervisor ── the password ───────────────▶

The process exits when its queues have been empty for a while. A new process receives every alert that is not stored yet. If
the process fails, or the daemon stops first, the supervisor saves those alerts in a file of its own for the next daemon.

The supervisor also keeps the changes to the queue that the process could not write, and passes them to the next process.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time
from collections import deque
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.alerts.alert_texts import Alert
from relevo.daemon.child_process import Process, wait_for_exit
from relevo.daemon.mail import worker
from relevo.daemon.mail.ipc_messages import (
    Finish,
    FromWorker,
    QueueAlert,
    QueueCounters,
    SecretKind,
    SecretRequest,
    SecretResponse,
    Settings,
    Stored,
    ToWorker,
    UnsavedChanges,
)
from relevo.daemon.state_store import StateStore
from relevo.daemon.watchdog import Watchdog
from relevo.errors import HostError
from relevo.fsm.events import Log
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem, Reporter, internal_error
from relevo.host.background_tasks import start_background_task
from relevo.host.files.secret_files import read_password
from relevo.host.files.state_file import StateName
from relevo.host.processes.fork import describe_exit
from relevo.model import Mail
from relevo.model.configuration import is_url
from relevo.model.problem_kinds import MAILS, WEBHOOK_ALERTS, IncidentKind, Kind, mails_to
from relevo.model.snapshot import MailSnapshot
from relevo.severity import Severity
from relevo.wire.damaged_json import intact_strings
from relevo.wire.ipc_framing import decoder

MAX_UNSTORED: Final = 25_000
"""Maximum number of alerts that wait for a mail process, which equals the size of its queue."""
RESTART_S: Final = 5.0
MAX_UNSAVED: Final = 4 * MAX_UNSTORED
"""Maximum number of unsaved changes to the queue, which the unprivileged process must not increase without limit."""
SAVE_DELAY_S: Final = 0.5
"""Seconds for which unsaved changes to the queue are collected, so that a burst of alerts causes few writes."""


class PendingAlerts:
    """Starts the mail process on demand, and sends it the alerts."""

    def __init__(self, state: StateStore, report: Reporter) -> None:
        for kind in (FromWorker, ToWorker):
            decoder(kind)  # cached before the fork, so that the processes share its memory
        self._state = state
        self._directory = state.directory / StateName.ALERT_QUEUE
        self._saved_until = 0  # the number of the last alert in ``StateName.PENDING_ALERTS``; 0 if there is no file
        self._unsaved: dict[str, str] = {}  # see ``alerts.spool.Unsaved``
        self._save_timer: asyncio.TimerHandle | None = None
        self._report = report
        self._settings = Settings(Mail(), router_id="")
        self.router_id = ""  # from the settings, or the host name by default

        self._number = 0  # of the latest ``QueueAlert``
        self._unstored: deque[QueueAlert] = deque()
        self._lost = 0  # alerts that did not fit into ``_unstored``
        self._counters = QueueCounters()  # as reported by the current process
        self._exited_counters = QueueCounters()  # the total of the processes that have ended

        # Either a process and its task are running, or a restart timer is pending, or there is nothing to send.
        self._process: Process | None = None
        self._running: asyncio.Task[None] | None = None
        self._restart: asyncio.TimerHandle | None = None
        self._watchdog = Watchdog()
        self._stopping = False

    def configure(self, mail: Mail, router_id: str) -> None:
        if mail != self._settings.mail:  # clear the problems of recipients that were removed
            self._report(ClearProblem(Kind.ALERTS_LOST, keep=_destinations(mail)))
        self._settings = Settings(mail, router_id)
        self.router_id = router_id or socket.gethostname()
        if self._process is not None:
            self._process.channel.send(self._settings)

    def recover(self) -> None:
        """Send the alerts that a previous run left in the queue, or in the supervisor's file."""
        decode = msgspec.json.Decoder(dict[str, str]).decode
        self._unsaved = self._state.load(StateName.UNSAVED_QUEUE, decode, intact_strings) or {}
        suffixes: set[str] = set()
        with contextlib.suppress(OSError):
            suffixes = {os.path.splitext(name)[1] for name in os.listdir(self._directory)}
        # Queue files (``alerts.spool``): .late- marks an email for one recipient, and .eml is the first release's format.
        if self._unsaved or any(suffix.startswith((".mail", ".webhook", ".eml", ".late-")) for suffix in suffixes):
            self._start()
        self._load_saved()

    def send(self, alert: Alert, *, mail: bool = True) -> None:
        """Queue an alert for the webhook and, if ``mail`` is true, for the email recipients, where these are configured."""
        declared = self._settings.mail
        is_mailed = mail and declared.recipients and declared.server
        if not is_mailed and not declared.webhook:
            return
        if len(self._unstored) >= MAX_UNSTORED:
            if not self._lost:
                text = (
                    f"SMTP alert dropped: {MAX_UNSTORED} alerts are waiting for the mail process; further drops are only counted"
                )
                self._report(Incident(text, severity=Severity.ERROR, kind=IncidentKind.LOST))
            self._lost += 1
            return
        self._enqueue([QueueAlert(0, alert.subject, alert.body, time.time(), mail)])

    def _enqueue(self, alerts: list[QueueAlert]) -> None:
        for alert in alerts:
            self._number += 1
            self._unstored.append(replace(alert, number=self._number))
            if self._process is not None:
                self._process.channel.send(self._unstored[-1])
        if self._process is None and self._restart is None:
            self._start()

    async def flush(self, limit_s: float) -> None:
        """Wait up to ``limit_s`` seconds until all emails are sent. The rest stays on disk."""
        if self._process is None and self._unstored:  # the process has died, and the stop cannot wait for ``_restart``
            self._start()
        self._stopping = True
        process = self._process
        if process is not None and self._running is not None:
            process.channel.send(Finish(limit_s))
            await asyncio.wait({self._running}, timeout=limit_s + 1.0)
            process.kill()
        self._save()
        self._save_unsaved()

    def mail_snapshot(self) -> MailSnapshot:
        return self._with_unstored(self._exited_counters.mail, self._counters.mail)

    def webhook_snapshot(self) -> MailSnapshot:
        if not self._settings.mail.webhook:
            return MailSnapshot()
        return self._with_unstored(self._exited_counters.webhook, self._counters.webhook)

    def _with_unstored(self, previous: MailSnapshot, current: MailSnapshot) -> MailSnapshot:
        total = _sum(previous, current)
        return replace(total, waiting=total.waiting + len(self._unstored), dropped=total.dropped + self._lost)

    # -- alerts that no process has stored ----------------------------------------------------------------------------

    def _save(self) -> None:
        if not self._unstored or self._unstored[-1].number == self._saved_until:
            return
        # Without this change, the next daemon would repeat some alerts, which is better than losing the others.
        lines = b"".join(msgspec.json.encode(alert) + b"\n" for alert in self._unstored)
        self._state.write(StateName.PENDING_ALERTS, lines, invalidates=False)
        self._saved_until = self._unstored[-1].number

    def _load_saved(self) -> None:
        lines = self._state.load_lines(StateName.PENDING_ALERTS)[:MAX_UNSTORED]
        alerts = []
        for line in lines:
            with contextlib.suppress(msgspec.ValidationError):
                alerts.append(msgspec.json.decode(line, type=QueueAlert))
        if len(alerts) < len(lines):
            intact = b"".join(msgspec.json.encode(alert) + b"\n" for alert in alerts) or None
            self._state.replace_damaged(StateName.PENDING_ALERTS, intact, f"{len(lines) - len(alerts)} of its alerts are invalid")
        if alerts:
            self._enqueue(alerts)
            self._saved_until = self._number

    def _remove_saved(self) -> None:
        self._saved_until = 0
        self._save_unsaved()  # first, because it may hold these alerts now
        self._state.write(StateName.PENDING_ALERTS, None, invalidates=False)

    # -- changes to the queue that the process could not write --------------------------------------------------------

    def _update_unsaved(self, changes: dict[str, str | None]) -> None:
        for key, alert in changes.items():
            if alert is None:
                self._unsaved.pop(key, None)
            elif len(self._unsaved) < MAX_UNSAVED:
                self._unsaved[key] = alert
        if self._save_timer is None:
            self._save_timer = asyncio.get_running_loop().call_later(SAVE_DELAY_S, self._save_unsaved)

    def _save_unsaved(self) -> None:
        if self._save_timer is not None:
            self._save_timer.cancel()
            self._save_timer = None
            self._state.write(StateName.UNSAVED_QUEUE, msgspec.json.encode(self._unsaved) if self._unsaved else None)

    # -- the process --------------------------------------------------------------------------------------------------

    def _start(self) -> None:
        self._restart = None
        if self._stopping:
            return
        try:
            process = Process(partial(worker.serve, self._directory), "relevo-mail", FromWorker)
        except OSError as error:
            self._start_later(f"failed to start ({error.strerror})")
            return
        process.channel.send(UnsavedChanges(dict(self._unsaved)))
        process.channel.send(self._settings)
        for message in self._unstored:  # includes alerts that a previous process received but did not store
            process.channel.send(message)
        self._process = process
        self._running = start_background_task(self._run(process), "mail messages")

    def _report_error(self, operation: str, error: BaseException | str) -> None:
        self._report(internal_error(f"mail process: {operation}", error))

    async def _run(self, process: Process) -> None:
        """Handle the process's messages until it exits, add up its counters, and start a replacement if needed."""
        watching = start_background_task(self._watchdog.watch(process), "mail watchdog")
        await process.listen(partial(self._handle_message, process), self._report_error)
        if self._stopping:  # its channel is closed, but a thread of it may still wait for a name server
            process.kill()
        status = await wait_for_exit(process.pid)
        watching.cancel()
        self._process = None
        mail, webhook = self._counters.mail, self._counters.webhook
        self._exited_counters = QueueCounters(
            _sum(self._exited_counters.mail, mail), _sum(self._exited_counters.webhook, webhook)
        )
        self._counters = QueueCounters(replace(mail, delivered=0, dropped=0), replace(webhook, delivered=0, dropped=0))
        if status and not self._stopping:
            self._start_later(self._watchdog.kill_reason or describe_exit(status))
        elif self._unstored and not self._stopping:  # it exited as idle just when new alerts arrived
            self._start()

    def _handle_message(self, process: Process, message: FromWorker) -> None:
        match message:
            case Stored(number=last):
                while self._unstored and self._unstored[0].number <= last:
                    self._unstored.popleft()
                if 0 < self._saved_until <= last:
                    self._remove_saved()
            case UnsavedChanges(entries=changes):
                self._update_unsaved(changes)
            case QueueCounters():
                self._counters = message
            case Log() | RaiseProblem() | ClearProblem():
                self._report(message)
            case SecretRequest(kind=kind):
                process.channel.send(self._secret(kind))

    def _secret(self, kind: SecretKind) -> SecretResponse:
        """Read a secret at each attempt, so that fixing the file requires no reload."""
        mail = self._settings.mail
        file = mail.password_file if kind == "password" else mail.webhook.removeprefix("file:")
        if not file:
            return SecretResponse(kind)
        try:
            text = read_password(file)
        except HostError as error:
            return SecretResponse(kind, error=f"{error} ({error.hint})" if error.hint else str(error))
        if kind == "webhook":
            text = text.strip()
            if not is_url(text):
                return SecretResponse(kind, error=f"{file} does not contain a URL")
        return SecretResponse(kind, text)

    def _start_later(self, reason: str) -> None:
        self._save()
        text = f"mail process {reason}: retrying in {RESTART_S:g} s"
        # The problem is renewed if the retry fails.
        self._report(RaiseProblem(Kind.PROCESS_UNRESPONSIVE, "mail process", text, expires_after_s=2 * RESTART_S))
        self._restart = asyncio.get_running_loop().call_later(RESTART_S, self._start)


def _destinations(mail: Mail) -> frozenset[str]:
    """Return the alert destinations, as problem subjects."""
    subjects = {WEBHOOK_ALERTS} if mail.webhook else set()
    if mail.recipients and mail.server:
        subjects |= {MAILS, *(mails_to(_address_of(recipient)) for recipient in mail.recipients)}
    return frozenset(subjects)


def _address_of(recipient: str) -> str:
    """Extract the address from ``Name <address>`` without the email library, which the supervisor does not load."""
    return recipient.rpartition("<")[2].rstrip(">").strip()


def _sum(previous: MailSnapshot, current: MailSnapshot) -> MailSnapshot:
    """Add the counters of exited processes to those of the current one."""
    return MailSnapshot(
        waiting=current.waiting,
        delivered=previous.delivered + current.delivered,
        dropped=previous.dropped + current.dropped,
        last_error=current.last_error,
        last_status=current.last_status or previous.last_status,
    )
