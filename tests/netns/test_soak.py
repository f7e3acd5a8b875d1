"""A short run of ``make soak`` on each data plane, and a check that the soak test detects injected bugs."""

from __future__ import annotations

import subprocess
import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.deployments.soak import plan
from tests.netns.conftest import require_plane

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

ROOT = Path(__file__).parents[2]
pytestmark.append(pytest.mark.skipif(not Path("/dev/net/tun").exists(), reason="no TAP devices: /dev/net/tun does not exist"))


def soak(*options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.deployments.soak", "--minutes", "10", *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=500, check=False)


def test_seed_always_generates_the_same_rounds() -> None:
    first, again = (list(islice(plan.rounds(7), 100)) for _ in range(2))
    assert first == again
    assert {fault.kind for each in first for fault in each.faults} == set(plan.KINDS.values())
    assert not any(fault.kind.ends_processes for each in first if each.gentle for fault in each.faults)
    assert len({str(each) for seed in range(20) for each in islice(plan.rounds(seed), 1)}) == 20


@pytest.mark.parametrize(("plane", "rounds"), [("ebpf", "11,19,69"), pytest.param("proxy", "14,16", marks=pytest.mark.full)])
def test_cluster_recovers_after_faults(plane: str, rounds: str) -> None:
    """These rounds have found bugs: a split brain, an isolated node, and a competing master that is killed."""
    require_plane(plane)
    done = soak("--seeds", "3", "--plane", plane, "--rounds", rounds)
    assert (done.returncode, "0 violations" in done.stdout) == (0, True), done.stdout + done.stderr


@pytest.mark.parametrize(
    ("breakage", "plane", "violation"),
    [
        ("keeps_the_address", "proxy", "addresses: "),
        pytest.param("loses_notifications", "proxy", "last notified states: ", marks=pytest.mark.full),
        pytest.param("no_announcement", "ebpf", "without a response", marks=pytest.mark.full),
    ],
)
def test_injected_bug_is_detected(breakage: str, plane: str, violation: str) -> None:
    require_plane(plane)
    done = soak("--seeds", "5", "--plane", plane, "--rounds", "13", "--settle", "8", "--break", breakage)
    assert done.returncode == 1, done.stdout + done.stderr
    assert violation in done.stdout
