"""The signals and the waiting times with which a script is ended."""

import asyncio
from signal import SIGKILL, SIGTERM
from unittest.mock import Mock

import pytest

from relevo.host.processes import run_command
from relevo.host.processes.run_command import KILL_AFTER_S, terminate_session
from tests.unit.virtual_time import elapsed_s, on_virtual_clock


@pytest.fixture
def script(monkeypatch):
    """A script that never exits, and records its signals."""
    script = Mock(wait=asyncio.Event().wait, signals=[], permitted=True)

    def send(number):
        script.signals.append((number, elapsed_s()))
        return script.permitted

    monkeypatch.setattr(run_command, "ProcessTree", lambda _: Mock(send=send))
    return script


@pytest.mark.parametrize(("permitted", "wait_s"), [(True, KILL_AFTER_S), (False, 0)])
@on_virtual_clock
async def test_each_delivered_signal_is_followed_by_a_limited_wait(script, permitted, wait_s):
    script.permitted = permitted
    assert await terminate_session(script) is permitted
    assert (script.signals, elapsed_s()) == ([(SIGTERM, 0), (SIGKILL, wait_s)], 2 * wait_s)
