"""The trials of changed trackers, with real commands and a real checker process."""

import socket

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.daemon.reload import run_trials
from relevo.model.reason import ReasonKind
from relevo.model.reload import Impact
from relevo.model.snapshot import TrackerSnapshot
from relevo.reload.impact.checks import select_scripts, select_trials
from relevo.reload.impact.trackers import tracker_trials
from tests.unit.observe.snapshots import router
from tests.unit.reload.reloads import OLD, TEXT, edited, state, with_script

WORKING = with_script("/bin/true")
PASSES, FAILS, MAY_FAIL = ReasonKind.CHECK_PASSES, ReasonKind.TRACKER_TRIAL_FAILS, ReasonKind.TRACKER_MAY_FAIL
PASSES_WRONGLY = ReasonKind.TRACKER_TRIAL_PASSES


def before(value, name="S", passes_on="", **instance):
    tracker = TrackerSnapshot(kind="script", name=name, weight=0 if passes_on else -60, value=value, passes_on=passes_on)
    return replace(state(), **router(trackers=() if value is None else (tracker,), **instance))


async def results_of(previous, new, snapshot):
    trials = list(tracker_trials(previous, new, snapshot, lambda _: False))
    checks = [trial.check for trial in trials]
    results = await run_trials.try_scripts(select_scripts(checks), new)
    results |= await run_trials.try_tracker_checks(select_trials(checks), new)
    impacts = [trial.impact(results) for trial in trials]
    assert [each.certainty is Impact.HAPPENS for each in impacts] == [
        each.why.kind in (FAILS, PASSES_WRONGLY) for each in impacts
    ]
    return [each.why.kind for each in impacts]


@pytest.mark.parametrize(
    ("previous", "snapshot", "new", "expected"),
    [
        (WORKING, before(1), WORKING, []),
        (WORKING, before(1), with_script("/bin/true other"), [PASSES]),
        (WORKING, before(1), with_script("/bin/false"), [FAILS]),
        (WORKING, before(1), with_script("/bin/false", line=""), [FAILS]),
        (WORKING, before(1), with_script("/bin/false", line="weight 0 reverse"), [MAY_FAIL]),
        (WORKING, before(1), with_script("/bin/true", line="weight 0 reverse"), [PASSES_WRONGLY]),
        (WORKING, before(0), with_script("/bin/false"), [MAY_FAIL]),
        (OLD, before(0, name="renamed"), with_script("/bin/false"), [MAY_FAIL]),
        (OLD, before(None), with_script("/bin/false"), [FAILS]),
        (OLD, before(None), with_script("/absent.sh"), [ReasonKind.TRIAL_IMPOSSIBLE]),
    ],
)
async def test_script_fails_its_trial_only_if_the_node_would_be_worse_off(previous, snapshot, new, expected):
    assert await results_of(previous, new, snapshot) == expected


@pytest.mark.parametrize(
    ("command", "value", "instance", "expected"),
    [
        ("/bin/false", 1, {}, FAILS),
        ("/bin/true", 1, {}, PASSES),
        ("/bin/false", 0, {"state": "FAULT", "master_address": "192.0.2.2"}, MAY_FAIL),
        ("/bin/true", 0, {"state": "FAULT", "master_address": "192.0.2.2"}, PASSES_WRONGLY),
        ("/bin/true", 0, {"state": "FAULT", "master_address": ""}, PASSES),
    ],
    ids=["primary loses the role", "primary", "replica", "replica gains the role", "repair without a master"],
)
async def test_role_check_must_pass_on_the_master_alone(command, value, instance, expected):
    new = with_script(command, line="", settings="passes_on one_node")
    assert await results_of(OLD, new, before(value, passes_on="one_node", **instance)) == [expected]


async def test_renamed_instance_keeps_its_role():
    new = with_script("/bin/false", line="", settings="passes_on one_node")
    renamed = replace(new, vrrp_instances=(replace(new.vrrp_instances[0], name="other"),))
    assert await results_of(OLD, renamed, before(1, passes_on="one_node")) == [FAILS]


async def test_script_that_outlasts_the_trial_has_no_result(monkeypatch):
    monkeypatch.setattr(run_trials, "DRY_RUN_TIMEOUT_S", 0.05)
    slow = with_script("/bin/sleep 9", settings="timeout 30")
    assert await results_of(WORKING, slow, before(1)) == [ReasonKind.TRIAL_TIMED_OUT]


async def test_built_in_check_is_tried_whatever_its_interval():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        script = f"vrrp_script S {{\nTCP_CHECK {{\nconnect_port {listener.getsockname()[1]}\n}}\ninterval 60\n}}\n"
        new = compile_text(script + TEXT.replace("_id 51", "_id 51\ntrack_script {\nS\n}"), "file").configuration
        assert await results_of(WORKING, new, before(1)) == [PASSES]
    assert await results_of(WORKING, new, before(1)) == [FAILS]


@pytest.mark.parametrize(
    ("command", "attachment", "expected"),
    [("/bin/false", "attached", FAILS), ("/bin/false", "", MAY_FAIL), ("/bin/true", "", PASSES_WRONGLY)],
)
async def test_provider_check_must_agree_with_the_running_one(command, attachment, expected):
    new = edited("_id 51", f"_id 51\naddress_provider {{\nattach_script /bin/true\ncheck_script {command}\n}}")
    assert await results_of(OLD, new, replace(before(None), attachments={"VI_1": attachment})) == [expected]
