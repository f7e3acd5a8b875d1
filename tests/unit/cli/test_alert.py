"""``relevo alert test`` says "accepted" only of what the other side has taken."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from relevo.cli import alert
from relevo.observe.snapshot import MailSnapshot
from tests.unit.cli.test_completion import SHOWN


@pytest.mark.parametrize(("status", "said"), [(200, "accepted\n"), (202, "received (status 202); "), (0, "received; ")])
def test_the_status_of_the_receiver_decides_the_word(status: int, said: str, monkeypatch: pytest.MonkeyPatch) -> None:
    after = replace(SHOWN, mail=MailSnapshot(delivered=1), webhook=MailSnapshot(delivered=1, last_status=status))
    answers = iter([SHOWN, None, after])
    monkeypatch.setattr(alert, "ask_daemon", lambda *_: next(answers))
    result = CliRunner().invoke(alert.test)
    assert result.exit_code == 0
    assert result.output.startswith(f"mail: accepted\nwebhook: {said}")
