"""Two daemons with ``directors`` and the default timers, on a network with two switches."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from tests.processes import write_script
from tests.recordings import relevo, replayed
from tests.support.processes import process_tree
from tests.support.two_switch_pair import VRRP, YIELD, TwoSwitchPair
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.namespaces,
    pytest.mark.usefixtures("namespaces"),
    pytest.mark.skipif(not shutil.which("nft", path=os.environ["PATH"] + ":/usr/sbin"), reason="nft is not installed"),
]


def takeover_by(rig, name):
    return rig.daemons[name].snapshot().vrrp.instances[0].takeover_by


def test_heartbeats_detect_a_killed_daemon_and_the_recording_replays_it(tmp_path):
    with TwoSwitchPair("relevo") as rig:
        rig.settle(0.5)
        wait_until(lambda: takeover_by(rig, "b") == "heartbeats", 30, "b receives the heartbeats of the master")
        rig.kill("a")
        wait_until(rig.takeovers, 10, "b takes over")
        subprocess.run(relevo("record", str(tmp_path / "b"), "--run-dir", str(rig.daemons["b"].run_dir)), check=True, timeout=60)
    _, state, reason = [event for event in replayed(tmp_path / "b") if event[0] == "V"][-1]
    assert state == "MASTER"
    assert float(reason.split("timed out after ")[1].split()[0]) < 2  # adverts alone take 3.6 s


@pytest.mark.full
@pytest.mark.parametrize(("match", "expected"), [(VRRP, "is losing VRRP adverts"), ("udp dport 8850", "heartbeats are failing")])
def test_blocked_adverts_or_heartbeats_are_reported_without_failover(match, expected):
    with TwoSwitchPair("relevo") as rig:
        rig.settle(0.5)
        with rig.dropping("b", match):
            wait_until(lambda: all(expected in rig.problems(name) for name in "ab"), 20, f"both nodes report: {expected}")
        wait_until(lambda: all("all is well" in rig.problems(name) for name in "ab"), 20, "both nodes recover")
        assert rig.takeovers() == 0


@pytest.mark.full
def test_vrrp_process_restart_causes_no_failover():
    with TwoSwitchPair("relevo") as rig:
        rig.settle(0.5)
        pids = process_tree(rig.daemons["a"].process.pid)
        (director,) = (pid for pid in pids if "vrrp" in Path(f"/proc/{pid}/comm").read_text())
        os.kill(pids[0], signal.SIGSTOP)  # delay the replacement, as a thousand instances would
        os.kill(director, signal.SIGKILL)
        rig.watch(1)
        os.kill(pids[0], signal.SIGCONT)
        assert rig.watch(5).responders == {"c1": "a", "c2": "a"}
        assert rig.takeovers() == 0


def test_stalled_master_loses_its_vip_with_the_yield_policy():
    with TwoSwitchPair("relevo", extra_config=YIELD) as rig:
        rig.settle(0.5)
        with rig.stalled("a"):
            wait_until(lambda: rig.holders() == "b", 10, "only b has the VIP")
        wait_until(lambda: rig.holders() == "a", 10, "a has the VIP again")


@pytest.mark.full
def test_vip_lifetime_is_renewed_and_removed_when_a_reload_ends_the_yield_policy():
    def is_permanent():
        with rig.inside("a"):
            return "dynamic" not in subprocess.check_output(["ip", "address", "show", "eth0"], text=True)

    with TwoSwitchPair("relevo", extra_config=YIELD) as rig:
        rig.settle(5)
        assert not is_permanent()
        rig.daemons["a"].file.write_text(rig.daemons["a"].file.read_text().replace("yield", "serve"))
        rig.daemons["a"].process.send_signal(signal.SIGHUP)
        wait_until(is_permanent, 10, "the VIP has no lifetime")
        assert rig.holders() == "a"
        assert "adding it again" not in rig.daemons["a"].log()


def test_fence_script_receives_the_lost_master_and_takeover_waits_for_its_success(tmp_path):
    script = write_script(tmp_path / "fence", f'echo "$1" >> {tmp_path}/runs\ntest -e {tmp_path}/works')
    with TwoSwitchPair("relevo", extra_config=f"fence_script {script} root") as rig:
        rig.settle(0.5)
        wait_until(lambda: takeover_by(rig, "b") == "fencing", 30, "b receives the heartbeats of the master")
        with rig.unplugged("a"):
            wait_until(
                lambda: "is unreachable and has not been fenced" in rig.problems("b"), 10, "b reports that the script fails"
            )
            assert (rig.watch(4).split_brain_s, rig.takeovers()) == (0, 0)
            (tmp_path / "works").touch()
            wait_until(lambda: rig.takeovers() == 1, 15, "b takes over")
    assert set((tmp_path / "runs").read_text().split()) == {"10.71.0.1"}


@pytest.mark.full
def test_hanging_fence_script_is_reported_and_terminated_when_the_master_returns(tmp_path):
    script = write_script(tmp_path / "fence", f"echo $$ > {tmp_path}/pid\nexec sleep 100")
    with TwoSwitchPair("relevo", extra_config=f"fence_script {script} root") as rig:
        rig.settle(0.5)
        with rig.unplugged("a"):
            wait_until(lambda: "fence_script is still running" in rig.problems("b"), 20, "b reports the script")
        process = Path("/proc", (tmp_path / "pid").read_text().strip())
        wait_until(lambda: not process.exists(), 10, "the script has ended")
        assert (rig.holders(), rig.takeovers()) == ("a", 0)
