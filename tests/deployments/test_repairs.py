"""Clients never fare worse with an automatic repair than without it, also when the fault occurs a second time."""

import os
import re

import pytest

from tests.deployments.runner import run
from tests.deployments.scenario import Scenario

TIMING_SHARE = 0.1
"""The clients of 2.5 s. The timers of two runs have different phases. If no client fails without a repair, none may."""
KILLED = "and was killed"
REPAIRS = [
    *(("web", plane, event, KILLED) for plane in ("ipvs", "ebpf") for event in ("stopped_vrrp_process", "stopped_balancer")),
    ("haproxy", "none", "stopped_vrrp_process", KILLED),
    ("nat", "proxy", "stopped_proxy", KILLED),
    ("nat", "ipvs", "cleared_table", "restoring the configured state"),
    ("nat", "ebpf", "removed_pins", "pinned them again"),
    ("nat", "ebpf", "inaccessible_pins", "cannot restore the pins"),
    ("nat", "ebpf", "removed_pin_root", "killed to rebuild the data plane"),
    ("nat", "ebpf", "failing_rebuild", "leaving the VIPs to any peer"),
]
"""The deployment, the data plane, the fault, and the log message of the action."""


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize(("deployment", "plane", "event", "action"), REPAIRS, ids=["-".join(each[:3]) for each in REPAIRS])
def test_repair_is_never_worse_than_no_action(require_programs, deployment, plane, event, action):
    if event in ("removed_pin_root", "failing_rebuild") and tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (6, 6):
        pytest.skip("before Linux 6.6, the programs keep forwarding without their pins")
    scenario = Scenario(deployment, plane, (event, event), ("sync",))
    require_programs(scenario)
    reference = run(Scenario(deployment, plane, (event,), scenario.options, without_repairs=True))
    repaired = run(scenario)
    details = f"without repairs: {reference.losses}\n{reference}\nwith repairs: {repaired.losses}\n{repaired}"
    print(details, *repaired.logs.values(), sep="\n")  # noqa: T201
    assert (reference.error, repaired.error, len(repaired.losses)) == ("", "", 2)
    assert action not in "".join(reference.logs.values())
    assert action in "".join(repaired.logs.values())
    (limit,) = reference.losses
    for loss in repaired.losses:
        assert loss.failed_share <= limit.failed_share + (TIMING_SHARE if limit.failed_share else 0)
        assert loss.ended_sessions <= limit.ended_sessions
