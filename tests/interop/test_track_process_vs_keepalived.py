"""``vrrp_track_process`` compared with keepalived: the advertised priorities match as a process starts, exits and restarts.

The kernel sends process events only to the initial network namespace, so both programs run there, each on its own veth pair.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import program
from tests.interop.either_daemon import local_node, program_of
from tests.interop.tracker_cases import SCOPES, WEIGHTS, AdvertCapture, Case, configuration, kernel_reports_processes, settle
from tests.support.network import CurrentHost

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces"), pytest.mark.slow]

CASES: list[Case] = [("process", weight, reverse, scope) for weight in WEIGHTS for reverse in (False, True) for scope in SCOPES]


class Side(contextlib.ExitStack):
    """One program, its veth pair, and the process that it tracks."""

    def __init__(self, name: str, directory: Path) -> None:
        super().__init__()
        command = program_of(name, "--vrrp", "--log-detail")
        self._interface, peer = f"rl-{name[:6]}0", f"rl-{name[:6]}1"
        self._host = CurrentHost()
        self._host.ip(f"link add {self._interface} up type veth peer name {peer}")
        self.callback(self._host.ip, f"link delete {self._interface}")
        self._host.ip(f"link set {peer} up", f"address add 10.9.1.1/24 dev {self._interface}")
        self.adverts = self.enter_context(contextlib.closing(AdvertCapture(self._host, peer)))
        self.node = self.enter_context(local_node(directory / name, command))
        self._program = shutil.copy(program("sleep"), directory / f"rl-{name[:6]}-trk")
        self.callback(self.run_tracked, False)
        self._write({})

    def _write(self, weights: dict[int, int]) -> None:
        declared = f"vrrp_track_process tracked {{\n  process {self._program.name}\n  weight 0\n}}\n"
        head, rest = configuration(self.node.directory, weights, CASES, self._interface).split("vrrp_script", 1)
        self.node.file.write_text(f"{head}{declared}{rest[rest.index('vrrp_instance') :]}")

    def reload(self, weights: dict[int, int]) -> None:
        self._write(weights)
        self.node.process.send_signal(signal.SIGHUP)

    def run_tracked(self, running: bool) -> None:
        self._host.kill_programs()
        if running:
            self._host.start([self._program, "infinity"])


@pytest.fixture
def sides(tmp_path: Path) -> Iterator[list[Side]]:
    if os.geteuid() != 0 or not kernel_reports_processes():
        pytest.skip("the kernel sends no process events to this namespace")
    with Side("keepalived", tmp_path) as theirs, Side("relevo", tmp_path) as ours:
        yield [theirs, ours]


def test_track_process_priorities_match_keepalived(sides: list[Side]) -> None:
    compared = set(range(1, len(CASES) + 1))

    def compare(step: str) -> dict[int, int]:
        theirs, ours = settle([side.adverts for side in sides], compared)
        differing = {CASES[n - 1]: (theirs.get(n), ours.get(n)) for n in compared if theirs.get(n) != ours.get(n)}
        assert differing == {}, f"{step}: case: (keepalived, Relevo)"
        assert theirs, f"{step}: neither program sends adverts"
        return theirs

    for side in sides:
        side.node.start()
    assert set(compare("not running at the start").values()) == {90, 100, 110}
    for step, running in (("started", True), ("killed", False), ("started again", True)):
        for side in sides:
            side.run_tracked(running)
        compare(step)
    for side in sides:
        side.reload({10: 30, -10: -40})
    assert {100, 130} < set(compare("after a reload with other weights").values())
    for side in sides:
        side.run_tracked(False)
    compare("killed, other weights")
