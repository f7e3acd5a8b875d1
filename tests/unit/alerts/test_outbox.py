"""Alerts reach the mail server in order and exactly once, even after temporary failures."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP

from relevo.alerts.alert_texts import Alert, server_alert
from relevo.alerts.mail_outbox import MailOutbox
from relevo.alerts.spool import Spool
from relevo.fsm import alert_queue
from relevo.model import Endpoint
from tests.support.waiting import async_wait_until
from tests.unit.alerts.smtp import (
    ADDRESS,
    Inbox,
    Log,
    authenticator,
    labelled,
    mail_server,
    no_password,
    outbox,
    queue,
    scripted_server,
    send,
    sending_to,
    server_tls,
    settings,
)

pytestmark = [pytest.mark.time_limit(20), pytest.mark.usefixtures("short_delays")]


@pytest.fixture
def closed_port() -> Iterator[Endpoint]:
    """A port without a listener, until the test opens one."""
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((ADDRESS, 0))
        yield Endpoint(*sock.getsockname())


def on_disk(directory: Path) -> int:
    return len(list(directory.glob("*.mail")))


async def test_emails_arrive_once_in_order_and_are_removed_from_disk(tmp_path: Path) -> None:
    inbox = Inbox()
    async with sending_to(inbox, tmp_path) as (box, log):
        send(box, *"abcdefgh")
        assert on_disk(tmp_path) == 8
        await async_wait_until(lambda: box.delivered == 8, 5, "eight mails")
    assert inbox.subjects == labelled(*"abcdefgh")
    assert on_disk(tmp_path) == 0
    assert log == ["SMTP alert successfully sent."] * 8
    assert (inbox.envelopes[0].mail_from, inbox.envelopes[0].rcpt_tos) == ("relevo@example.com", ["admin@example.com"])
    assert b"body of a\r\n" in inbox.raw[0]


async def test_backlog_is_sent_as_one_email(tmp_path: Path, closed_port: Endpoint) -> None:
    inbox = Inbox()
    box, log = outbox(tmp_path, closed_port)
    for number in range(30):
        queue(box, server_alert(f"VS{number}", "RS", False, "TCP_CHECK", "timeout"))
    await async_wait_until(lambda: any("not sent" in text for text in log), 5, "a failure")
    async with mail_server(inbox, closed_port.port):
        await async_wait_until(lambda: box.delivered == 30, 5, "thirty alerts")
    first = "Realserver RS of virtual server VS0 - DOWN"
    assert inbox.subjects[-1] in labelled(f"30 alerts, the first: {first}", f"29 alerts, the first: {first.replace('0', '1')}")
    lines = inbox.raw[-1].decode().partition("\r\n\r\n")[2].splitlines()
    assert lines[-1].endswith("  Realserver RS of virtual server VS29 - DOWN: timeout")
    assert on_disk(tmp_path) == 0


async def test_simultaneous_alerts_share_one_file(tmp_path: Path, closed_port: Endpoint) -> None:
    box, _ = outbox(tmp_path, closed_port)
    box.send([(Alert(subject, ""), 0.0) for subject in "abc"])
    assert (on_disk(tmp_path), len(box.machine)) == (1, 3)
    await box.flush(0.0)


@pytest.mark.parametrize("flushed", [False, True])
async def test_next_batch_follows_after_pause_or_immediately_on_flush(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flushed: bool
) -> None:
    monkeypatch.setattr(alert_queue, "BATCH_THRESHOLD", 1)
    monkeypatch.setattr(alert_queue, "MAX_BATCH_SIZE", 2)
    monkeypatch.setattr(alert_queue, "BATCH_PAUSE_S", 60.0 if flushed else 0.01)
    inbox = Inbox()
    async with sending_to(inbox, tmp_path) as (box, log):
        send(box, *"abcde")
        if flushed:
            await box.flush(10.0)
        await async_wait_until(lambda: box.delivered == 5, 5, "five alerts")
    assert inbox.subjects == labelled("a", "2 alerts, the first: b", "2 alerts, the first: d")
    assert log[-1] == "SMTP alert successfully sent (2 alerts in one message)."


async def test_envelope_uses_bare_addresses(tmp_path: Path) -> None:
    inbox = Inbox()
    async with mail_server(inbox) as server:
        recipients = ("admin@example.com", "Night Shift <night@example.com>")
        box, _ = outbox(
            tmp_path, server, recipients=recipients, sender="Relevo <relevo@example.com>", helo_name="director-1.test"
        )
        send(box, "a")
        await async_wait_until(lambda: box.delivered, 5, "a mail")
    assert inbox.envelopes[0].rcpt_tos == ["admin@example.com", "night@example.com"]
    assert inbox.envelopes[0].mail_from == "relevo@example.com"
    assert inbox.sessions[0].host_name == "director-1.test"


async def test_body_with_leading_dots_arrives_unchanged(tmp_path: Path) -> None:
    inbox = Inbox()
    async with sending_to(inbox, tmp_path) as (box, _):
        queue(box, Alert("dots", ".\n..\n.x\n.\nend"))
        send(box, "next")
        await async_wait_until(lambda: box.delivered == 2, 5, "two mails")
    assert inbox.raw[0].split(b"\r\n\r\n", 1)[1] == b".\r\n..\r\n.x\r\n.\r\nend\r\n"


async def test_without_recipients_or_a_server_nothing_is_queued(tmp_path: Path) -> None:
    for box in (outbox(tmp_path, None)[0], outbox(tmp_path, Endpoint(ADDRESS, 1), recipients=())[0]):
        send(box, "a")
        assert len(box.machine) == 0
    assert on_disk(tmp_path) == 0


async def test_emails_stay_queued_in_order_while_server_is_down(tmp_path: Path, closed_port: Endpoint) -> None:
    inbox = Inbox()
    box, log = outbox(tmp_path, closed_port)
    send(box, "a", "b")
    await async_wait_until(lambda: box.machine.attempts >= 2, 5, "attempts")
    send(box, "c")
    assert on_disk(tmp_path) == 3
    async with mail_server(inbox, closed_port.port):
        await async_wait_until(lambda: box.delivered == 3, 5, "three mails")
    assert inbox.subjects == labelled("a", "b", "c")
    postponed = [line for line in log if "not sent" in line]
    assert postponed[0].startswith("SMTP alert not sent (127.0.0.1:")
    assert postponed[0].endswith("retrying in 0.05 s, 2 queued")


async def test_temporary_failure_is_retried_without_duplicates_or_reordering(tmp_path: Path) -> None:
    for stage in ("answers", "at_rcpt", "at_mail"):
        inbox = Inbox()
        setattr(inbox, stage, ["451 try again later"])
        async with sending_to(inbox, tmp_path) as (box, log):
            send(box, "a", "b", "c")
            await async_wait_until(lambda: box.delivered == 3, 5, stage)
        assert inbox.subjects == labelled("a", "b", "c"), stage
        assert "451 try again later" in log.text


async def test_permanent_rejection_drops_only_that_email(tmp_path: Path) -> None:
    inbox = Inbox()
    inbox.by_subject = {"[LVS_1] b": "550 we do not like it"}
    async with sending_to(inbox, tmp_path) as (box, log):
        send(box, "a", "b", "c")
        await async_wait_until(lambda: box.delivered == 2, 5, "two mails")
    assert inbox.subjects == labelled("a", "c")
    assert (box.delivered, box.dropped, on_disk(tmp_path)) == (2, 1, 0)
    assert "SMTP alert dropped: 550 we do not like it" in log
    assert log.problems == [], "a later one was accepted"
    assert "mails were rejected and are lost: 550 we do not like it" in log


@pytest.mark.parametrize(
    ("stage", "reply", "arrive"),
    [
        ("at_mail", "550 no such user", "ab"),
        ("at_mail", "530 5.7.0 Authentication required", "ab"),
        ("at_rcpt", "550 no such user", "b"),
    ],
)
async def test_rejected_recipient_drops_email_but_rejected_sender_keeps_it(
    tmp_path: Path, stage: str, reply: str, arrive: str
) -> None:
    inbox = Inbox()
    setattr(inbox, stage, [reply])
    async with sending_to(inbox, tmp_path) as (box, log):
        send(box, "a", "b")
        await async_wait_until(lambda: box.delivered == len(arrive), 5, "the other mail")
    assert inbox.subjects == labelled(*arrive)
    assert reply in log.text


def test_restart_sends_previous_queue_before_new_alerts(tmp_path: Path, closed_port: Endpoint) -> None:
    async def previous() -> None:
        box, _ = outbox(tmp_path, closed_port)
        send(box, "a", "b")
        await async_wait_until(lambda: box.machine.attempts, 5, "an attempt")
        await box.flush(0.1)

    async def next_() -> None:
        inbox = Inbox()
        async with mail_server(inbox) as server:
            log = Log()
            box = MailOutbox(Spool(tmp_path), log, no_password)
            box.configure(settings(server), "LVS_1")
            box.recover()
            send(box, "c")
            await async_wait_until(lambda: box.delivered == 3, 5, "three mails")
            assert log[0] == "Sending 2 alerts queued by a previous run"
        assert inbox.subjects == labelled("a", "b", "c")

    asyncio.run(asyncio.wait_for(previous(), 20))
    assert on_disk(tmp_path) == 2
    asyncio.run(asyncio.wait_for(next_(), 20))
    assert on_disk(tmp_path) == 0


async def test_email_missing_from_disk_is_dropped_and_next_is_sent(tmp_path: Path, closed_port: Endpoint) -> None:
    inbox = Inbox()
    box, log = outbox(tmp_path, closed_port)
    send(box, "a", "b")
    await async_wait_until(lambda: box.machine.attempts, 5, "an attempt")
    (tmp_path / "000000000001.mail").unlink()
    async with mail_server(inbox) as server:
        box.configure(settings(server), "LVS_1")
        await async_wait_until(lambda: box.delivered == 1, 5, "the other mail")
    assert inbox.subjects == labelled("b")
    assert "SMTP alert dropped" in log.text


async def test_disk_error_is_logged_once_and_emails_are_still_sent(tmp_path: Path) -> None:
    (tmp_path / "mail").write_text("in the way")
    inbox = Inbox()
    async with sending_to(inbox, tmp_path / "mail") as (box, log):
        send(box, "a")
        send(box, "b")
        assert log == ["mail queue: Not a directory; alerts are kept in memory"]
        await async_wait_until(lambda: box.delivered == 2, 5, "both mails")
    assert inbox.subjects == labelled("a", "b")


async def test_flush_skips_backoff_and_respects_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alert_queue, "FIRST_RETRY_S", 30.0)
    monkeypatch.setattr(alert_queue, "MAX_RETRY_S", 30.0)
    inbox = Inbox()
    inbox.answers = ["451 not now"]
    async with sending_to(inbox, tmp_path) as (box, _):
        send(box, "a", "b")
        await async_wait_until(lambda: box.machine.state.value == "waiting", 5, "a deferral")
        await box.flush(5.0)
    assert inbox.subjects == labelled("a", "b")

    async with scripted_server(lambda reader, writer: asyncio.sleep(5.0)) as silent:
        box.configure(settings(silent), "LVS_1")
        send(box, "c")
        started = asyncio.get_running_loop().time()
        await box.flush(0.2)
        assert asyncio.get_running_loop().time() - started < 1.0
    assert on_disk(tmp_path) == 1


# -- servers that misbehave -----------------------------------------------------------------------------------------------


async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await asyncio.sleep(10.0)


async def closes_immediately(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    return


async def garbage(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(bytes(range(256)) * 10 + b"\r\n")
    await asyncio.sleep(10.0)


async def endless(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while True:
        writer.write(b"220-" + b"x" * 10_000)
        await writer.drain()


async def endless_lines(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while True:
        writer.write(b"220-more\r\n" * 1000)
        await writer.drain()


async def no_service(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"554 no SMTP service here\r\n")
    await reader.read()


async def accept_envelope(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"220 hello\r\n")
    for answer in (b"250 mail.test", b"250 OK", b"250 OK", b"354 go on"):
        await reader.readline()
        writer.write(answer + b"\r\n")


async def closes_during_data(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await accept_envelope(reader, writer)
    await reader.readline()


@pytest.mark.parametrize("serve", [silent, closes_immediately, garbage, endless, endless_lines, no_service, closes_during_data])
async def test_misbehaving_server_postpones_email(tmp_path: Path, serve: object) -> None:
    inbox = Inbox()
    async with scripted_server(serve) as bad:  # type: ignore[arg-type]
        box, log = outbox(tmp_path, bad, connect_timeout_s=0.3)
        send(box, "a", "b")
        await async_wait_until(lambda: box.machine.attempts >= 2, 5, "two attempts")
        assert (box.dropped, on_disk(tmp_path)) == (0, 2)
        assert "SMTP alert not sent (" in log.text
        async with mail_server(inbox) as good:
            box.configure(settings(good), "LVS_1")
            await async_wait_until(lambda: box.delivered == 2, 5, "two mails")
    assert inbox.subjects == labelled("a", "b")


async def test_disconnect_after_acceptance_causes_no_duplicate(tmp_path: Path) -> None:
    accepted: list[bytes] = []

    async def closes_after_data(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await accept_envelope(reader, writer)
        accepted.append(await reader.readuntil(b"\r\n.\r\n"))
        writer.write(b"250 OK\r\n")
        await writer.drain()

    async with scripted_server(closes_after_data) as server:
        box, _ = outbox(tmp_path, server)
        send(box, "a", "b")
        await async_wait_until(lambda: box.delivered == 2, 5, "two mails")
    assert len(accepted) == 2


async def test_unresolvable_server_postpones_email(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_such_host(*arguments: object, **options: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(asyncio.BaseEventLoop, "getaddrinfo", no_such_host)
    box, log = outbox(tmp_path, Endpoint("mail.invalid", 25))
    send(box, "a")
    await async_wait_until(lambda: box.machine.attempts >= 2, 5, "two attempts")
    assert "Name or service not known" in log.text
    assert on_disk(tmp_path) == 1
    await box.flush(0.0)


async def test_timeout_is_logged(tmp_path: Path) -> None:

    async with scripted_server(silent) as server:
        box, log = outbox(tmp_path, server, connect_timeout_s=1.0)  # it also limits the TCP handshake on a busy host
        send(box, "a")
        await async_wait_until(lambda: box.machine.attempts, 5, "an attempt")
    assert f"SMTP alert not sent ({server}: Timed out waiting for server ready message)" in log.text


# -- TLS and passwords ----------------------------------------------------------------------------------------------------


@pytest.fixture
def trusted(certificate: tuple[str, str], monkeypatch: pytest.MonkeyPatch) -> tuple[str, str]:
    """Make the certificate a trusted CA on this host."""
    monkeypatch.setenv("SSL_CERT_FILE", certificate[0])
    return certificate


async def test_email_is_sent_with_starttls_and_password(tmp_path: Path, trusted: tuple[str, str]) -> None:
    password = tmp_path / "password"
    password.write_text("secret\n")
    inbox = Inbox()
    options = {"tls_context": server_tls(*trusted), "require_starttls": True}
    options |= {"authenticator": authenticator, "auth_required": True}
    async with mail_server(inbox, **options) as server:
        account = {"user": "relevo", "password_file": str(password)}
        box, log = outbox(tmp_path / "mail", server, security="starttls", **account)
        send(box, "a", "b")
        await async_wait_until(lambda: box.delivered == 2, 5, log.text)
    assert inbox.subjects == labelled("a", "b")
    assert inbox.sessions[0].ssl is not None
    assert inbox.sessions[0].authenticated


async def test_email_is_sent_with_implicit_tls(tmp_path: Path, trusted: tuple[str, str]) -> None:
    inbox = Inbox()
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: SMTP(inbox, hostname="mail.test", loop=loop), ADDRESS, 0, ssl=server_tls(*trusted))
    async with server:
        box, _ = outbox(tmp_path, Endpoint(*server.sockets[0].getsockname()), security="tls")
        send(box, "a")
        await async_wait_until(lambda: box.delivered == 1, 5, "a mail")
    assert inbox.subjects == labelled("a")


@pytest.mark.parametrize("security", ["starttls", "tls"])
async def test_untrusted_certificate_blocks_delivery(tmp_path: Path, certificate: tuple[str, str], security: str) -> None:
    inbox = Inbox()
    loop = asyncio.get_running_loop()
    tls = server_tls(*certificate)
    if security == "tls":
        server = await loop.create_server(lambda: SMTP(inbox, loop=loop), ADDRESS, 0, ssl=tls)
    else:
        server = await loop.create_server(lambda: SMTP(inbox, loop=loop, tls_context=tls), ADDRESS, 0)
    async with server:
        box, log = outbox(tmp_path, Endpoint(*server.sockets[0].getsockname()), security=security)
        send(box, "a")
        await async_wait_until(lambda: box.machine.attempts, 5, "an attempt")
        await box.flush(0.0)
    assert inbox.subjects == []
    assert on_disk(tmp_path) == 1
    assert "self-signed certificate" in log.text


async def test_starttls_is_not_downgraded_to_plaintext(tmp_path: Path) -> None:
    inbox = Inbox()
    async with sending_to(inbox, tmp_path, security="starttls") as (box, _):
        send(box, "a")
        await async_wait_until(lambda: box.machine.attempts, 5, "an attempt")
        await box.flush(0.0)
    assert inbox.subjects == []
    assert on_disk(tmp_path) == 1


@pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS")
@pytest.mark.parametrize("password", ["wrong\n", None], ids=["wrong", "missing file"])
async def test_invalid_password_postpones_email_and_is_not_logged(tmp_path: Path, password: str | None) -> None:
    file = tmp_path / "password"
    if password is not None:
        file.write_text(password)
    inbox = Inbox()
    options = {"authenticator": authenticator, "auth_required": True, "auth_require_tls": False}
    async with mail_server(inbox, **options) as server:
        box, log = outbox(tmp_path / "mail", server, user="relevo", password_file=str(file))
        send(box, "a")
        await async_wait_until(lambda: box.machine.attempts, 5, "an attempt")
        assert "wrong" not in log.text
        assert box.dropped == 0
        file.write_text("secret")  # the administrator fixes it
        await async_wait_until(lambda: box.delivered == 1, 5, "a mail")
    assert inbox.subjects == labelled("a")


async def test_security_none_does_not_use_offered_starttls(tmp_path: Path, certificate: tuple[str, str]) -> None:
    inbox = Inbox()
    async with mail_server(inbox, tls_context=server_tls(*certificate)) as server:
        box, _ = outbox(tmp_path, server)
        send(box, "a")
        await async_wait_until(lambda: box.delivered == 1, 5, "a mail")
    assert inbox.sessions[0].ssl is None


async def test_queued_email_is_dropped_when_smtp_server_is_removed(tmp_path: Path, closed_port: Endpoint) -> None:
    box, log = outbox(tmp_path, closed_port)
    send(box, "a")
    await async_wait_until(lambda: box.machine.attempts, 5, "an attempt")
    box.configure(settings(None), "LVS_1")
    await async_wait_until(lambda: box.dropped == 1, 5, "the mail is dropped")
    assert "smtp_server is no longer configured" in log.text
    assert on_disk(tmp_path) == 0


async def test_emails_beyond_queue_limit_are_dropped_and_removed_from_disk(
    tmp_path: Path, closed_port: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alert_queue, "MAX_QUEUED", 3)
    box, log = outbox(tmp_path, closed_port)
    send(box, *"abcde")
    assert (len(box.machine), box.machine.refused, box.dropped, on_disk(tmp_path)) == (3, 2, 2, 3)
    assert "SMTP alert dropped: the queue is full (3 alerts)" in log.text
    with contextlib.suppress(Exception):
        await box.flush(0.0)


@pytest.mark.parametrize(("known", "host"), [(True, "lb1.example.com"), (False, "lb1")])
async def test_sender_helo_and_subject_prefix_default_to_fqdn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, known: bool, host: str
) -> None:
    look_up = socket.getaddrinfo

    def resolver(name: str, *more: Any, **named: Any) -> Any:
        if name != "lb1":
            return look_up(name, *more, **named)
        if not known:
            raise socket.gaierror
        return [(socket.AF_INET, 0, 0, host if named["flags"] & socket.AI_CANONNAME else "", ("127.0.1.1", 0))]

    monkeypatch.setattr(socket, "gethostname", lambda: "lb1")
    monkeypatch.setattr(socket, "getaddrinfo", resolver)
    inbox = Inbox()
    async with mail_server(inbox) as server:
        box, _ = outbox(tmp_path, server, sender="")
        box.configure(settings(server, sender=""), "")
        send(box, "a")
        await async_wait_until(lambda: box.delivered == 1, 5, "a mail")
    assert inbox.subjects == [f"[{host}] a"]
    assert inbox.envelopes[0].mail_from == f"{pwd.getpwuid(os.getuid()).pw_name}@{host}"
    assert inbox.sessions[0].host_name == host
