"""A master detects that its keepalived backup cannot take over, and clears the problem when the backup is restarted."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.model.problem_kinds import Kind
from relevo.observe.health import health_of
from tests.interop.pair import VrrpNode, VrrpPair
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


@pytest.fixture(params=[False, True], ids=["ipv4", "ipv6"])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[VrrpPair]:
    with VrrpPair(tmp_path, ("relevo", "keepalived"), version=3, interval=1, unicast=True, ipv6=request.param) as pair:
        for node in reversed(pair.nodes):
            node.start()
        pair.wait_for_holder(pair.nodes[0], 12)
        yield pair


def test_master_reports_that_keepalived_is_stopped_on_the_backup(pair: VrrpPair) -> None:
    assert_problem_raised_and_cleared(pair, VrrpNode.stop, "no VRRP daemon is running on the peer", 20)


@pytest.mark.full
def test_master_reports_that_the_backup_host_is_down(pair: VrrpPair) -> None:
    assert_problem_raised_and_cleared(pair, pair.crash, "host unreachable", 30)


def assert_problem_raised_and_cleared(
    pair: VrrpPair, stop_backup: Callable[[VrrpNode], None], reason: str, limit_s: float
) -> None:
    master, backup = pair.nodes

    def problems() -> list[tuple[Kind, str]]:
        return [(each.kind, each.reason) for each in health_of(master.snapshot()).problems]

    assert problems() == []
    stop_backup(backup)
    wait_until(lambda: problems() == [(Kind.BACKUP_UNREACHABLE, reason)], limit_s, f"the master reports: {reason}")
    pair.revive(backup)
    wait_until(lambda: problems() == [], 20, "the problem is cleared")
    assert {each.restarts for each in master.snapshot().workers} == {0}
