"""Runs an ``async def`` test on a virtual clock, so that it can assert the real timeouts of the product without waiting."""

import asyncio
import functools
import selectors
from unittest.mock import patch

START = 1000.0
LIMIT_S = 3600.0
"""A test that takes more virtual time is waiting for an event that never occurs."""


class _Clock(selectors.DefaultSelector):
    now = START

    def select(self, timeout=None):
        self.now += timeout or 0
        return super().select(0)


def on_virtual_clock(test):
    """Make ``time.monotonic`` advance to the next timer whenever all tasks wait. The test must not use threads or processes."""

    @functools.wraps(test)
    def run(**arguments):
        clock = _Clock()
        runner = asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(clock))
        with patch("time.monotonic", lambda: clock.now), runner:
            runner.run(asyncio.wait_for(test(**arguments), LIMIT_S))

    return run


def elapsed_s():
    return round(asyncio.get_running_loop().time() - START, 6)


async def call_directly(function):
    """Replace ``in_daemon_thread``."""
    return function()
