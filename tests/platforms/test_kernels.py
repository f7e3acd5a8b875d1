"""The Debian package on Debian's kernels: traffic and failovers on every data plane."""

from __future__ import annotations

import json
import logging
import os
import re
import subprocess
from collections.abc import Iterator
from email.message import Message
from pathlib import Path

import pytest

from tests.conftest import program
from tests.platforms.guest import PORTS
from tests.platforms.pair import MACHINES, RUN_DIRS, START_LB2, TIMEOUT_S, GuestPair, booted_pair, configuration, transfer
from tests.releases.builds import ROOT
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow]

LOG = logging.getLogger(__name__)
PLATFORMS = ("6.1-amd64", "6.12-amd64", "6.1-arm64")
"""The kernel and the architecture of each guest."""


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the package for each architecture."""
    if os.geteuid() != 0:
        pytest.skip("not root: no system can be booted")
    program("aarch64-linux-gnu-strip")
    directory = tmp_path_factory.mktemp("deb")
    subprocess.run([ROOT / "packaging/deb", directory, *MACHINES], timeout=TIMEOUT_S, check=True)
    return directory


@pytest.fixture(scope="module", params=PLATFORMS)
def pair(request: pytest.FixtureRequest, packages: Path) -> Iterator[GuestPair]:
    (package,) = packages.glob(f"*_{request.param.split('-')[1]}.deb")
    with booted_pair(request.param, package) as booted:
        yield booted


@pytest.fixture(scope="module")
def emails(pair: GuestPair) -> list[Message]:
    return pair.network.start_mail_server()


@pytest.fixture(params=["ipvs", "ebpf", "proxy"])
def plane(request: pytest.FixtureRequest, pair: GuestPair) -> Iterator[str]:
    """Configure both nodes for a data plane, and stop them afterwards."""
    dashboard = "web {\nlisten 127.0.0.1\n}" if request.param == "proxy" else ""  # it starts slowly, and once is enough
    pair.configure(configuration(request.param, 150) + dashboard, configuration(request.param, 100))
    yield request.param
    pair.network.switch.ip(*(f"link set {port} up" for port in PORTS))
    for directory in RUN_DIRS.values():
        pair.run(f"relevo stop --run-dir {directory}", check=False)
    LOG.warning(journal := pair.run("systemctl stop relevo; journalctl --cursor-file=/run/cursor -o short-monotonic"))
    assert not re.search("Traceback|Call [Tt]race", journal)


def test_traffic_and_failovers(pair: GuestPair, emails: list[Message], plane: str) -> None:
    pair.run("systemctl start relevo")
    pair.wait_for_state("lb1", "MASTER")
    pair.run(START_LB2)
    pair.wait_for_state("lb2", "BACKUP")
    keeps_connections = plane != "proxy"
    connections = pair.use_every_server()

    pair.relevo("lb1", "failover VI_1")
    pair.wait_for_state("lb2", "MASTER")
    if keeps_connections:
        transfer(connections)
    connections += pair.use_every_server()

    if keeps_connections:
        wait_until(lambda: pair.has_connections("lb1", connections), TIMEOUT_S, "the backup has the connections")
    pair.network.switch.ip("link set lb2-outside down", "link set lb2-inside down")
    pair.wait_for_state("lb1", "MASTER")
    if keeps_connections:
        transfer(connections)
    pair.use_every_server()

    # A system call that a sandbox forbids on this platform would have failed in one of the workers.
    for node in RUN_DIRS:
        snapshot = json.loads(pair.relevo(node, "status --json"))
        assert snapshot["balancer"]["plane"] == plane
        assert {worker["restarts"] for worker in snapshot["workers"]} == {0}
    if plane == "proxy":
        assert f"{plane}-150" in pair.run("busybox wget -qO- http://127.0.0.1:9165/")
    wait_until(lambda: any(f"{plane}-150" in email["Subject"] for email in emails), TIMEOUT_S, "an alert has arrived")


def test_doctor_finds_the_sandbox(pair: GuestPair) -> None:
    report = {line["name"]: line for line in json.loads(pair.run("relevo doctor --json"))}
    assert report["isolation"]["ok"], report["isolation"]
