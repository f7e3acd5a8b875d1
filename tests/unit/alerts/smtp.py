"""Mail servers for tests: aiosmtpd in the test's own event loop, and scripted servers."""

from __future__ import annotations

import asyncio
import contextlib
import email
import email.policy
import ssl
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

from relevo.alerts.alert_texts import Alert
from relevo.alerts.mail_outbox import MailOutbox
from relevo.alerts.outbox import Outbox
from relevo.alerts.spool import Spool
from relevo.host.files.configuration_file import read_configuration
from relevo.model import Endpoint, Mail
from tests.unit.fake_reporter import FakeReporter

ADDRESS = "127.0.0.1"


class Inbox:
    """Accepts emails. ``answers``, ``by_subject``, ``at_rcpt`` and ``at_mail`` hold the error replies to send instead."""

    def __init__(self) -> None:
        self.subjects: list[str] = []
        self.raw: list[bytes] = []
        self.envelopes: list[Envelope] = []
        self.sessions: list[Session] = []
        self.answers: list[str] = []
        self.by_subject: dict[str, str] = {}
        self.at_rcpt: list[str] = []
        self.at_mail: list[str] = []

    async def handle_MAIL(self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]) -> str:
        if self.at_mail:
            return self.at_mail.pop(0)
        envelope.mail_from = address
        return "250 OK"

    async def handle_RCPT(self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]) -> str:
        if self.at_rcpt:
            return self.at_rcpt.pop(0)
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:
        content = envelope.original_content or b""
        subject = str(email.message_from_bytes(content, policy=email.policy.default)["Subject"])
        if self.answers:
            return self.answers.pop(0)
        if subject in self.by_subject:
            return self.by_subject[subject]
        self.subjects.append(subject)
        self.raw.append(content)
        self.envelopes.append(envelope)
        self.sessions.append(session)
        return "250 OK"


@contextlib.asynccontextmanager
async def mail_server(inbox: Inbox, port: int = 0, **options: object) -> AsyncIterator[Endpoint]:
    """Run aiosmtpd with ``inbox`` as its handler."""
    loop = asyncio.get_running_loop()
    server = await loop.create_server(
        lambda: SMTP(inbox, hostname="mail.test", loop=loop, **options),  # type: ignore[arg-type]
        ADDRESS,
        port,
        reuse_address=True,
    )
    try:
        yield Endpoint(*server.sockets[0].getsockname())
    finally:
        server.close()


@contextlib.asynccontextmanager
async def scripted_server(
    serve: Callable[[asyncio.StreamReader, asyncio.StreamWriter], object],
) -> AsyncIterator[Endpoint]:
    """Run a server that handles every connection with ``serve``."""
    tasks = set()

    async def run(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.add(asyncio.current_task())
        with contextlib.suppress(OSError, asyncio.CancelledError):
            await serve(reader, writer)  # type: ignore[misc]
        writer.close()

    server = await asyncio.start_server(run, ADDRESS, 0)
    try:
        yield Endpoint(*server.sockets[0].getsockname())
    finally:
        server.close()
        for task in tasks:
            task.cancel()


def authenticator(server: SMTP, session: Session, envelope: Envelope, mechanism: str, data: LoginPassword) -> AuthResult:
    """Only the user ``relevo`` with the password ``secret`` may send."""
    return AuthResult(success=(data.login, data.password) == (b"relevo", b"secret"), handled=False)


def server_tls(certificate: str, key: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


class Log(FakeReporter):
    """The reports of an outbox."""

    @property
    def text(self) -> str:
        return "\n".join(self)


def outbox(directory: Path, server: Endpoint | None, **mail: object) -> tuple[MailOutbox, Log]:
    """Return an outbox for ``server`` with short timeouts, and its log."""
    log = Log()

    async def password() -> str:
        return read_configuration(file).rstrip("\r\n") if (file := str(mail.get("password_file", ""))) else ""

    box = MailOutbox(Spool(directory), log, password)
    box.spool.recover()
    box.configure(settings(server, **mail), "LVS_1")
    return box, log


@contextlib.asynccontextmanager
async def sending_to(inbox: Inbox, directory: Path, **mail: object) -> AsyncIterator[tuple[MailOutbox, Log]]:
    """Run a mail server for ``inbox``, and yield an outbox for it."""
    async with mail_server(inbox) as server:
        yield outbox(directory, server, **mail)


def queue(box: Outbox, alert: Alert, at: float | None = None) -> None:
    """Queue an alert, by default with the current time."""
    box.send([(alert, time.time() if at is None else at)])


async def no_password() -> str:
    return ""


def settings(server: Endpoint | None, **mail: object) -> Mail:
    known: dict[str, object] = {"recipients": ("admin@example.com",), "sender": "relevo@example.com", "connect_timeout_s": 2.0}
    return Mail(server=server, **{**known, **mail})  # type: ignore[arg-type]


def send(box: MailOutbox, *subjects: str) -> None:
    for subject in subjects:
        queue(box, Alert(subject, f"body of {subject}"))


def labelled(*subjects: str) -> list[str]:
    return [f"[LVS_1] {subject}" for subject in subjects]
