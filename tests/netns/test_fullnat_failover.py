"""FULLNAT sessions survive every change of the master if their source address is a VIP. The others are reset at once."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.conformance.ending import is_reset
from tests.netns.fullnat_pair import FullnatSite
from tests.support.daemon import LIMIT_S
from tests.support.site import exchange_data
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]


@pytest.mark.parametrize("version", [4, pytest.param(6, marks=pytest.mark.full)])
def test_sessions_survive_planned_failovers_a_restart_and_a_crash(tmp_path: Path, version: int) -> None:
    with FullnatSite(tmp_path, version) as site:
        lb1, lb2 = site.nodes

        def restart() -> None:
            site.start(lb1)
            site.wait_for_master(lb1)

        def stop() -> None:
            lb1.stop()
            lb2.wait_for_state("MASTER")

        site.start(lb1, lb2)
        site.wait_for_master(lb1)
        idle, used = [], []
        for change in (site.fail_over, lambda: site.fail_over(back=True), stop, restart, lambda: site.disconnect(lb1)):
            idle += site.open_sessions()
            used += site.open_sessions()
            change()
            exchange_data(*used)
        exchange_data(*idle)


@pytest.mark.parametrize("hooks", ["tc", pytest.param("xdp", marks=pytest.mark.full)])
def test_idle_sessions_that_cannot_move_are_reset_at_a_failover_and_a_stop(tmp_path: Path, hooks: str) -> None:
    with FullnatSite(tmp_path, 4, has_vip_source=False, settings=f"ebpf_hooks {hooks}") as site:
        lb1, lb2 = site.nodes
        site.start(lb1, lb2)
        site.wait_for_master(lb1)
        for change in (site.fail_over, lb2.stop):
            sockets = [sock for _ in range(5) for session in site.open_sessions() for sock in session]
            change()
            wait_until(lambda sockets=sockets: all(map(is_reset, sockets)), LIMIT_S, "both ends of each session are reset")


@pytest.mark.full
def test_sessions_that_cannot_move_survive_a_restart_of_the_only_node(tmp_path: Path) -> None:
    with FullnatSite(tmp_path, 4, has_vip_source=False) as site:
        lb1, _ = site.nodes
        site.start(lb1)
        lb1.wait_for_state("MASTER")
        sessions = site.open_sessions()
        lb1.stop()
        assert not any(is_reset(sock) for session in sessions for sock in session)
