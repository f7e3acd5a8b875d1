"""The unprivileged mail process: writes alerts to the queue on disk, and sends them.

It is a separate process because alerts contain untrusted text (responses of real servers), mail servers are untrusted too, and
the libraries are large. The process is started for an alert, and exits when it has been idle for a while.
"""

from __future__ import annotations

import asyncio
import os
import socket
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from relevo.alerts.alert_texts import Alert
from relevo.daemon import sandbox
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.mail import ROLE
from relevo.daemon.mail.ipc_messages import (
    Finish,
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
from relevo.errors import ConfigurationError
from relevo.fsm.reporting import Incident, process_limits_report
from relevo.host.processes.hostname import DefaultSender
from relevo.host.processes.landlock import OWN
from relevo.model.problem_kinds import IncidentKind
from relevo.model.snapshot import MailSnapshot

if TYPE_CHECKING:  # the supervisor imports this module, and needs nothing of the queues
    from relevo.alerts.outbox import Outbox

IDLE_S: Final = 5.0


def serve(directory: Path, sock: socket.socket) -> None:
    """Run the process. ``directory`` is the queue directory."""
    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    default_sender = DefaultSender()  # while this process has the daemon's user
    queue_errors = _enter_queue_directory(directory)
    errors = sandbox.confine(ROLE, ((directory, OWN), *sandbox.extra_resolver_paths()))
    channel.send(process_limits_report("mail", errors))
    for problem in queue_errors:
        channel.send(Incident(problem, kind=IncidentKind.NOT_WRITTEN))
    asyncio.run(Mailer(channel, default_sender).run())


def _enter_queue_directory(directory: Path) -> list[str]:
    """Change into the queue directory, so that no access to its parents is needed. Return any errors.

    If the disk is full or read-only, alerts are still sent, and those that must wait are queued in memory.
    """
    errors = []
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        sandbox.chown_to_role(ROLE, directory, *directory.iterdir())
    except OSError as error:
        errors.append(f"cannot prepare the mail queue directory {directory}: {error.strerror}")
    try:
        os.chdir(directory)
    except OSError:
        os.chdir("/")  # where the process may not write
    return errors


class Mailer:
    def __init__(self, channel: AsyncChannel[ToWorker], default_sender: DefaultSender) -> None:
        from relevo.alerts.mail_outbox import MailOutbox
        from relevo.alerts.spool import Spool, Unsaved
        from relevo.alerts.webhook import WebhookOutbox
        from relevo.migrations import eml_alerts

        self.channel = channel
        self._unsaved = Unsaved()
        spool = Spool(Path(), legacy_format=(eml_alerts.SUFFIX, eml_alerts.convert_eml), unsaved=self._unsaved)
        self.mail = MailOutbox(spool, channel.send, partial(self._secret, "password"), self._report, default_sender)
        spool = Spool(Path(), ".webhook", unsaved=self._unsaved)
        self.webhook = WebhookOutbox(spool, channel.send, partial(self._secret, "webhook"), self._report)
        self._outboxes = (self.mail, self.webhook)
        self._secrets: dict[SecretKind, asyncio.Queue[SecretResponse]] = {"password": asyncio.Queue(), "webhook": asyncio.Queue()}
        self._used_at = 0.0
        self._finishing: asyncio.Task[None] | None = None
        self._reporting: asyncio.Handle | None = None
        self._unstored: list[QueueAlert] = []  # alerts that are not on disk yet

    async def run(self) -> None:
        """Run until the supervisor exits, or the queues have been empty for ``IDLE_S``."""
        await self.channel.open()
        clock = asyncio.get_running_loop().time
        self._used_at = clock()
        listening = asyncio.create_task(self._listen(), name="messages")
        while not listening.done():
            idle_s = clock() - self._used_at
            if not any(outbox.waiting for outbox in self._outboxes) and idle_s >= IDLE_S:
                listening.cancel()
                break
            await asyncio.wait({listening}, timeout=max(1.0, IDLE_S - idle_s))
        if self._reporting is not None:
            self._report_now()
        await self.channel.drain()

    async def _listen(self) -> None:
        recovered = False
        async for message in self.channel.messages():
            self._used_at = asyncio.get_running_loop().time()
            if isinstance(message, QueueAlert):
                self._unstored.append(message)
                self._report()  # deferred until all pending messages have been read
                continue
            self._store()  # before new settings apply: an alert goes to the destinations configured when it arrived
            match message:
                case UnsavedChanges(entries=entries):
                    self._unsaved.entries = {key: alert or "" for key, alert in entries.items()}
                case Settings(mail=mail, router_id=router_id):
                    self.mail.configure(mail, router_id)
                    self.webhook.configure(mail, router_id or socket.gethostname())
                    if not recovered:
                        for outbox in self._outboxes:
                            outbox.recover()
                        self._send_unsaved()
                    recovered = True
                case SecretResponse(kind=kind):
                    self._secrets[kind].put_nowait(message)
                case Finish(limit_s=limit_s):
                    # Delivery may need a secret, so keep receiving messages meanwhile.
                    self._finishing = asyncio.create_task(self._finish(limit_s), name="finish")

    async def _finish(self, limit_s: float) -> None:
        await asyncio.gather(*(outbox.flush(limit_s) for outbox in self._outboxes))
        self._report_now()
        await self.channel.drain()
        self.channel.close()

    def _store(self) -> None:
        """Queue the current batch of alerts, and acknowledge it."""
        if not self._unstored:
            return
        alerts, self._unstored = self._unstored, []
        self.mail.send([(Alert(alert.subject, alert.body), alert.at) for alert in alerts if alert.mail])
        self.webhook.send([(Alert(alert.subject, alert.body), alert.at) for alert in alerts])
        self._send_unsaved()
        self.channel.send(Stored(alerts[-1].number))

    def _send_unsaved(self) -> None:
        changes, self._unsaved.changes = self._unsaved.changes, {}
        if changes:
            self.channel.send(UnsavedChanges(changes))

    def _report(self) -> None:
        """Schedule one report for a whole batch, which may contain ten thousand alerts."""
        if self._reporting is None:
            self._reporting = asyncio.get_running_loop().call_soon(self._report_now)

    def _report_now(self) -> None:
        if self._reporting is not None:
            self._reporting.cancel()
            self._reporting = None
        self._store()
        self._send_unsaved()
        webhook = msgspec.structs.replace(self._state(self.webhook), last_status=self.webhook.last_status)
        self.channel.send(QueueCounters(self._state(self.mail), webhook))

    @staticmethod
    def _state(outbox: Outbox) -> MailSnapshot:
        return MailSnapshot(
            waiting=outbox.waiting, delivered=outbox.delivered, dropped=outbox.dropped, last_error=outbox.last_error
        )

    async def _secret(self, kind: SecretKind) -> str:
        self.channel.send(SecretRequest(kind))
        response = await self._secrets[kind].get()
        if response.error:
            raise ConfigurationError(response.error)
        return response.text
