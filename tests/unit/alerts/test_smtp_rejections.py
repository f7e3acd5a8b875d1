"""A mail server that rejects one recipient or the password, or that has an unreachable address."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

from relevo.alerts.mail_outbox import MailOutbox
from relevo.alerts.spool import Spool
from relevo.fsm import alert_queue
from relevo.host.sockets import tcp_connect
from relevo.model import Endpoint
from tests.support.waiting import async_wait_until
from tests.unit.alerts.smtp import Inbox, Log, labelled, mail_server, no_password, outbox, send, sending_to, settings

pytestmark = [pytest.mark.time_limit(20), pytest.mark.usefixtures("short_delays")]

DAY, NIGHT = "day@example.com", "night@example.com"


class SelectiveInbox(Inbox):
    """Sends a configured reply for some recipients."""

    def __init__(self, **answers: str) -> None:
        super().__init__()
        self.to = answers
        self.attempted: list[str] = []

    async def handle_RCPT(self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]) -> str:
        local_part = address.partition("@")[0]
        self.attempted.append(local_part)
        if local_part in self.to:
            return self.to[local_part]
        envelope.rcpt_tos.append(address)
        return "250 OK"

    def received_by(self, address: str) -> list[str]:
        """Return the subjects that ``address`` has received."""
        mails = zip(self.subjects, self.envelopes, strict=True)
        return [subject.removeprefix("[LVS_1] ") for subject, envelope in mails if address in envelope.rcpt_tos]


async def test_deferred_recipient_gets_all_alerts_later_in_order(tmp_path: Path) -> None:
    inbox = SelectiveInbox(night="451 4.7.1 greylisted")
    async with sending_to(inbox, tmp_path, recipients=(DAY, NIGHT)) as (box, log):
        send(box, "a", "b", "c")
        await async_wait_until(lambda: box.delivered == 3, 5, "delivery to the day shift")
        assert (inbox.received_by(DAY), inbox.received_by(NIGHT), box.waiting) == (["a", "b", "c"], [], 3)
        assert f"SMTP alert to {NIGHT} not sent (451 4.7.1 greylisted): retrying in 0.05 s" in log.text
        assert "greylisted" in box.last_error
        del inbox.to["night"]
        await async_wait_until(lambda: not box.waiting, 5, "delivery to the night shift")
    assert (inbox.received_by(DAY), inbox.received_by(NIGHT), box.last_error) == (["a", "b", "c"], ["a", "b", "c"], "")
    assert list(tmp_path.iterdir()) == []


async def test_deferred_recipient_is_not_retried_immediately(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alert_queue, "FIRST_RETRY_S", 60.0)
    inbox = SelectiveInbox(night="452 4.2.2 mailbox full")
    async with sending_to(inbox, tmp_path, recipients=(DAY, NIGHT)) as (box, log):
        send(box, "a")
        await async_wait_until(lambda: "mailbox full" in log.text, 5, "the deferral")
        send(box, "b")
        await async_wait_until(lambda: box.delivered == 2, 5, "delivery to the other recipient")
        assert inbox.attempted == ["day", "night", "day"]


async def test_restart_sends_backlog_of_one_recipient(tmp_path: Path) -> None:
    inbox = SelectiveInbox(night="451 later")
    async with mail_server(inbox) as server:
        options = {"recipients": (DAY, f"The Night Shift <{NIGHT}>")}
        previous, _ = outbox(tmp_path, server, **options)
        send(previous, "a", "b")
        await async_wait_until(lambda: previous.delivered == 2, 5, "delivery to the day shift")
        await previous.flush(1.0)
        inbox.to.clear()
        box = MailOutbox(Spool(tmp_path), Log(), no_password)
        box.configure(settings(server, **options), "LVS_1")
        box.recover()
        await async_wait_until(lambda: not box.waiting, 5, "delivery to the night shift")
    assert (inbox.received_by(DAY), inbox.received_by(NIGHT)) == (["a", "b"], ["a", "b"])


async def test_backlog_of_removed_recipient_is_dropped_and_corrupt_files_are_reported(tmp_path: Path) -> None:
    inbox = SelectiveInbox(night="451 later")
    async with mail_server(inbox) as server:
        box, log = outbox(tmp_path, server, recipients=(DAY, NIGHT))
        send(box, "a")
        await async_wait_until(lambda: box.waiting and box.delivered, 5, "a deferred email")
        box.configure(settings(server, recipients=(DAY,)), "LVS_1")
        await async_wait_until(lambda: not box.waiting, 5, "it is dropped")
        assert f"{NIGHT} is no longer in notification_email" in log.text
        (tmp_path / "000000000001.late-0").write_bytes(b"{")
        box.recover()
    assert "1 queued alerts for one recipient were dropped: their files are corrupt" in log.text
    assert [path.name for path in tmp_path.iterdir()] == ["000000000001.late-0.damaged"]


async def test_permanently_rejected_recipient_is_reported_once(tmp_path: Path) -> None:
    inbox = SelectiveInbox(night="550 no such user")
    async with sending_to(inbox, tmp_path, recipients=(DAY, NIGHT)) as (box, log):
        send(box, "a", "b")
        await async_wait_until(lambda: box.delivered == 2, 5, "both")
    assert log.count(f"mails to {NIGHT} were rejected and are lost: 550 no such user") == 1
    assert [envelope.rcpt_tos for envelope in inbox.envelopes] == [[DAY], [DAY]]
    assert (box.waiting, box.last_error) == (0, f"{NIGHT}: 550 no such user")


@pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS")
async def test_rejected_password_is_retried_only_after_it_changes(tmp_path: Path) -> None:
    passwords: list[bytes] = []

    def authenticate(server: SMTP, session: Session, envelope: Envelope, mechanism: str, data: LoginPassword) -> AuthResult:
        passwords.append(data.password)
        return AuthResult(success=data.password == b"secret", handled=False)

    inbox, file = Inbox(), tmp_path / "password"
    file.write_text("expired")
    options = {"authenticator": authenticate, "auth_required": True, "auth_require_tls": False}
    async with mail_server(inbox, **options) as server:
        box, log = outbox(tmp_path / "mail", server, user="relevo", password_file=str(file))
        send(box, "a")
        await async_wait_until(lambda: box.machine.attempts, 5, "a rejection")
        tries = len(passwords)
        box.configure(settings(server, user="relevo", password_file=str(file)), "other name")
        for _ in range(3):  # as a stop does
            await box.flush(0.1)
        assert (tries, len(passwords)) == (2, 2), "PLAIN and LOGIN, once"
        assert f"fix the password in {file} to retry immediately): retrying in 900 s" in log.text
        send(box, "b")
        box, log = outbox(tmp_path / "mail", server, user="relevo", password_file=str(file))
        box.recover()
        await async_wait_until(lambda: box.machine.attempts, 5, "a rejection after the restart")
        file.write_text("secret")
        await async_wait_until(lambda: box.delivered == 2, 5, "both mails")
    assert inbox.subjects == labelled("a", "b")


@pytest.fixture
def dead_address(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Resolve ``mail.example`` to 127.0.0.2, which drops packets, and to 127.0.0.1."""
    with contextlib.ExitStack() as stack:
        full = stack.enter_context(socket.socket())
        full.bind(("127.0.0.2", 0))
        full.listen(0)
        for _ in range(2):  # the kernel drops what does not fit into the queue
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(full.getsockname())

        def find(host: str, port: int, *_: object, **__: object) -> list[tuple[object, ...]]:
            dead = full.getsockname() if host == "mail.example" else ("127.0.0.1", port)
            kind = (socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "")
            return [(*kind, dead), (*kind, ("127.0.0.1", port))]

        monkeypatch.setattr(socket, "getaddrinfo", find)
        yield


async def test_unreachable_address_only_briefly_delays_connection(dead_address: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tcp_connect, "NEXT_ADDRESS_S", 0.01)

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 at once")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
        sock, address = await tcp_connect.connect("mail.example", server.sockets[0].getsockname()[1])
        with sock:
            assert address[0] == sock.getpeername()[0] == "127.0.0.1"
            assert await asyncio.get_running_loop().sock_recv(sock, 100) == b"220 at once"


async def test_address_without_greeting_is_replaced_by_the_next(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inbox = Inbox()
    async with mail_server(inbox) as server, await asyncio.start_server(lambda *_: None, "127.0.0.2", server.port):
        both = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (f"127.0.0.{n}", server.port)) for n in (2, 1)]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: both)
        box, log = outbox(tmp_path, Endpoint("mail.example", server.port), connect_timeout_s=1.0)
        send(box, "a", "b")
        await async_wait_until(lambda: box.delivered == 2, 5, "both mails")
    assert log.text.count("not sent") == 1


@pytest.mark.parametrize("offered", [True, False])
async def test_only_non_ascii_recipient_requires_smtputf8(tmp_path: Path, offered: bool) -> None:
    inbox, other = SelectiveInbox(), "jörg@example.com"
    async with mail_server(inbox, enable_SMTPUTF8=offered) as server:
        box, log = outbox(tmp_path, server, recipients=(other, DAY))
        send(box, "a")
        await async_wait_until(lambda: not box.waiting, 5, "both queues")
    assert (inbox.received_by(DAY), inbox.received_by(other)) == (["a"], ["a"] * offered)
    assert [envelope.smtp_utf8 for envelope in inbox.envelopes] == [False, True][: 1 + offered]
    assert f"To: {DAY}\r\n".encode() in inbox.raw[0]
    assert (f"To: {other}, {DAY}".encode() in inbox.raw[-1]) == offered
    assert (f"{other}: the server accepts only ASCII addresses" in log.text) != offered


async def test_non_ascii_recipient_is_tried_if_the_server_does_not_announce_smtputf8(tmp_path: Path) -> None:
    class LenientInbox(SelectiveInbox):
        async def handle_EHLO(self, server, session, envelope, hostname, responses):
            session.host_name = hostname
            return [line for line in responses if "SMTPUTF8" not in line]

    inbox, other = LenientInbox(), "jörg@example.com"
    async with mail_server(inbox, enable_SMTPUTF8=True) as server:
        box, _ = outbox(tmp_path, server, recipients=(other,))
        send(box, "a")
        await async_wait_until(lambda: not box.waiting, 5, "the queue is empty")
    assert (inbox.received_by(other), [envelope.smtp_utf8 for envelope in inbox.envelopes]) == (["a"], [False])
