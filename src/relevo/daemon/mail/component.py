"""Turns the other components' events into alerts: emails, webhooks, notify scripts and FIFO lines."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final

from relevo.alerts.dispatch import Dispatcher
from relevo.alerts.fifo import Fifos
from relevo.alerts.notify import Notifier
from relevo.daemon.balancer.messages import ShutdownNotice
from relevo.daemon.component import Daemon, Part
from relevo.daemon.config import references
from relevo.daemon.mail.pending_alerts import Mailbox
from relevo.model import Configuration
from relevo.node.balancer.inputs import UseConfiguration

FLUSH_S: Final = 3.0
"""Seconds that a stop waits for emails. Unsent emails stay on disk."""
SCRIPTS_S: Final = 8.0
"""Seconds that a stop waits for scripts. A container has 10 s to stop (docker-stop(1))."""


class AlertsPart(Part):
    """Sends alerts for state changes. Its state survives worker restarts, so these cause no duplicate alerts."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.mailbox = Mailbox(daemon.options.state / "mail", self.say)
        self._notifier = Notifier(self.say, lambda subject: self.dispatcher.has_subject(subject))  # noqa: PLW0108 - made below
        self._fifos = Fifos(self.say)
        self.dispatcher: Dispatcher = Dispatcher(self.mailbox, self._notifier, self._fifos, daemon.record.add)

    def match(self, configuration: Configuration) -> None:
        self.dispatcher.configure(configuration)
        self._fifos.configure(configuration.global_defs)
        if self.daemon.starting:
            self.mailbox.recover()
        else:
            self.dispatcher.repeat_states()
        self._forget_failures(configuration)

    def _forget_failures(self, configuration: Configuration) -> None:
        if self._notifier.holds_failures:
            self._notifier.keep_failures_of({script for script, _, _ in references.scripts(configuration)})

    def hear(self, news: object) -> None:
        match news:
            case UseConfiguration(configuration=configuration):
                self.dispatcher.configure(configuration)
                self._forget_failures(configuration)
            case ShutdownNotice(services=services):
                self.dispatcher.shutdown(services)
            case _:
                self.dispatcher.hear(news)

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the state of both queues."""
        mail, webhook = self.mailbox.snapshot(), self.mailbox.webhook_snapshot()
        return {"router_id": self.mailbox.router_id, "mail": mail, "webhook": webhook, "scripts_failed": self._notifier.failed}

    async def end(self) -> None:
        """Wait for pending scripts, emails and FIFO lines."""
        async with contextlib.AsyncExitStack() as ending:
            ending.push_async_callback(self._fifos.close, FLUSH_S)
            ending.push_async_callback(self.mailbox.flush, FLUSH_S)
            ending.push_async_callback(self._notifier.flush, SCRIPTS_S)
