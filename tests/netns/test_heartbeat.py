"""Two daemons with ``directors`` and the default timers, on a network with two switches."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.processes import write_script
from tests.recordings import replayed
from tests.support.two_switch_pair import VRRP, YIELD, TwoSwitchPair
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.namespaces,
    pytest.mark.usefixtures("namespaces"),
    pytest.mark.skipif(not shutil.which("nft", path=os.environ["PATH"] + ":/usr/sbin"), reason="nft is not installed"),
]


@contextlib.contextmanager
def settled_pair(settings="", wait_s=0.5):
    with TwoSwitchPair("relevo", extra_config=settings) as rig:
        rig.settle(wait_s)
        yield rig


def wait_for_takeover_by(node, method):
    node.wait_for(lambda snapshot: snapshot.vrrp.instances[0].takeover_by == method, 30)


def wait_for_report(nodes, text, limit_s):
    wait_until(lambda: all(text in node.command("status", "--problems").stdout for node in nodes), limit_s, text)


def test_heartbeats_detect_a_killed_daemon_and_the_recording_replays_it(tmp_path):
    with settled_pair() as rig:
        wait_for_takeover_by(rig.b, "heartbeats")
        rig.a.kill()
        wait_until(rig.takeovers, 10, "b takes over")
        rig.b.run("record", str(tmp_path / "b"))
    _, state, reason = [event for event in replayed(tmp_path / "b") if event[0] == "V"][-1]
    assert state == "MASTER"
    assert float(reason.split("timed out after ")[1].split()[0]) < 2  # adverts alone take 3.6 s


@pytest.mark.full
@pytest.mark.parametrize(("match", "expected"), [(VRRP, "is losing VRRP adverts"), ("udp dport 8850", "heartbeats are failing")])
def test_blocked_adverts_or_heartbeats_are_reported_without_failover(match, expected):
    with settled_pair() as rig:
        with rig.dropping("b", match):
            wait_for_report(rig.nodes, expected, 20)
        wait_for_report(rig.nodes, "all is well", 20)
        assert rig.takeovers() == 0


@pytest.mark.full
def test_vrrp_process_restart_causes_no_failover():
    with settled_pair() as rig:
        vrrp = rig.a.worker_pid("vrrp")
        rig.a.process.send_signal(signal.SIGSTOP)  # delay the replacement, as a thousand instances would
        os.kill(vrrp, signal.SIGKILL)
        rig.watch(1)
        rig.a.process.send_signal(signal.SIGCONT)
        assert rig.watch(5).responders == {"c1": "a", "c2": "a"}
        assert rig.takeovers() == 0


def test_stalled_master_loses_its_vip_with_the_yield_policy():
    with settled_pair(YIELD) as rig:
        with rig.stalled("a"):
            rig.wait_for_holder(rig.b, 10)
        rig.wait_for_holder(rig.a, 10)


@pytest.mark.full
def test_vip_lifetime_is_renewed_and_removed_when_a_reload_ends_the_yield_policy():
    def is_permanent():
        return "dynamic" not in rig.a.host.ip("address show eth0")

    with settled_pair(YIELD, wait_s=5) as rig:
        assert not is_permanent()
        rig.a.file.write_text(rig.a.file.read_text().replace("yield", "serve"))
        rig.a.process.send_signal(signal.SIGHUP)
        wait_until(is_permanent, 10, "the VIP has no lifetime")
        assert rig.holders() == [rig.a]
        assert "adding it again" not in rig.a.log()


def test_fence_script_receives_the_lost_master_and_takeover_waits_for_its_success(tmp_path):
    script = write_script(tmp_path / "fence", f'echo "$1" >> {tmp_path}/runs\ntest -e {tmp_path}/works')
    with settled_pair(f"fence_script {script} root") as rig:
        wait_for_takeover_by(rig.b, "fencing")
        with rig.unplugged("a"):
            wait_for_report([rig.b], "is unreachable and has not been fenced", 10)
            assert (rig.watch(4).split_brain_s, rig.takeovers()) == (0, 0)
            (tmp_path / "works").touch()
            wait_until(lambda: rig.takeovers() == 1, 15, "b takes over")
    assert set((tmp_path / "runs").read_text().split()) == {"10.71.0.1"}


@pytest.mark.full
def test_hanging_fence_script_is_reported_and_terminated_when_the_master_returns(tmp_path):
    script = write_script(tmp_path / "fence", f"echo $$ > {tmp_path}/pid\nexec sleep 100")
    with settled_pair(f"fence_script {script} root") as rig:
        with rig.unplugged("a"):
            wait_for_report([rig.b], "fence_script is still running", 20)
        process = Path("/proc", (tmp_path / "pid").read_text().strip())
        wait_until(lambda: not process.exists(), 10, "the script has ended")
        assert (rig.holders(), rig.takeovers()) == ([rig.a], 0)
