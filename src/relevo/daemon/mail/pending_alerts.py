"""The supervisor's side of the mail process: alerts wait here until the process has written them to disk.

    supervisor ── settings, alert 1, alert 2 ──▶ mail process, which is started on demand
    supervisor ◀── Stored(2) ────────────────── alerts 1 and 2 are on disk
    supervisor ◀── request for the password ─── only the supervisor may read its file
    supervisor ── the password ───────────────▶

The process exits when its queues have been empty for a while. A new process receives every alert that is not stored yet.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time
from collections import deque
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from relevo.alerts.message import Alert
from relevo.daemon.child import Process, end_of
from relevo.daemon.mail import worker
from relevo.daemon.mail.messages import Count, Finish, FromWorker, Post, Secret, Secrets, Settings, Stored, ToWorker, WantSecret
from relevo.errors import HostError
from relevo.fsm.events import Log
from relevo.fsm.reporting import Hold, Incident, Release, Say, own_fault
from relevo.host.files.secret_files import read_password
from relevo.host.processes.fork import how_it_ended
from relevo.model import Mail
from relevo.model.configuration import is_url
from relevo.model.problems import MAILS, WEBHOOK_ALERTS, Kind, Mishap, mails_to
from relevo.observe.snapshot import MailSnapshot
from relevo.severity import Severity
from relevo.wire.framing import decoder

MAX_UNSTORED: Final = 25_000
"""Maximum number of alerts that wait for a mail process, which equals the size of its queue."""
RESTART_S: Final = 5.0
"""Seconds before a failed mail process is restarted."""


class Mailbox:
    """Starts the mail process on demand, and sends it the alerts. ``folder`` is the queue directory."""

    def __init__(self, folder: Path, say: Say) -> None:
        for kind in (FromWorker, ToWorker):
            decoder(kind)  # cached before the fork, so that the processes share its memory
        self._folder = folder
        self._say = say
        self._settings = Settings(Mail(), router_id="")
        self.router_id = ""  # from the settings, or the host name by default

        self._number = 0  # of the latest ``Post``
        self._unstored: deque[Post] = deque()
        self._lost = 0  # alerts that did not fit into ``_unstored``
        self._count = Count()  # as reported by the current process
        self._former = Count()  # the total of the processes that have ended

        # Either a process and its task are running, or a restart timer is pending, or there is nothing to send.
        self._process: Process | None = None
        self._running: asyncio.Task[None] | None = None
        self._restart: asyncio.TimerHandle | None = None
        self._stopping = False

    def configure(self, mail: Mail, router_id: str) -> None:
        """Use these recipients and this server from now on."""
        if mail != self._settings.mail:  # clear the problems of recipients that were removed
            self._say(Release(Kind.ALERTS_LOST, but=_destinations(mail)))
        self._settings = Settings(mail, router_id)
        self.router_id = router_id or socket.gethostname()
        if self._process is not None:
            self._process.channel.send(self._settings)

    def recover(self) -> None:
        """Send the alerts that a previous run left in the queue."""
        # Queue files (``alerts.spool``): .late- marks an email for one recipient, and .eml is the first release's format.
        with contextlib.suppress(OSError):
            if any(name.endswith((".mail", ".webhook", ".eml")) or ".late-" in name for name in os.listdir(self._folder)):
                self._start()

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
                self._say(Incident(text, severity=Severity.ERROR, kind=Mishap.LOST))
            self._lost += 1
            return
        self._number += 1
        post = Post(self._number, alert.subject, alert.body, time.time(), mail)
        self._unstored.append(post)
        if self._process is not None:
            self._process.channel.send(post)
        elif self._restart is None:
            self._start()

    async def flush(self, limit_s: float) -> None:
        """Wait up to ``limit_s`` seconds until all emails are sent. The rest stays on disk."""
        if self._process is None and self._unstored:  # the process has died, and the stop cannot wait for ``_restart``
            self._start()
        self._stopping = True
        process = self._process
        if process is None or self._running is None:
            return
        process.channel.send(Finish(limit_s))
        await asyncio.wait({self._running}, timeout=limit_s + 1.0)
        process.kill()

    def snapshot(self) -> MailSnapshot:
        """Return the state of the email queue."""
        return self._with_unstored(self._former.mail, self._count.mail)

    def webhook_snapshot(self) -> MailSnapshot:
        """Return the state of the webhook queue."""
        return self._with_unstored(self._former.webhook, self._count.webhook) if self._settings.mail.webhook else MailSnapshot()

    def _with_unstored(self, former: MailSnapshot, present: MailSnapshot) -> MailSnapshot:
        total = _sum(former, present)
        return replace(total, waiting=total.waiting + len(self._unstored), dropped=total.dropped + self._lost)

    # -- the process --------------------------------------------------------------------------------------------------

    def _start(self) -> None:
        self._restart = None
        if self._stopping:
            return
        try:
            process = Process(partial(worker.serve, self._folder), "relevo-mail", FromWorker)
        except OSError as error:
            self._start_later(f"failed to start ({error.strerror})")
            return
        process.channel.send(self._settings)
        for post in self._unstored:  # includes alerts that a previous process received but did not store
            process.channel.send(post)
        self._process = process
        self._running = asyncio.create_task(self._run(process), name="mail messages")

    async def _run(self, process: Process) -> None:
        """Handle the process's messages until it exits, add up its counters, and start a replacement if needed."""
        await process.listen(partial(self._take, process), lambda text: self._say(own_fault("mail process", text)))
        if self._stopping:  # its channel is closed, but a thread of it may still wait for a name server
            process.kill()
        status = await end_of(process.pid)
        self._process = None
        mail, webhook = self._count.mail, self._count.webhook
        self._former = Count(_sum(self._former.mail, mail), _sum(self._former.webhook, webhook))
        self._count = Count(replace(mail, delivered=0, dropped=0), replace(webhook, delivered=0, dropped=0))
        if status and not self._stopping:
            self._start_later(how_it_ended(status))
        elif self._unstored and not self._stopping:  # it exited as idle just when new alerts arrived
            self._start()

    def _take(self, process: Process, message: FromWorker) -> None:
        match message:
            case Stored(number=last):
                while self._unstored and self._unstored[0].number <= last:
                    self._unstored.popleft()
            case Count():
                self._count = message
            case Log() | Hold() | Release():
                self._say(message)
            case WantSecret(what=what):
                process.channel.send(self._secret(what))

    def _secret(self, what: Secrets) -> Secret:
        """Read a secret at each attempt, so that fixing the file requires no reload."""
        mail = self._settings.mail
        file = mail.password_file if what == "password" else mail.webhook.removeprefix("file:")
        if not file:
            return Secret(what)
        try:
            text = read_password(file)
        except HostError as error:
            return Secret(what, error=f"{error} ({error.hint})" if error.hint else str(error))
        if what == "webhook":
            text = text.strip()
            if not is_url(text):
                return Secret(what, error=f"{file} does not contain a URL")
        return Secret(what, text)

    def _start_later(self, why: str) -> None:
        text = f"mail process {why}: retrying in {RESTART_S:g} s"
        self._say(Hold(Kind.PROCESS_SILENT, "process mail", text, lasts_s=2 * RESTART_S))  # renewed if the retry fails
        self._restart = asyncio.get_running_loop().call_later(RESTART_S, self._start)


def _destinations(mail: Mail) -> frozenset[str]:
    """Return the alert destinations, as problem subjects."""
    subjects = {WEBHOOK_ALERTS} if mail.webhook else set()
    if mail.recipients and mail.server:
        subjects |= {MAILS, *(mails_to(_bare(recipient)) for recipient in mail.recipients)}
    return frozenset(subjects)


def _bare(recipient: str) -> str:
    """Extract the address from ``Name <address>`` without the email library, which the supervisor does not load."""
    return recipient.rpartition("<")[2].rstrip(">").strip()


def _sum(former: MailSnapshot, present: MailSnapshot) -> MailSnapshot:
    """Add the counters of exited processes to those of the current one."""
    return MailSnapshot(
        waiting=present.waiting,
        delivered=former.delivered + present.delivered,
        dropped=former.dropped + present.dropped,
        last_error=present.last_error,
        last_status=present.last_status or former.last_status,
    )
