"""The mail process starts on demand, runs unprivileged, exits when idle, and loses no alert if it dies."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import time
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from relevo.alerts.alert_texts import Alert
from relevo.alerts.spool import Spool
from relevo.daemon import sandbox
from relevo.daemon.mail import ROLE
from relevo.daemon.mail import pending_alerts as mailboxes
from relevo.daemon.mail import worker as mailer
from relevo.daemon.mail.pending_alerts import PendingAlerts
from relevo.daemon.state_store import StateStore
from relevo.fsm import alert_queue
from relevo.host.files.state_file import StateName
from relevo.model import Endpoint, Mail
from relevo.model.snapshot import MailSnapshot
from tests.support.waiting import async_wait_until
from tests.unit.alerts.smtp import Inbox, Log, authenticator, mail_server, server_tls, settings
from tests.unit.alerts.webhook_receiver import Receiver, listening
from tests.unit.daemon.fake_daemon import fail_first_fork
from tests.unit.probes.certificates import self_signed

pytestmark = pytest.mark.time_limit(30)


@pytest.fixture(autouse=True)
def short_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alert_queue, "FIRST_RETRY_S", 0.05)
    monkeypatch.setattr(alert_queue, "MAX_RETRY_S", 0.2)
    monkeypatch.setattr(mailboxes, "RESTART_S", 0.05)


def mailbox(directory: Path, server: Endpoint, **mail: object) -> tuple[PendingAlerts, Log]:
    log = Log()
    box = PendingAlerts(StateStore(directory, directory, log), log)
    box.configure(settings(server, **mail), "LVS_1")
    return box, log


def process_of(box: PendingAlerts) -> int:
    assert box._process is not None
    return box._process.pid


async def test_alerts_arrive_in_order_and_the_idle_process_exits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailer, "IDLE_S", 0.1)
    inbox = Inbox()
    async with mail_server(inbox) as server:
        box, _ = mailbox(tmp_path, server)
        for subject in "abc":
            box.send(Alert(subject, "body"))
        await async_wait_until(
            lambda: len(inbox.subjects) == 3 and box._process is None, 5, "three emails, and the exit of the process"
        )
        assert inbox.subjects == ["[LVS_1] a", "[LVS_1] b", "[LVS_1] c"]
        assert os.listdir(tmp_path / "mail") == []
        box.send(Alert("d", "body"))
        await async_wait_until(lambda: box.mail_snapshot().delivered == 4, 5, "a fourth, by another process")
        await box.flush(1.0)


async def arrives_and_logs(directory: Path, line: str) -> None:
    """Send an alert, and assert that it arrives and that the log has ``line``."""
    inbox = Inbox()
    async with mail_server(inbox) as server:
        box, log = mailbox(directory, server)
        box.send(Alert("a", "body"))
        await async_wait_until(lambda: inbox.subjects == ["[LVS_1] a"], 5, "the email")
        assert line in log.text
        await box.flush(1.0)


async def test_fork_failure_delays_an_alert(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fail_first_fork(monkeypatch)

    await arrives_and_logs(tmp_path, "mail process failed to start (Resource temporarily unavailable): retrying in 0.05 s")


async def test_alerts_are_sent_with_a_read_only_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sandbox, "chown_to_role", Mock(side_effect=OSError(30, "Read-only file system")))
    monkeypatch.setattr(Spool, "_write", lambda *_: False)

    await arrives_and_logs(tmp_path, "Read-only file system")


def test_process_changes_to_root_directory_if_the_queue_is_unusable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mail").write_text("a file in the folder's place")
    assert mailer._enter_queue_directory(tmp_path / "mail") == [
        f"cannot prepare the mail queue directory {tmp_path / 'mail'}: File exists"
    ]
    assert Path.cwd() == Path("/")


async def test_process_that_lingers_after_closing_its_channel_does_not_delay_the_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def linger(directory: Path, sock: Any) -> None:
        received = b""
        while b"Finish" not in received:
            received += sock.recv(1 << 16)
        sock.close()
        time.sleep(60)  # a thread waits for a name server

    box, _ = mailbox(tmp_path, Endpoint("127.0.0.1", 1))
    monkeypatch.setattr(mailer, "serve", linger)
    box.send(Alert("a", "body"))
    async with asyncio.timeout(10):
        await box.flush(3600.0)


def die(directory: Path, sock: Any) -> None:
    os.kill(os.getpid(), 9)


def send_garbage(directory: Path, sock: Any) -> None:
    sock.sendall(b"\xff" * 64)
    time.sleep(60)


@pytest.mark.parametrize(("faulty_serve", "logged"), [(die, "was killed by signal 9"), (send_garbage, "an invalid message")])
async def test_process_that_dies_or_sends_an_invalid_message_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, faulty_serve: Any, logged: str
) -> None:
    serve = mailer.serve
    inbox = Inbox()
    async with mail_server(inbox) as server:
        box, log = mailbox(tmp_path, server)
        monkeypatch.setattr(mailer, "serve", faulty_serve)
        box.send(Alert("a", "body"))
        monkeypatch.setattr(mailer, "serve", serve)
        await async_wait_until(lambda: inbox.subjects == ["[LVS_1] a"], 5, "the email")
        assert logged in log.text
        await box.flush(1.0)


async def test_stop_sends_the_alerts_of_a_dead_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    serve = mailer.serve
    monkeypatch.setattr(mailboxes, "RESTART_S", 3600.0)
    inbox = Inbox()
    async with mail_server(inbox) as server:
        box, _ = mailbox(tmp_path, server)
        monkeypatch.setattr(mailer, "serve", die)
        box.send(Alert("a", "body"))
        monkeypatch.setattr(mailer, "serve", serve)
        await async_wait_until(lambda: box._process is None, 5, "the death of the process")
        await box.flush(10.0)
        assert inbox.subjects == ["[LVS_1] a"]


async def test_alerts_beyond_the_limit_are_dropped_and_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailboxes, "MAX_UNSTORED", 3)
    box, log = mailbox(tmp_path, Endpoint("127.0.0.1", 9))
    monkeypatch.setattr(mailer, "serve", lambda directory, sock: time.sleep(60))
    for _ in range(10):
        box.send(Alert("a", "body"))
    assert (box.mail_snapshot().waiting, box.mail_snapshot().dropped) == (3, 7)
    assert log.text.count("SMTP alert dropped") == 1
    await box.flush(0.1)


async def test_queued_emails_are_sent_after_a_crash_and_after_a_restart(tmp_path: Path) -> None:
    inbox = Inbox()
    inbox.answers = ["451 later"] * 3
    async with mail_server(inbox) as server:
        box, _ = mailbox(tmp_path, server)
        box.send(Alert("a", "body"))
        await async_wait_until(lambda: box.mail_snapshot().last_error != "", 5, "a rejection")
        os.kill(process_of(box), 9)
        await async_wait_until(lambda: box._process is None, 5, "its exit")
        inbox.answers.clear()
        await async_wait_until(lambda: inbox.subjects == ["[LVS_1] a"], 5, "the mail, by the next process")
        inbox.answers = ["451 later"] * 3
        box.send(Alert("b", "body"))
        await box.flush(0.2)
        inbox.answers.clear()
        later, _ = mailbox(tmp_path, server)
        later.recover()
        await async_wait_until(lambda: inbox.subjects[1:] == ["[LVS_1] b"], 5, "the email of the previous daemon")
        await later.flush(1.0)


async def test_queue_files_of_the_first_release_are_sent(tmp_path: Path) -> None:
    inbox = Inbox()
    async with mail_server(inbox) as server:
        box, _ = mailbox(tmp_path, server)
        headers = "Date: Mon, 21 Dec 2026 03:13:04 +0000\nSubject: [X] a\nMessage-ID: <1@a>\nContent-Type: text/plain"
        box._directory.mkdir(exist_ok=True)
        (box._directory / "000000000001.eml").write_text(f"{headers}\n\nbody\n")
        box.recover()
        await async_wait_until(lambda: inbox.subjects == ["[LVS_1] a"], 5, "the email")
        await box.flush(1.0)
    assert list(tmp_path.rglob("*.eml")) == []


async def test_no_process_starts_with_an_empty_queue(tmp_path: Path) -> None:
    box, _ = mailbox(tmp_path, Endpoint("127.0.0.1", 9))
    box.recover()
    assert box._process is None
    await box.flush(0.1)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root has privileges to give up")
async def test_process_and_queue_belong_to_the_mail_user(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    box, _ = mailbox(tmp_path, Endpoint("127.0.0.1", 9))
    box.send(Alert("a", "body"))
    await async_wait_until(lambda: box.mail_snapshot().last_error != "", 5, "a connection that is refused")
    number, _ = sandbox.identity(ROLE)
    known = dict(line.split(":\t", 1) for line in Path(f"/proc/{process_of(box)}/status").read_text().splitlines())
    assert set(known["Uid"].split()) == set(known["Gid"].split()) == {str(number)}
    assert {known[name] for name in ("Groups", "CapPrm", "CapEff", "CapBnd")} <= {" ", "", "0" * 16}
    (mail,) = (tmp_path / "mail").iterdir()
    assert mail.stat().st_uid == number
    await box.flush(1.0)


async def test_nothing_is_imported_inside_the_sandbox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python's files may be readable only by root. The delivery uses a host name, TLS and a password, to cover all imports."""
    confine = sandbox.confine

    class Refuse:
        @staticmethod
        def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
            raise ImportError(f"imported too late: {name}")

    def confine_and_import_nothing(*arguments: Any) -> list[str]:
        refused = confine(*arguments)
        sys.meta_path.insert(0, Refuse)  # type: ignore[arg-type]
        return refused

    monkeypatch.setattr(sandbox, "confine", confine_and_import_nothing)
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "password").chmod(0o600)
    inbox = Inbox()
    with tempfile.TemporaryDirectory() as directory:  # pytest's directory is private to its user
        Path(directory).chmod(0o755)
        certificate, key = self_signed(Path(directory))
        tls = {"tls_context": server_tls(certificate, key), "authenticator": authenticator, "auth_required": True}
        monkeypatch.setenv("SSL_CERT_FILE", certificate)
        async with mail_server(inbox, **tls) as server:  # type: ignore[arg-type]
            account = {"user": "relevo", "password_file": str(tmp_path / "password"), "security": "starttls"}
            box, log = mailbox(tmp_path, Endpoint("localhost", server.port), **account)
            box.send(Alert("a", "body with ü"))
            await async_wait_until(lambda: inbox.subjects or log.text, 5, "the email")
            assert inbox.subjects == ["[LVS_1] a"], log.text
            await box.flush(1.0)


@pytest.mark.parametrize(("content", "mode"), [("https://example.com/", 0o644), ("example.com", 0o600), ("", 0o600)])
async def test_alert_waits_until_the_webhook_file_is_valid_and_private(tmp_path: Path, content: str, mode: int) -> None:
    receiver, log, file = Receiver(), Log(), tmp_path / "webhook"
    async with listening(receiver) as url:
        file.write_text(content)
        file.chmod(mode)
        box = PendingAlerts(StateStore(tmp_path, tmp_path, log), log)
        box.configure(Mail(webhook=f"file:{file}"), "LVS_1")
        box.send(Alert("a", "body"))
        await async_wait_until(lambda: "Webhook alert not sent" in log.text, 5, "a failure")
        assert str(file) in log.text
        file.write_text(f"{url}\n")
        file.chmod(0o600)
        await async_wait_until(lambda: box.webhook_snapshot().delivered == 1, 5, "the alert")
        await box.flush(1.0)
    assert (receiver.subjects, box.mail_snapshot()) == (["a"], MailSnapshot())
    assert "127.0.0.1" not in log.text


async def test_alerts_that_no_process_stored_are_sent_once_by_the_next_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An upgrade of Python removes the standard library, without which no mail process starts."""
    saved = tmp_path / StateName.PENDING_ALERTS
    inbox = Inbox()
    async with mail_server(inbox) as server:
        with monkeypatch.context() as broken:
            broken.setattr(mailer, "serve", lambda *_: os._exit(1))
            box, _ = mailbox(tmp_path, server)
            box.send(Alert("a", "body"))
            await async_wait_until(saved.exists, 5, "the file, which a killed daemon would leave too")
            box.send(Alert("b", "body"))
            await box.flush(1.0)
        saved.write_bytes(saved.read_bytes() + b'{"type": "QueueAlert", "subj')
        box, log = mailbox(tmp_path, server)
        box.recover()
        await async_wait_until(lambda: inbox.subjects == ["[LVS_1] a", "[LVS_1] b"] and not saved.exists(), 5, "both emails")
        await box.flush(1.0)
        assert f"{saved} is damaged (1 of its 3 lines" in log.text
        assert not saved.exists()
