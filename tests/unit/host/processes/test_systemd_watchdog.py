"""The notifications for ``WatchdogSec`` (sd_watchdog_enabled(3))."""

import asyncio
import os

import pytest

from relevo.host.processes import systemd
from tests.unit.virtual_time import elapsed_s, on_virtual_clock


@pytest.mark.parametrize(
    ("timeout_us", "pid_offset", "times"),
    [("30000000", None, [0, 10, 20]), ("30000000", 0, [0, 10, 20]), ("30000000", 1, []), ("0", 0, []), ("soon", 0, [])],
)
@on_virtual_clock
async def test_watched_process_notifies_three_times_per_timeout(monkeypatch, timeout_us, pid_offset, times):
    sent = []
    monkeypatch.setattr(systemd, "notify", lambda text: sent.append((elapsed_s(), text)))
    monkeypatch.setenv("WATCHDOG_USEC", timeout_us)
    monkeypatch.delenv("WATCHDOG_PID", raising=False)
    if pid_offset is not None:
        monkeypatch.setenv("WATCHDOG_PID", str(os.getpid() + pid_offset))
    systemd.feed_watchdog()
    await asyncio.sleep(25)
    assert sent == [(at, "WATCHDOG=1") for at in times]
