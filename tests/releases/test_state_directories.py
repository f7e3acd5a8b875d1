"""The daemon opens the complete state directory of each release.

``state/COMMIT.tar.gz`` holds the directory that a release left, with undelivered alerts, and the configuration that it ran with.
The file of its discovered servers is omitted, so these servers can come only from the state directory. So are the
lines ``deny_file`` and ``allow_file`` of 2f5eb18 and later, which a rollback restores with the stored copies of these lists.
"""

from __future__ import annotations

import email
import email.policy
import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest
from aiosmtpd.controller import Controller

from relevo.api import schema
from relevo.migrations.names_of_0_4 import EVENT_STATES, SUBJECTS
from tests.conftest import shell
from tests.support.waiting import wait_until
from tests.unit.alerts.smtp import Inbox
from tests.unit.in_process_daemon import RunningDaemon

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

ARCHIVES = Path(__file__).parent / "state"
LISTS = "/tmp/relevo-{}.txt"
RECEIVER = "10.99.0.50"
"""The address of the mail server and the webhook in the configurations. The first release has 127.0.0.1."""


class Stored(NamedTuple):
    """The number of alerts for each destination and of events, and the changes of a rollback."""

    admin: int
    late: int = 0
    webhook: int = 0
    events: int = 0
    rollback: tuple[tuple[object, object], ...] = ()


WITH_LISTS = (("", LISTS.format("denied")), ("", LISTS.format("allowed")))
RELEASES = {
    "18a66b7": Stored(3),
    "1c3d622": Stored(29, webhook=29),
    "7799f04": Stored(15, 32, 32),
    "9807ef2": Stored(5, 31, 32, 2763, rollback=((7, 1),)),
    "95aab33": Stored(5, 31, 32, 2764, rollback=((7, 1),)),
    "dc12a37": Stored(5, 31, 32, 2769, rollback=((7, 1),)),
    "2f5eb18": Stored(5, 33, 34, 2763, rollback=WITH_LISTS),
    "e974e48": Stored(5, 33, 34, 2764, rollback=WITH_LISTS),
}


def queued(directory: Path, pattern: str) -> list[str]:
    """Return the subjects in the queue files. The name of a batch file gives the number of its last lines that are unsent."""
    subjects = []
    for path in sorted(directory.glob(pattern)):
        if path.suffix == ".eml":
            subjects.append(
                email.message_from_bytes(path.read_bytes(), policy=email.policy.default)["Subject"].partition("] ")[2]
            )
        else:
            numbers = [int(number) for number in path.stem.split("-")]
            subjects += [json.loads(line)["subject"] for line in path.read_bytes().splitlines()[numbers[0] - numbers[-1] - 1 :]]
    return subjects


def mailed(inbox: Inbox, recipient: str) -> list[str]:
    """Return a line for each alert that a recipient has received, alone or with others."""
    lines = []
    for envelope in list(inbox.envelopes):
        if recipient in envelope.rcpt_tos:
            message = email.message_from_bytes(envelope.original_content, policy=email.policy.default)
            lines += message.get_content().splitlines() if " alerts, the first: " in message["Subject"] else [message["Subject"]]
    return lines


@pytest.mark.parametrize(
    "commit",
    [
        commit if commit in ("95aab33", "2f5eb18", "e974e48") else pytest.param(commit, marks=pytest.mark.full)
        for commit in RELEASES
    ],
)
def test_state_directory_of_a_release_opens_completely(commit: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    subprocess.run(["tar", "-xzf", ARCHIVES / f"{commit}.tar.gz", "-C", tmp_path], check=True)
    stored, queue = RELEASES[commit], tmp_path / "state" / "mail"
    admin, webhook = queued(queue, "*.eml") + queued(queue, "*.mail"), queued(queue, "*.webhook")
    late = queued(queue, "*.late-*") + admin if stored.late else []
    assert (len(admin), len(late), len(webhook)) == stored[:3]
    posted: list[str] = []

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            posted.extend(
                alert["subject"] for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"]
            )
            self.send_response(204)
            self.end_headers()

    shell(f"ip address add {RECEIVER}/32 dev lo")
    smtp = Controller(inbox := Inbox(), hostname=RECEIVER if stored.webhook else "127.0.0.1", port=25, server_hostname="test")
    smtp.start()
    request.addfinalizer(smtp.stop)
    http = HTTPServer((RECEIVER, 9), Webhook)
    request.addfinalizer(http.server_close)
    threading.Thread(target=http.serve_forever, args=(0.01,), daemon=True).start()
    request.addfinalizer(http.shutdown)

    with RunningDaemon(tmp_path, (tmp_path / "relevo.conf").read_text()) as daemon:
        snapshot = daemon.wait_for(lambda snapshot: snapshot.balancer and snapshot.balancer.services)
        if stored.webhook:
            servers = {(service.port, each.address): each for service in snapshot.balancer.services for each in service.servers}
            overrides = {key: server.override for key, server in servers.items() if server.override}
            assert overrides == {(80, "10.99.0.11"): "drain", (80, "10.99.0.12"): "weight 5", (81, "10.99.0.11"): "maint"}
            assert (servers[80, "10.99.0.61"].port, servers[80, "10.99.0.62"].port) == (8080, 80)
            if stored.late:
                drained = servers[80, "10.99.0.11"]
                assert (drained.overridden_by, drained.override_reason) == ("root", "disk swap")
        events = daemon.request(schema.Events(limit=0, since_at=0.0)).events
        assert sum(event.number == 0 for event in events) == stored.events
        assert [event for event in events if event.state in EVENT_STATES or event.name in SUBJECTS] == []
        # The alerts of this daemon follow the stored ones.
        for expected, received in (
            (admin, lambda: mailed(inbox, "admin@example.com")),
            (late, lambda: mailed(inbox, "late@example.com")),
            (webhook, lambda: posted),
        ):
            wait_until(lambda: len(received()) >= len(expected), 30, "the stored alerts")  # noqa: B023 - called in this iteration
            assert [subject for subject, line in zip(expected, received(), strict=False) if subject not in line] == []
        if stored.rollback:
            changes = daemon.request(schema.ReloadPrevious()).changes
            assert tuple((change.former, change.latter) for change in changes) == stored.rollback
    assert "damaged" not in daemon.log()
