"""FULLNAT sessions survive every change of the master if their source address is a VIP."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.netns.fullnat_pair import FullnatPair, exchange_data

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]


@pytest.mark.parametrize("version", [4, pytest.param(6, marks=pytest.mark.full)])
def test_sessions_survive_planned_failovers_a_restart_and_a_crash(tmp_path: Path, version: int) -> None:
    with FullnatPair(tmp_path, version) as pair:

        def restart() -> None:
            pair.start("lb1")
            pair.wait_for_master("lb1")

        def stop() -> None:
            pair.daemons["lb1"].stop()
            pair.daemons["lb2"].wait_for_state("MASTER")

        pair.start("lb1")
        pair.start("lb2")
        pair.wait_for_master("lb1")
        idle, used = [], []
        for change in (pair.fail_over, lambda: pair.fail_over(back=True), stop, restart, lambda: pair.crash("lb1")):
            idle += pair.open_sessions()
            used += pair.open_sessions()
            change()
            exchange_data(used)
        exchange_data(idle)
