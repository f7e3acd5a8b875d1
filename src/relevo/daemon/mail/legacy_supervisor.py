"""Runs this release's mail process for the supervisor of an earlier release. ``relevo.alerts.mail`` executes it:

    python -m relevo.daemon.mail.legacy_supervisor QUEUE_DIRECTORY DESCRIPTOR old-names|current-names

Up to commit 9807ef2, the messages have the same content as today's, but other names.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

import msgspec

from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.mail import worker
from relevo.daemon.mail.ipc_messages import QueueCounters, SecretRequest, Stored, ToWorker
from relevo.fsm.events import Log
from relevo.fsm.reporting import ProblemLog, RaiseProblem
from relevo.host import libc

_RECEIVED_TAGS: Final = {"Post": "QueueAlert", "Secret": "SecretResponse"}


class LegacyChannel(AsyncChannel[ToWorker]):
    """Translates the messages of the mail process. Problems become log lines, which every release accepts."""

    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock, dict[str, Any], worker=True)

    async def messages(self) -> AsyncIterator[ToWorker]:
        message: Any
        async for message in super().messages():
            message["type"] = _RECEIVED_TAGS.get(message["type"], message["type"])
            if "what" in message:
                message["kind"] = message.pop("what")
            yield msgspec.convert(message, ToWorker)

    def send(self, message: Any) -> None:
        match message:
            case Stored():
                super().send(message)
            case QueueCounters(mail=mail, webhook=webhook):
                super().send({"type": "Count", "mail": mail, "webhook": webhook})
            case SecretRequest(kind=kind):
                super().send({"type": "WantSecret", "what": kind})
            case Log(text=text, severity=severity):
                super().send(Log(text, severity))
            case RaiseProblem(kind=kind, subject=subject, reason=reason):
                self.send(ProblemLog(f"{subject} {kind.sentence}: {reason}", kind=kind))


if __name__ == "__main__":
    libc.set_process_name("relevo-mail")
    directory, sock = Path(sys.argv[1]), socket.socket(fileno=int(sys.argv[2]))
    if sys.argv[3] == "old-names":
        worker.serve_channel(directory, LegacyChannel(sock))
    else:
        worker.serve(directory, sock)
