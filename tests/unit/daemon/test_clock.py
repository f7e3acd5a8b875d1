"""Displayed times when the system clock is stepped."""

from __future__ import annotations

import pytest

from relevo.daemon import clock


def test_uptime_is_unaffected_by_clock_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    wall, running = 1000.0, 50.0
    monkeypatch.setattr(clock.time, "time", lambda: wall)
    monkeypatch.setattr(clock.time, "monotonic", lambda: running)
    found = clock.Clock()
    started = running
    wall, running = wall + 60.2, running + 60.0
    assert started + found.offset == 1000.0, "slewing does not change a timestamp"
    wall += 40 * 86_400.0
    assert wall - (started + found.offset) == pytest.approx(60.0)
