"""``relevo alert test`` prints "accepted" only if the receiver confirmed the alert."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from relevo.api.schema import AlertQueued
from relevo.cli import alert
from relevo.model.snapshot import MailSnapshot
from tests.unit.observe.snapshots import SHOWN


@pytest.mark.parametrize(
    ("status", "message"),
    [(200, "accepted\n"), (202, "received (HTTP 202), "), (303, "received (HTTP 303), ")],
)
def test_webhook_result_depends_on_the_http_status(status: int, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    after = replace(SHOWN, mail=MailSnapshot(delivered=1), webhook=MailSnapshot(delivered=1, last_status=status))
    answers = iter([SHOWN, AlertQueued(), after])
    monkeypatch.setattr(alert, "request_daemon", lambda *_: next(answers))
    result = CliRunner().invoke(alert.test)
    assert result.exit_code == 0
    assert result.output.startswith(f"mail: accepted\nwebhook: {message}")


def test_instance_whose_failover_sends_nothing_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = iter([SHOWN, AlertQueued(silent_instances=("VI_1",)), replace(SHOWN, mail=MailSnapshot(delivered=1))])
    monkeypatch.setattr(alert, "request_daemon", lambda *_: next(answers))
    assert "a failover of VI_1 would send no alert; add smtp_alert" in CliRunner().invoke(alert.test).stderr
