"""A queue of alerts on disk, which leave in order, and again until they arrive. It runs in the mail process.

    send ─▶ spool, the disk ─▶ machine ─── Deliver ──▶ deliver, a mail or a request
                                  ▲  ▲                   │
                             timer   └── Sent, Failed ───┘

The machine (``machines.mail_queue``) decides what leaves when, and what leaves together; an outbox does it.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

import msgspec

from relevo.alerts.credentials import Credentials
from relevo.alerts.message import Alert, StoredAlert
from relevo.alerts.spool import Spool
from relevo.machines.events import Log
from relevo.machines.mail_queue import (
    Deliver,
    Effect,
    Failed,
    Forget,
    Gathering,
    Input,
    MailQueueMachine,
    Postponed,
    Queued,
    State,
)
from relevo.machines.said import Hold, Incident, Release, Say, Symptom
from relevo.model import Mail
from relevo.model.problems import Kind, Mishap


class Outbox(ABC):
    """The queue, its disk and its deliveries. ``changed`` is called whenever the queue has changed."""

    what: str
    """What is delivered, in log lines."""
    way: str
    """The subject of its conditions."""

    def __init__(self, spool: Spool, say: Say, credentials: Credentials, changed: Callable[[], None] = lambda: None) -> None:
        self.spool = spool
        self.credentials = credentials
        self.machine = MailQueueMachine()
        self.mail = Mail()
        self.router_id = ""
        self.delivered = 0
        self.dropped = 0
        self._say = say
        self._changed = changed
        self._timer: asyncio.TimerHandle | None = None  # while the machine waits: for the next try, or for more alerts
        self._delivery: asyncio.Task[None] | None = None  # the last one; there is one at a time
        self._disk_errors = 0  # the spool's count at the last look
        self._disk_error = ""
        self._syncing: asyncio.Task[None] | None = None
        self._looking: asyncio.Task[None] | None = None  # for other credentials, after the server has refused these

    @property
    def waiting(self) -> int:
        """How many alerts have not arrived."""
        return len(self.machine)

    @property
    def last_error(self) -> str:
        """Why the last try failed; empty if it did not."""
        return self.machine.last_error

    @property
    @abstractmethod
    def is_configured(self) -> bool:
        """Whether the configuration wants alerts to leave this way."""

    @abstractmethod
    async def deliver(self, number: int, alerts: Sequence[StoredAlert]) -> Input:
        """Deliver one alert or several together; return ``Sent`` or ``Failed`` with ``number``."""

    def configure(self, mail: Mail, router_id: str) -> None:
        """Use these recipients and this server from now on, at once if others were to be tried later."""
        former, self.mail = self.mail, mail
        self.router_id = router_id
        if former != mail:
            self._try_now()

    def recover(self) -> None:
        """Queue the mails that a former run left."""
        numbers = self.spool.recover()
        if numbers:
            self._say(Log(f"{len(numbers)} queued alerts of a former run are sent now"))
        for number in numbers:
            self._receive(Queued(number))
        self._report_disk_error()

    def send(self, alerts: Sequence[tuple[Alert, float]]) -> None:
        """Queue alerts that came together, each with its time, if they are wanted: they are on disk then."""
        if not alerts or not self.is_configured:
            return
        host = socket.gethostname() or "localhost"
        # Every try has the same identification: a mail whose server was cut off after it took it comes twice, and is known by it.
        self.keep([StoredAlert(at, alert.subject, alert.body, _identification(host)) for alert, at in alerts])

    def keep(self, alerts: Sequence[StoredAlert]) -> None:
        """Queue alerts that came together."""
        numbers = self.spool.add_all([msgspec.json.encode(alert) for alert in alerts])
        self._report_disk_error()
        if self._syncing is None:
            self._syncing = asyncio.create_task(self._sync(), name="sync the queue")
        for number in numbers:
            self._receive(Queued(number))

    async def _sync(self) -> None:
        """Have the disk take the queue, while others go on: ten thousand alerts at once take it seconds."""
        while await asyncio.to_thread(self.spool.sync):
            pass  # more may have come meanwhile
        self._syncing = None

    async def flush(self, limit_s: float) -> None:
        """Wait until all mails are sent, at most ``limit_s``; the rest stays on disk."""
        self.machine.hurried = True
        self._try_now()
        try:
            async with asyncio.timeout(limit_s):
                while self.machine.state is State.SENDING and self._delivery is not None:
                    await asyncio.wait({self._delivery})  # its end begins the next one
        except TimeoutError:
            pass
        if self._timer is not None:
            self._timer.cancel()
        for task in (self._delivery, self._looking):
            if task is not None:
                task.cancel()

    def _report_disk_error(self) -> None:
        """Say that the disk takes no alerts: once, until it takes one again or refuses for another reason."""
        former, self._disk_error = self._disk_error, ""
        if self.spool.errors > self._disk_errors:
            self._disk_errors, self._disk_error = self.spool.errors, self.spool.last_error
            if self._disk_error != former:
                self._say(Incident(f"mail queue: {self._disk_error}; alerts are kept in memory", kind=Mishap.NOT_WRITTEN))

    # -- driving the machine -----------------------------------------------------------------------------------

    def _receive(self, event: Input) -> None:
        self._execute(self.machine.receive(event, time.monotonic()))

    def _try_now(self) -> None:
        """Do not wait for the time of the next try, or for more alerts."""
        if self._timer is not None:
            self._timer.cancel()
            self._due()

    async def _await_credentials(self) -> None:
        await self.credentials.change()
        self._looking = None
        self._try_now()

    def _due(self) -> None:
        self._timer = None
        # `_try_now` comes before the machine's deadline, when the machine would do nothing.
        self._execute(self.machine.expire(max(time.monotonic(), self.machine.deadline() or 0.0)))

    def _execute(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Deliver(numbers=numbers):
                    self._delivery = asyncio.create_task(self._deliver(numbers), name=f"{self.what} {numbers[0]}")
                case Forget():
                    self._forget(effect)
                case Postponed(delay_s=delay_s, reason=reason):
                    text = f"{self.what} not sent ({reason}): trying again in {delay_s:g} s, {len(self.machine)} waiting"
                    self._say(Symptom(text, kind=Kind.ALERTS_STUCK))
                    # Only alerts that wait are in danger. Else the alert about this condition would cause the next one.
                    if self._disk_error:
                        self._say(Hold(Kind.STATE_NOT_KEPT, f"the queue of {self.way}", self._disk_error))
                    self._timer = asyncio.get_running_loop().call_later(delay_s, self._due)
                    if self.credentials.are_refused and self._looking is None:
                        self._looking = asyncio.create_task(self._await_credentials(), name="look for other credentials")
                case Gathering(delay_s=delay_s):
                    self._timer = asyncio.get_running_loop().call_later(delay_s, self._due)
        self._changed()

    def _forget(self, effect: Forget) -> None:
        count = len(effect.numbers)
        self.spool.remove(*effect.numbers)
        if effect.delivered:
            self.delivered += count
            sent = f"{self.what} successfully sent." if count == 1 else f"{count} {self.what}s successfully sent together."
            self._say(Log(sent))
            self._say(Release(Kind.ALERTS_LOST, self.way))
        else:
            self.dropped += count
            self._say(Incident(f"{self.what} dropped: {effect.reason}", kind=Mishap.LOST))
            if self.is_configured:  # else nobody wants them any more
                self._say(Hold(Kind.ALERTS_LOST, self.way, effect.reason, ask="relevo alert test"))
        if not len(self.machine):
            self._say(Release(Kind.STATE_NOT_KEPT, f"the queue of {self.way}"))

    async def _deliver(self, numbers: tuple[int, ...]) -> None:
        first = numbers[0]
        try:
            alerts = [_read(text, number) for number in numbers if (text := self.spool.read(number)) is not None]
            if alerts:
                outcome = await self.deliver(first, alerts)
            else:
                gone = not self.spool.holds(first)  # a disk that fails to read may do so later
                outcome = Failed(first, self.spool.last_error or "the queued alert is gone", permanent=gone)
        except Exception as error:  # without an outcome the machine would wait for ever, and with it all that follows
            outcome = Failed(first, f"{type(error).__name__}: {error}")
        self._receive(outcome)


def _identification(host: str) -> str:
    return f"<{time.time_ns():x}.{os.urandom(6).hex()}@{host}>"


def _read(text: bytes, number: int) -> StoredAlert:
    """Return a stored alert; of a damaged one what says so."""
    try:
        return msgspec.json.decode(text, type=StoredAlert)
    except msgspec.MsgspecError:
        return StoredAlert(time.time(), "An alert that was damaged on the disk", "", f"<damaged.{number}@localhost>")
