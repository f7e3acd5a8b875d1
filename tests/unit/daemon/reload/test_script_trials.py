"""The trials of changed track scripts, with real commands."""

import pytest
from msgspec.structs import replace

from relevo.daemon.reload import script_trials
from relevo.model.snapshot import TrackerSnapshot
from tests.unit.observe.snapshots import router
from tests.unit.reload.reloads import OLD, state, with_script

WORKING = with_script("/bin/true")


def before(value):
    return replace(state(), **router(trackers=(TrackerSnapshot(kind="script", name="S", weight=-60, value=value),)))


@pytest.mark.parametrize(
    ("previous", "value", "new", "expected"),
    [
        (WORKING, 1, with_script("/bin/true other"), ""),
        (WORKING, 1, with_script("/bin/false"), "S has succeeded so far, but its new command fails: exited with status 1"),
        (WORKING, 1, with_script("/bin/false", line=""), "its new command fails"),
        (WORKING, 1, with_script("/bin/false", line="weight 0 reverse"), ""),
        (WORKING, 0, with_script("/bin/false"), ""),
        (OLD, None, with_script("/bin/false"), ""),
        (OLD, None, with_script("/absent.sh"), "/absent.sh"),
        (with_script("/absent.sh"), None, with_script("/absent.sh"), ""),
    ],
)
async def test_only_a_script_that_the_change_breaks_is_named(previous, value, new, expected):
    unusable, failing = await script_trials.try_scripts(previous, new, before(value))
    failures = unusable + failing
    assert [expected in failure for failure in failures] == [True] * bool(expected), failures


async def test_script_that_outlasts_the_trial_is_no_failure(monkeypatch):
    monkeypatch.setattr(script_trials, "MAX_WAIT_S", 0.05)
    assert await script_trials.try_scripts(WORKING, with_script("/bin/sleep 9", settings="timeout 30"), before(1)) == ([], [])
