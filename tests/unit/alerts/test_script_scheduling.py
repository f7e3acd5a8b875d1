"""When the notifier starts and terminates simulated scripts, with its real limits."""

import asyncio
import math
import time

import pytest

from relevo.alerts import notify_scripts
from relevo.host.processes.run_command import CommandResult, Outcome
from relevo.host.processes.script_security import Command
from relevo.model import GlobalDefs, Script
from relevo.model.configuration import TimeoutAction
from tests.unit.virtual_time import elapsed_s, on_virtual_clock


class Scripts(notify_scripts.Notifier):
    """The name of a script is its duration."""

    def __init__(self):
        self.starts, self.ends, self.reports = [], [], []
        super().__init__(self.reports.append)

    def queue(self, *durations_s, subject="VI_1", **options):
        for duration_s in durations_s:
            self.run(subject, Script((str(duration_s),)), **options)

    async def execute(self, command, *_):
        self.starts.append(elapsed_s())
        try:
            await asyncio.sleep(float(command.argv[0]))
        finally:
            self.ends.append(elapsed_s())
        return CommandResult(Outcome.EXITED)


@pytest.fixture
def scripts(monkeypatch):
    scripts = Scripts()
    job = notify_scripts._Job  # its default time is that of the real clock
    monkeypatch.setattr(notify_scripts, "_Job", lambda *fields: job(*fields, queued_at=time.monotonic()))
    monkeypatch.setattr(notify_scripts, "prepare", lambda script, _: Command(script.argv, None))
    monkeypatch.setattr(notify_scripts, "run_and_log_error", scripts.execute)
    return scripts


@on_virtual_clock
async def test_script_waits_until_1_s_after_its_event_or_the_start_of_the_previous_one(scripts):
    scripts.queue(0.25, 9, 9)
    await asyncio.sleep(1.5)
    scripts.queue(9)
    await asyncio.sleep(100)
    assert (scripts.starts, scripts.reports) == ([0, 0.25, 1, 2], [])


@pytest.mark.parametrize(("duration_s", "free_at"), [(0.5, 0.5), (9, 1)])
@on_virtual_clock
async def test_100_scripts_start_at_once_and_the_others_keep_their_order(scripts, duration_s, free_at):
    scripts.queue(0, urgent=True, subject="urgent")
    for number in range(100):
        scripts.queue(duration_s, subject=str(number))
    scripts.queue(9, 9)
    await scripts.flush(20)
    assert scripts.starts == [0] * 101 + [free_at, free_at + 1]


@on_virtual_clock
async def test_delay_at_the_limit_of_running_scripts_is_a_problem_until_the_script_starts(scripts):
    scripts.queue(0, urgent=True)
    for number in range(1001):
        scripts.queue(20, subject=str(number))
    await asyncio.sleep(19)
    assert (len(scripts.starts), scripts.has_failures) == (1001, True)
    await asyncio.sleep(2)
    assert (scripts.starts[-1], scripts.has_failures, scripts.failed) == (20, False, 0)


@on_virtual_clock
async def test_oldest_of_50_copies_is_terminated_but_not_in_its_first_second(scripts):
    scripts.queue(30, *[40] * 51)
    assert scripts.failed == 1
    await asyncio.sleep(1.5)
    scripts.queue(40, 40)
    await asyncio.sleep(10)
    assert (len(scripts.starts), scripts.ends, scripts.failed) == (53, [2, 2.5], 3)


@pytest.mark.parametrize(("age_s", "is_outdated", "stopped_at"), [(0, False, 5), (3, False, 5), (0, True, 1), (0.5, True, 1)])
@on_virtual_clock
async def test_stop_waits_for_a_script_from_its_start_and_only_1_s_if_it_is_outdated(scripts, age_s, is_outdated, stopped_at):
    scripts.queue(math.inf)
    if age_s:
        await asyncio.sleep(age_s)
    if is_outdated:
        scripts.begin_state("VI_1")
    await scripts.flush(5)
    assert (scripts.ends, scripts.failed, scripts.has_failures) == ([stopped_at], 1, not is_outdated)


@on_virtual_clock
async def test_stop_counts_the_scripts_that_have_not_started(scripts):
    scripts.queue(9, 9, 9)
    await scripts.flush(0.5)
    assert (scripts.starts, scripts.failed) == ([0], 3)


@on_virtual_clock
async def test_started_scripts_free_the_queue_and_urgent_ones_ignore_its_limit(scripts, monkeypatch):
    monkeypatch.setattr(notify_scripts, "MAX_QUEUED", 2)
    for rounds in (1, 2):
        scripts.queue(0, 0, 0)
        scripts.queue(0, urgent=True)
        await asyncio.sleep(1)
        assert (len(scripts.starts), scripts.failed) == (3 * rounds, rounds)


@on_virtual_clock
async def test_long_script_is_a_problem_after_60_s_until_a_reload_disables_the_timeout(scripts):
    scripts.queue(99)
    for wait_s, action, is_problem in ((59.5, "report", False), (1, "report", True), (1, "none", False)):
        await asyncio.sleep(wait_s)
        scripts.configure(GlobalDefs(script_timeout_action=TimeoutAction(action)))
        scripts.prune_failures([Script(("99",))])
        assert scripts.has_failures is is_problem
