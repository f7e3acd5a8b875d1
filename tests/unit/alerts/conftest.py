"""Fixtures for the tests of alert delivery."""

import pytest

from relevo.alerts import credentials
from relevo.fsm import mail_queue


@pytest.fixture
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mail_queue, "FIRST_RETRY_S", 0.05)
    monkeypatch.setattr(mail_queue, "MAX_RETRY_S", 0.2)
    monkeypatch.setattr(credentials, "POLL_INTERVAL_S", 0.02)
